//! Constructors for the findings that an agent raises and clears. Each is built from a finding
//! kind, and contains no names or paths of backed-up data (invariant K1).

use proto::v1;
use proto_types::{FindingKind, Severity, count};

use crate::finding_kinds::{self, BACKUP_FAILING, POINTS_TOO_OLD, source};
use crate::sources::KINDS;

/// Returns all tables of finding kinds that an agent can raise.
pub fn tables() -> impl Iterator<Item = &'static [FindingKind]> {
    let of_kinds = KINDS.into_iter().map(|kind| kind.findings);
    [finding_kinds::ALL, source::ALL].into_iter().chain(of_kinds)
}

/// Builds a finding with its kind's default severity and remedy.
pub(crate) fn raise(
    kind: &FindingKind,
    subject: impl Into<String>,
    message: impl Into<String>,
) -> v1::Finding {
    raise_as(kind, kind.severity, subject, message)
}

/// Builds a finding that protects the backups `held_points` from retention while it is open.
pub(crate) fn raise_holding(
    kind: &FindingKind,
    subject: &str,
    message: String,
    held_points: Vec<u64>,
) -> v1::Finding {
    v1::Finding { held_points, ..raise(kind, subject, message) }
}

/// Builds a finding with a specific severity.
pub(crate) fn raise_as(
    kind: &FindingKind,
    severity: Severity,
    subject: impl Into<String>,
    message: impl Into<String>,
) -> v1::Finding {
    debug_assert!(kind.allows_severity(severity), "{} is never {severity:?}", kind.name);
    let mut finding = clear(kind.name, subject);
    finding.set_severity(severity.into());
    finding.message = message.into();
    finding.remedy = kind.remedy.to_owned();
    finding
}

/// Builds an entry that clears a finding, if it is open.
pub(crate) fn clear(kind: impl Into<String>, subject: impl Into<String>) -> v1::Finding {
    v1::Finding { kind: kind.into(), subject: subject.into(), ..v1::Finding::default() }
}

/// Builds the finding for backups that keep failing although the coordinators and sources respond.
/// The detailed error may name backed-up data, so it appears only in the agent's log.
pub(crate) fn failing(code: &str) -> v1::Finding {
    let message = format!("backups have been failing for at least five minutes: {code}");
    raise(&BACKUP_FAILING, "", message)
}

/// Builds the finding for a cluster that has had no complete backup for `hours`.
pub(crate) fn too_old(hours: u64, was_any: bool) -> v1::Finding {
    let hours = count(hours, "hour");
    let message = match was_any {
        true => format!("the latest complete backup is older than {hours}"),
        false => {
            format!("the agent has run for more than {hours} without a complete backup")
        }
    };
    raise(&POINTS_TOO_OLD, "", message)
}
