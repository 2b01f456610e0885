//! The hash-chained audit log of accepted and rejected actions.
//!
//! The replicated state holds the chain head and the entries since the last closed segment. A
//! closed segment is emitted as an [`Event`], and every node stores it as a file. This module and
//! its submodules only record actions and never authorize them.
//!
//! Only requests that name a sender are recorded. The coordinator that authenticates a caller sets
//! the sender, and names itself for its own commands. Raft entries that predate the audit log have
//! no sender.

pub(crate) mod actions;
mod chain;

use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto_types::{ClusterId, LogIndex, LogTime, NodeId, Sequence};

pub use actions::{Act, AuditCondition};
pub use chain::{AuditHead, AuditSegment, ChainError};

use crate::apply::ApplyContext;
use crate::codec;
use crate::command::{RecordAct, Request};
use crate::limits::{
    AUDIT_ACTION_BYTES_MAX, AUDIT_CODE_BYTES_MAX, AUDIT_PENDING_MAX, AUDIT_REFUSAL_MS,
    AUDIT_SEGMENT_ENTRIES, AUDIT_TEXT_BYTES_MAX,
};
use crate::outcome::{Event, Outcome};
use crate::refusal::{Field, Refusal};
use crate::state::State;

/// The role that a user's certificate grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperatorRole {
    /// Has read-only access.
    Viewer,
    /// Can back up and restore.
    Operator,
    /// Can change the fleet.
    Admin,
}

impl OperatorRole {
    /// Returns the role name as it appears in certificates.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

/// The principal that performs an action.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    /// A user, identified by a client certificate.
    Operator {
        /// The name in the certificate.
        name: String,
        /// The role in the certificate.
        role: OperatorRole,
    },
    /// The agent of a cluster.
    Agent(ClusterId),
    /// A coordinator that acts on its own behalf.
    Coordinator(NodeId),
    /// The holder of a token, identified by the first bytes of the token's hash.
    Token([u8; 8]),
    /// A person with access to the files of a stopped coordinator.
    Console(NodeId),
}

impl Actor {
    /// Returns the stable identifier of the actor's kind.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Operator { .. } => "operator",
            Self::Agent(_) => "agent",
            Self::Coordinator(_) => "coordinator",
            Self::Token(_) => "token",
            Self::Console(_) => "console",
        }
    }

    /// Returns the name or ID that identifies the actor within its kind.
    pub fn name(&self) -> String {
        match self {
            Self::Operator { name, .. } => name.clone(),
            Self::Agent(cluster) => cluster.to_string(),
            Self::Coordinator(node) | Self::Console(node) => node.to_string(),
            Self::Token(hash) => hex::encode(hash),
        }
    }
}

/// The sender of a request, as reported by the coordinator that received it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditSender {
    pub actor: Actor,
    /// SHA-256 hash of the DER certificate that authenticated the sender, if any.
    pub certificate: Option<[u8; 32]>,
    /// The coordinator that authenticated the sender.
    pub via: NodeId,
}

/// The target of an audit event. Never contains an item name (K1).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditSubject {
    /// The affected cluster.
    pub cluster: Option<ClusterId>,
    /// Sequence number of the affected backup.
    pub sequence: Option<Sequence>,
    /// The affected coordinator.
    pub node: Option<NodeId>,
    /// Further details, such as a finding kind, a purpose or a name that the fleet assigned.
    pub text: String,
}

impl AuditSubject {
    /// Creates a subject for a cluster.
    pub fn cluster(cluster: ClusterId) -> Self {
        Self { cluster: Some(cluster), ..Self::default() }
    }
    /// Creates a subject for a coordinator.
    pub fn node(node: NodeId) -> Self {
        Self { node: Some(node), ..Self::default() }
    }
    /// Creates a subject from text, which is sanitized and truncated.
    pub fn text(text: &str) -> Self {
        Self { text: sanitize_text(text), ..Self::default() }
    }
    /// Sets the text, which is sanitized and truncated.
    #[must_use]
    pub fn with_text(self, text: &str) -> Self {
        Self { text: sanitize_text(text), ..self }
    }
}

