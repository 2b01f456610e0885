//! Simulates recovering a fleet whose coordinators only seem lost. They keep their agents and the
//! bucket, and the deletes that they sent before the recovery arrive after it (invariant B7).

use std::collections::BTreeSet;

use coordinator_core::finding_kinds::FLEET_SUPERSEDED;
use coordinator_core::{CatalogMerge, FindingHandle, State};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::v1;
use proto::v1::restore_client::RestoreClient;
use proto_types::{BundleId, Level, NodeId};

use super::total_rollback::{Backup, RecoveryStep, move_to_bucket, restore, run_step};
use crate::sim::admin::SimAdmin;
use crate::sim::net::{HostId, address};
use crate::sim::objects::FaultyObjectStore;
use crate::sim::world::{AGENTS, MEMBERS_MAX, SimWorld};
use crate::sim::{run_for, wait_until};

/// The only coordinator of the new fleet.
const REPLACEMENT: HostId = MEMBERS_MAX;

/// A request of the admin to the new fleet.
#[derive(Clone)]
pub enum ReplacementStep {
    /// Claim the first generation.
    Claim,
    /// Restore this state, and leave its bundles in the bucket.
    Recover(Box<State>),
    /// Restore this backup, and compare it.
    Compare(Backup),
}

impl ReplacementStep {
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Claim => "Claim",
            Self::Recover(_) => "Recover",
            Self::Compare(_) => "Compare",
        }
    }

    pub(crate) async fn execute(&self, admin: &SimAdmin, env: &Env) -> Result<(), String> {
        let tls = admin.tls.load().expect("the simulation's certificate");
        let client =
            FleetClient::new(env.clone(), vec![address(REPLACEMENT)], &tls, RetryPolicy::default());
        let client = client.expect("there is a coordinator");
        match self {
            Self::Claim => {
                let claimed = client.call("claiming the bucket", |channel| async move {
                    let request = v1::ReadCatalogRequest { claim_after: Some(0) };
                    let opened = RestoreClient::new(channel).read_catalog(request).await;
                    opened.map(|response| response.map(drop))
                });
                claimed.await.map_err(|error| error.to_string())
            }
            Self::Recover(state) => {
                restore(&client, state, true).await.map_err(|error| error.to_string())
            }
            Self::Compare((cluster, sequence, expected)) => {
                let compared =
                    admin.restore_and_compare(cluster, *sequence, expected, &client, env);
                compared.await.map_err(|problem| format!("{cluster}@{sequence}: {problem}"))
            }
        }
    }
}

/// Recovers a second fleet while the first one prunes, and checks the second one's backups.
pub fn recover_while_running(world: &mut SimWorld, objects: &FaultyObjectStore) {
    world.admin_queue.stop_reading();
    move_to_bucket(world);
    let old = world.voters();
    world.checks.allow_fork(&[]);
    for agent in (AGENTS..).take(world.agents.len()) {
        world.network.cut(agent, REPLACEMENT, true);
    }
    world.add_member_of(REPLACEMENT, &[REPLACEMENT]);
    wait_until(world, "the new fleet did not start", |world| {
        state_of(world, REPLACEMENT)
            .is_some_and(|state| state.level() == Level::NEWEST && state.fleet().is_some())
    });

    // Claim just after a delete was sent, when the catalog is most likely to lag behind it.
    objects.store().delay_deletes();
    wait_until(world, "the old fleet deleted no pruned object", |world| {
        let Some(state) = state_of(world, old[0]) else { return false };
        let mut deleted = delayed_bundles(objects).into_iter();
        deleted.any(|(bundle, _)| state.bundle(&bundle).is_none())
    });
    step(world, ReplacementStep::Claim);
    let sent = delayed_bundles(objects);
    let Some(record) = objects.fleet_record() else {
        return world.oracle.fail("the bucket has no fleet record");
    };
    let merge = CatalogMerge::of_fleet_record(&record, objects.catalog());
    let (recovered, _) = merge.apply(&objects.headers(merge.objects()), false);
    step(world, ReplacementStep::Recover(Box::new(recovered.clone())));

    wait_until(world, "the old coordinators did not report that they are superseded", |world| {
        old.iter().all(|id| {
            let finding = FindingHandle::of_node(&FLEET_SUPERSEDED, NodeId::new((*id).into()));
            state_of(world, *id).is_some_and(|state| finding.open_finding(&state).is_some())
        })
    });
    run_for(world, 10_000);
    if let Some((bundle, _)) = delayed_bundles(objects).difference(&sent).next() {
        world.oracle.fail(format!("invariant_b7: {} was deleted after the claim", bundle.short()));
    }
    objects.store().deliver_deletes();
    check_backups(world, objects, &recovered);
}

/// Checks that the recovered backups are intact, and include the last that the old fleet acknowledged.
fn check_backups(world: &mut SimWorld, objects: &FaultyObjectStore, recovered: &State) {
    for (id, row) in recovered.bundles() {
        if objects.holds(id, row) != Some(true) {
            world.oracle.fail(format!("invariant_b7: the bucket lacks {}", id.short()));
        }
    }
    let clusters: BTreeSet<String> =
        world.agents.iter().map(|agent| agent.site.cluster.clone()).collect();
    for name in clusters {
        let acknowledged = world.oracle.backups(&name);
        let id = recovered.cluster_named(&name).map(|cluster| cluster.id);
        let kept = id.iter().flat_map(|id| recovered.backups(id));
        let kept: Vec<u64> = kept.map(|backup| backup.sequence.get()).collect();
        // A newer backup may have been committed without an acknowledgement.
        let newest = acknowledged.keys().next_back();
        if kept.is_empty() || kept.last() < newest {
            world
                .oracle
                .fail(format!("{name}@{newest:?} was acknowledged, but {kept:?} were kept"));
        }
        for (sequence, expected) in acknowledged.into_iter().filter(|(it, _)| kept.contains(it)) {
            step(world, ReplacementStep::Compare((name.clone(), sequence, expected)));
        }
    }
}

fn step(world: &mut SimWorld, step: ReplacementStep) {
    run_step(world, RecoveryStep::Replacement(step));
}

fn state_of(world: &SimWorld, id: HostId) -> Option<State> {
    world.checks.applied_by(NodeId::new(id.into())).map(|applied| applied.state)
}

/// Returns the bundle objects whose deletes are delayed, with the numbers in their names.
fn delayed_bundles(objects: &FaultyObjectStore) -> BTreeSet<(BundleId, u64)> {
    let parse = |name: &String| {
        let (bundle, number) = name.splitn(3, '/').nth(2)?.split_once('-')?;
        Some((bundle.parse().ok()?, number.parse().ok()?))
    };
    objects.store().delayed_deletes().iter().filter_map(parse).collect()
}
