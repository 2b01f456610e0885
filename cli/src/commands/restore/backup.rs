//! Selects the backup to restore and describes it to the user.

use std::io::IsTerminal;

use backup::OpenedBackup;
use backup::restore::incomplete_sources;
use backup::store::{BackupInfo, BackupSelector};
use backup::text::escape::plain;
use client::backup::formats::server_file::ServerFile;
use client::backup::{BackupLocation, status_word};
use client::datetime::{self, TimeArgumentUsage};
use client::restore::{DeletionWindow, When};
use client::{Error, Result};
use jiff::tz::TimeZone;
use proto_types::{BackupId, LogTime, Sequence};

use super::RestoreArgs;
use crate::commands::flags::bucket_args::no_backup_selected;
use crate::context::Context;
use crate::output::count;
use crate::terminal::prompt;
use crate::views::time_skew_warning;

/// Resolves the backup selection flags. The default is the latest backup.
pub(super) async fn selection(
    arguments: &RestoreArgs,
    context: &Context,
) -> Result<BackupLocation> {
    if let Some(path) = arguments.export_file() {
        return Ok(BackupLocation::File { path: path.to_owned(), partial: arguments.partial });
    }
    let missing = || no_backup_selected(arguments.from.is_some());
    let cluster = async || match &arguments.cluster {
        Some(cluster) => Ok(cluster.clone()),
        None => match &context.session.repository().map_err(|_| missing())?.clusters().await?[..] {
            [only] => Ok(only.name.clone()),
            _ => Err(missing()),
        },
    };
    let Some(backup) = &arguments.backup else {
        let at = arguments.at.as_ref().filter(|_| !arguments.is_before_deletion());
        let at = at.map(|at| context.parse_time("--at", at, TimeArgumentUsage::AsOf));
        let at = at.transpose()?;
        let selector = at.as_ref().map_or(BackupSelector::Newest, |at| BackupSelector::At(at.time));
        return Ok(BackupLocation::Fleet { cluster: cluster().await?, selector, at });
    };
    if arguments.loss.is_some() {
        context.screen.note("--loss takes each item from the backup that has its lost version");
    }
    let location = |cluster, sequence| BackupLocation::Fleet {
        cluster,
        selector: BackupSelector::Sequence(sequence),
        at: None,
    };
    if let Ok(sequence) = backup.parse::<Sequence>() {
        return Ok(location(cluster().await?, sequence));
    }
    let name: BackupId = backup
        .parse()
        .map_err(|error: proto_types::BackupIdError| Error::usage(format!("--backup: {error}")))?;
    match &arguments.cluster {
        Some(cluster) if *cluster != name.cluster => Err(Error::usage(format!(
            "backup {backup} does not belong to cluster {cluster}: omit --cluster, or pass a \
             backup ID of that cluster"
        ))),
        _ => Ok(location(name.cluster, name.sequence)),
    }
}

/// Parses the flags that select versions from the history.
pub(super) fn when(arguments: &RestoreArgs, context: &Context) -> Result<When> {
    if !arguments.deleted {
        let before_deletion = arguments.is_before_deletion().then_some(When::BeforeDeletion);
        return Ok(arguments.loss.map(When::Loss).or(before_deletion).unwrap_or_default());
    }
    // An offered command has times of the coordinators' clock, which may be ahead of this machine's.
    let exact = |text: &Option<String>| {
        let time: jiff::Timestamp = text.as_ref()?.parse().ok()?;
        Some(LogTime::from_millis(time.as_millisecond().try_into().ok()?))
    };
    let (mut since, mut until) = (exact(&arguments.since), exact(&arguments.until));
    let start = arguments.since.as_ref().filter(|_| since.is_none());
    let start =
        start.map(|it| context.parse_time("--since", it, TimeArgumentUsage::Since)).transpose()?;
    since = since.or(start.as_ref().map(|it| it.time));
    if let Some(text) = arguments.until.as_ref().filter(|_| until.is_none()) {
        until = Some(
            context.parse_time("--until", text, TimeArgumentUsage::Until(start.as_ref()))?.time,
        );
    }
    if until.is_some() && until < since {
        return Err(Error::usage("--until is before --since"));
    }
    Ok(When::Deleted(DeletionWindow { since, until, takes_all_groups: arguments.all_groups }))
}

