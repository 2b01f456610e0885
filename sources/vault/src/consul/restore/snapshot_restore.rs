//! Restores Consul's whole state from a snapshot. Consul responds once it has applied the snapshot.
//!
//! A live snapshot is taken before the restore for the safety file, and another afterwards for
//! comparison.

use std::collections::BTreeMap;

use http::Method;
use point::restore::{
    ItemDifference, ItemOutcome, PlannedItemView, RestoreAction, RestoreError, RestoreRun,
    RestoreStep, ReviewedState, SafetyCopy, SafetyFile, TargetReport, TargetRestore,
};
use proto_types::Code;
use source_http::{
    BackedUpSource, ServerPlanEntry, SnapshotAttemptError, SnapshotRetryPolicy, Token, blocking,
    unusable_snapshot,
};
use vault_format::consul::ConsulCatalog;
use vault_format::{ArchiveError, ContentFingerprint, Product, Snapshot};

use super::super::keys::path_of;
use super::super::{snapshot, source};
use super::guards::{VAULT_LOCK, vault_prefix};
use super::{ConsulConnection, KIND, forbidden};

/// A snapshot with the fingerprints of its keys.
struct IndexedConsulSnapshot {
    snapshot: Snapshot,
    marks: BTreeMap<Vec<u8>, ContentFingerprint>,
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
            Ok(Self { snapshot, marks, token, catalog, running_vault })
        })
        .await
    }

    /// Returns the keys that differ in `now`, each with a description of the difference.
    fn differing(&self, now: &Self) -> Vec<(String, &'static str)> {
        let own = self.marks.iter().filter_map(|(path, mark)| match now.marks.get(path) {
            None => Some((path, "only in the backup")),
            Some(other) => (other != mark).then_some((path, "differs")),
        });
        let more = now.marks.keys().filter(|path| !self.marks.contains_key(*path));
        let all = own.chain(more.map(|path| (path, "not in the backup")));
        all.map(|(path, how)| (String::from_utf8_lossy(path).into_owned(), how)).collect()
    }
}

pub(super) struct ConsulSnapshotRestore<'p> {
    share: BackedUpSource<'p>,
    consul: ConsulConnection,
    past: IndexedConsulSnapshot,
    before: IndexedConsulSnapshot,
    line: ServerPlanEntry,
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
    share: BackedUpSource<'_>,
    consul: ConsulConnection,
) -> Result<ConsulSnapshotRestore<'_>, RestoreError> {
    let snapshot = share.snapshot().await?;
    snapshot.require_exact(Product::Consul).map_err(unusable_snapshot)?;
    let past = IndexedConsulSnapshot::of(snapshot).await.map_err(unusable_snapshot)?;
    // Taking and restoring a snapshot require the same permission.
    let before = match take_live_snapshot(&consul, consul.token.as_ref()).await {
        Err(miss) if miss.code() == Code::PermissionDenied => {
            return Err(forbidden("take and restore snapshots"));
        }
        before => before?,
    };
    // New servers have other node IDs, but no data to lose.
    if !before.marks.is_empty() || before.catalog.has_services {
        let (backed_up, live) = (&past.catalog.node_ids, &before.catalog.node_ids);
        consul.overrides.require_same_cluster(consul.server.address(), backed_up, live)?;
    }
    consul.overrides.require_no_vault(before.running_vault.as_deref())?;
    let action = ServerPlanEntry::by_policy(share.request.on_conflict);
    let mut line =
        ServerPlanEntry::new("consul.snap", "snapshot", action, "Consul has existing data");
    line.bytes = past.snapshot.archive.meta.size;
    line.changes.push(format!("{} of the keys", past.differing(&before).len()));
    if before.token != past.token {
        line.changes.push("bootstrap token".to_owned());
    }
    Ok(ConsulSnapshotRestore { share, consul, past, before, line })
}

impl TargetRestore for ConsulSnapshotRestore<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn destination(&self) -> String {
        self.consul.server.address().to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(std::iter::once(self.line.planned()))
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(async move {
            let mut difference = self.line.difference();
            let keys = self
                .past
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
            if self.line.action.writes() && self.past.marks.get(path) != Some(mark) {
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
            let taken = source::items(SafetyFile::SOURCE, endpoints, snapshot, Vec::new())
                .await
                .map_err(unusable_snapshot)?;
            let directory = self.share.safety_directory();
            source_http::write_safety_file(
                self.share.point,
                &directory,
                KIND.name,
                taken,
                &run.progress,
            )
            .await
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            if self.line.action.writes() {
                let request =
                    self.consul.server.request(Method::PUT, "snapshot", self.consul.token.as_ref());
                request.upload(&self.past.snapshot).await?.ok()?;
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
                .past
                .token
                .as_ref()
                .or(self.consul.past.first())
                .or(self.consul.token.as_ref());
            match take_live_snapshot(&self.consul, token).await {
                Ok(now) => {
                    report.compared = self.past.marks.len() as u64;
                    for (path, how) in self.past.differing(&now) {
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
            if self.share.origin.folder.is_some() {
                let note = "the Vault stored in this Consul now requires the backup's unseal keys. To get \
                 them, run `strongroom restore --to DIR --include keys.json`";
                report.notes.push(note.to_owned());
            }
            Ok(report)
        })
    }
}
