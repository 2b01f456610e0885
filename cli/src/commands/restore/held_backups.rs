//! Suggests an earlier backup when the selected one is empty or was made after a data loss.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::OpenedPoint;
use agent::escape::plain;
use bundle::ItemKind;
use client::shell::quoted;
use client::{Error, Result};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use serde::Serialize;

use super::{RestoreArgs, operands};
use crate::context::Context;

/// Maximum time spent looking up a suggestion.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The flags that choose a backup. Each takes a value.
const SELECTORS: [&str; 4] = ["--cluster", "--at", "--point", "--backup"];
/// The flags without a value that can precede a positional argument.
const SWITCHES: [&str; 4] = ["--dry-run", "--diff", "--shares", "--to-kubernetes"];

/// An earlier backup with data that the chosen one lacks.
#[derive(Debug, Serialize)]
pub(super) struct HeldBackup {
    point: String,
    /// The kind of the finding that holds it. Without one, it is the last backup before an empty one.
    finding: Option<String>,
    source: Option<String>,
    /// The command that restores it.
    command: String,
}

impl HeldBackup {
    fn new(
        cluster: &str,
        sequence: u64,
        finding: Option<&v1::Finding>,
        arguments: &RestoreArgs,
    ) -> Self {
        let point = format!("{cluster}@{sequence}");
        let words = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned());
        let operand = arguments.operands.first().filter(|it| !operands::is_object(it));
        Self {
            command: command(without_operand(words.collect(), operand).into_iter(), &point),
            point,
            finding: finding.map(|finding| finding.kind.clone()),
            source: finding.map(|finding| finding.subject.clone()),
        }
    }

    pub(super) fn warning(&self) -> String {
        let Self { point, finding, source, command } = self;
        plain(&match (finding, source) {
            (Some(finding), Some(source)) => format!(
                "warning: source {source} lost data before this backup was made ({finding}). {point} is held from \
                 before the loss. To restore it, run: {command}"
            ),
            _ => format!(
                "warning: this backup is empty. The last backup with content is {point}. To restore it, run: {command}"
            ),
        })
    }
}

/// Removes the positional cluster or backup ID. The same word may also be a flag's value, as in `-n harbour`.
fn without_operand(mut words: Vec<String>, operand: Option<&String>) -> Vec<String> {
    let follows_flag =
        |at: usize| at > 0 && words[at - 1].starts_with('-') && !words[at - 1].contains('=');
    let found = (0..words.len()).filter(|at| Some(&words[*at]) == operand);
    let may_be_value =
        |at: &usize| follows_flag(*at) && !SWITCHES.contains(&words[at - 1].as_str());
    if let Some(at) = found.min_by_key(may_be_value) {
        words.remove(at);
    }
    words
}

/// Returns the user's command line with `point` in place of the selected backup.
fn command(mut arguments: impl Iterator<Item = String>, point: &str) -> String {
    let mut words = vec!["strongroom".to_owned()];
    while let Some(argument) = arguments.next() {
        if SELECTORS.contains(&argument.as_str()) {
            arguments.next();
        } else if !argument.split_once('=').is_some_and(|(flag, _)| SELECTORS.contains(&flag)) {
            words.push(quoted(&argument));
        }
    }
    format!("{} --point {point}", words.join(" "))
}

/// Returns the earlier backups to recommend, oldest first. A failed lookup does not fail the
/// restore.
pub(super) async fn find(
    opened: &OpenedPoint,
    arguments: &RestoreArgs,
    context: &Context,
) -> Vec<HeldBackup> {
    if arguments.from.is_some() {
        return Vec::new();
    }
    let lookup = look_up(opened, arguments, context);
    match tokio::time::timeout(TIMEOUT, lookup).await {
        Ok(Ok(held)) => held,
        Ok(Err(_)) | Err(_) => {
            context.screen.note(
                "warning: cannot check whether this backup follows a loss of data; see `strongroom finding list`",
            );
            Vec::new()
        }
    }
}

async fn look_up(
    opened: &OpenedPoint,
    arguments: &RestoreArgs,
    context: &Context,
) -> Result<Vec<HeldBackup>> {
    let (info, client) = (opened.info(), context.connect()?);
    let (cluster, chosen) = (&info.cluster_name, info.sequence.get());
    let request = v1::ListFindingsRequest { cluster: cluster.clone(), ..Default::default() };
    let listing = client.all_pages("listing findings", request, |channel, request| async move {
        FleetClient::new(channel).list_findings(request).await
    });
    let findings = match listing.await {
        Ok(listed) => listed.findings,
        // Coordinators this old do not hold backups for findings.
        Err(error) if error.code() == Code::UnsupportedVersion => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let relevant = findings.iter().filter(|finding| {
        arguments.source.as_ref().is_none_or(|source| *source == finding.subject)
            && !finding.held_points.contains(&chosen)
    });
    let held = relevant.flat_map(|it| it.held_points.iter().map(move |held| (*held, it)));
    let mut held: Vec<_> = held.filter(|(held, _)| *held < chosen).collect();
    held.sort_by_key(|(held, _)| *held);
    held.dedup_by_key(|(held, _)| *held);
    if held.is_empty() && is_empty(opened, |_| true) {
        let points = crate::commands::backup::points(&client, cluster, false, u64::MAX).await?;
        let earlier = points.iter().find(|it| it.sequence < chosen && it.logical_bytes > 0);
        return Ok(earlier
            .map(|it| HeldBackup::new(cluster, it.sequence, None, arguments))
            .into_iter()
            .collect());
    }
    Ok(held
        .into_iter()
        .map(|(held, it)| HeldBackup::new(cluster, held, Some(it), arguments))
        .collect())
}

/// Whether the backup has nothing but directories in the chosen sources.
fn is_empty(opened: &OpenedPoint, is_chosen: impl Fn(&String) -> bool) -> bool {
    let mut items = opened.manifest().items.iter();
    !items.any(|item| item.kind != ItemKind::Directory && is_chosen(&item.key.source))
}

/// Returns the error for a restore of `sources` that had nothing to restore.
pub(super) fn empty_error(opened: &OpenedPoint, sources: &BTreeSet<String>) -> Option<Error> {
    // A safety file or a partly damaged export reports its own result.
    if opened.is_safety_file()
        || !opened.lost().is_empty()
        || !is_empty(opened, |source| sources.contains(source))
    {
        return None;
    }
    let (cluster, sequence) = (plain(&opened.info().cluster_name), opened.info().sequence);
    let message = format!("no files were restored: backup {cluster}@{sequence} is empty");
    let remedy =
        format!("choose an earlier backup from `strongroom backup list --cluster {cluster}`");
    Some(Error::new(Code::NothingMatches, message).with_remedy(remedy))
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
