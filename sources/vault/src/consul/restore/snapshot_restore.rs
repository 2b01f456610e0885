//! Restores Consul's whole state from a snapshot. Consul responds once it has applied the snapshot.
//!
//! A live snapshot is taken before the restore for the safety file, and another afterwards for
//! comparison.

use std::collections::BTreeMap;

use http::Method;
use point::restore::{
    ExtraItem, ItemDifference, ItemOutcome, PlannedItemView, RestoreAction, RestoreError,
    RestoreRun, RestoreStep, ReviewedState, SafetyCopy, SafetyFile, TargetReport, TargetRestore,
};
use proto_types::Code;
use source_http::{
    BackedUpSource, ServerPlanEntry, SnapshotAttemptError, SnapshotRetryPolicy, Token, blocking,
    unusable_snapshot,
};
use vault_format::consul::ConsulCatalog;
use vault_format::{ArchiveError, ContentFingerprint, Product, Snapshot};

use super::super::keys::{FOLDER, path_of};
use super::super::{snapshot, source};
use super::safety_checks::{VAULT_LOCK, vault_prefix};
use super::{ConsulConnection, KIND, forbidden};

const SNAPSHOT_FILE: &str = "consul.snap";
const ONLY_IN_BACKUP: &str = "only in the backup";
const DIFFERS: &str = "differs";
const NOT_IN_BACKUP: &str = "not in the backup";

/// A snapshot with the fingerprints of its keys and other objects.
struct IndexedConsulSnapshot {
    snapshot: Snapshot,
    marks: BTreeMap<Vec<u8>, ContentFingerprint>,
    /// The number of KV entries.
    keys: u64,
    /// The snapshot's ACL bootstrap token.
    token: Option<Token>,
    catalog: ConsulCatalog,
    /// The storage prefix of a Vault that was running.
    running_vault: Option<String>,
}

impl IndexedConsulSnapshot {
    async fn of(snapshot: Snapshot) -> Result<Self, ArchiveError> {
        blocking(move || {
            let (mut marks, mut running_vault) = (BTreeMap::new(), None);
            let token = snapshot.consul(&mut |key| {
                marks.insert(path_of(&key), key.fingerprint());
                if key.is_locked && running_vault.is_none() {
                    running_vault = vault_prefix(&key.name, VAULT_LOCK);
                }
            })?;
            let catalog = snapshot.consul_catalog()?;
            let keys = marks.len() as u64;
            let objects = snapshot.consul_objects()?;
            marks.extend(objects.into_iter().map(|(path, mark)| (path.into_bytes(), mark)));
            Ok(Self { snapshot, marks, keys, token, catalog, running_vault })
        })
        .await
    }

    /// Returns the paths that differ in `now`, each with a description of the difference.
    fn differing(&self, now: &Self) -> Vec<(String, &'static str)> {
        let own = self.marks.iter().filter_map(|(path, mark)| match now.marks.get(path) {
            None => Some((path, ONLY_IN_BACKUP)),
            Some(other) => (other != mark).then_some((path, DIFFERS)),
        });
        let more = now.marks.keys().filter(|path| !self.marks.contains_key(*path));
        let all = own.chain(more.map(|path| (path, NOT_IN_BACKUP)));
        all.map(|(path, how)| (String::from_utf8_lossy(path).into_owned(), how)).collect()
    }
}

pub(super) struct ConsulSnapshotRestore<'p> {
    source: BackedUpSource<'p>,
    consul: ConsulConnection,
    backup: IndexedConsulSnapshot,
    before: IndexedConsulSnapshot,
    line: ServerPlanEntry,
    /// The objects that the snapshot creates or changes.
    objects: Vec<ServerPlanEntry>,
    /// The objects that exist only in the live Consul.
    extras: Vec<ExtraItem>,
}

async fn take_live_snapshot(
    consul: &ConsulConnection,
    token: Option<&Token>,
) -> Result<IndexedConsulSnapshot, SnapshotAttemptError> {
    let directory = std::env::temp_dir();
    let take =
        async |stall| snapshot::take_consistent(&consul.server, token, &directory, stall).await;
    Ok(IndexedConsulSnapshot::of(SnapshotRetryPolicy::retry_briefly(take).await?).await?)
}

