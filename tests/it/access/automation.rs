//! Tests the automation role, and the calls with which a program manages a cluster's life cycle.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use prost::Message;
use prost_types::FileDescriptorSet;
use proto::v1::acts_client::ActsClient;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::policies_client::PoliciesClient;
use proto::v1::update::What;
use proto::v1::updates_client::UpdatesClient;
use proto::{ApiError, v1};
use proto_types::Code;
use proto_types::env::{Clock, SystemClock};
use tests::host::binary::workspace;
use tests::wait::WAIT_TIMEOUT;
use tests::{BootstrappedFleet, GrpcResultExt, TestPrincipal, text};

use crate::access::cluster_limit::{LIMIT, LimitedFleet, OTHER, OWN};
use crate::access::cluster_limit_methods::call;
use crate::access::enroll::{
    EnrolledAgent, cluster_token, enroll_user, loopback, operate, user_tls,
};

async fn automation(fleet: &BootstrappedFleet, more: &[&str]) -> (PathBuf, TestPrincipal) {
    let directory = enroll_user(fleet, "bot", "automation", more).await;
    let principal = TestPrincipal::from_files(&user_tls(&directory));
    (directory, principal)
}

async fn register(fleet: &BootstrappedFleet, name: &str, labels: &str) -> EnrolledAgent {
    let agent = EnrolledAgent::in_directory(fleet, name);
    let _ =
        agent.enroll(&cluster_token(fleet, &[name, "--label", labels]).await, &[]).await.success();
    agent
}

#[tests::simulated(second_tier)]
async fn automation_may_call_exactly_the_documented_methods() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let (_, bot) = automation(&fleet, &[]).await;
    let page = std::fs::read_to_string(workspace().join("docs/grpc.md")).unwrap();
    let table = page.split_once("| Purpose | Methods |").unwrap().1.split_once("\n\n").unwrap().0;
    let documented: BTreeSet<String> =
        table.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    let mut admitted = BTreeSet::new();
    for service in FileDescriptorSet::decode(v1::DESCRIPTOR_SET)
        .unwrap()
        .file
        .iter()
        .flat_map(|it| &it.service)
    {
        for method in
            service.method.iter().filter(|_| !["Join", "LocalAgent"].contains(&service.name()))
        {
            let path = format!("/strongroom.v1.{}/{}", service.name(), method.name());
            let result = call((&bot, fleet.hosts[0].address()), &path, Vec::new()).await;
            // An empty request for a token names no cluster.
            let is_refused = result.is_err_and(|error| {
                error.code() == Code::PermissionDenied
                    && !error.message().contains("one new cluster")
            });
            admitted.extend((!is_refused).then(|| method.name().to_owned()));
        }
    }
    assert_eq!(admitted, documented);
}

