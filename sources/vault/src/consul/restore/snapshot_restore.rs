//! Restores Consul's whole state from a snapshot. Consul responds once it has applied the snapshot.
//!
//! A live snapshot is taken before the restore for the safety file, and another afterwards for
//! comparison.

use std::collections::BTreeMap;

use backup::restore::{
    ExtraItem, FailureReason, ItemDifference, ItemOutcome, PlannedItemView, RestoreAction,
    RestoreError, RestoreRun, RestoreStep, ReviewedState, SafetyCopy, SafetyFile, TargetReport,
    TargetRestore,
};
use http::Method;
use proto_types::Code;
use source_http::{
    BackedUpSource, ServerError, ServerPlanEntry, SnapshotAttemptError, SnapshotOrigin,
    SnapshotRetryPolicy, Token, blocking, refusal, unusable_snapshot,
};
use vault_format::consul::ConsulCatalog;
use vault_format::{ArchiveError, ContentFingerprint, Product, Snapshot};

use super::super::auth_methods::{self, AuthMethods};
use super::super::keys::{FOLDER, path_of};
use super::super::{snapshot, source};
use super::safety_checks::{VAULT_LOCK, vault_prefix};
use super::{ConsulConnection, KIND, forbidden, identity};
use crate::name_list::list;

const SNAPSHOT_FILE: &str = "consul.snap";
const ONLY_IN_BACKUP: &str = "only in the backup";
const DIFFERS: &str = "differs";
const NOT_IN_BACKUP: &str = "not in the backup";
/// The objects that a secondary datacenter copies from the primary.
const REPLICATED: [&str; 5] = ["acl/policy/", "acl/role/", "acl/token/", "config/", "intention/"];
const RESYNC_OWN: &str = "restart the servers of this datacenter one at a time, so that they copy them from \
                          the primary again. To change them everywhere, restore the primary";
const RESYNC_OTHERS: &str = "restart the servers of each secondary datacenter one at a time, so that they copy \
                             the restored objects";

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
    /// The auth methods that the backup stores beside its snapshot, and the live ones.
    auth_methods: [AuthMethods; 2],
    /// The reason why the live auth methods are unknown.
    unread: Option<ServerError>,
    /// The replicated objects that the restore changes, if this datacenter is federated. Replication
    /// does not repair them, because the leader copies only those that change in the primary.
    replicated: Vec<String>,
    is_secondary: bool,
    /// The auth methods that could not be recreated.
    failures: Vec<(String, ServerError)>,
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

/// Returns the primary datacenter, if it is another one. This needs no token: with ACLs, their
/// replication names it, and without them, anyone can read the server's config.
async fn primary_datacenter(consul: &ConsulConnection) -> Option<String> {
    let get =
        async |path| consul.server.get(path, None).await.ok()?.json::<serde_json::Value>().ok();
    if let Some(status) = get("acl/replication").await {
        return status["SourceDatacenter"]
            .as_str()
            .filter(|_| status["Enabled"] == true)
            .map(str::to_owned);
    }
    let config = get("agent/self").await?["DebugConfig"].take();
    let primary = config["PrimaryDatacenter"].as_str();
    primary.filter(|it| !it.is_empty() && config["Datacenter"] != *it).map(str::to_owned)
}

/// Returns whether other datacenters have joined this one. This request needs no token.
async fn is_federated(consul: &ConsulConnection) -> Result<bool, ServerError> {
    Ok(consul.server.get("catalog/datacenters", None).await?.json::<Vec<String>>()?.len() > 1)
}

