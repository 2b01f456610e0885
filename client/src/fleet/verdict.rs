//! The verdict on whether a cluster is protected. Coordinators compute it.

pub use proto_types::verdict::{Reason, Verdict, kind};

/// Formats a verdict for a table: `yes`, or `no` with its worst reason.
pub fn verdict_cell(verdict: &Verdict) -> String {
    match verdict.reasons.first() {
        _ if verdict.protected => "yes".to_owned(),
        Some(reason) => format!("no ({})", reason.label()),
        None => "no".to_owned(),
    }
}
