//! Reads a Vault or Consul snapshot and its keys from a backup for a restore, and saves the state
//! that the restore will overwrite in the same format (the safety file).

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::progress::Progress;
use backup::restore::{
    RestoreError, RestoreItemSelection, RestoreOptions, SafetyCopy, SafetyFile, TargetFit,
    contents, qualified_path, read_pieces,
};
use backup::source::{Source, ValidationError, ValidationInput};
use bundle::{Item, ItemKind};
use proto_types::Code;
use vault_format::{Product, Snapshot};
use zeroize::Zeroizing;

use super::snapshot_source::file_of;
use super::{
    ServerError, SnapshotOrigin, Spool, TOKEN, Token, blocking, refusal, token_of,
    unusable_snapshot,
};

/// Number of chunks fetched per batch: at most 16 MiB.
const CHUNKS_PER_BATCH: usize = 16;

/// Returns [`TargetFit::Home`] if the item is a source root whose origin satisfies `is_own_kind`.
pub fn fit(item: &Item, is_own_kind: fn(&SnapshotOrigin) -> bool) -> TargetFit {
    if SnapshotOrigin::of(item).is_some_and(|origin| is_own_kind(&origin)) {
        TargetFit::Home
    } else {
        TargetFit::Never
    }
}

/// One snapshot source within a backup.
pub struct BackedUpSource<'p> {
    pub backup: &'p OpenedBackup,
    pub origin: SnapshotOrigin,
    pub request: RestoreOptions,
    root: &'p Item,
}

impl<'p> BackedUpSource<'p> {
    /// Finds the single source that matches the request and `is_own_kind`.
    pub fn of(
        backup: &'p OpenedBackup,
        request: RestoreOptions,
        is_own_kind: fn(&SnapshotOrigin) -> bool,
    ) -> Result<Self, RestoreError> {
        let items = backup.manifest().items.iter().filter(|item| request.choice.matches_name(item));
        let roots =
            items.filter_map(|item| Some((item, SnapshotOrigin::of(item).filter(is_own_kind)?)));
        match <[_; 1]>::try_from(roots.collect::<Vec<_>>()) {
            Ok([(root, origin)]) => Ok(Self { backup, origin, request, root }),
            Err(roots) if roots.is_empty() => Err(RestoreError::NothingMatches),
            Err(roots) => {
                let names: Vec<&str> = roots.iter().map(|(root, _)| &*root.key.source).collect();
                let message =
                    format!("the backup has several matching sources: {}", names.join(", "));
                Err(refusal(Code::InvalidArgument, message, "choose one with --source"))
            }
        }
    }

    /// Returns the source that a drill validates, if it has an origin that satisfies `is_own_kind`.
    pub fn for_drill(
        input: &ValidationInput<'p>,
        is_own_kind: fn(&SnapshotOrigin) -> bool,
    ) -> Option<Self> {
        input.items().into_iter().find_map(|(_, root)| {
            let origin = SnapshotOrigin::of(root).filter(is_own_kind)?;
            Some(Self { backup: input.backup, origin, request: RestoreOptions::default(), root })
        })
    }

    /// Downloads the snapshot for a drill, and checks that a server would accept its format.
    #[proto::boxed]
    pub async fn drill_snapshot(&self, spool: &Path) -> Result<Snapshot, ValidationError> {
        let product = if self.origin.consul.is_empty() { Product::Vault } else { Product::Consul };
        if self.item(file_of(product)).is_none() {
            return Err(ValidationError::new(Code::Damaged, "the backup has no snapshot"));
        }
        let snapshot = self.snapshot_in(spool).await?;
        snapshot.require_exact(product).map_err(unusable_snapshot)?;
        Ok(snapshot)
    }

    /// Returns the `restore` arguments that select this backup, for recommended commands.
    pub fn selector(&self) -> String {
        let info = self.backup.info();
        match self.backup.is_safety_file() {
            true => "--from SAFETY_FILE".to_owned(),
            false if info.is_server_file() => "--from FILE".to_owned(),
            false => info.id().to_string(),
        }
    }

    /// Returns whether the whole source is selected, rather than some entries of its snapshot.
    pub fn is_whole(&self) -> bool {
        self.request.choice.selects_everything()
    }

