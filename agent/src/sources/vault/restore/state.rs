//! The whole state back into Vault. The keys come first, for the next restart needs them; then the snapshot; and its
//! 204 is no end: each node is followed until it serves, and a snapshot of theirs is compared with the point's.
//! Whatever step a restore ended at, the same command goes on from there.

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

/// For nodes to take in a state, and to elect.
const SETTLING: Duration = Duration::from_secs(300);

/// How the target stands.
enum Start {
    /// No node is initialised.
    Fresh,
    /// An earlier run initialised it, with these keys.
    Begun(KeyFile),
    /// It holds something, and says nothing before it is unsealed.
    Sealed,
    Serving(Box<Serving>),
}

pub(super) struct State<'p> {
    vault: &'p Vault,
    share: Share<'p>,
    reach: Reach,
    nodes: Vec<Node>,
    past: Seen,
    /// Those that open the point's state.
    keys: KeyFile,
    start: Start,
    /// Where the keys of a Vault wait that was made only to be given the snapshot.
    first_keys: PathBuf,
    line: Line,
    /// Of the unsealer's Secret.
    secret: Option<Line>,
    /// By which path the snapshot went in.
    sent_to: Option<&'static str>,
}

impl State<'_> {
    fn lines(&self) -> impl Iterator<Item = &Line> {
        self.secret.iter().chain([&self.line])
    }

    /// What the unsealer has before the restore.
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
            // They open nothing any more.
            let _ = std::fs::remove_file(&self.first_keys);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move { Ok(self.report().await) })
    }
}
