//! Client sessions, which give requests at-most-once semantics.
//!
//! Each result is cached, and a duplicate request gets the cached result. A request that is older
//! than the cache, or that differs from the first with its number, is rejected. Retryable rejections are not cached, because
//! they changed nothing.

use proto_types::SessionId;

use super::access::cluster_limits::{automation_name, share_of};
use super::context::ApplyContext;
use crate::command::{ExpireSessions, Request};
use crate::limits::{EXPIRED_MAX, SESSION_RESULTS_MAX, SESSIONS_MAX};
use crate::model::{AuditSender, Field, Limit, Outcome, Refusal, Session, check_limit};
use crate::state::State;
use crate::state::preconditions::require_unfrozen;
use crate::state::query::is_idle;

/// Runs `execute` unless this request of the session has already run.
pub(crate) fn execute_once(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    request: &Request,
    execute: impl FnOnce(&mut State, &mut ApplyContext<'_>) -> Outcome,
) -> Outcome {
    let Some((id, number)) = request.session else { return execute(state, context) };
    match cached_result(state, context, (id, number), request) {
        Ok(Some(outcome)) => outcome,
        Ok(None) => {
            let outcome = execute(state, context);
            // The client retries with the same number until the request succeeds. A cached
            // rejection would fail every retry.
            if outcome.refusal().is_some_and(|refusal| refusal.code().is_retryable()) {
                return outcome;
            }
            cache_result(state, context, (id, number), request, &outcome);
            outcome
        }
        Err(refusal) => Outcome::Refused(refusal),
    }
}

/// Returns the sender, unless a coordinator has lent one of its sessions to the request.
fn own_sender(request: &Request) -> Option<&AuditSender> {
    request.sender.as_ref().filter(|_| request.digest != 0)
}

/// Returns the cached result, or `None` if the request has definitely not run.
fn cached_result(
    state: &mut State,
    context: &ApplyContext<'_>,
    (id, number): (SessionId, u64),
    request: &Request,
) -> Result<Option<Outcome>, Refusal> {
    if number == 0 {
        return Err(Refusal::InvalidField { field: Field::RequestNumber });
    }
    let Some(session) = state.sessions.get_mut(&id) else {
        // Requests of a new session may arrive out of order, but only within the cache window. A
        // higher number belongs to an expired session.
        if number > SESSION_RESULTS_MAX as u64 {
            return Err(Refusal::SessionExpired { session: id, number });
        }
        check_limit(
            Limit::Sessions,
            state.sessions.len() + 1,
            share_of(SESSIONS_MAX, own_sender(request)),
        )?;
        return Ok(None);
    };
    session.last_used = context.now;
    if number <= session.forgotten {
        return Err(Refusal::SessionExpired { session: id, number });
    }
    let digest = request.digest;
    if digest != 0 && session.digests.get(&number).is_some_and(|first| *first != digest) {
        return Err(Refusal::InvalidField { field: Field::WriteIdReused });
    }
    Ok(session.results.get(&number).cloned())
}

fn cache_result(
    state: &mut State,
    context: &ApplyContext<'_>,
    (id, number): (SessionId, u64),
    request: &Request,
    outcome: &Outcome,
) {
    let mut session = state.sessions.get(&id).cloned().unwrap_or_else(|| {
        let automation = automation_name(own_sender(request)).unwrap_or_default().to_owned();
        Session { automation, ..Session::default() }
    });
    session.last_used = context.now;
    session.results.insert(number, outcome.clone());
    session.digests.extend((request.digest != 0).then_some((number, request.digest)));
    while session.results.len() > SESSION_RESULTS_MAX {
        let Some(oldest) = session.results.get_min().map(|(number, _)| *number) else { break };
        session.results.remove(&oldest);
        session.digests.remove(&oldest);
        session.forgotten = oldest;
    }
    state.sessions.insert(id, session);
}

pub(crate) fn expire(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &ExpireSessions,
) -> Result<Outcome, Refusal> {
    check_limit(Limit::Expired, command.sessions.len(), EXPIRED_MAX)?;
    require_unfrozen(state)?;
    let mut ended = 0;
    for id in &command.sessions {
        // Check again, because the session may have been used after the leader selected it.
        let due = state.sessions.get(id).is_some_and(|row| is_idle(row.last_used, context.now));
        if due && state.sessions.remove(id).is_some() {
            ended += 1;
        }
    }
    Ok(Outcome::Expired { ended, skipped: command.sessions.len() as u64 - ended })
}
