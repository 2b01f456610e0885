//! Calls every gRPC method in the schema as an admin who has a cluster limit. A new method fails
//! this test until [`expectation`] lists it.

use prost::Message;
use prost::encoding::{bytes, uint64};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use proto::authority::PrivateKey;
use proto::v1::acts_client::ActsClient;
use proto::{ApiError, v1};
use proto_types::Code;
use proto_types::env::{Clock, SystemClock};
use tests::raw_codec::RawBytesCodec;
use tests::{GrpcResultExt, TestPrincipal};

use crate::access::cluster_limit::{LIMIT, LimitedFleet, OTHER, OWN};

/// How a method treats a limited admin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expectation {
    /// It is refused with an error that names the limit.
    Refused,
    /// It fails with this code for every user.
    NotForUsers(Code),
    /// It succeeds for the user's cluster, and treats the other cluster like a missing one.
    Filtered,
    /// Like `Filtered`, but the generated request for the user's cluster fails with this code.
    FilteredThen(Code),
}

fn expectation(service: &str, method: &str) -> Expectation {
    use Expectation::{Filtered, FilteredThen, NotForUsers, Refused};
    let is_in = |methods: &str| methods.split_whitespace().any(|listed| listed == method);
    match service {
        "LocalAgent" => NotForUsers(Code::UnsupportedVersion),
        "Join" if is_in("JoinFleet Enrol") => NotForUsers(Code::InvalidArgument),
        "Join" if is_in("GetSsoSettings SsoLogin") => NotForUsers(Code::SsoNotConfigured),
        "Peer" | "Backup" => NotForUsers(Code::PermissionDenied),
        "Restore" => Refused,
        _ if is_in(
            "GetStatus ListClusters ListClusterStatuses ListFindings ClearFinding Watch ListPoints
             GetPoint OpenReadLease RenewReadLease EndReadLease ReadBundle RequestAct DecideAct
             ListWaitingActs HoldPoint ListHolds ListActs RecordBackupUse ListEnrolments Revoke
             RenewCertificate GetAuthority GetKeyStatus OrderKeys GetPolicies JudgePoints CreateTask
             GetTask ListTasks CancelTask ListClusterHistories RegisterPersonalKey GetAccessLog
             ListAccess CheckDrillTarget OpenBackup ReadRanges CreateReleasableHold ReleaseHold
             GetChecklist",
        ) =>
        {
            Filtered
        }
        _ if is_in("ReplaceWraps ApproveLineage RecordDrill ShareReadKeys") => {
            FilteredThen(Code::InvalidArgument)
        }
        _ if is_in(
            "RegisterCluster AddNode PromoteNode RemoveNode AbandonChange TransferLeader MoveNode
             CreateJoinToken SaveSnapshot ConfirmTime ScrubNode SetBundleHome GetBundleHome
             SetActDelay ListErasures VerifyAudit ExportAudit CreateEnrolToken DecideEnrolment
             SetClusterLimit SucceedAuthority EndAuthority RotateRecovery AttestShare RecordKeys
             BeginLineage CheckPolicies ApplyPolicies LabelCluster UpdateTask GetClusterSet
             PreviewTime TestNotifications AppendAccessEntry PublishReadKeys UpdateChecklist",
        ) =>
        {
            Refused
        }
        _ => panic!("decide how {service}.{method} treats a limited user, and list it here"),
    }
}

/// The request fields that refer to a cluster or to one of its objects, with names first.
const TARGET_FIELDS: [&str; 11] = [
    "cluster",
    "cluster_name",
    "clusters",
    "delete_cluster",
    "lookup",
    "cluster_id",
    "bundle_id",
    "ranges",
    "lease_id",
    "id",
    "act",
];

/// A cluster with one of each kind of object that a request can refer to.
struct Target {
    name: &'static str,
    id: Vec<u8>,
    bundle: Vec<u8>,
    lease: Vec<u8>,
    task: u64,
    change_id: u64,
}

impl Target {
    /// Creates a pending change with its finding, a hold, a read lease and a task.
    async fn create(limited: &LimitedFleet, admin: &TestPrincipal, name: &'static str) -> Self {
        let (fleet, address) = (&limited.fleet, limited.address());
        let request = v1::RequestActRequest { delete_cluster: name.into(), ..Default::default() };
        let requested = ActsClient::new(admin.channel(address)).request_act(request).await.answer();
        fleet.json(0, &["backup", "hold", &format!("{name}@1"), "--until", "1d"]).await;
        let task = fleet.json(0, &["backup", "now", "--cluster", name, "--no-wait"]).await;
        let which = Some(v1::get_point_request::Which::Sequence(1));
        let request = v1::GetPointRequest { cluster_name: name.into(), which, stale: false };
        let backup =
            admin.catalog(address).get_point(request).await.answer().unwrap().point.unwrap();
        let request = v1::OpenReadLeaseRequest {
            cluster_name: name.into(),
            sequence: 1,
            purpose: v1::ReadPurpose::Restore.into(),
            ttl_ms: 600_000,
            write_id: None,
        };
        let lease = admin.catalog(address).open_read_lease(request).await.answer().unwrap();
        Self {
            name,
            id: backup.cluster_id.into(),
            bundle: backup.manifest_id.into(),
            lease: lease.lease_id.into(),
            task: task["task"].as_u64().unwrap(),
            change_id: requested.unwrap().act,
        }
    }

