//! Builds the findings for backups that keep failing or are overdue, and lists all finding kinds
//! that an agent can raise.

use backup::source::findings::raise;
use backup::source::source_finding_kinds;
use proto::v1;
use proto_types::{FindingKind, count, shared_finding_kinds};
use sources::KINDS;

use super::crashes::CRASH_LOOP_MIN;
use crate::finding_kinds::{self, BACKUP_FAILING, BACKUPS_TOO_OLD};

/// Returns all tables of finding kinds that an agent can raise.
pub fn tables() -> impl Iterator<Item = &'static [FindingKind]> {
    let of_kinds = KINDS.into_iter().map(|kind| kind.findings);
    [finding_kinds::ALL, shared_finding_kinds::ALL, source_finding_kinds::ALL]
        .into_iter()
        .chain(of_kinds)
}

/// Builds the finding for backups that keep failing although the coordinators and sources respond.
/// The detailed error may name backed-up data, so it appears only in the agent's log.
pub(crate) fn failing(code: &str) -> v1::Finding {
    let message = format!("backups have been failing for at least five minutes: {code}");
    raise(&BACKUP_FAILING, "", message)
}

/// Builds the finding for an agent that keeps dying. Its subject separates it from [`failing`],
/// which a restart clears.
pub(crate) fn crashing() -> v1::Finding {
    let message = format!(
        "the agent was killed or crashed at least {CRASH_LOOP_MIN} times before it could finish a \
         backup; the likely cause is its memory limit"
    );
    let mut finding = raise(&BACKUP_FAILING, "crashes", message);
    finding.remedy =
        "raise the agent's memory limit (the Helm value resources.limits.memory), then \
                      run `strongroom backup now --cluster NAME`; see docs/troubleshooting.md"
            .to_owned();
    finding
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
    raise(&BACKUPS_TOO_OLD, "", message)
}
