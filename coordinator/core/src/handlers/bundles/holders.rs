//! Tracks which nodes store each bundle, based on the nodes' own reports.
//!
//! A bundle on less than a quorum needs repair and cannot be part of a new backup (B1).

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::{BundleId, NodeId};

use crate::command::RecordHolders;
use crate::handlers::context::ApplyContext;
use crate::limits::RECORDED_HOLDERS_MAX;
use crate::model::{
    BundleLocation, BundleRow, Event, Field, Limit, Outcome, Refusal, Voters, check_limit,
};
use crate::state::State;

/// Rejects a bundle that is not on a quorum of the voters (B1).
pub(crate) fn require_durable(
    bundle: BundleId,
    holders: &BTreeSet<NodeId>,
    voters: &Voters,
) -> Result<(), Refusal> {
    match voters.quorum_shortfall(holders) {
        None => Ok(()),
        Some((have, need)) => {
            Err(Refusal::BundleNotDurable { bundle, have: have as u64, need: need as u64 })
        }
    }
}

pub(crate) fn record(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RecordHolders,
) -> Result<Outcome, Refusal> {
    let reported = command.present.len() + command.absent.len();
    check_limit(Limit::RecordedHolders, reported, RECORDED_HOLDERS_MAX)?;
    let mut seen = BTreeSet::new();
    if !command.present.iter().chain(&command.absent).all(|bundle| seen.insert(bundle)) {
        return Err(Refusal::InvalidField { field: Field::Holders });
    }
    let location = state.location;
    let mut changed = 0;
    let mut unknown = 0;
    let released = |row: &BundleRow| {
        location.to == BundleLocation::Bucket && location.settled && row.object.is_some()
    };
    let voters = state.durable_on(context.log.voters);
    let mut record = |bundle: &BundleId, change: &dyn Fn(&mut BundleRow) -> bool| match state
        .bundles
        .get_mut(bundle)
        .map(Arc::make_mut)
    {
        Some(row) => {
            let is_change = change(row);
            changed += u64::from(is_change);
            is_change
        }
        None => {
            unknown += 1;
            false
        }
    };
    // Ignore copies reported before the last storage location change, because the node may have
    // deleted them since.
    let is_current = command.location == location.changed;
    for bundle in command.present.iter().filter(|_| is_current) {
        record(bundle, &|row| {
            let is_new = !released(row) && row.holders.insert(command.node);
            // Once a quorum has reported the bundle, the holder list is authoritative.
            row.in_log &= !voters.have_majority(&row.holders);
            is_new
        });
    }
    let mut lost = Vec::new();
    for bundle in &command.absent {
        if record(bundle, &|row| row.holders.remove(&command.node)) {
            lost.push(*bundle);
        }
    }
    if !lost.is_empty() {
        context.events.push(Event::CopiesLost { bundles: lost });
    }
    Ok(Outcome::HoldersRecorded { changed, unknown })
}