    /// Encodes a request in which only `field` refers to this target.
    fn request(&self, message: &DescriptorProto, field: &str, start: v1::ReadInfo) -> Vec<u8> {
        let mut encoded = Vec::new();
        for candidate in &message.field {
            let (name, tag) = (candidate.name(), candidate.number().unsigned_abs());
            if TARGET_FIELDS.contains(&name) && name != field {
                continue;
            }
            let number = match (name, candidate.r#type()) {
                ("id", _) => Some(self.task),
                // Only a drill task can name a backup.
                ("sequence", _) if message.name() == "CreateTaskRequest" => None,
                ("act", Type::Uint64) => Some(self.change_id),
                ("sequence" | "kek" | "points", _) | (_, Type::Enum) => Some(1),
                ("ttl_ms", _) => Some(60_000),
                ("until_ms", _) => Some(SystemClock.now().as_millis() + 60_000),
                _ => None,
            };
            let data = match name {
                "cluster" | "cluster_name" | "clusters" | "delete_cluster" => self.name.into(),
                "cluster_id" => self.id.clone(),
                "bundle_id" => self.bundle.clone(),
                "lookup" => {
                    let which = Some(v1::get_point_request::Which::Sequence(1));
                    v1::GetPointRequest { cluster_name: self.name.into(), which, stale: false }
                        .encode_to_vec()
                }
                "ranges" => {
                    let bundle_id = self.bundle.clone().into();
                    v1::ReadBundleRequest { bundle_id, ..Default::default() }.encode_to_vec()
                }
                "lease_id" => self.lease.clone(),
                "kind" => "act-waits".into(),
                "after" => start.encode_to_vec(),
                "restore" => v1::RestoreUse { result: 2, ..Default::default() }.encode_to_vec(),
                "public_key" => vec![9; 64],
                "request" => PrivateKey::generate().unwrap().request().unwrap(),
                _ => Vec::new(),
            };
            match number {
                Some(number) => uint64::encode(tag, &number, &mut encoded),
                None if data.is_empty() => {}
                None => bytes::encode(tag, &data, &mut encoded),
            }
        }
        encoded
    }

    fn appears_in(&self, response: &[u8]) -> bool {
        [self.name.as_bytes(), &self.id, hex::encode(&self.id[..4]).as_bytes()]
            .iter()
            .any(|part| response.windows(part.len()).any(|window| window == *part))
    }
}

/// Calls a method, and returns its responses concatenated. A watch ends after one response.
pub(crate) async fn call(
    (caller, address): (&TestPrincipal, &str),
    path: &str,
    request: Vec<u8>,
) -> Result<Vec<u8>, ApiError> {
    let mut client = tonic::client::Grpc::new(caller.channel(address));
    client.ready().await.unwrap();
    let call =
        client.server_streaming(tonic::Request::new(request), path.parse().unwrap(), RawBytesCodec);
    let (mut stream, mut responses) = (call.await?.into_inner(), Vec::new());
    while let Some(response) = stream.message().await? {
        responses.extend(response);
        if path.ends_with("/Watch") {
            break;
        }
    }
    Ok(responses)
}

/// Reduces a result to its error, without the names and IDs that the request contained.
fn shape(result: &Result<Vec<u8>, ApiError>, target: &Target) -> Option<(Code, String)> {
    let error = result.as_ref().err()?;
    let text = error.message().replace(target.name, "");
    Some((error.code(), text.replace(|c: char| c.is_ascii_hexdigit(), "")))
}