/// Replaces control characters with spaces and truncates the text to the audit entry limit.
fn sanitize_text(text: &str) -> String {
    let mut text: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    text.truncate(text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX));
    text
}

/// An audit event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry {
    /// Consecutive entry number, starting at 1.
    pub number: u64,
    /// Log time.
    pub time: LogTime,
    /// Index of the Raft log entry that caused this entry to be written.
    pub index: LogIndex,
    pub sender: AuditSender,
    /// Stable identifier of the action.
    pub act: String,
    pub subject: AuditSubject,
    /// The error code, or empty if the request was accepted.
    pub refusal: String,
    /// Number of events that this entry represents. Rejections with the same actor, action and code
    /// are aggregated per minute.
    pub count: u64,
}

impl AuditEntry {
    /// Returns whether the request was rejected.
    pub fn is_refused(&self) -> bool {
        !self.refusal.is_empty()
    }
}

/// The key by which rejections are aggregated: actor, action and error code.
pub(crate) type AuditRefusalKey = (Actor, String, String);

/// Aggregated rejections that have not been written to the log yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingRefusals {
    /// Time at which the last entry with this key was written.
    pub(crate) since: LogTime,
    /// Number of rejections since then.
    pub(crate) count: u64,
    /// This field and the next two describe the most recent rejection.
    pub(crate) certificate: Option<[u8; 32]>,
    pub(crate) via: NodeId,
    pub(crate) subject: AuditSubject,
}

/// The part of the audit log that is kept in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditLog {
    /// The end of the last closed segment.
    pub(crate) base: AuditHead,
    /// The position of the last entry.
    pub(crate) head: AuditHead,
    /// The encoded entries after `base`.
    pub(crate) tail: Vector<Arc<[u8]>>,
    pub(crate) pending: OrdMap<AuditRefusalKey, PendingRefusals>,
}

impl AuditLog {
    /// Returns the end of the last closed segment. Entries up to this position are stored in files.
    pub const fn base(&self) -> AuditHead {
        self.base
    }
    /// Returns the number and hash of the last entry. The number is 0 if the log is empty.
    pub const fn head(&self) -> AuditHead {
        self.head
    }
    /// The encoded entries after [`AuditLog::base`], oldest first.
    pub fn tail(&self) -> impl DoubleEndedIterator<Item = &Arc<[u8]>> {
        self.tail.iter()
    }
}

impl State {
    /// Returns the part of the audit log that is kept in the state.
    pub const fn audit(&self) -> &AuditLog {
        &self.audit
    }
}

/// Records the outcome of a request.
pub(crate) fn record(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    request: &Request,
    outcome: &Outcome,
) {
    let Some(sender) = &request.sender else { return };
    let Some(act) = request.command.act() else { return };
    let is_machine = matches!(sender.actor, Actor::Coordinator(_));
    let draft =
        |subject| AuditEntryDraft { sender: sender.clone(), act: act.word.to_owned(), subject };
    match outcome.refusal() {
        // A coordinator retries its own commands, so their rejections are routine.
        Some(_) if is_machine => {}
        Some(refusal) => {
            let subject = request.command.audit_subject(state, outcome);
            let code = refusal.code().as_str().to_owned();
            record_refusal(state, context, draft(subject), code, 1);
        }
        None => {
            let is_act = match act.when {
                AuditCondition::Always => true,
                AuditCondition::ByOthers => !is_machine,
                AuditCondition::Refused => false,
            };
            // Skip clearing a finding that did not exist, which agents request with every backup.
            let is_nothing = *outcome == Outcome::FindingCleared { existed: false };
            let is_act = is_act && !is_nothing;
            if is_act {
                let mut subject = request.command.audit_subject(state, outcome);
                if !context.audit_note.is_empty() {
                    subject = subject.with_text(&context.audit_note);
                }
                append(state, context, draft(subject), String::new(), 1);
            }
        }
    }
}