/// Fails if the primary has no reachable leader. A restore makes the secondary's leader set up the
/// service mesh's CA again, and it steps down for as long as that fails.
async fn require_primary(consul: &ConsulConnection, primary: &str) -> Result<(), RestoreError> {
    let request = consul.server.request(Method::GET, "status/leader", None).query("dc", primary);
    if request
        .send()
        .await
        .and_then(|answer| answer.json::<String>())
        .is_ok_and(|it| !it.is_empty())
    {
        return Ok(());
    }
    let message = format!(
        "the primary datacenter {} is unreachable. A secondary needs it to check tokens, and to keep \
         a stable leader after a full restore; nothing was changed",
        backup::text::escape::plain(primary)
    );
    let remedy = "restore the primary first, or restore individual keys with --include";
    Err(refusal(Code::Unavailable, message, remedy).unchanged())
}

pub(super) async fn plan(
    source: BackedUpSource<'_>,
    consul: ConsulConnection,
    snapshot: Snapshot,
) -> Result<ConsulSnapshotRestore<'_>, RestoreError> {
    snapshot.require_exact(Product::Consul).map_err(unusable_snapshot)?;
    let mut backup = IndexedConsulSnapshot::of(snapshot).await.map_err(unusable_snapshot)?;
    let primary = primary_datacenter(&consul).await;
    // Taking and restoring a snapshot require the same permission.
    let before = take_live_snapshot(&consul, consul.token.as_ref()).await;
    if let (Err(_), Some(primary)) = (&before, &primary) {
        require_primary(&consul, primary).await?;
    }
    let mut before = match before {
        Err(miss) if miss.code() == Code::PermissionDenied => {
            return Err(forbidden("take and restore snapshots"));
        }
        before => before?,
    };
    // New servers have other node IDs, but the same datacenter name, and no data to lose.
    let is_other_datacenter = before.catalog.datacenter != backup.catalog.datacenter;
    if before.keys > 0 || before.catalog.has_services || is_other_datacenter {
        let backed_up = (&backup.snapshot, &backup.catalog);
        identity::require_same_cluster(&consul, backed_up, &before.catalog, true).await?;
    }
    let saved = source.file(auth_methods::FILE).await?;
    let saved: Option<AuthMethods> = saved.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let (live, unread) = match AuthMethods::fetch(&consul.server, consul.token.as_ref()).await {
        Ok(live) => (live, None),
        Err(error) => (AuthMethods::default(), Some(error)),
    };
    // The two forms have different fingerprints, so the API's is used if both sides have it.
    backup.marks.extend(saved.iter().flat_map(AuthMethods::marks));
    for (path, mark) in live.marks() {
        if saved.is_some() || !before.marks.contains_key(&path) {
            before.marks.insert(path, mark);
        }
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
    let paths = differing.iter().map(|(path, _)| path.clone());
    let mut replicated =
        Vec::from_iter(paths.filter(|path| REPLICATED.iter().any(|it| path.starts_with(it))));
    let local = &backup.catalog.local_tokens | &before.catalog.local_tokens;
    replicated.retain(|path| !path.rsplit('/').next().is_some_and(|id| local.contains(id)));
    let is_secondary = primary.is_some();
    let has_mesh = before.marks.keys().any(|path| path.starts_with(b"connect-ca/"));
    match primary {
        None if !is_federated(&consul).await? => replicated.clear(),
        Some(primary) if has_mesh && action.writes() => require_primary(&consul, &primary).await?,
        _ => {}
    }
    let (mut objects, mut extras) = (Vec::new(), Vec::new());
    for (path, how) in differing {
        let kind = if path.starts_with(FOLDER) { "key" } else { "object" };
        match how {
            NOT_IN_BACKUP => {
                extras.push(ExtraItem {
                    path,
                    is_deleted: is_replaced,
                    reason: how.to_owned(),
                    is_prunable: false,
                });
            }
            ONLY_IN_BACKUP if is_replaced => {
                objects.push(ServerPlanEntry::new(&path, kind, RestoreAction::Create, how));
            }
            _ => objects.push(ServerPlanEntry::new(&path, kind, action, how)),
        }
    }
    let (auth_methods, failures) = ([saved.unwrap_or_default(), live], Vec::new());
    Ok(ConsulSnapshotRestore {
        source,
        consul,
        backup,
        before,
        line,
        objects,
        extras,
        auth_methods,
        unread,
        replicated,
        is_secondary,
        failures,
    })
}

