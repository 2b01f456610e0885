//! Selects the backup to restore and describes it to the user.

use agent::OpenedPoint;
use agent::escape::plain;
use agent::point_store::{PointInfo, PointSelector, ProofInfo, RecencyClaim};
use agent::stored_text;
use bundle::{Proof, ProofState};
use client::backup::{LocatedPoint, find_in_fleet, open_export_file, point_not_found_at};
use client::datetime::{self, TimeArgument, TimeArgumentUsage};
use client::{Error, Result};
use jiff::tz::TimeZone;
use proto::v1::ReadPurpose;
use proto_types::{Code, LogTime, PointName, Sequence};

use super::RestoreArgs;
use crate::context::Context;
use crate::output::count;
use crate::views::time_skew_warning;

pub(super) async fn find(arguments: &RestoreArgs, context: &Context) -> Result<LocatedPoint> {
    if let Some(file) = &arguments.from {
        return open_export_file(&context.session, file, arguments.partial).await;
    }
    if arguments.partial {
        return Err(Error::usage("--partial requires --from FILE"));
    }
    let RestoreSelection { cluster, selector, at } = selection(arguments, context)?;
    let found = find_in_fleet(&context.session, &cluster, selector, ReadPurpose::Restore).await;
    match found {
        Err(error) if at.is_some() && error.code() == Code::PointNotFound => {
            let error = point_not_found_at(error, &cluster, at.as_ref());
            Err(match oldest_backup_hint(&cluster, arguments, context).await {
                Some(first) => error.with_remedy(first),
                None => error,
            })
        }
        found => found,
    }
}

/// Returns a remedy that names the cluster's oldest backup, for when the requested time is earlier.
async fn oldest_backup_hint(
    cluster: &str,
    arguments: &RestoreArgs,
    context: &Context,
) -> Option<String> {
    let client = context.connect().ok()?;
    let first =
        crate::commands::backup::points(&client, cluster, false, u64::MAX).await.ok()?.pop()?;
    let committed = datetime::local(LogTime::from_millis(first.committed_ms), &TimeZone::system());
    let hint = arguments.how_to_select(&format!("{}@{}", plain(cluster), first.sequence));
    Some(format!("the oldest backup was committed at {committed}: {hint}"))
}

/// The cluster and backup to restore.
struct RestoreSelection {
    cluster: String,
    selector: PointSelector,
    /// The value of `--at`, if it was passed.
    at: Option<TimeArgument>,
}

/// Resolves the backup selection flags. The default is the latest backup.
fn selection(arguments: &RestoreArgs, context: &Context) -> Result<RestoreSelection> {
    let missing = || {
        Error::usage("the cluster name is missing")
            .with_remedy("pass --cluster NAME, or a full backup ID such as harbour@12")
    };
    let Some(point) = &arguments.point else {
        let cluster = arguments.cluster.clone().ok_or_else(missing)?;
        let at =
            arguments.at.as_ref().map(|at| context.parse_time("--at", at, TimeArgumentUsage::AsOf));
        let at = at.transpose()?;
        let selector = at.as_ref().map_or(PointSelector::Newest, |at| PointSelector::At(at.time));
        return Ok(RestoreSelection { cluster, selector, at });
    };
    let of = |cluster, sequence| RestoreSelection {
        cluster,
        selector: PointSelector::Sequence(sequence),
        at: None,
    };
    if let Ok(sequence) = point.parse::<Sequence>() {
        let cluster = arguments.cluster.clone().ok_or_else(missing)?;
        return Ok(of(cluster, sequence));
    }
    let name: PointName = point
        .parse()
        .map_err(|error: proto_types::PointNameError| Error::usage(format!("--point: {error}")))?;
    match &arguments.cluster {
        Some(cluster) if *cluster != name.cluster => Err(Error::usage(format!(
            "backup {point} does not belong to cluster {cluster}: pass only one of them"
        ))),
        _ => Ok(of(name.cluster, name.sequence)),
    }
}

/// Returns the point in time by which the backup was selected, if any.
pub(super) fn asked_at(opened: &OpenedPoint) -> Option<String> {
    match opened.store().offered_as() {
        RecencyClaim::At(time) => Some(datetime::rfc3339(time)),
        RecencyClaim::Newest | RecencyClaim::Exactly => None,
    }
}

