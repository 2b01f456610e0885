//! Full Vault restore from a Raft snapshot.
//!
//! The unseal keys are saved first, because the next restart needs them, and then the snapshot is
//! uploaded. A 204 response does not mean that the restore is done: the restore waits until every
//! node is serving, and then compares a new snapshot with the backup. Running the same command
//! again resumes an interrupted restore at any step.

mod plan;
mod report;
mod send;

use std::path::PathBuf;
use std::time::Duration;

use super::preflight::{Seen, Serving};
use super::private::Private;
use super::reach::{Reach, of_cluster};
use super::{KIND, Vault, nodes, verdict};
use crate::archives::{self, KEYS, Line, Share, Taken};
use crate::restore::{Action, Difference, Kept, Part, Planned, Report, Run, SafetyFile, Step};
use crate::sources::vault::api::Node;
use crate::sources::vault::key_file::KeyFile;
use crate::sources::vault::records;
pub(super) use plan::plan;

/// How long to wait for the nodes to load the state and elect a leader.
const SETTLING: Duration = Duration::from_secs(300);

/// State of the target before the restore.
enum Start {
    /// No node is initialized.
    Fresh,
    /// An earlier run initialized it with these keys.
    Begun(KeyFile),
    /// It has data, but cannot be inspected until it is unsealed.
    Sealed,
    Serving(Box<Serving>),
}

pub(super) struct State<'p> {
    vault: &'p Vault,
    share: Share<'p>,
    reach: Reach,
    nodes: Vec<Node>,
    past: Seen,
    /// The keys that unseal the backed-up state.
    keys: KeyFile,
    start: Start,
    /// File for the temporary keys of a Vault that was initialized only to receive the snapshot.
    first_keys: PathBuf,
    line: Line,
    /// Plan line for the unsealer's Secret.
    secret: Option<Line>,
    /// The endpoint that accepted the snapshot.
    sent_to: Option<&'static str>,
}

impl State<'_> {
    fn lines(&self) -> impl Iterator<Item = &Line> {
        self.secret.iter().chain([&self.line])
    }

    /// Returns the unsealer's keys from before the restore.
    fn keys_before(&self) -> Option<KeyFile> {
        let seal = match &self.start {
            Start::Serving(serving) => &serving.now.outline.seal,
            _ => &self.past.outline.seal,
        };
        let (keys, prefix) = (self.reach.of_unsealer.as_ref()?, self.keys.key_prefix.clone());
        Some(KeyFile::new(seal, &keys.shares, keys, prefix))
    }
}

impl Part for State<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn to(&self) -> String {
        self.nodes.iter().map(|node| node.server.address()).collect::<Vec<_>>().join(", ")
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.lines().map(Line::planned))
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        Box::pin(async move {
            let mut all: Vec<Difference> = self.lines().filter_map(Line::difference).collect();
            if let (Start::Serving(serving), Some(last)) = (&self.start, all.last_mut())
                && let Some(verdict) = verdict::compare(&self.past, &serving.now)
            {
                let moved = verdict.moved.into_iter().map(|path| (path, "differs"));
                last.changes.extend(
                    verdict
                        .differing
                        .into_iter()
                        .chain(moved)
                        .map(|(path, how)| format!("{path}: {how}")),
                );
            }
            Ok(all)
        })
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            if self.lines().all(|line| line.action != Action::Overwrite) {
                return Ok(None);
            }
            if matches!(self.start, Start::Sealed) {
                self.unseal().await?;
            }
            let now =
                if let Start::Serving(serving) = &self.start { Some(&serving.now) } else { None };
            let about = now.map_or("unseal keys".to_owned(), |now| records::about(&now.outline));
            let mut taken = Taken::new(
                SafetyFile::SOURCE,
                &self.reach.origin(now.map(|now| &now.outline)),
                about,
            );
            let mut keys = self.keys_before();
            if let Some(Seen { outline, opened }) = now {
                taken.add_snapshot(outline.snapshot().clone());
                if let Some(opened) = opened {
                    records::all(&opened.catalog)
                        .for_each(|(path, record)| taken.add_record(path, record));
                    keys = keys.or(Some(KeyFile::new(
                        &outline.seal,
                        &opened.shares,
                        &self.reach.keys,
                        None,
                    )));
                }
            }
            keys.iter().for_each(|keys| taken.add_key(KEYS, keys.bytes()));
            let directory = self.share.safety_directory();
            archives::keep(self.share.point, &directory, KIND.name, taken, &run.progress).await
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(async move {
            if !self.line.action.writes() {
                return Ok(());
            }
            if let Some(path) = &self.vault.keys_to {
                Private::begin(path)?.finish(&self.keys.bytes())?;
            }
            if let (Some(cluster), Some(secret)) = (&self.reach.cluster, &self.secret)
                && secret.action.writes()
            {
                cluster.put_keys(&self.keys).await.map_err(|failure| of_cluster(&failure))?;
            }
            match &self.start {
                Start::Serving(serving) => {
                    self.sent_to = Some(self.send(&serving.token, &serving.paths).await?)
                }
                _ => self.found().await?,
            }
            nodes::follow(&mut self.nodes, &[&self.keys], SETTLING).await?;
            // The temporary keys no longer unseal anything.
            let _ = std::fs::remove_file(&self.first_keys);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move { Ok(self.report().await) })
    }
}