impl ConsulSnapshotRestore<'_> {
    /// Returns how to make the secondaries' copies match the primary again.
    const fn resync(&self) -> (FailureReason, &'static str) {
        match self.is_secondary {
            true => (FailureReason::Unrestorable, RESYNC_OWN),
            false => (FailureReason::Unverified, RESYNC_OTHERS),
        }
    }

    /// Returns a token that Consul accepts once it has the snapshot.
    fn token_after(&self) -> Option<&Token> {
        let backed_up = self.backup.token.as_ref().or(self.consul.backup_tokens.first());
        backed_up.or(self.consul.token.as_ref())
    }
}

impl TargetRestore for ConsulSnapshotRestore<'_> {
    fn is_indivisible(&self) -> bool {
        true
    }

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

    fn warnings(&self) -> Vec<String> {
        if matches!(self.line.action, RestoreAction::Unchanged | RestoreAction::Skip) {
            return Vec::new();
        }
        let mut warnings = Vec::from_iter(self.unread.iter().map(|error| {
            format!("cannot read the live ACL auth methods, so the plan and the safety file may omit them: {error}")
        }));
        warnings.extend(list(&self.replicated).map(|all| {
            format!(
                "the restore makes these objects differ between the primary and a secondary \
                 datacenter: {all}. It then exits with code 6; {}",
                self.resync().1
            )
        }));
        let is_revived = |it: &&ServerPlanEntry| {
            it.action == RestoreAction::Create && it.path.starts_with("acl/token/")
        };
        match self.objects.iter().filter(is_revived).count() as u64 {
            0 => {}
            revived if self.consul.has_backed_up_acls => warnings.push(format!(
                "ACL tokens that were deleted after the backup become valid again, unless they have \
                 expired: {revived}. --diff lists them; delete them again after the restore"
            )),
            _ => warnings.push(
                "any ACL tokens that were deleted after the backup become valid again, and cannot be \
                 listed here; delete them again after the restore"
                    .to_owned(),
            ),
        }
        let bound = self.backup.catalog.bound_auth_methods.iter();
        let is_lost = |name: &&String| {
            !self.backup.marks.contains_key(format!("{}{name}", auth_methods::FOLDER).as_bytes())
        };
        warnings.extend(bound.filter(is_lost).map(|name| {
            format!("Consul left the ACL auth method {name} out of the snapshot; create it again after the restore")
        }));
        warnings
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
            let consul = vec![self.consul.server.endpoint.clone()];
            let origin = SnapshotOrigin { consul, ..SnapshotOrigin::default() };
            let mut taken =
                source::items(SafetyFile::SOURCE, origin, self.before.snapshot.clone(), Vec::new())
                    .await
                    .map_err(unusable_snapshot)?;
            self.auth_methods[1].add_to(&mut taken);
            // An undo has to log in to the restored state.
            if let Some(token) = self.backup.token.as_ref().or(self.consul.backup_tokens.first()) {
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
                let (restored, server) = (&self.backup.catalog, &self.consul.server);
                self.failures =
                    self.auth_methods[0].recreate(restored, server, self.token_after()).await;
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
            match take_live_snapshot(&self.consul, self.token_after()).await {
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
            report.items.extend(self.failures.iter().map(|(path, error)| {
                ServerPlanEntry::new(path, "object", RestoreAction::Create, "")
                    .report_with(ItemOutcome::Failed, error)
            }));
            // A comparison with the backup would not show whether they match the primary.
            let (reason, step) = self.resync();
            let resync = reason.with_step(step);
            report.items.extend(self.replicated.iter().map(|path| {
                ServerPlanEntry::new(path, "object", RestoreAction::Overwrite, "")
                    .report_with(
                        ItemOutcome::NotEqual,
                        "may now differ between the primary and a secondary datacenter",
                    )
                    .because(resync.clone())
            }));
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
