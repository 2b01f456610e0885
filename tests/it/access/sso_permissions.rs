//! Tests what an SSO admin may do. A new gRPC method fails these tests until [`is_refused`] lists it.

use prost::Message;
use prost_types::FileDescriptorSet;
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::keys_client::KeysClient;
use proto_types::Code;
use tests::protocol::client::assert_refused;
use tests::{GrpcResultExt, TestPrincipal};

use crate::access::cluster_limit_methods::call;
use crate::access::enroll::{EnrolledAgent, cluster_token};
use crate::access::sso_sessions::sso_fleet;

/// Part of the refusal of an action that is not in the allowlist.
const NEEDS_TOKEN: &str = "an admin who enrolled with a token";

/// Returns whether a method refuses an SSO admin's empty request with `PERMISSION_DENIED`.
fn is_refused(service: &str, method: &str) -> bool {
    let is_in = |methods: &str| methods.split_whitespace().any(|listed| listed == method);
    match service {
        "Join" | "LocalAgent" => false,
        "Peer" | "Backup" | "Restore" => true,
        // These are for agents.
        _ if is_in("RecordKeys BeginLineage UpdateTask PublishReadKeys") => true,
        _ if is_in(
            "RegisterCluster AddNode PromoteNode RemoveNode AbandonChange TransferLeader MoveNode
             CreateJoinToken ConfirmTime PreviewTime SetBundleHome SetActDelay SetClusterLimit
             SucceedAuthority EndAuthority RotateRecovery ReplaceWraps OrderKeys ApproveLineage
             AppendAccessEntry RenewCertificate Revoke TestNotifications UpdateChecklist",
        ) =>
        {
            true
        }
        // The allowlist.
        _ if is_in(
            "CreateEnrolToken DecideEnrolment RequestAct DecideAct ApplyPolicies LabelCluster",
        ) =>
        {
            false
        }
        // These need only the viewer or operator role.
        _ if is_in(
            "GetStatus ListClusters ListClusterStatuses ListFindings ClearFinding Watch ListPoints
             GetPoint OpenReadLease RenewReadLease EndReadLease ReadBundle ListWaitingActs HoldPoint
             ListHolds ListActs RecordBackupUse ListEnrolments GetAuthority GetKeyStatus GetPolicies
             JudgePoints CreateTask GetTask ListTasks CancelTask ListClusterHistories
             RegisterPersonalKey GetAccessLog ListAccess CheckDrillTarget OpenBackup ReadRanges
             RecordDrill ShareReadKeys SaveSnapshot ScrubNode GetBundleHome ListErasures VerifyAudit
             ExportAudit AttestShare CheckPolicies GetClusterSet CreateReleasableHold ReleaseHold
             GetChecklist",
        ) =>
        {
            false
        }
        _ => panic!("decide whether an SSO admin may call {service}.{method}, and list it here"),
    }
}

#[tests::simulated]
async fn sso_admin_is_limited_to_the_allowlist() {
    let (fleet, issuer) = sso_fleet("12h").await;
    let token = cluster_token(&fleet, &["harbour"]).await;
    let _ = EnrolledAgent::in_directory(&fleet, "harbour").enroll(&token, &[]).await.success();
    let ann = issuer.log_in(&fleet, "ann", "admins").await.unwrap();
    let bob = issuer.log_in(&fleet, "bob", "admins").await.unwrap();
    let (admin, address) = (TestPrincipal::from_files(&fleet.admin()), fleet.hosts[0].address());

    let schema = FileDescriptorSet::decode(v1::DESCRIPTOR_SET).unwrap();
    let mut failures = Vec::new();
    for service in schema.file.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let path = format!("/strongroom.v1.{}/{}", service.name(), method.name());
            let cluster_name = "harbour".to_owned();
            let request = match method.name() {
                "ReplaceWraps" => {
                    v1::ReplaceWrapsRequest { cluster_name, ..Default::default() }.encode_to_vec()
                }
                _ => Vec::new(),
            };
            let error = call((&ann.principal, address), &path, request).await.err();
            let is_denied = error.as_ref().is_some_and(|it| it.code() == Code::PermissionDenied);
            if is_denied != is_refused(service.name(), method.name()) {
                failures.push(format!("{path}: {error:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    tokens_and_revocations_are_restricted(&ann.principal, &admin, address).await;

    // Some methods that operators may call have parts for admins.
    for (caller, is_admin) in [(&ann.principal, false), (&admin, true)] {
        let mut keys = KeysClient::new(caller.channel(address));
        let status =
            keys.get_key_status(v1::GetKeyStatusRequest::default()).await.answer().unwrap();
        assert_eq!(status.sealed_root_key.is_empty(), !is_admin);
    }
    let kind = "access-unreviewed".to_owned();
    let review = v1::ClearFindingRequest { kind, access_reviewed: true, ..Default::default() };
    let result = ann.principal.fleet(address).clear_finding(review).await.answer();
    assert_refused("a review", result, Code::PermissionDenied, &[NEEDS_TOKEN]);

    // Two SSO admins do not satisfy the second-admin rule.
    let changes = |caller: &TestPrincipal| ActsClient::new(caller.channel(address));
    let request = v1::RequestActRequest { delete_cluster: "harbour".into(), ..Default::default() };
    let change_id = changes(&ann.principal).request_act(request).await.answer().unwrap().act;
    let decision = |approve| v1::DecideActRequest { act: change_id, approve, write_id: None };
    let result = changes(&bob.principal).decide_act(decision(true)).await.answer();
    assert_refused("an approval", result, Code::PermissionDenied, &[NEEDS_TOKEN]);
    assert!(changes(&admin).decide_act(decision(true)).await.answer().unwrap().due_ms > 0);
    changes(&bob.principal).decide_act(decision(false)).await.answer().unwrap();
}

async fn tokens_and_revocations_are_restricted(
    user: &TestPrincipal,
    admin: &TestPrincipal,
    address: &str,
) {
    let [mut user, mut admin] = [user, admin].map(|it| EnrolmentClient::new(it.channel(address)));
    for (number, cluster, name, again, is_allowed) in [
        (1_u8, "new", "", false, true),
        (2, "", "", false, true),
        (3, "harbour", "", true, false),
        (4, "", "eve", false, false),
    ] {
        let request = v1::CreateEnrolTokenRequest {
            token_hash: vec![number; 32].into(),
            cluster: cluster.into(),
            operator: name.into(),
            role: "viewer".into(),
            again,
            count: 1,
            ttl_ms: 60_000,
            ..Default::default()
        };
        let created = user.create_enrol_token(request.clone()).await.answer().map(drop);
        admin.create_enrol_token(request).await.answer().unwrap();
        let request =
            v1::RevokeRequest { token_hash: vec![number; 8].into(), ..Default::default() };
        for result in [created, user.revoke(request).await.answer().map(drop)] {
            match is_allowed {
                true => result.unwrap(),
                false => assert_refused("a token", result, Code::PermissionDenied, &[NEEDS_TOKEN]),
            }
        }
    }
    for (cluster, name) in [("harbour", ""), ("", "admin")] {
        let (cluster, name) = (cluster.into(), name.into());
        let result =
            user.revoke(v1::RevokeRequest { cluster, operator: name, ..Default::default() }).await;
        assert_refused("a revocation", result.answer(), Code::PermissionDenied, &[NEEDS_TOKEN]);
    }
}