/// Asks a person at a terminal which of an error's commands to run, and returns its words. Otherwise, or if the
/// restore has written anything, returns the error.
pub(super) fn choose(error: Error, context: &Context) -> Result<Vec<String>> {
    let (screen, choices) = (&context.screen, error.choices());
    let can_ask = prompt::can_ask(screen) && !screen.is_json() && std::io::stderr().is_terminal();
    if choices.is_empty() || !can_ask || error.writes().is_some_and(|it| !it.is_empty()) {
        return Err(error);
    }

    let options = Vec::from_iter(choices.iter().map(|it| it.description.clone()));
    let question = format!("{}.\nWhat do you want to restore?", plain(error.cli_message()));
    let Ok(index) = prompt::choose(&question, &options) else { return Err(error) };
    screen.note(&choices[index].command);
    Ok(choices[index].args.clone())
}

/// Checks the flags if `--from` names a server's own file. That needs no key, but its safety file does.
pub(super) fn prepare_server_file(arguments: &mut RestoreArgs, context: &Context) -> Result<()> {
    if arguments.export_file().is_some_and(ServerFile::is_safety_file) {
        arguments.key.default_to(ServerFile::existing_key_file(&context.session));
    }
    if arguments.export_file().and_then(ServerFile::detect).is_none() {
        return Ok(());
    }
    if arguments.partial || arguments.fingerprint.is_some() {
        let flag = if arguments.partial { "--partial" } else { "--fingerprint" };
        return Err(Error::usage(format!("{flag} applies only to files that strongroom wrote")));
    }
    if arguments.key.to_args().is_empty() {
        let fallback = arguments.safety_dir.clone().unwrap_or_else(|| ".".into());
        arguments.key.default_to(Some(ServerFile::key_file(&context.session, &fallback)?));
    }
    Ok(())
}

/// Replaces the error for a missing key if `--from` was probably meant to be a server's own file.
pub(super) fn explain_missing_key(error: Error, arguments: &RestoreArgs) -> Error {
    let is_snapshot = arguments.vault.to_vault || arguments.consul.to_consul;
    let kind = is_snapshot.then_some(ServerFile::Snapshot);
    let kind = kind.or(arguments.neuvector.to_neuvector.then_some(ServerFile::NeuVectorExport));
    let file = arguments.export_file().filter(|_| arguments.key.to_args().is_empty());
    kind.zip(file).and_then(|(kind, file)| kind.diagnose(file)).unwrap_or(error)
}

/// Describes the backup and its sources that are not complete.
pub(super) fn describe_backup(opened: &OpenedBackup, context: &Context) -> String {
    let (zone, now) = (context.now.time_zone(), context.log_now());
    let head = backup_head(opened.info(), opened.is_safety_file(), zone, now);
    // A safety file is never complete, and its first line already says what it is.
    let incomplete =
        incomplete_sources(opened).into_iter().filter(|_| !opened.is_safety_file()).map(|status| {
            let (source, reason) = (plain(&status.source), plain(&status.reason));
            format!("  source {source} is {}: {reason}\n", status_word(&status.state))
        });
    head + &incomplete.collect::<String>()
}

/// Formats the header line with the backup's ID and times.
fn backup_head(info: &BackupInfo, safety_file: bool, zone: &TimeZone, now: LogTime) -> String {
    if info.is_server_file() && !safety_file {
        return match info.taken_ms.as_millis() {
            0 => format!("{}, taken at an unknown time\n", info.cluster_name),
            _ => format!(
                "{}, taken {} ({} ago)\n",
                info.cluster_name,
                datetime::local(info.taken_ms, zone),
                datetime::age(info.taken_ms, LogTime::max(now, info.taken_ms))
            ),
        };
    }
    let what = if safety_file { "safety file from the restore of" } else { "backup" };
    let mut text = format!(
        "{what} {}, committed {} ({} ago), taken {} by the agent's clock, {}\n",
        plain(&info.id().to_string()),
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

#[cfg(test)]
mod tests {
    use proto_types::{BundleId, ClusterId, Epoch, FleetId};

    use super::*;

    #[test]
    fn a_plan_shows_backup_times_and_clock_skew() {
        let info = |taken_ms| BackupInfo {
            fleet: FleetId::from_bytes([1; 16]),
            cluster: ClusterId::from_bytes([2; 16]),
            cluster_name: "harbour".to_owned(),
            sequence: Sequence::new(7),
            original_sequence: None,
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
        let head = |taken_ms, safety| backup_head(&info(taken_ms), safety, &TimeZone::UTC, now);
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
