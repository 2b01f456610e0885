//! Suggests an earlier backup when the selected one is empty or was made after a data loss.

use std::time::Duration;

use point::OpenedPoint;
use point::escape::plain;
use point::restore::is_empty_backup;
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use serde::Serialize;

use super::RestoreContext;
use crate::backup::list::points;
use crate::{Error, Result};

/// Maximum time spent looking up a suggestion.
const TIMEOUT: Duration = Duration::from_secs(10);
/// An earlier backup with data that the chosen one lacks.
#[derive(Debug, Clone, Serialize)]
pub struct HeldBackup {
    pub point: String,
    /// The kind of the finding that holds it. Without one, it is the last backup before an empty one.
    pub finding: Option<String>,
    pub source: Option<String>,
    /// The command that restores it.
    pub command: String,
}

impl HeldBackup {
    fn new(
        cluster: &str,
        sequence: u64,
        finding: Option<&v1::Finding>,
        context: &RestoreContext<'_>,
    ) -> Self {
        let point = format!("{cluster}@{sequence}");
        Self {
            command: context.observer.restore_command(&point),
            point,
            finding: finding.map(|finding| finding.kind.clone()),
            source: finding.map(|finding| finding.subject.clone()),
        }
    }

    pub(super) fn warning(&self) -> String {
        let Self { point, finding, source, command } = self;
        plain(&match (finding, source) {
            (Some(finding), Some(source)) => format!(
                "source {source} lost data before this backup was made ({finding}). {point} is held from \
                 before the loss. To restore it, run: {command}"
            ),
            _ => format!(
                "this backup is empty. The last backup with content is {point}. To restore it, run: {command}"
            ),
        })
    }
}

/// Returns the earlier backups to recommend, oldest first. A failed lookup does not fail the
/// restore.
pub(super) async fn find(opened: &OpenedPoint, context: &RestoreContext<'_>) -> Vec<HeldBackup> {
    if context.backup.is_file() {
        return Vec::new();
    }
    let lookup = look_up(opened, context);
    match tokio::time::timeout(TIMEOUT, lookup).await {
        Ok(Ok(held)) => held,
        Ok(Err(_)) | Err(_) => {
            context.session.observer().warn(
                "cannot check whether this backup follows a loss of data; see `strongroom finding list`",
            );
            Vec::new()
        }
    }
}

async fn look_up(opened: &OpenedPoint, context: &RestoreContext<'_>) -> Result<Vec<HeldBackup>> {
    let (info, client) = (opened.info(), context.session.connect()?);
    let (cluster, chosen) = (&info.cluster_name, info.sequence.get());
    let request = v1::ListFindingsRequest { cluster: cluster.clone(), ..Default::default() };
    let listing = rpc_pages!(client, "listing findings", FleetClient::list_findings, request);
    let findings = match listing.await {
        Ok(listed) => listed.findings,
        // Coordinators this old do not hold backups for findings.
        Err(error) if error.code() == Code::UnsupportedVersion => Vec::new(),
        Err(error) => return Err(error),
    };
    let relevant = findings.iter().filter(|finding| {
        context.request.source.as_ref().is_none_or(|source| *source == finding.subject)
            && !finding.held_points.contains(&chosen)
    });
    let held = relevant.flat_map(|it| it.held_points.iter().map(move |held| (*held, it)));
    let mut held: Vec<_> = held.filter(|(held, _)| *held < chosen).collect();
    held.sort_by_key(|(held, _)| *held);
    held.dedup_by_key(|(held, _)| *held);
    if held.is_empty() && is_empty_backup(opened, |_| true) {
        let points = points(&client, cluster).await?;
        let earlier = points.iter().find(|it| it.sequence < chosen && it.logical_bytes > 0);
        return Ok(earlier
            .map(|it| HeldBackup::new(cluster, it.sequence, None, context))
            .into_iter()
            .collect());
    }
    Ok(held
        .into_iter()
        .map(|(held, it)| HeldBackup::new(cluster, held, Some(it), context))
        .collect())
}

/// Adds the command that restores a held backup to an error about finding nothing.
pub(super) fn advise(error: Error, held: &[HeldBackup]) -> Error {
    match held.first().filter(|_| error.code() == Code::NothingMatches) {
        Some(HeldBackup { point, command, .. }) => {
            error.and_remedy(&plain(&format!("{point} is from before the loss: {command}")))
        }
        None => error,
    }
}