/// Applies [`RecordAct`].
pub(crate) fn record_act(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &RecordAct,
) -> Result<Outcome, Refusal> {
    crate::fleet::require(state)?;
    let is_word = |text: &str, max: usize, is_letter: fn(u8) -> bool| {
        text.len() <= max && text.bytes().all(is_letter)
    };
    let subject = &command.subject.text;
    let valid = !command.act.is_empty()
        && is_word(&command.act, AUDIT_ACTION_BYTES_MAX, |b| b.is_ascii_lowercase() || b == b'-')
        && is_word(&command.refusal, AUDIT_CODE_BYTES_MAX, |b| b.is_ascii_uppercase() || b == b'_')
        && subject.len() <= AUDIT_TEXT_BYTES_MAX
        && !subject.chars().any(char::is_control)
        && command.count > 0
        && (command.count == 1 || !command.refusal.is_empty());
    let sender = sender.filter(|_| valid).ok_or(Refusal::InvalidField { field: Field::Act })?;
    let draft = AuditEntryDraft {
        sender: sender.clone(),
        act: command.act.clone(),
        subject: command.subject.clone(),
    };
    if command.refusal.is_empty() {
        append(state, context, draft, String::new(), 1);
    } else {
        record_refusal(state, context, draft, command.refusal.clone(), command.count);
    }
    Ok(Outcome::ActRecorded { number: state.audit.head.number })
}

struct AuditEntryDraft {
    sender: AuditSender,
    act: String,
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
    let alike = (draft.sender.actor.clone(), draft.act.clone(), code.clone());
    let AuditEntryDraft { sender: AuditSender { certificate, via, .. }, subject, .. } = &draft;
    let pending = PendingRefusals {
        since: context.now,
        count: 0,
        certificate: *certificate,
        via: *via,
        subject: subject.clone(),
    };
    if let Some(known) = state.audit.pending.get(&alike) {
        let (since, count) = (known.since, known.count.saturating_add(count));
        state.audit.pending.insert(alike, PendingRefusals { since, count, ..pending });
        return;
    }
    append(state, context, draft, code, count);
    if state.audit.pending.len() >= AUDIT_PENDING_MAX {
        let oldest = state.audit.pending.iter().min_by_key(|(_, row)| row.since);
        if let Some(oldest) = oldest.map(|(alike, _)| alike.clone()) {
            write_pending(state, context, &oldest);
            state.audit.pending.remove(&oldest);
        }
    }
    state.audit.pending.insert(alike, pending);
}

/// Writes aggregated rejections one minute after the last entry with the same key.
///
/// Runs before every command, because log time advances only with log entries.
pub(crate) fn flush_due_refusals(state: &mut State, context: &mut ApplyContext<'_>) {
    let now = context.now;
    let is_due = |row: &PendingRefusals| now.millis_since(row.since) >= AUDIT_REFUSAL_MS;
    let due = state.audit.pending.iter().filter(|(_, row)| is_due(row));
    let due: Vec<AuditRefusalKey> = due.map(|(alike, _)| alike.clone()).collect();
    for alike in due {
        if write_pending(state, context, &alike) {
            if let Some(row) = state.audit.pending.get_mut(&alike) {
                (row.since, row.count) = (now, 0);
            }
        } else {
            state.audit.pending.remove(&alike);
        }
    }
}

/// Writes the aggregated rejections for one key, and returns whether there were any.
fn write_pending(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    alike: &AuditRefusalKey,
) -> bool {
    let Some(row) = state.audit.pending.get(alike).filter(|row| row.count > 0).cloned() else {
        return false;
    };
    let (actor, act, code) = alike.clone();
    let sender = AuditSender { actor, certificate: row.certificate, via: row.via };
    append(state, context, AuditEntryDraft { sender, act, subject: row.subject }, code, row.count);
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
        act: draft.act,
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
