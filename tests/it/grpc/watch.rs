//! Tests of the watch API: the updates that it delivers, resumption, and the errors when it cannot
//! resume.

use std::collections::BTreeMap;

use proto::identity::Role;
use proto::v1::fleet_client::FleetClient;
use proto::v1::update::What;
use proto::v1::updates_client::UpdatesClient;
use proto::{ApiError, v1};
use proto_types::Code;
use tests::fleet::{NODES, TestFleetSettings};
use tests::protocol::client::assert_refused;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::{WAIT_TIMEOUT, until, until_true};
use tests::{Fleet, RawCluster, TestPrincipal};
use tokio::time::Instant;
use tonic::{Status, Streaming};
use tonic_types::StatusExt;

type WatchStream = Streaming<v1::WatchResponse>;

async fn watch(
    party: &TestPrincipal,
    address: &str,
    request: v1::WatchRequest,
) -> Result<WatchStream, Status> {
    Ok(UpdatesClient::new(party.channel(address)).watch(request).await?.into_inner())
}

fn after(read: Option<v1::ReadInfo>) -> v1::WatchRequest {
    v1::WatchRequest { after: read, ..Default::default() }
}

async fn next(answers: &mut WatchStream) -> Result<v1::WatchResponse, ApiError> {
    let answer = tokio::time::timeout(WAIT_TIMEOUT, answers.message()).await.expect("no silence");
    Ok(answer?.expect("a watch never ends well"))
}

fn describe_update(update: &v1::Update) -> String {
    let what = match update.what.as_ref().expect("something") {
        What::Cluster(row) => {
            let labels = BTreeMap::from_iter(&row.labels);
            format!("epoch {} {labels:?}{}", row.epoch, if row.revoked { " revoked" } else { "" })
        }
        What::ClusterDeleted(_) => "deleted".to_owned(),
        What::Point(backup) => format!("point {}", backup.sequence),
        What::PointsRemoved(backups) => format!("removed {:?}", backups.sequences),
        What::Finding(finding) => format!("finding {}", finding.kind),
        What::FindingCleared(finding) => format!("cleared {}", finding.kind),
        What::Hold(hold) => format!("hold {}", hold.sequence),
        What::HoldReleased(hold) => format!("released {}", hold.sequence),
        What::TaskRun(update) => format!("run {:?}", update.run.as_ref().expect("a run").state()),
        What::Verdict(verdict) => format!("protected {}", verdict.protected),
    };
    format!("{} {what}", update.cluster_name)
}

/// Collects update descriptions until an empty response at or after `index`.
async fn collect_updates(mut answers: WatchStream, index: u64) -> Vec<String> {
    let mut words = Vec::new();
    loop {
        let answer = next(&mut answers).await.expect("an answer");
        words.extend(answer.updates.iter().map(describe_update));
        if answer.updates.is_empty() && answer.read.expect("a place").log_index >= index {
            return words;
        }
    }
}

