//! Entry point of the replicated state machine, and the only way to change the state.
//!
//! Advances log time and dispatches each command to its handler. All validation rules are in the
//! handlers.

use proto_types::LogTime;

use crate::command::{LogContext, Request};
use crate::outcome::{ApplyResult, Event, Outcome};
use crate::refusal::Refusal;
use crate::state::State;
use crate::{audit, levels, sessions};

/// Per-entry context that is passed to command handlers.
pub(crate) struct ApplyContext<'a> {
    pub(crate) log: LogContext<'a>,
    /// Log time as of this entry.
    pub(crate) now: LogTime,
    pub(crate) events: Vec<Event>,
    /// Additional text for this command's audit entry.
    pub(crate) audit_note: String,
}

/// Applies one log entry. The result depends only on the arguments (R1).
///
/// A rejection is a regular outcome (R3), and changes only log time, the session and the audit log.
pub fn apply(state: &mut State, request: &Request, log: &LogContext<'_>) -> ApplyResult {
    state.time = state.time.max(request.time);
    let audit_note = String::new();
    let mut context = ApplyContext { log: *log, now: state.time, events: Vec::new(), audit_note };
    audit::flush_due_refusals(state, &mut context);
    let mut is_executed = false;
    let outcome = sessions::execute_once(state, &mut context, request.session, |state, context| {
        is_executed = true;
        let outcome = execute(state, context, request).unwrap_or_else(Outcome::Refused);
        audit::record(state, context, request, &outcome);
        outcome
    });
    // Audit session errors. A duplicate request was already audited when it first ran.
    if !is_executed && outcome.refusal().is_some_and(Refusal::is_session_error) {
        audit::record(state, &mut context, request, &outcome);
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
    request.command.execute(state, context, request.sender.as_ref())
}
