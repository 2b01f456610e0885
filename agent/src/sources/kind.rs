//! What every kind of source has to say of itself: how its table in `agent.toml` is read, and what can
//! be done with it.

use std::any::Any;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Debug;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use bundle::{Item, ItemKind};
use proto::env::Env;
use proto_types::{FindingKind, LogTime, Sha256};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use toml::Spanned;
use toml::de::{DeValue, Error, ValueDeserializer};

use super::loss::LossRules;
use super::{Follower, Guard, KINDS, Source, SourceError, Trouble, Watch};
use crate::history::lines::Telling;
use crate::kubernetes::{KindCatalog, SecretPlace};
use crate::patterns::{PatternError, Patterns};
use crate::progress::Progress;

/// Names of parts, with how many items each has.
pub(crate) type Parts<'i> = BTreeMap<&'i [u8], u64>;

/// A kind of source.
#[derive(Debug)]
pub(crate) struct Kind {
    /// What `kind` in `agent.toml` says.
    pub(crate) name: &'static str,
    /// Reads its table. What makes no sense is a problem; an error is a table that is none of its.
    pub(crate) read: fn(&mut Table<'_>) -> Result<Arc<dyn Settings>, Error>,
    /// What can be wrong with no other kind.
    pub(crate) troubles: &'static [Trouble],
    /// Its items, where they are no files.
    pub(crate) items: Option<Items>,
    /// How the changes of its items are put in lines, where that is not as for files.
    pub(crate) telling: Option<&'static Telling>,
    /// Parts of it that people think of as one, as namespaces are, with how many items each has.
    pub(crate) parts: Option<fn(&[Item]) -> Parts<'_>>,
    /// The path of the item that tells which of several a source is.
    pub(crate) identity: Option<&'static [u8]>,
    /// How its items count toward mass deletion and mass overwrite.
    pub(crate) loss: LossRules,
    /// What people are told of no other kind.
    pub(crate) findings: &'static [FindingKind],
}

/// Items that only one kind of source has.
#[derive(Debug)]
pub(crate) struct Items {
    /// What they are in a manifest, which does not say of which kind a source is.
    pub(crate) kind: ItemKind,
    /// Whether people call the one at this path so.
    pub(crate) is_called: fn(&[u8], Name<'_>) -> bool,
}

/// The name of an item, as somebody wrote it.
#[derive(Clone, Copy)]
pub(crate) struct Name<'n> {
    pub(crate) text: &'n str,
    /// The text as a pattern.
    pub(crate) pattern: &'n Patterns,
    /// Where it has to be; none: anywhere.
    pub(crate) namespaces: &'n [String],
    /// The names of Kubernetes kinds.
    pub(crate) kinds: &'n KindCatalog,
}

impl Kind {
    /// What is known of items like this one; nothing of files, directories and links, which any source may have.
    pub(crate) fn items_like(item: &Item) -> Option<&'static Items> {
        let mut all = KINDS.into_iter().filter_map(|kind| kind.items.as_ref());
        all.find(|items| items.kind == item.kind)
    }

    /// The kind of this name.
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        KINDS.into_iter().find(|kind| kind.name == name)
    }

    /// All names, as people read them.
    pub(crate) fn names() -> String {
        let names: Vec<String> = KINDS.iter().map(|kind| format!("{:?}", kind.name)).collect();
        match names.split_last() {
            Some((last, others)) if !others.is_empty() => {
                format!("{} and {last}", others.join(", "))
            }
            _ => names.concat(),
        }
    }
}

/// A `[[sources]]` table that is being read, without `kind` and `name`.
pub(crate) struct Table<'c> {
    pub(crate) value: Spanned<DeValue<'c>>,
    /// The directory that relative paths are relative to.
    pub(crate) base: &'c Path,
    /// The agent's own directory, which no backup holds.
    pub(crate) state_dir: &'c Path,
    /// The Secret that holds the KEK, which goes into key bundles by itself.
    pub(crate) store_secret: Option<&'c SecretPlace>,
    /// What makes no sense, each with its key and a remedy.
    pub(crate) problems: &'c mut Vec<String>,
}

impl Table<'_> {
    /// Its keys.
    pub(crate) fn keys<T: DeserializeOwned>(&self) -> Result<T, Error> {
        T::deserialize(ValueDeserializer::from(self.value.clone()))
    }

    /// Notes what makes no sense.
    pub(crate) fn problem(&mut self, key: &str, words: impl std::fmt::Display) {
        self.problems.push(format!("sources.{key}: {words}"));
    }

    /// The patterns of a key.
    pub(crate) fn patterns(&mut self, key: &str, globs: &[String]) -> Patterns {
        self.checked(key, Patterns::new(globs))
    }

    pub(crate) fn checked(
        &mut self,
        key: &str,
        patterns: Result<Patterns, PatternError>,
    ) -> Patterns {
        patterns.unwrap_or_else(|error| {
            self.problem(key, error);
            Patterns::default()
        })
    }
}