#[tests::simulated(second_tier)]
async fn grpc_watch_resumes_from_list_on_any_coordinator() {
    let mut fleet = Fleet::start().await;
    let (address, cli, viewer) = (fleet.address(1), fleet.admin_cli(), fleet.user(Role::Viewer));
    let mut quay = RawCluster::register(&fleet, "quay").await;
    let listed = fleet.status(1).await.read;
    let live = watch(&viewer, &address, after(None)).await.expect("a watch");

    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&address, &[TestFileContent::file("a", b"1")]).await;
    cli.json(&["cluster", "label", "harbour", "env=prod"]).await;
    harbour.backup(&address, &[TestFileContent::file("a", b"2")]).await;
    quay.backup(&address, &[TestFileContent::file("a", b"1")]).await;
    cli.json(&["backup", "hold", "harbour@2", "--until", "2d"]).await;
    cli.json(&["cluster", "label", "harbour", "env=test"]).await;
    cli.json(&["cluster", "revoke", "harbour"]).await;
    let change_id = cli.json(&["cluster", "delete", "quay"]).await["act"].to_string();
    cli.json(&["pending", "cancel", &change_id]).await;
    let end = fleet.status(1).await.read.expect("a place").log_index;

    let all = [
        "harbour epoch 0 {}",
        "harbour epoch 1 {}",
        "harbour point 1",
        r#"harbour epoch 1 {"env": "prod"}"#,
        "harbour point 2",
        "quay point 1",
        "harbour hold 2",
        r#"harbour epoch 1 {"env": "test"}"#,
        r#"harbour epoch 1 {"env": "test"} revoked"#,
        "quay finding act-waits",
        "quay cleared act-waits",
    ];
    let prod = v1::LabelTerm { key: "env".into(), values: vec!["prod".into()], negated: false };
    let asked = [
        after(listed),
        v1::WatchRequest { selector: vec![prod], ..after(listed) },
        v1::WatchRequest { cluster: quay.id.to_string(), ..after(listed) },
    ];
    let resumed = NODES.into_iter().zip(asked).map(async |(node, request)| {
        collect_updates(watch(&viewer, &fleet.address(node), request).await.expect("a watch"), end)
            .await
    });
    let (resumed, live) =
        tokio::join!(futures::future::join_all(resumed), collect_updates(live, end));
    let of_clusters = |words: &[String]| -> Vec<String> {
        words.iter().filter(|word| !word.starts_with(' ')).cloned().collect()
    };
    assert_eq!(of_clusters(&live), all);
    assert_eq!(of_clusters(&resumed[0]), all);
    assert_eq!(resumed[1], [3, 4, 6, 7].map(|at| all[at]));
    assert_eq!(resumed[2], [5, 9, 10].map(|at| all[at]));

    let read = listed.expect("a place");
    let nobody = v1::WatchRequest { cluster: "nobody".into(), ..after(listed) };
    for (party, request, code, part) in [
        (
            &viewer,
            after(Some(v1::ReadInfo { log_index: end + 9999, ..read })),
            Code::UpdatesGone,
            "ends",
        ),
        (&viewer, after(Some(v1::ReadInfo { log_id: 77, ..read })), Code::UpdatesGone, "restored"),
        (&viewer, nobody, Code::ClusterNotFound, "nobody"),
        (&quay.party, after(listed), Code::PermissionDenied, "watch"),
    ] {
        let refused = watch(party, &address, request).await.map_err(ApiError::from);
        assert_refused(part, refused, code, &[part]);
    }

    // A coordinator shuts down without waiting for its watches.
    let mut open = watch(&viewer, &fleet.address(3), after(None)).await.expect("a watch");
    assert!(fleet.node_mut(3).stop().await.success());
    let ended = until("the watch ends", async || next(&mut open).await.err()).await;
    assert_refused::<()>("a stop", Err(ended), Code::Unavailable, &["shutting down"]);
    // A coordinator without a quorum ends the watch instead of appearing idle.
    let mut open = watch(&viewer, &address, after(None)).await.expect("a watch");
    fleet.node_mut(2).kill();
    let ended = until("the watch ends", async || next(&mut open).await.err()).await;
    assert!(ended.is_retryable(), "{ended}");
}

#[tests::simulated]
async fn grpc_watch_before_snapshot_returns_oldest_index() {
    let settings = TestFleetSettings { snapshot_every_entries: 10, ..TestFleetSettings::default() };
    let mut fleet = Fleet::start_with(settings).await;
    let (address, viewer) = (fleet.address(1), fleet.user(Role::Viewer));
    let listed = fleet.status(1).await.read.expect("a place");
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let refused = until("node 2 begins at a later snapshot", async || {
        for n in 0..8 {
            harbour.backup(&address, &[TestFileContent::file("a", &[n])]).await;
        }
        assert!(fleet.node_mut(2).stop().await.success());
        fleet.start_node(2).await;
        let refused = watch(&viewer, &fleet.address(2), after(Some(listed))).await.err();
        refused.filter(|status| status.code() == tonic::Code::OutOfRange)
    })
    .await;
    let info = refused.get_details_error_info().expect("details");
    assert_eq!(info.reason, "UPDATES_GONE");
    let oldest: u64 = info.metadata["oldest_log_index"].parse().expect("a number");
    assert!(oldest > listed.log_index);
    let from_there = after(Some(v1::ReadInfo { log_index: oldest, ..listed }));
    watch(&viewer, &fleet.address(2), from_there).await.expect("from there it goes on");
}

