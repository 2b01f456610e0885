//! Entry point of the replicated state machine, and the only way to change the state.
//!
//! Advances log time and dispatches each command to its handler. All validation rules are in the
//! handlers.

use crate::command::{Command, LogContext, Request};
use crate::handlers::access::{cluster_limits, enrollment, grants, sso};
use crate::handlers::bundles::{bucket, holders, leases, uploads};
use crate::handlers::clusters::{agents, drills, registration, tasks};
use crate::handlers::context::ApplyContext;
use crate::handlers::fleet::{init, levels, time};
use crate::handlers::keys::{self, authority};
use crate::handlers::members::{self, join_tokens, node_address};
use crate::handlers::notifications::{self, NotificationBaseline};
use crate::handlers::recovery::{forced_recovery, snapshot_restore, snapshots};
use crate::handlers::retention::{holds, pending_changes, policies, pruning};
use crate::handlers::{audit, commit, findings, sessions};
use crate::model::{ApplyResult, Outcome, Refusal};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Applies one log entry. The result depends only on the arguments (R1).
///
/// A rejection is a regular outcome (R3), and changes only log time, the session and the audit log.
pub fn apply(state: &mut State, request: &Request, log: &LogContext<'_>) -> ApplyResult {
    state.time = state.time.max(request.time);
    let audit_note = String::new();
    let mut context = ApplyContext { log: *log, now: state.time, events: Vec::new(), audit_note };
    let baseline = NotificationBaseline::of(state);
    audit::flush_due_refusals(state, &mut context);
    let mut is_executed = false;
    let outcome = sessions::execute_once(state, &mut context, request, |state, context| {
        is_executed = true;
        let outcome = execute(state, context, request).unwrap_or_else(Outcome::Refused);
        audit::record(state, context, request, &outcome);
        outcome
    });
    // Audit session errors. A duplicate request was already audited when it first ran.
    if !is_executed && outcome.refusal().is_some_and(Refusal::is_session_error) {
        audit::record(state, &mut context, request, &outcome);
    }
    if let Some(baseline) = baseline {
        baseline.queue_changes(state, &context);
    }
    ApplyResult { outcome, events: context.events }
}

