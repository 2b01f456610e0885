//! How an agent raises and clears findings: each is made from an entry of a table, and knows nothing of names or paths of
//! what is backed up (invariant K1).

use proto::v1;
use proto_types::{FindingKind, Severity, count};

use crate::finding_kinds::{self, BACKUP_FAILING, POINTS_TOO_OLD, source};
use crate::sources::KINDS;

/// The tables of all that an agent tells.
pub fn tables() -> impl Iterator<Item = &'static [FindingKind]> {
    let of_kinds = KINDS.into_iter().map(|kind| kind.findings);
    [finding_kinds::ALL, source::ALL].into_iter().chain(of_kinds)
}

/// Raises one, as bad and with the remedy that its kind has.
pub(crate) fn raise(
    kind: &FindingKind,
    subject: impl Into<String>,
    message: impl Into<String>,
) -> v1::Finding {
    raise_as(kind, kind.severity, subject, message)
}

/// Raises a finding that protects the backups `held_points` from retention while it is open.
pub(crate) fn raise_holding(
    kind: &FindingKind,
    subject: &str,
    message: String,
    held_points: Vec<u64>,
) -> v1::Finding {
    v1::Finding { held_points, ..raise(kind, subject, message) }
}

/// Raises one where it may be worse than usual, or less bad.
pub(crate) fn raise_as(
    kind: &FindingKind,
    severity: Severity,
    subject: impl Into<String>,
    message: impl Into<String>,
) -> v1::Finding {
    debug_assert!(kind.can_be(severity), "{} is never {severity:?}", kind.name);
    let mut finding = clear(kind.name, subject);
    finding.set_severity(severity.into());
    finding.message = message.into();
    finding.remedy = kind.remedy.to_owned();
    finding
}

/// Clears one that an agent may have raised.
pub(crate) fn clear(kind: impl Into<String>, subject: impl Into<String>) -> v1::Finding {
    v1::Finding { kind: kind.into(), subject: subject.into(), ..v1::Finding::default() }
}

/// What is said when no backup succeeds, though the fleet and the sources answer. The reason may name what is
/// backed up: the agent's log has it.
pub(crate) fn failing(code: &str) -> v1::Finding {
    let message = format!("backups have been failing for at least five minutes: {code}");
    raise(&BACKUP_FAILING, "", message)
}

/// What is said when the newest proved point is too old, or when there never was one for so long.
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