#[tests::simulated(second_tier)]
async fn automation_manages_only_new_names_within_its_selector() {
    let limited = LimitedFleet::start().await;
    let fleet = &limited.fleet;
    let (bot, principal) = automation(fleet, &["-l", LIMIT]).await;
    let reserved = cluster_token(fleet, &["reserved", "--label", "env=lab"]).await;
    let hexadecimal = "ab".repeat(16);
    for (command, code) in [
        (&["cluster", "enroll", "pier", "--label", "env=lab"][..], Code::PermissionDenied),
        (&["cluster", "enroll", "pier"], Code::PermissionDenied),
        (&["cluster", "enroll", OWN, "--again"], Code::PermissionDenied),
        (&["cluster", "enroll", &hexadecimal, "--label", LIMIT], Code::PermissionDenied),
        (&["cluster", "enroll", OTHER, "--label", LIMIT], Code::AlreadyExists),
        (&["cluster", "enroll", "reserved", "--label", LIMIT], Code::AlreadyExists),
        (&["cluster", "token", "create", "--count", "2", "--label", LIMIT], Code::PermissionDenied),
        (&["cluster", "token", "revoke", &reserved], Code::NothingMatches),
        (&["cluster", "label", OTHER, LIMIT], Code::ClusterNotFound),
        (&["cluster", "revoke", OTHER], Code::ClusterNotFound),
        (&["cluster", "delete", OWN], Code::PermissionDenied),
        (&["backup", "hold", "harbour@1", "--until", "100d"], Code::PermissionDenied),
        (&["user", "add", "friend", "--role", "automation"], Code::PermissionDenied),
        (&["user", "revoke", "alice"], Code::PermissionDenied),
    ] {
        operate(&bot, command).await.assert_refused(&command.join(" "), code, &[]);
    }
    let mut enrollment = EnrolmentClient::new(principal.channel(limited.address()));
    let revoke = v1::RevokeRequest { operator: "alice".into(), ..Default::default() };
    assert_eq!(
        enrollment.revoke(revoke).await.answer().unwrap_err().code(),
        Code::PermissionDenied
    );

    let token = async |name| {
        let made =
            operate(&bot, &["cluster", "enroll", name, "--label", LIMIT]).await.success().json();
        made["token"].as_str().unwrap().to_owned()
    };
    let pier = EnrolledAgent::in_directory(fleet, "pier");
    let _ = pier.enroll(&token("pier").await, &[]).await.success();
    let backup = format!("{OWN}@1");
    for command in [
        &["status"][..],
        &["cluster", "list"],
        &["cluster", "show", OWN],
        &["backup", "hold", &backup, "--until", "90d"],
        &["backup", "list"],
        &["backup", "now", "--cluster", OWN],
        &["cluster", "label", OWN, "rack=7"],
        &["backup", "hold", &backup, "--until", "1d", "--releasable"],
        &["backup", "holds"],
        &["backup", "release", &backup],
        &["cluster", "token", "revoke", &token("unused").await],
        &["cluster", "revoke", "pier"],
    ] {
        let output = operate(&bot, command).await.success();
        assert!(!output.stdout.contains(OTHER), "{command:?}: {output:?}");
    }

    // Repeating a revocation does not undo an admin's decision.
    let again = cluster_token(fleet, &["pier", "--again"]).await;
    let _ = operate(&bot, &["cluster", "revoke", "pier"]).await.success();
    let _ = pier.enroll(&again, &[]).await.success();
    let _ = operate(&bot, &["backup", "hold", &backup, "--until", "9d", "--releasable"])
        .await
        .success();

    // Its tokens end with the selector that they needed.
    let late = token("late").await;
    fleet.json(0, &["user", "limit", "bot", "-l", "env=edge"]).await;
    let refused = EnrolledAgent::in_directory(fleet, "late").enroll(&late, &[]).await;
    refused.assert_refused("an outdated token", Code::PermissionDenied, &[]);
    let entries = fleet.json(0, &["audit", "list", "--actor", "bot"]).await.to_string();
    assert!(entries.contains("release-hold") && entries.contains("automation"), "{entries}");
    fleet.json(0, &["audit", "verify"]).await;

    fleet.json(0, &["user", "revoke", "bot"]).await;
    let left = fleet.json(0, &["backup", "release", &backup]).await;
    assert!(left.as_array().unwrap().len() == 1 && left[0]["releasable"].is_null(), "{left}");
    let renamed = fleet.run_as_admin(0, &["user", "add", "bot", "--role", "viewer"]).await;
    renamed.assert_refused("another role", Code::Conflict, &[]);
}

const POLICIES: &str = "policies:
  - {name: all, clusters: {}, keep: {daily: 7}}
  - {name: keep, clusters: {keep: y}, keep: {daily: 30}}
  - {name: schedule, clusters: {schedule: y}, schedule: '0 * * * *'}
  - {name: rpo, clusters: {rpo: y}, rpo: 2h}
  - {name: loose-rpo, clusters: {loose-rpo: y}, rpo: 9h}
  - {name: slow, clusters: {slow: y}, rpo: 60d}
  - {name: drill, clusters: {drill: y}, drill: weekly}
";
const KEYS: [&str; 11] = [
    "own",
    "keep",
    "schedule",
    "rpo",
    "loose-rpo",
    "slow",
    "drill",
    "team",
    "region",
    "grant",
    "rack",
];

/// Returns whether automation may replace the labels `old` with `new`, under [`POLICIES`].
fn is_allowed(old: &BTreeSet<&str>, new: &BTreeSet<&str>) -> bool {
    let loses = |key| old.contains(key) && !new.contains(key);
    let is_visible = |labels: &BTreeSet<&str>| labels.contains("team") && labels.contains("region");
    // Without an RPO, a cluster needs a backup every 24 hours.
    let rpo_hours = |labels: &BTreeSet<&str>| {
        let all = [("rpo", 2), ("loose-rpo", 9), ("slow", 1440)];
        all.into_iter().find(|(key, _)| labels.contains(key)).map_or(24, |(_, hours)| hours)
    };
    !(["own", "keep", "schedule", "drill"].into_iter().any(loses)
        || rpo_hours(new) > rpo_hours(old)
        || (is_visible(new) && !is_visible(old))
        || (new.contains("grant") && !old.contains("grant")))
}

