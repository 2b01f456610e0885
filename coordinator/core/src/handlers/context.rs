//! The context that each command handler receives: the log entry's metadata and time, and the
//! events and audit note that the handler produces.

use proto_types::LogTime;

use crate::command::LogContext;
use crate::model::Event;

/// Per-entry context that is passed to command handlers.
pub(crate) struct ApplyContext<'a> {
    pub(crate) log: LogContext<'a>,
    /// Log time as of this entry.
    pub(crate) now: LogTime,
    pub(crate) events: Vec<Event>,
    /// Additional text for this command's audit entry.
    pub(crate) audit_note: String,
}
