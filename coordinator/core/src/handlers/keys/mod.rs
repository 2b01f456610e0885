//! Handlers for key management commands: rotating the recovery key, requesting the rotation of a
//! cluster's keys, starting over with new keys after a loss (a new lineage), and recording that a
//! share of the recovery key still exists (an attestation). The submodules also manage the CA.

pub(crate) mod authority;
mod ca_rotation;
mod rotation;

use super::context::ApplyContext;
use super::lineage;
use super::retention::erasure;
use crate::command::{AttestShare, KeysCommand, OrderKeys, RecordKeys};
use crate::model::{
    Field, KeysProblem, Outcome, Refusal, SHARES_MAX, ShareAttestation, keys_refused,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_epoch, require_fleet};

/// Maximum number of stored share attestations, enough for several share sets.
const ATTESTATIONS_MAX: usize = 1024;

pub(crate) fn run(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &KeysCommand,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    match command {
        KeysCommand::RotateRecovery(command) => rotation::begin(state, context, command),
        KeysCommand::ReplaceWraps(command) => rotation::replace(state, context, command),
        KeysCommand::FinishRotation => rotation::finish(state, context),
        KeysCommand::BeginLineage(command) => lineage::begin(state, context, command),
        KeysCommand::ApproveLineage(command) => lineage::approve(state, context, *command),
        KeysCommand::OrderKeys(command) => order(state, *command),
        KeysCommand::RecordKeys(command) => record(state, *command),
        KeysCommand::AttestShare(command) => attest(state, context, *command),
        KeysCommand::AcknowledgeErasure(command) => erasure::acknowledge(state, context, *command),
        KeysCommand::SucceedAuthority(command) => {
            ca_rotation::begin_rotation(state, context, command)
        }
        KeysCommand::ShowAuthority(party) => ca_rotation::record_migrated(state, party),
        KeysCommand::EndAuthority { force } => ca_rotation::end(state, context, *force),
    }
}

fn order(state: &mut State, command: OrderKeys) -> Result<Outcome, Refusal> {
    require_cluster(state, &command.cluster)?;
    if !command.kek && !command.dek {
        return Err(Refusal::InvalidField { field: Field::KeyOrder });
    }
    let mut orders = state.key_orders(&command.cluster);
    // An outstanding request already covers this one.
    if command.kek && orders.kek == orders.kek_done {
        orders.kek += 1;
    }
    if command.dek && orders.dek == orders.dek_done {
        orders.dek += 1;
    }
    state.keys.orders.insert(command.cluster, orders);
    Ok(Outcome::KeysOrdered { kek: orders.kek, dek: orders.dek })
}

fn record(state: &mut State, command: RecordKeys) -> Result<Outcome, Refusal> {
    require_epoch(state, &command.cluster, command.epoch)?;
    let mut orders = state.key_orders(&command.cluster);
    if command.kek > orders.kek || command.dek > orders.dek {
        return Err(Refusal::InvalidField { field: Field::KeyOrder });
    }
    let before = orders;
    orders.kek_done = orders.kek_done.max(command.kek);
    orders.dek_done = orders.dek_done.max(command.dek);
    if orders != before {
        state.keys.orders.insert(command.cluster, orders);
    }
    Ok(Outcome::KeysNoted { new: orders != before })
}

fn attest(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: AttestShare,
) -> Result<Outcome, Refusal> {
    let AttestShare { set, key, index, threshold, total } = command;
    if !(2..=total).contains(&threshold) || total > SHARES_MAX || !(1..=total).contains(&index) {
        return Err(Refusal::InvalidField { field: Field::Share });
    }
    if require_fleet(state)?.recovery.fingerprint() != key {
        return Err(keys_refused(KeysProblem::OtherRecoveryKey));
    }
    let mut of_set = state.keys.attests.iter().filter(|((of, _), _)| *of == set);
    if of_set.any(|(_, known)| (known.threshold, known.total) != (threshold, total)) {
        return Err(Refusal::InvalidField { field: Field::Share });
    }
    let row = ShareAttestation { at: context.now, threshold, total };
    if state.keys.attests.len() >= ATTESTATIONS_MAX
        && !state.keys.attests.contains_key(&(set, index))
    {
        return Err(keys_refused(KeysProblem::TooMany));
    }
    let new = state.keys.attests.insert((set, index), row).is_none();
    Ok(Outcome::KeysNoted { new })
}