/// The new clusters that a watch client has received, and its resume position.
struct WatchProgress {
    read: Option<v1::ReadInfo>,
    /// The log index of each cluster. They are named `c0`, `c1` and so on.
    clusters: Vec<u64>,
}

impl WatchProgress {
    async fn resume(&self, party: &TestPrincipal, address: &str) -> WatchStream {
        until("the watch goes on", async || match watch(party, address, after(self.read)).await {
            Ok(answers) => Some(answers),
            Err(status) if ApiError::from(status.clone()).is_retryable() => None,
            Err(status) => panic!("{status}"),
        })
        .await
    }

    /// Receives updates until `clusters` clusters are known or the watch fails.
    async fn listen(&mut self, answers: &mut WatchStream, clusters: usize) {
        let begun = Instant::now();
        while self.clusters.len() < clusters {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "c{} is not told", self.clusters.len());
            let Ok(answer) = next(answers).await else { return };
            let new = answer.updates.iter().filter(|u| matches!(u.what, Some(What::Cluster(_))));
            for update in new {
                assert_eq!(update.cluster_name, format!("c{}", self.clusters.len()));
                self.clusters.push(update.log_index);
            }
            self.read = answer.read;
        }
    }
}

/// At each kill, the watch is connected to the leader and writes are in progress.
#[tests::simulated(second_tier)]
async fn grpc_watch_delivers_exactly_once_across_leader_kills() {
    const KILLS: usize = 30;
    const WRITES: usize = 3;
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for node in NODES {
        let quick = "[raft]\nheartbeat_ms = 75\nelection_timeout_min_ms = 200\nelection_timeout_max_ms = 400";
        fleet.node(node).edit_config("[raft]", quick);
    }
    fleet.start_and_wait().await;
    let admin = fleet.user(Role::Admin);
    let client = admin.retrying_client(fleet.addresses());
    let register = async |n: usize| {
        let request = v1::RegisterClusterRequest {
            write_id: Some(client.next_write_id()),
            name: format!("c{n}"),
            signing_key: vec![1; 32].into(),
            ..Default::default()
        };
        until("it is registered", async || {
            let done = client.call("registering", |channel| {
                let request = request.clone();
                async move { FleetClient::new(channel).register_cluster(request).await }
            });
            done.await.ok()
        })
        .await
    };
    let mut progress = WatchProgress { read: fleet.status(1).await.read, clusters: Vec::new() };
    for first in (0..KILLS * WRITES).step_by(WRITES) {
        let leader = fleet.leader().await;
        let mut answers = progress.resume(&admin, &fleet.address(leader)).await;
        let writing = async {
            for n in first..first + WRITES {
                register(n).await;
            }
        };
        let killing = async {
            progress.listen(&mut answers, first + 1).await;
            fleet.node_mut(leader).kill();
            progress.listen(&mut answers, usize::MAX).await;
            fleet.node_mut(leader).start();
            fleet.wait_until_serving(&admin, leader).await;
        };
        tokio::join!(writing, killing);
    }
    register(KILLS * WRITES).await;
    until_true("the last one is told", async || {
        let mut answers = progress.resume(&admin, &fleet.address(1)).await;
        progress.listen(&mut answers, KILLS * WRITES + 1).await;
        progress.clusters.len() > KILLS * WRITES
    })
    .await;
    assert_eq!(progress.clusters.len(), KILLS * WRITES + 1);
    assert!(progress.clusters.is_sorted_by(|one, next| one < next));
}