    /// Returns a predicate that tests whether a path in the snapshot is selected.
    pub fn path_filter(&self) -> impl Fn(&[u8]) -> bool + Send + use<> {
        let RestoreItemSelection { include, exclude, .. } = self.request.choice.clone();
        let source = (self.backup.manifest().source_statuses.len() > 1)
            .then(|| qualified_path(self.root, true));
        let names: Vec<&[u8]> = self.items().map(|(_, item)| &item.key.path[..]).collect();
        let includes_all = include.is_empty();
        let matchers = [include, exclude].map(|patterns| patterns.name_matcher(&names));
        move |path| {
            let among = source.as_ref().map(|source| [source, &b"/"[..], path].concat());
            let [is_in, is_out] = matchers.each_ref().map(|matches| {
                matches(path) || among.as_ref().is_some_and(|path| matches(path.as_slice()))
            });
            (includes_all || is_in) && !is_out
        }
    }

    /// Rejects patterns that match no record, before the snapshot is fetched. A backup made without
    /// keys has no records and always passes.
    pub fn require_a_record(&self) -> Result<(), RestoreError> {
        let records = self.items().filter(|(_, item)| item.kind == ItemKind::Record);
        let mut paths =
            records.map(|(_, item)| &item.key.path).filter(|p| !p.is_empty()).peekable();
        let is_chosen = self.path_filter();
        match paths.peek().is_none() || paths.any(|path| is_chosen(path)) {
            true => Ok(()),
            false => Err(RestoreError::NothingMatches),
        }
    }

    fn items(&self) -> impl Iterator<Item = (usize, &'p Item)> {
        let all = self.backup.manifest().items.iter().enumerate();
        all.filter(|(_, item)| item.key.source == self.root.key.source)
    }

    fn item(&self, name: &str) -> Option<(usize, &'p Item)> {
        self.items().find(|(_, item)| item.key.path == name.as_bytes())
    }

    /// Returns the name of the source.
    pub fn source_name(&self) -> &str {
        &self.root.key.source
    }

    /// Returns whether the source has a file with this name.
    pub fn has_file(&self, name: &str) -> bool {
        self.item(name).is_some()
    }

    /// Reads one of the source's small files.
    #[proto::boxed]
    pub async fn file(&self, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, RestoreError> {
        let Some((index, _)) = self.item(name) else { return Ok(None) };
        Ok(contents(self.backup, &[index]).await?.remove(&index))
    }

    /// Returns the token with which the snapshot was taken.
    #[proto::boxed]
    pub async fn token(&self) -> Result<Option<Token>, RestoreError> {
        Ok(self.file(TOKEN).await?.and_then(|bytes| token_of(&String::from_utf8_lossy(&bytes))))
    }

    /// Downloads the snapshot into a spool and validates it.
    #[proto::boxed]
    pub async fn snapshot(&self) -> Result<Snapshot, RestoreError> {
        self.snapshot_in(&std::env::temp_dir()).await
    }

    /// Like [`Self::snapshot`], with the spool in `directory`.
    async fn snapshot_in(&self, directory: &Path) -> Result<Snapshot, RestoreError> {
        let found =
            [Product::Vault, Product::Consul].into_iter().find_map(|p| self.item(file_of(p)));
        let Some((_, item)) = found else {
            let remedy = "select the items to restore with --include, or pass --include '**' to restore all \
             of them";
            return Err(refusal(Code::InvalidArgument, "the backup has no snapshot", remedy));
        };
        let mut spool = Spool::begin(directory).map_err(ServerError::Spool)?;
        for pieces in item.content.chunks(CHUNKS_PER_BATCH) {
            let bytes = read_pieces(self.backup, pieces).await?;
            let written = blocking(move || spool.write_all(&bytes).map(|()| spool)).await;
            spool = written.map_err(ServerError::Spool)?;
        }
        let bytes = spool.finish().map_err(ServerError::Spool)?;
        blocking(|| Snapshot::check(bytes)).await.map_err(unusable_snapshot)
    }

    /// Returns the directory for safety files.
    pub fn safety_directory(&self) -> PathBuf {
        self.request.safety_directory.clone().unwrap_or_else(|| ".".into())
    }

    /// Writes a safety file to [`Self::safety_directory`].
    pub async fn write_safety_file(
        &self,
        target: &str,
        taken: impl Source + 'static,
        progress: &Arc<dyn Progress>,
    ) -> Result<Option<SafetyCopy>, RestoreError> {
        write_safety_file(self.backup, &self.safety_directory(), target, taken, progress).await
    }
}

/// Writes a safety file with the target's current state (invariant P1).
pub async fn write_safety_file(
    backup: &OpenedBackup,
    directory: &Path,
    target: &str,
    taken: impl Source + 'static,
    progress: &Arc<dyn Progress>,
) -> Result<Option<SafetyCopy>, RestoreError> {
    let file = SafetyFile::begin(backup, directory, target.as_ref(), progress).await?;
    let made =
        backup.env().blocking("write a safety file", move || file.write_source(Arc::new(taken)));
    Ok(Some(SafetyCopy::File(made.await??)))
}
