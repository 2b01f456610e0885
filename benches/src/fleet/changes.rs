//! Measures `strongroom changes` and `strongroom find` over many clusters, each with a new backup
//! of one changed file.

use anyhow::{Result, ensure};
use backup::keys::pin_store::KnownHeads;
use futures::{StreamExt, TryStreamExt, stream};
use proto::v1::fleet_client::FleetClient;
use proto::v1::{self};
use proto_types::{ClusterId, SigningPublicKey};
use tokio::runtime::Runtime;

use super::agents::{self, BackupWriter, CONCURRENT_SETUPS};
use crate::process;
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::{BenchFleet, json};

pub(super) const CLUSTERS: usize = 300;
const LIMIT_SECONDS: f64 = 2.0;
const FIND_LIMIT_SECONDS: f64 = 3.0;
const RUNS: usize = 3;

/// Runs the benchmark on an empty fleet and reports the result.
pub(super) fn measure(
    runtime: &Runtime,
    fleet: &BenchFleet,
    clusters: usize,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let back_up_all = || {
        let backups =
            stream::iter(0..clusters).map(|number| BackupWriter::start(fleet, number, None));
        runtime
            .block_on(backups.buffer_unordered(CONCURRENT_SETUPS).map_ok(drop).try_collect::<()>())
    };
    runtime.block_on(agents::enroll(fleet, 0..clusters))?;
    runtime.block_on(pin_clusters(fleet))?;
    back_up_all()?;
    let mut samples = RunSamples { ours: Vec::new(), peer: vec![LIMIT_SECONDS] };
    for run in 1..=RUNS {
        print_progress(&format!("changes in {clusters} clusters, run {run} of {RUNS}"));
        // Keep the backups of different runs apart, because log time and this clock differ slightly.
        let margin = std::time::Duration::from_secs(1);
        process::pause(margin)?;
        let since = jiff::Timestamp::now().to_string();
        process::pause(margin)?;
        back_up_all()?;
        rustix::fs::sync();
        let shares = fleet.shares().map(|share| format!("--share={}", share.display()));
        let finished = process::run(
            fleet.user().args(["-o", "json", "changes", "--since", &since]).args(shares),
        )?;
        let view = json(&finished)?;
        let groups = view["groups"].as_array().into_iter().flatten();
        let changed = groups.filter_map(|group| group["clusters"].as_array()).flatten().count();
        ensure!(changed == clusters, "found {changed} changes in {clusters} clusters");
        samples.ours.push(finished.wall.as_secs_f64());
    }
    let figure = Figure {
        name: format!("changes_{clusters}_clusters").leak(),
        unit: "s",
        better: BetterDirection::Less,
        target: Some(1.0),
        peer_name: "limit",
        how: "",
        note: "every cluster is pinned and has one new backup; decrypted with the recovery key",
    };
    report.add(figure, &samples)?;
    measure_find(fleet, clusters, report)
}

/// Searches all backups of all clusters for every name.
fn measure_find(fleet: &BenchFleet, clusters: usize, report: &mut BenchmarkReport) -> Result<()> {
    let mut samples = RunSamples { ours: Vec::new(), peer: vec![FIND_LIMIT_SECONDS] };
    for run in 1..=RUNS {
        print_progress(&format!("find in {clusters} clusters, run {run} of {RUNS}"));
        let shares = fleet.shares().map(|share| format!("--share={}", share.display()));
        let finished = process::run(fleet.user().args(["-o", "json", "find", "*"]).args(shares))?;
        let view = json(&finished)?;
        let searched = view["clusters"].as_array().into_iter().flatten();
        let found = searched.filter(|it| it["points"] == RUNS + 1 && it["matches"] != 0).count();
        ensure!(found == clusters, "found items in all backups of {found} of {clusters} clusters");
        samples.ours.push(finished.wall.as_secs_f64());
    }
    let figure = Figure {
        name: format!("find_{clusters}_clusters").leak(),
        unit: "s",
        better: BetterDirection::Less,
        target: Some(1.0),
        peer_name: "limit",
        how: "",
        note: "every cluster is pinned and has four backups; decrypted with the recovery key",
    };
    report.add(figure, &samples)
}

/// Pins every cluster's signing key for the admin, as registering it with the CLI does.
async fn pin_clusters(fleet: &BenchFleet) -> Result<()> {
    let client = fleet.client(fleet.addresses())?;
    let listed = client.call("listing clusters", |channel| async {
        FleetClient::new(channel).list_clusters(v1::ListClustersRequest::default()).await
    });
    let mut pins = KnownHeads::load(&fleet.pins())?;
    for cluster in listed.await?.clusters {
        let key = SigningPublicKey::from_slice(&cluster.signing_key)?;
        pins.pin(client.fleet(), ClusterId::from_slice(&cluster.cluster_id)?, &cluster.name, key)?;
    }
    Ok(pins.save()?)
}
