//! Constructors for the findings that an agent raises and clears. Each is built from a finding
//! kind, and contains no names or paths of backed-up data (invariant K1).

use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::{ApiError, v1};
use proto_types::{Epoch, FindingKind, Severity};

/// Builds a finding with its kind's default severity and remedy.
pub fn raise(
    kind: &FindingKind,
    subject: impl Into<String>,
    message: impl Into<String>,
) -> v1::Finding {
    raise_as(kind, kind.severity, subject, message)
}

/// Builds a finding that protects `held_backups` from retention while it is open.
pub fn raise_holding(
    kind: &FindingKind,
    subject: &str,
    message: String,
    held_backups: Vec<u64>,
) -> v1::Finding {
    v1::Finding { held_points: held_backups, ..raise(kind, subject, message) }
}

/// Builds a finding with a specific severity.
pub fn raise_as(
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
pub fn clear(kind: impl Into<String>, subject: impl Into<String>) -> v1::Finding {
    v1::Finding { kind: kind.into(), subject: subject.into(), ..v1::Finding::default() }
}

/// Raises and clears findings in one request, as the agent of `epoch`. With no findings, this only
/// checks that the agent is still the active one (invariant E1).
#[proto::boxed]
pub async fn send_batch(
    client: &FleetClient,
    epoch: Epoch,
    raise: Vec<v1::Finding>,
    clear: Vec<v1::Finding>,
) -> Result<(), ApiError> {
    let write_id = Some(client.next_write_id());
    let epoch = epoch.get();
    let request = v1::ReportFindingsRequest { write_id, epoch, raise, clear, ask: false };
    client
        .call("reporting findings", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).report_findings(request).await }
        })
        .await?;
    Ok(())
}