pub(super) async fn plan(
    source: BackedUpSource<'_>,
    consul: ConsulConnection,
) -> Result<ConsulSnapshotRestore<'_>, RestoreError> {
    let snapshot = source.snapshot().await?;
    snapshot.require_exact(Product::Consul).map_err(unusable_snapshot)?;
    let backup = IndexedConsulSnapshot::of(snapshot).await.map_err(unusable_snapshot)?;
    // Taking and restoring a snapshot require the same permission.
    let before = match take_live_snapshot(&consul, consul.token.as_ref()).await {
        Err(miss) if miss.code() == Code::PermissionDenied => {
            return Err(forbidden("take and restore snapshots"));
        }
        before => before?,
    };
    // New servers have other node IDs, but no data to lose.
    if before.keys > 0 || before.catalog.has_services {
        let (backed_up, live) = (&backup.catalog.node_ids, &before.catalog.node_ids);
        consul.overrides.require_same_cluster(consul.server.address(), backed_up, live)?;
    }
    consul.overrides.require_no_vault(before.running_vault.as_deref())?;
    let differing = backup.differing(&before);
    let (action, reason) = match differing.is_empty() {
        true => (RestoreAction::Unchanged, ""),
        false => {
            (ServerPlanEntry::by_policy(source.request.on_conflict), "Consul has existing data")
        }
    };
    let mut line = ServerPlanEntry::new(SNAPSHOT_FILE, "snapshot", action, reason);
    line.bytes = backup.snapshot.archive.meta.size;
    let keys = differing.iter().filter(|(path, _)| path.starts_with(FOLDER)).count();
    for (number, noun) in [(keys, "keys"), (differing.len() - keys, "other objects")] {
        if number > 0 {
            line.changes.push(format!("{number} of the {noun}"));
        }
    }
    if before.token != backup.token {
        line.changes.push("bootstrap token".to_owned());
    }
    let is_replaced = action != RestoreAction::Skip;
    let (mut objects, mut extras) = (Vec::new(), Vec::new());
    for (path, how) in differing {
        let kind = if path.starts_with(FOLDER) { "key" } else { "object" };
        match how {
            NOT_IN_BACKUP => {
                extras.push(ExtraItem { path, is_deleted: is_replaced, reason: how.to_owned() });
            }
            ONLY_IN_BACKUP if is_replaced => {
                objects.push(ServerPlanEntry::new(&path, kind, RestoreAction::Create, how));
            }
            _ => objects.push(ServerPlanEntry::new(&path, kind, action, how)),
        }
    }
    Ok(ConsulSnapshotRestore { source, consul, backup, before, line, objects, extras })
}

impl TargetRestore for ConsulSnapshotRestore<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn destination(&self) -> String {
        self.consul.server.address().to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(std::iter::once(&self.line).chain(&self.objects).map(ServerPlanEntry::planned))
    }

    fn extras(&self) -> Vec<ExtraItem> {
        self.extras.clone()
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(async move {
            let mut difference = self.line.difference();
            let keys = self
                .backup
                .differing(&self.before)
                .into_iter()
                .map(|(path, how)| format!("{path}: {how}"));
            if let Some(difference) = &mut difference {
                difference.changes.extend(keys);
            }
            Ok(difference.into_iter().collect())
        })
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let mut state = ReviewedState::default();
        for (path, mark) in &self.before.marks {
            if self.line.action.writes() && self.backup.marks.get(path) != Some(mark) {
                state.insert(path, mark);
            }
        }
        Box::pin(async { Ok(state) })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            if !self.line.action.writes() {
                return Ok(None);
            }
            let (endpoints, snapshot) =
                (vec![self.consul.server.endpoint.clone()], self.before.snapshot.clone());
            let mut taken = source::items(SafetyFile::SOURCE, endpoints, snapshot, Vec::new())
                .await
                .map_err(unusable_snapshot)?;
            // An undo has to log in to the restored state.
            if let Some(token) = self.consul.backup_tokens.first() {
                taken.add_key(source_http::TOKEN, token.as_bytes().to_vec().into());
            }
            self.source.write_safety_file(KIND.name, taken, &run.progress).await
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            if self.line.action.writes() {
                let request =
                    self.consul.server.request(Method::PUT, "snapshot", self.consul.token.as_ref());
                request.upload(&self.backup.snapshot).await?.ok()?;
            }
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move {
            let mut report =
                TargetReport { items: vec![self.line.as_planned()], ..TargetReport::default() };
            if !self.line.action.writes() {
                return Ok(report);
            }
            report.bytes_written = self.line.bytes;
            // Consul now accepts the tokens from the backup.
            let token = self
                .backup
                .token
                .as_ref()
                .or(self.consul.backup_tokens.first())
                .or(self.consul.token.as_ref());
            match take_live_snapshot(&self.consul, token).await {
                Ok(now) => {
                    report.compared = self.backup.keys;
                    let extras = self.extras.iter().map(|extra| extra.path.clone());
                    let deleted: Vec<String> =
                        extras.filter(|path| !now.marks.contains_key(path.as_bytes())).collect();
                    if !deleted.is_empty() {
                        report.details.insert("deleted".to_owned(), deleted.into());
                    }
                    // Consul's agents and its leader update the other objects at any time.
                    let differing = self.backup.differing(&now).into_iter();
                    for (path, how) in differing.filter(|(path, _)| path.starts_with(FOLDER)) {
                        report.items.push(
                            ServerPlanEntry::new(&path, "key", RestoreAction::Overwrite, "")
                                .report_with(ItemOutcome::NotEqual, how),
                        );
                    }
                }
                Err(miss) => {
                    report.items = vec![self.line.report_with(ItemOutcome::NotCompared, miss)]
                }
            }
            let note = "only KV data was compared. The catalog and ACL tokens were also restored, and \
             Consul agents will update the catalog";
            report.notes.push(note.to_owned());
            if self.source.origin.folder.is_some() {
                report.notes.push(format!(
                    "the Vault stored in this Consul now requires the backup's unseal keys. To get \
                     them, run `strongroom restore {} --to DIR --include keys.json`",
                    self.source.selector()
                ));
            }
            Ok(report)
        })
    }
}