#[tests::simulated(second_tier)]
async fn automation_labels_never_weaken_protection_or_widen_access() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let policies = fleet.directory().join("policies.yaml");
    std::fs::write(&policies, POLICIES).unwrap();
    fleet.json(0, &["policy", "apply", text(&policies)]).await;
    let (_, bot) = automation(&fleet, &["-l", "own=y"]).await;
    enroll_user(&fleet, "team", "viewer", &["-l", "team=y,region=y"]).await;
    let mut agent = register(&fleet, "granted", "grant=y").await;
    agent.start().await;
    let _ = agent.backup().await.success();
    let reader = enroll_user(&fleet, "reader", "viewer", &[]).await;
    let shown = operate(&reader, &["access", "fingerprint"]).await.success().json();
    let key = fleet.directory().join("keys/recovery.key");
    fleet.json(0, &["access", "init", "--recovery-key", text(&key)]).await;
    fleet
        .json(
            0,
            &[
                "access",
                "grant",
                "reader",
                "-l",
                "grant=y",
                "--yes",
                "--user-fingerprint",
                shown["fingerprint"].as_str().unwrap(),
            ],
        )
        .await;

    let mut client = PoliciesClient::new(bot.channel(fleet.hosts[0].address()));
    let (mut seed, mut outcomes) = (7_u64, [0, 0]);
    let mut draw = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        KEYS[(seed >> 33) as usize % KEYS.len()]
    };
    for number in 0..8 {
        let name = format!("cluster-{number}");
        let mut labels = BTreeSet::from(["own", draw(), draw(), draw()]);
        register(
            &fleet,
            &name,
            &labels.iter().map(|it| format!("{it}=y")).collect::<Vec<_>>().join(","),
        )
        .await;
        for _ in 0..20 {
            let new = &labels ^ &BTreeSet::from([draw(), draw()]);
            let request = v1::LabelClusterRequest {
                cluster_name: name.clone(),
                set: (&new - &labels).iter().map(|key| ((*key).into(), "y".into())).collect(),
                remove: (&labels - &new).iter().map(|key| (*key).into()).collect(),
                write_id: None,
            };
            let result = client.label_cluster(request).await.answer();
            let expected =
                if is_allowed(&labels, &new) { Ok(new.len()) } else { Err(Code::PermissionDenied) };
            let found = result.as_ref().map(|it| it.labels.len()).map_err(ApiError::code);
            assert_eq!(found, expected, "{labels:?} to {new:?}: {result:?}");
            outcomes[usize::from(result.is_ok())] += 1;
            labels = if result.is_ok() { new } else { labels };
        }
    }
    assert!(outcomes.iter().all(|count| *count > 20), "{outcomes:?}");
    assert_eq!(fleet.json(0, &["pending", "list"]).await["acts"], serde_json::json!([]));
}

#[tests::simulated(second_tier)]
async fn unchanged_labels_leave_a_pending_change_alone() {
    let limited = LimitedFleet::start().await;
    let fleet = &limited.fleet;
    let policies = fleet.directory().join("more.yaml");
    let more = "policies:\n  - {name: all, clusters: {}, keep: {daily: 7}}\n  - {name: gold, clusters: {tier: gold}, keep: {daily: 30}}\n";
    std::fs::write(&policies, more).unwrap();
    fleet.json(0, &["policy", "apply", text(&policies)]).await;
    fleet.json(0, &["cluster", "label", OWN, "tier=gold"]).await;
    fleet.json(0, &["cluster", "label", OWN, "tier-"]).await;
    let pending = fleet.json(0, &["pending", "list"]).await;
    assert!(pending.to_string().contains("label-cluster"), "{pending}");
    let (bot, _) = automation(fleet, &[]).await;
    let same = fleet.run_as_admin(0, &["cluster", "label", OWN, "tier=gold"]).await.success();
    assert!(same.stdout.contains("still pending"), "{same:?}");
    let _ = operate(&bot, &["cluster", "label", OWN, LIMIT]).await.success();
    let refused = operate(&bot, &["cluster", "label", OWN, "rack=7"]).await;
    refused.assert_refused("another label", Code::Conflict, &["pending"]);
    assert_eq!(
        fleet.json(0, &["pending", "list"]).await["acts"][0]["act"],
        pending["acts"][0]["act"]
    );
}

