//! Records accepted and rejected actions in the hash-chained audit log.
//!
//! The replicated state holds the chain head and the entries since the last closed segment. A
//! closed segment is emitted as an [`Event`], and every node stores it as a file. This module only
//! records actions and never authorizes them.
//!
//! Only requests that name a sender are recorded. The coordinator that authenticates a caller sets
//! the sender, and names itself for its own commands. Raft entries that predate the audit log have
//! no sender.

use std::sync::Arc;

use super::context::ApplyContext;
use crate::codec;
use crate::command::{AuditCondition, RecordEvent, Request};
use crate::limits::{
    AUDIT_ACTION_BYTES_MAX, AUDIT_CODE_BYTES_MAX, AUDIT_PENDING_MAX, AUDIT_REFUSAL_MS,
    AUDIT_SEGMENT_ENTRIES, AUDIT_TEXT_BYTES_MAX,
};
use crate::model::{
    Actor, AuditEntry, AuditHead, AuditRefusalKey, AuditSegment, AuditSender, AuditSubject, Event,
    Field, Outcome, PendingRefusals, Refusal,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Records the outcome of a request.
pub(crate) fn record(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    request: &Request,
    outcome: &Outcome,
) {
    let Some(sender) = &request.sender else { return };
    let Some(rule) = request.command.audit_rule() else { return };
    let is_machine = matches!(sender.actor, Actor::Coordinator(_));
    let draft =
        |subject| AuditEntryDraft { sender: sender.clone(), action: rule.word.to_owned(), subject };
    match outcome.refusal() {
        // A coordinator retries its own commands, so their rejections are routine.
        Some(_) if is_machine => {}
        Some(refusal) => {
            let subject = request.command.audit_subject(state, outcome);
            let code = refusal.code().as_str().to_owned();
            record_refusal(state, context, draft(subject), code, 1);
        }
        None => {
            let is_recorded = match rule.when {
                AuditCondition::Always => true,
                AuditCondition::ByOthers => !is_machine,
                AuditCondition::Refused => false,
            };
            // Skip routine requests that changed nothing, such as clearing a finding that did not
            // exist, which agents request with every backup.
            let is_nothing = matches!(
                outcome,
                Outcome::FindingCleared { existed: false }
                    | Outcome::AccessRecorded { is_changed: false }
            );
            let is_recorded = is_recorded && !is_nothing;
            if is_recorded {
                let mut subject = request.command.audit_subject(state, outcome);
                if !context.audit_note.is_empty() {
                    subject = subject.with_text(&context.audit_note);
                }
                append(state, context, draft(subject), String::new(), 1);
            }
        }
    }
}

/// Applies [`RecordEvent`].
pub(crate) fn record_event(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &RecordEvent,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let is_word = |text: &str, max: usize, is_letter: fn(u8) -> bool| {
        text.len() <= max && text.bytes().all(is_letter)
    };
    let subject = &command.subject.text;
    let valid = !command.action.is_empty()
        && is_word(&command.action, AUDIT_ACTION_BYTES_MAX, |b| {
            b.is_ascii_lowercase() || b == b'-'
        })
        && is_word(&command.refusal, AUDIT_CODE_BYTES_MAX, |b| b.is_ascii_uppercase() || b == b'_')
        && subject.len() <= AUDIT_TEXT_BYTES_MAX
        && !subject.chars().any(char::is_control)
        && command.count > 0
        && (command.count == 1 || !command.refusal.is_empty());
    let sender =
        sender.filter(|_| valid).ok_or(Refusal::InvalidField { field: Field::AuditEvent })?;
    let draft = AuditEntryDraft {
        sender: sender.clone(),
        action: command.action.clone(),
        subject: command.subject.clone(),
    };
    if command.refusal.is_empty() {
        append(state, context, draft, String::new(), 1);
    } else {
        record_refusal(state, context, draft, command.refusal.clone(), command.count);
    }
    Ok(Outcome::EventRecorded { number: state.audit.head.number })
}

struct AuditEntryDraft {
    sender: AuditSender,
    action: String,
    subject: AuditSubject,
}

/// Records a rejection, or only counts it if an identical one was written less than a minute ago.
/// This prevents a rejected client from flooding the log.
fn record_refusal(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    draft: AuditEntryDraft,
    code: String,
    count: u64,
) {
    let refusal_key = (draft.sender.actor.clone(), draft.action.clone(), code.clone());
    let AuditEntryDraft { sender: AuditSender { certificate, via, .. }, subject, .. } = &draft;
    let pending = PendingRefusals {
        since: context.now,
        count: 0,
        certificate: *certificate,
        via: *via,
        subject: subject.clone(),
    };
    if let Some(known) = state.audit.pending.get(&refusal_key) {
        let (since, count) = (known.since, known.count.saturating_add(count));
        state.audit.pending.insert(refusal_key, PendingRefusals { since, count, ..pending });
        return;
    }
    append(state, context, draft, code, count);
    if state.audit.pending.len() >= AUDIT_PENDING_MAX {
        let oldest = state.audit.pending.iter().min_by_key(|(_, row)| row.since);
        if let Some(oldest) = oldest.map(|(refusal_key, _)| refusal_key.clone()) {
            write_pending(state, context, &oldest);
            state.audit.pending.remove(&oldest);
        }
    }
    state.audit.pending.insert(refusal_key, pending);
}

/// Writes aggregated rejections one minute after the last entry with the same key.
///
/// Runs before every command, because log time advances only with log entries.
pub(crate) fn flush_due_refusals(state: &mut State, context: &mut ApplyContext<'_>) {
    let now = context.now;
    let is_due = |row: &PendingRefusals| now.millis_since(row.since) >= AUDIT_REFUSAL_MS;
    let due = state.audit.pending.iter().filter(|(_, row)| is_due(row));
    let due: Vec<AuditRefusalKey> = due.map(|(refusal_key, _)| refusal_key.clone()).collect();
    for refusal_key in due {
        if write_pending(state, context, &refusal_key) {
            if let Some(row) = state.audit.pending.get_mut(&refusal_key) {
                (row.since, row.count) = (now, 0);
            }
        } else {
            state.audit.pending.remove(&refusal_key);
        }
    }
}

/// Writes the aggregated rejections for one key, and returns whether there were any.
fn write_pending(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    refusal_key: &AuditRefusalKey,
) -> bool {
    let Some(row) = state.audit.pending.get(refusal_key).filter(|row| row.count > 0).cloned()
    else {
        return false;
    };
    let (actor, action, code) = refusal_key.clone();
    let sender = AuditSender { actor, certificate: row.certificate, via: row.via };
    append(
        state,
        context,
        AuditEntryDraft { sender, action, subject: row.subject },
        code,
        row.count,
    );
    true
}

fn append(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    draft: AuditEntryDraft,
    refusal: String,
    count: u64,
) {
    // There is no audit log until the fleet is initialized.
    let Some(fleet) = state.fleet().map(|fleet| fleet.id) else { return };
    let log = &mut state.audit;
    if log.head.number == 0 {
        log.head = AuditHead::first(fleet);
        log.base = log.head;
    }
    let is_refused = !refusal.is_empty();
    let entry = AuditEntry {
        number: log.head.number + 1,
        time: context.now,
        index: context.log.index,
        sender: draft.sender,
        act: draft.action,
        subject: draft.subject,
        refusal,
        count,
    };
    let encoded: Arc<[u8]> = codec::encode_audit_entry(&entry).into();
    log.head = log.head.link(&encoded);
    log.tail.push_back(encoded);
    context.events.push(Event::Audited { number: log.head.number, is_refused });
    if log.tail.len() >= AUDIT_SEGMENT_ENTRIES {
        let entries = std::mem::take(&mut log.tail).into_iter().collect();
        let segment = AuditSegment { fleet, previous: log.base, entries };
        log.base = log.head;
        context.events.push(Event::AuditSegmentClosed { segment: Arc::new(segment) });
    }
}