#[tests::simulated(second_tier)]
async fn every_method_hides_and_protects_other_clusters() {
    let mut limited = LimitedFleet::start().await;
    // Without agents, tasks stay pending.
    limited.agents.iter_mut().for_each(|agent| agent.process = None);
    let (fleet, address) = (&limited.fleet, limited.address());
    let (admin, user) = (TestPrincipal::from_files(&fleet.admin()), limited.principal());
    let status = admin.fleet(address).get_status(v1::GetStatusRequest::default()).await.answer();
    let start = status.unwrap().read.unwrap();
    let own = Target::create(&limited, &admin, OWN).await;
    let other = Target::create(&limited, &admin, OTHER).await;
    let (id, bundle, lease) = (vec![7; 16], vec![7; 32], vec![7; 16]);
    let missing = Target { name: "missing-pier", id, bundle, lease, task: 1, change_id: 1 };
    let shared =
        fleet.json(0, &["backup", "now", "-l", "env", "--no-wait"]).await["task"].to_string();

    let schema = FileDescriptorSet::decode(v1::DESCRIPTOR_SET).unwrap();
    let services = schema.file.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|it| it.method.iter().map(|method| (it.name(), method)));
    let (mut failures, mut shown_to_admin) = (Vec::new(), Vec::new());
    for (service, method) in methods {
        let path = format!("/strongroom.v1.{service}/{}", method.name());
        let mut messages = schema.file.iter().flat_map(|file| &file.message_type);
        let input = method.input_type().rsplit('.').next();
        let message = messages.find(|message| Some(message.name()) == input).unwrap();
        let has = |field: &&str| message.field.iter().any(|it| it.name() == *field);
        let fields: Vec<&str> = TARGET_FIELDS.into_iter().filter(has).collect();
        let send = async |target: &Target, field: &str| {
            call((&user, address), &path, target.request(message, field, start)).await
        };
        let expected = expectation(service, method.name());

        for field in &fields {
            let (hidden, absent) = (send(&other, field).await, send(&missing, field).await);
            let has_leaked = hidden.as_ref().is_ok_and(|response| other.appears_in(response));
            if has_leaked || shape(&hidden, &other) != shape(&absent, &missing) {
                failures.push(format!("{path}, {field}: {hidden:?} differs from {absent:?}"));
            }
        }
        let (unscoped, scoped) =
            (send(&own, "").await, send(&own, fields.first().unwrap_or(&"")).await);
        for result in [&unscoped, &scoped] {
            let response = result.clone().unwrap_or_else(|error| error.message().into());
            if other.appears_in(&response) {
                failures.push(format!("{path} reveals {OTHER}: {}", response.escape_ascii()));
            }
        }
        let is_expected = match (expected, &scoped) {
            (Expectation::Filtered, result) => result.is_ok(),
            (_, Ok(_)) => false,
            (Expectation::Refused, Err(error)) => {
                error.code() == Code::PermissionDenied && error.message().contains(LIMIT)
            }
            (Expectation::NotForUsers(code) | Expectation::FilteredThen(code), Err(error)) => {
                error.code() == code
            }
        };
        if !is_expected {
            failures.push(format!("{path}: expected {expected:?}, got {:?}", scoped.map(drop)));
        }
        // The same reads do show the other cluster to an admin without a limit.
        if ["List", "Get", "Watch", "Judge"].iter().any(|it| method.name().starts_with(it)) {
            let response = call((&admin, address), &path, own.request(message, "", start)).await;
            if response.is_ok_and(|it| other.appears_in(&it)) {
                shown_to_admin.push(method.name());
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    large_requests_have_their_own_limits((&admin, address)).await;

    // A task for both clusters shows one run, and cannot be canceled.
    let shown =
        crate::access::enroll::operate(&limited.user, &["task", "show", &shared]).await.json();
    assert_eq!(shown["runs"].as_array().unwrap().len(), 1, "{shown}");
    let canceled =
        crate::access::enroll::operate(&limited.user, &["task", "cancel", &shared]).await;
    canceled.assert_refused("a shared task", Code::PermissionDenied, &[LIMIT]);

    // None of the calls changed the other cluster.
    let entries = fleet.json(0, &["audit", "list", "--cluster", OTHER, "--actor", "alice"]).await;
    assert_eq!(entries, serde_json::json!([]));
    let renew = v1::RenewReadLeaseRequest { lease_id: other.lease.into(), write_id: None };
    admin.catalog(address).renew_read_lease(renew).await.answer().unwrap();
    let runs = fleet.json(0, &["task", "list", "--cluster", OTHER]).await;
    assert_eq!(runs["tasks"].as_array().unwrap().len(), 2, "{runs}");
    let task = fleet.json(0, &["task", "show", &other.task.to_string()]).await;
    assert_eq!(task["runs"][0]["state"], "pending", "{task}");
    assert!(fleet.json(0, &["pending", "list"]).await.to_string().contains(OTHER));
    assert!(shown_to_admin.len() >= 15, "{shown_to_admin:?}");
}

/// Pads empty requests with an unknown field. One that fits reaches its handler, which rejects it.
async fn large_requests_have_their_own_limits(caller: (&TestPrincipal, &str)) {
    for (method, max) in [
        ("Access/RegisterPersonalKey", 256 << 10),
        ("Access/ShareReadKeys", 512 << 10),
        ("Access/PublishReadKeys", 512 << 10),
        ("Access/AppendAccessEntry", 1 << 20),
        ("Keys/ReplaceWraps", (4 << 20) + (4 << 10)),
    ] {
        for (size, is_too_large) in [(max - 64, false), (max - 8, true)] {
            let mut request = Vec::new();
            bytes::encode(1000, &vec![0; size], &mut request);
            let error =
                call(caller, &format!("/strongroom.v1.{method}"), request).await.unwrap_err();
            assert_eq!(error.code() == Code::TooLarge, is_too_large, "{method}, {size}: {error}");
        }
    }
}