#[tests::simulated(second_tier)]
async fn write_id_serves_only_retries_of_the_same_request() {
    let limited = LimitedFleet::start().await;
    let admin = TestPrincipal::from_files(&limited.fleet.admin());
    let id = |sequence| Some(v1::WriteId { session_id: vec![7; 16].into(), sequence });
    let until_ms = SystemClock.now().as_millis() + 3_600_000;
    let hold = async |user: &TestPrincipal, name: &str| {
        let request = v1::HoldPointRequest {
            write_id: id(1),
            cluster_name: name.into(),
            sequence: 0,
            until_ms,
        };
        ActsClient::new(user.channel(limited.address()))
            .hold_point(request)
            .await
            .answer()
            .map(|it| assert_eq!(it.sequence, 1))
    };
    // Each map has its own order, as in a Go client.
    let label = async |sequence| {
        let set: HashMap<_, _> = (0..9).map(|it| (format!("key{it}"), "y".to_owned())).collect();
        let request = v1::CreateEnrolTokenRequest {
            write_id: id(sequence),
            token_hash: vec![1; 32].into(),
            cluster: "pier".into(),
            labels: set,
            ..Default::default()
        };
        let mut client = EnrolmentClient::new(admin.channel(limited.address()));
        client.create_enrol_token(request).await.answer().map(drop)
    };
    for _ in 0..3 {
        hold(&admin, OWN).await.unwrap();
        label(2).await.unwrap();
        limited.fleet.json(0, &["backup", "hold", "harbour@1", "--until", "9d"]).await;
        let _ = limited.agents[0].backup().await.success();
    }
    for reused in [hold(&admin, OTHER).await, hold(&limited.principal(), OWN).await, label(1).await]
    {
        let error = reused.unwrap_err();
        assert!(
            error.code() == Code::InvalidArgument && error.message().contains("write_id"),
            "{error}"
        );
    }
}

#[tests::simulated(second_tier)]
async fn cluster_is_not_enrolled_again_while_its_deletion_is_pending() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let agent = register(&fleet, "quay", "env=prod").await;
    fleet.json(0, &["cluster", "revoke", "quay"]).await;
    let early = cluster_token(&fleet, &["quay", "--again"]).await;
    fleet.json(0, &["cluster", "delete", "quay"]).await;
    let refusals = [
        fleet.run_as_admin(0, &["cluster", "enroll", "quay"]).await,
        fleet.run_as_admin(0, &["cluster", "enroll", "quay", "--again"]).await,
        agent.enroll(&early, &[]).await,
    ];
    for refused in &refusals {
        refused.assert_refused("a pending deletion", Code::Conflict, &["deletion is pending"]);
    }
    let message = refusals[0].error().1;
    let advice = message.split('`').nth(1).unwrap().split(' ').skip(1).collect::<Vec<_>>();
    fleet.json(0, &advice).await;
    let _ = agent.enroll(&early, &[]).await.success();
}

#[tests::simulated(second_tier)]
async fn watch_reports_verdicts_tasks_and_released_holds() {
    let mut limited = LimitedFleet::start().await;
    let (bot, principal) = automation(&limited.fleet, &["-l", LIMIT]).await;
    let mut client = UpdatesClient::new(principal.channel(limited.address()));
    let request = v1::WatchRequest { verdicts: true, ..Default::default() };
    let mut watch = client.watch(request).await.unwrap().into_inner();
    let mut expect = async |wanted: &[&str]| {
        let mut seen = Vec::new();
        while seen.len() < wanted.len() {
            let response = tokio::time::timeout(WAIT_TIMEOUT, watch.message()).await.unwrap();
            for update in response.unwrap().unwrap().updates {
                assert_eq!(update.cluster_name, OWN);
                seen.extend(match update.what.unwrap() {
                    What::Verdict(it) => {
                        Some(it.reasons.first().map_or("protected".into(), |it| it.kind.clone()))
                    }
                    What::TaskRun(it) => Some(format!("{:?}", it.run.unwrap().state())),
                    What::Hold(it) => Some(format!("releasable {}", it.releasable)),
                    What::HoldReleased(it) => Some(format!("released {}", it.sequence)),
                    _ => None,
                });
            }
        }
        assert_eq!(seen, wanted);
    };
    expect(&["protected"]).await;
    let backup = format!("{OWN}@1");
    limited.fleet.json(0, &["backup", "now", "-l", "env"]).await;
    expect(&["Pending", "Running", "Succeeded"]).await;
    let _ = operate(&bot, &["backup", "hold", &backup, "--until", "1d", "--releasable"])
        .await
        .success();
    let foreign = limited.fleet.run_as_admin(0, &["backup", "release", &backup]).await;
    foreign.assert_refused("another user's hold", Code::NothingMatches, &["creator"]);
    let _ = operate(&bot, &["backup", "release", &backup]).await.success();
    let _ = operate(&bot, &["cluster", "revoke", OWN]).await.success();
    expect(&["releasable true", "released 1", "revoked"]).await;

    // The backups of a revoked cluster do not protect its successor.
    limited.agents[0].process = None;
    let token = cluster_token(&limited.fleet, &[OWN, "--again"]).await;
    let _ = limited.agents[0].enroll(&token, &[]).await.success();
    expect(&["not-resumed"]).await;
    limited.agents[0].start().await;
    let _ = limited.agents[0].backup().await.success();
    expect(&["protected"]).await;
}