/// Checks the command's feature level and runs its handler.
fn execute(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    request: &Request,
) -> Result<Outcome, Refusal> {
    levels::require(state, &request.command)?;
    let sender = request.sender.as_ref();
    match &request.command {
        Command::InitFleet(command) => init::init(state, context, command),
        Command::RegisterCluster(command) => registration::register(state, context, command),
        Command::AcquireEpoch(command) => registration::acquire_epoch(state, context, command),
        Command::OpenUpload(command) => uploads::open(state, context, command),
        Command::RenewLease(command) => leases::renew(state, context, command),
        Command::EndUpload(command) => uploads::end(state, context, command),
        Command::CommitBackup(command) => commit::commit(state, context, command),
        Command::OpenReadLease(command) => leases::open_read(state, context, command),
        Command::EndReadLease(command) => leases::end_read(state, context, command),
        Command::ExpireLeases(command) => leases::expire(state, context, command),
        Command::ExpireSessions(command) => sessions::expire(state, context, command),
        Command::RecordHolders(command) => holders::record(state, context, command),
        Command::RaiseFinding(command) => findings::raise(state, context, command),
        Command::ClearFinding(command) => Ok(findings::clear(state, context, sender, command)),
        Command::AddNode(command) => members::add(state, context, command),
        Command::BeginVoterChange(command) => members::begin(state, context, command),
        Command::LockVoterChange(command) => members::lock_change(state, *command),
        Command::EndVoterChange(command) => members::end(state, context, *command),
        Command::RemoveNode(command) => members::remove(state, context, command),
        Command::SealSnapshot(_) => {
            require_fleet(state)?;
            Ok(Outcome::SnapshotSealed { index: context.log.index })
        }
        Command::BeginRestore(command) => snapshot_restore::begin(state, context, command),
        Command::RestorePiece(command) => snapshot_restore::add_piece(state, command),
        Command::FinishRestore(command) => {
            snapshot_restore::finish(state, context, command.restore, None)
        }
        Command::FinishRecovery(command) => {
            snapshot_restore::finish(state, context, command.restore, Some(command))
        }
        Command::AbandonRestore(command) => snapshot_restore::abandon(state, context, command),
        Command::RecoverByForce(command) => forced_recovery::recover(state, context, command),
        Command::MoveNode(command) => node_address::move_node(state, context, command),
        Command::SetBundleLocation(command) => bucket::set_location(state, context, *command),
        Command::AnnounceObject(command) => bucket::announce(state, command),
        Command::RecordLocks(command) => bucket::record_locks(state, command),
        Command::RecordReadability(command) => bucket::record_readability(state, command),
        Command::RecordObjects(command) => bucket::record(state, command),
        Command::RecordSnapshot(command) => snapshots::record(state, context, command),
        Command::RecordManualSnapshot(command) => {
            snapshots::record_manual(state, context, *command)
        }
        Command::SetAuthority(command) => authority::set(state, context, command),
        Command::CreateJoinToken(command) => join_tokens::create(state, context, sender, command),
        Command::RedeemJoinToken(command) => join_tokens::redeem(state, context, command),
        Command::RaiseLevel(command) => Ok(levels::raise(state, context, *command)),
        Command::FreezeTime(command) => time::freeze(state, context, command),
        Command::ConfirmTime(_) => Ok(time::confirm(state, context, request.time)),
        Command::RecordEvent(command) => audit::record_event(state, context, sender, command),
        Command::Keys(command) => keys::run(state, context, command),
        Command::CreateEnrollToken(command) => enrollment::create(state, context, sender, command),
        Command::RedeemEnrollToken(command) => enrollment::redeem(state, context, command),
        Command::RevokeEnrollToken(command) => enrollment::revoke_token(state, command),
        Command::RecordCertificate(command) => enrollment::renew(state, context, sender, command),
        Command::RevokeParty(command) => enrollment::revoke(state, context, sender, command),
        Command::SsoLogin(command) => sso::login(state, context, command),
        Command::ResetSsoUser(command) => sso::reset(state, context, sender, command),
        Command::DecideEnrollment(command) => enrollment::decide(state, context, *command),
        Command::RequestChange(command) => {
            pending_changes::request(state, context, sender, command)
        }
        Command::DecideChange(command) => pending_changes::decide(state, context, sender, *command),
        Command::PerformChange(command) => pending_changes::perform(state, context, *command),
        Command::SetChangeDelay(command) => pending_changes::set_delay(state, *command),
        Command::HoldBackup(command) => holds::hold(state, context, sender, *command, false),
        Command::SetReleasableHold(command) => holds::hold(state, context, sender, *command, true),
        Command::SetPolicies(command) => policies::set_policies(state, context, sender, command),
        Command::SetLabels(command) => policies::set_labels(state, context, sender, command),
        Command::RemoveBackups(command) => pruning::remove(state, context, command),
        Command::RecordAgent(command) => agents::record(state, command),
        Command::RecordClusterUids(command) => registration::record_uids(state, command),
        Command::RecordSchedules(command) => agents::record_schedules(state, command),
        Command::SetReceivers(command) => notifications::set_receivers(state, context, command),
        Command::RecordVerdicts(command) => notifications::record_verdicts(state, context, command),
        Command::RecordDelivery(command) => notifications::record_delivery(state, context, command),
        Command::CreateTask(command) => tasks::create(state, context, sender, command),
        Command::UpdateTask(command) => tasks::update(state, context, command),
        Command::CancelTask(command) => tasks::cancel(state, context, *command),
        Command::ExpireTask(command) => tasks::expire(state, context, *command),
        Command::RecordDrill(command) => drills::record(state, context, sender, command),
        Command::RegisterPersonalKey(command) => grants::register_key(state, sender, command),
        Command::AppendAccessEntry(command) => grants::append(state, context, command),
        Command::PublishReadKeys(command) => grants::publish(state, command),
        Command::ShareReadKeys(command) => grants::share(state, sender, command),
        Command::SetClusterLimit(command) => cluster_limits::set(state, context, sender, command),
    }
}