/// Describes the backup and its sources that are not complete.
pub(super) fn describe_point(opened: &OpenedPoint, context: &Context) -> String {
    let (zone, now) = (context.now.time_zone(), context.log_now());
    let head = point_head(opened.info(), opened.is_safety_file(), zone, now);
    // A safety file is never complete, and its first line already says what it is.
    let not_proved =
        incomplete_sources(opened).into_iter().filter(|_| !opened.is_safety_file()).map(|proof| {
            let (source, reason) = (plain(&proof.source), plain(&proof.reason));
            format!("  source {source} is {}: {reason}\n", status_word(&proof))
        });
    head + &not_proved.collect::<String>()
}

/// Returns the displayed status of a source that is not complete.
pub(super) fn status_word(proof: &ProofInfo) -> &str {
    if proof.state == "unproved" { "incomplete" } else { &proof.state }
}

/// Formats the header line with the backup's ID and times.
fn point_head(info: &PointInfo, safety_file: bool, zone: &TimeZone, now: LogTime) -> String {
    let what = if safety_file { "safety file from the restore of" } else { "backup" };
    let mut text = format!(
        "{what} {}@{}, committed {} ({} ago), taken {} by the agent's clock, {}\n",
        plain(&info.cluster_name),
        info.sequence,
        datetime::local(info.committed_ms, zone),
        datetime::age(info.committed_ms, LogTime::max(now, info.committed_ms)),
        datetime::local(info.taken_ms, zone),
        count(info.items, "item")
    );
    // A safety file has the commit time of the backup that was restored.
    if let Some(warning) =
        time_skew_warning(info.taken_ms, info.committed_ms).filter(|_| !safety_file)
    {
        text.push_str(&format!("  warning: {warning}\n"));
    }
    text
}

/// Returns the sources that are not complete according to the signed manifest. The store's unsigned
/// status is ignored.
pub(crate) fn incomplete_sources(opened: &OpenedPoint) -> Vec<ProofInfo> {
    let unproved = |proof: &Proof| {
        let (state, reason) = match &proof.state {
            ProofState::Proved => return None,
            ProofState::Unproved(reason) => ("unproved", reason),
            ProofState::Failed(reason) => ("failed", reason),
        };
        let (source, state) = (proof.source.clone(), state.to_owned());
        Some(ProofInfo { source, state, reason: stored_text::reason(reason) })
    };
    opened.manifest().proofs.iter().filter_map(unproved).collect()
}

#[cfg(test)]
mod tests {
    use proto_types::{BundleId, ClusterId, Epoch, FleetId};

    use super::*;

    #[test]
    fn a_plan_shows_backup_times_and_clock_skew() {
        let info = |taken_ms| PointInfo {
            fleet: FleetId::from_bytes([1; 16]),
            cluster: ClusterId::from_bytes([2; 16]),
            cluster_name: "harbour".to_owned(),
            sequence: Sequence::new(7),
            manifest: BundleId::ZERO,
            base: None,
            key_bundle: BundleId::ZERO,
            wraps: BundleId::ZERO,
            committed_ms: LogTime::from_millis(1_795_269_930_125),
            taken_ms: LogTime::from_millis(taken_ms),
            epoch: Epoch::new(1),
            lineage: 1,
            items: 2,
            logical_bytes: 3,
            added_bytes: 4,
            statement: None,
            proofs: Vec::new(),
            bundles: Vec::new(),
        };
        let now = LogTime::from_millis(1_795_269_990_125);
        let head = |taken_ms, safety| point_head(&info(taken_ms), safety, &TimeZone::UTC, now);
        assert_eq!(
            head(1_795_269_925_000, false),
            "backup harbour@7, committed 2026-11-21 14:05:30 (60s ago), taken 2026-11-21 14:05:25 by the \
             agent's clock, 2 items\n"
        );
        let warning = "\n  warning: taken 3h after it was committed, ";
        assert!(head(1_795_280_730_125, false).contains(warning));
        assert!(!head(1_795_280_730_125, true).contains("warning"));
    }
}