/// What `agent.toml` says of one source, checked.
pub(crate) trait Settings: Any + Debug + Send + Sync {
    /// Says all that a point depends on. What is not set is not said, so that a key that a later version brings
    /// changes nothing for those who do not use it.
    fn say(&self, said: &mut Said);

    /// Opens the source for one backup. Within a Tokio runtime, and off its async threads.
    ///
    /// # Errors
    /// When it is out of reach.
    fn open(&self, name: &str, opening: &Opening<'_>) -> Result<Arc<dyn Source>, SourceError>;

    /// Whether each of its changes is backed up within seconds.
    fn is_followed(&self) -> bool {
        false
    }

    /// What hears of its changes, where it is followed.
    fn follower(&self, _env: &Env) -> Option<Arc<dyn Follower>> {
        None
    }

    /// Whether it is read only when everything is backed up, and not with each change of another source.
    fn is_costly(&self) -> bool {
        false
    }

    /// A Secret of a cluster that holds keys which its data needs: whoever backs that up takes it for a key. Blocking.
    fn key_secret(&self, _opening: &Opening<'_>) -> Option<SecretPlace> {
        None
    }

    /// What is watched over beside its backups. Blocking.
    fn guards(&self, _watch: &Watch<'_>) -> Vec<Box<dyn Guard>> {
        Vec::new()
    }
}

/// What a source may need to know when a backup opens it.
pub(crate) struct Opening<'a> {
    /// The agent's own directory, which no backup holds.
    pub(crate) state_dir: &'a Path,
    /// All sources of the agent.
    pub(crate) sources: &'a [SourceConfig],
    /// The items of all sources in the last point, sorted by source.
    pub(crate) items: &'a [Item],
    /// This source's metadata in the previous backup; empty if it has none.
    pub(crate) metadata: &'a [u8],
    /// What hears of its changes, in a backup that is made because of them.
    pub(crate) follower: Option<Arc<dyn Follower>>,
    /// Whether the backup is made for a change, and not for everything.
    pub(crate) is_partial: bool,
    /// Who watches the backup.
    pub(crate) progress: &'a dyn Progress,
    /// Says that nobody waits for it any more, as when the agent stops.
    pub(crate) over: &'a CancellationToken,
    /// When the backup began.
    pub(crate) started: LogTime,
    /// Where a source may write for as long as it is read.
    pub(crate) spool: &'a Path,
}

impl Opening<'_> {
    /// Does what takes long to open a source, for as long as somebody waits for it.
    pub(crate) fn run<S: Source + 'static>(
        &self,
        name: &str,
        open: impl Future<Output = Result<S, SourceError>>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        let opened = Handle::current().block_on(self.over.run_until_cancelled(open));
        Ok(Arc::new(opened.ok_or_else(|| SourceError::lost(name))??))
    }
}

/// One source.
#[derive(Debug, Clone)]
pub struct SourceConfig {
    /// Label in manifests, findings and restores; the kind by default.
    pub name: String,
    /// `None`: of none that `agent.toml` can name.
    pub(crate) kind: Option<&'static Kind>,
    pub(crate) settings: Arc<dyn Settings>,
}

impl SourceConfig {
    /// A source that whoever runs an agent as a library has opened already. No `agent.toml` can name one.
    #[must_use]
    pub fn of_open(source: Arc<dyn Source>) -> Self {
        Self { name: source.name().to_owned(), kind: None, settings: Arc::new(Open(source)) }
    }

    /// Its settings, if they are of this kind.
    #[must_use]
    pub fn settings<T: 'static>(&self) -> Option<&T> {
        (&*self.settings as &dyn Any).downcast_ref()
    }
}

/// A source that is the same for each backup.
struct Open(Arc<dyn Source>);

impl Debug for Open {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Open").field(&self.0.name()).finish()
    }
}

impl Settings for Open {
    fn say(&self, _said: &mut Said) {}

    fn open(&self, _name: &str, _opening: &Opening<'_>) -> Result<Arc<dyn Source>, SourceError> {
        Ok(self.0.clone())
    }
}

/// The sources of one kind, with their settings.
pub fn configs_of<T: 'static>(sources: &[SourceConfig]) -> impl Iterator<Item = (&str, &T)> {
    sources.iter().filter_map(|source| Some((source.name.as_str(), source.settings()?)))
}

/// Keys with their values, each with its length before it.
#[derive(Default)]
pub(crate) struct Said(Vec<u8>);

impl Said {
    pub(crate) fn is(&mut self, key: &str, value: impl AsRef<OsStr>) {
        let value = value.as_ref().as_bytes();
        if value.is_empty() {
            return;
        }
        for part in [key.as_bytes(), value] {
            self.0.extend((part.len() as u64).to_be_bytes());
            self.0.extend(part);
        }
    }

    pub(crate) fn are(&mut self, key: &str, patterns: &Patterns) {
        patterns.globs().iter().for_each(|glob| self.is(key, glob));
    }

    /// What tells it from anything else that may be said.
    pub(crate) fn digest(&self) -> String {
        hex::encode(Sha256::digest(&self.0))
    }
}
