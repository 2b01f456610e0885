//! Full Vault restore from a Raft snapshot.
//!
//! The unseal keys are saved first, because the next restart needs them, and then the snapshot is
//! uploaded. A 204 response does not mean that the restore is done: the restore waits until every
//! node is serving, and then compares a new snapshot with the backup and checks each
//! node. Running the same command
//! again resumes an interrupted restore at any step.

mod apply;
mod caveats;
mod compatibility;
mod decision;
mod plan;
mod preview;
mod raft_key;
mod report;
mod service;

use std::path::PathBuf;
use std::time::Duration;

use backup::restore::{
    ExtraItem, ItemDifference, PlannedItemView, RestoreAction, RestoreRun, RestoreStep,
    ReviewedState, SafetyCopy, SafetyFile, TargetReport, TargetRestore,
};
use source_http::{BackedUpSource, KEYS, ServerPlanEntry, SnapshotSource};

use super::connection::{REPLACED_TOKEN, VaultConnection, cluster_error};
use super::nodes::NodeWait;
use super::preflight::{InspectedSnapshot, ServingVault};
use super::private_file::PendingKeyFile;
use super::{KIND, VaultTarget, comparison, list, nodes};
use crate::api::VaultNode;
use crate::api::product::ServerProduct;
use crate::cluster::VaultKubernetesAccess;
use crate::key_file::KeyFile;
use crate::{issues, records};
use decision::ServerVersions;
pub(super) use plan::plan;
use service::{RunningStandbys, ServiceReport};

/// How long to wait for the nodes to load the state and elect a leader.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Explains why the snapshot is not uploaded to a Vault that already has the backup's data.
const EQUAL: &str = "equal to the backup, apart from tokens and leases, which are not compared";

/// State of the target before the restore.
enum InitialVaultState {
    /// No node is initialized.
    Fresh,
    /// An earlier run initialized it with these keys.
    Begun(KeyFile),
    /// It has data, but cannot be inspected until it is unsealed.
    Sealed,
    Serving(Box<ServingVault>),
}

pub(super) struct FullVaultRestore<'p> {
    vault: &'p VaultTarget,
    source: BackedUpSource<'p>,
    connection: VaultConnection,
    nodes: Vec<VaultNode>,
    backup: InspectedSnapshot,
    /// The keys that unseal the backed-up state.
    keys: KeyFile,
    start: InitialVaultState,
    /// File for the temporary keys of a Vault that was initialized only to receive the snapshot.
    first_keys: PathBuf,
    line: ServerPlanEntry,
    /// Plan line for the unsealer's Secret.
    secret: Option<ServerPlanEntry>,
    warnings: Vec<String>,
    /// The endpoint that accepted the snapshot.
    sent_to: Option<&'static str>,
    /// Addresses of the nodes that may still use the Raft TLS key of the replaced Vault.
    needs_restart: Vec<String>,
    /// Whether Vault's data and the unsealer's keys are known to be as they were before the restore.
    is_untouched: bool,
    /// The value of `--vault-version`.
    stated: Option<ServerProduct>,
    versions: ServerVersions,
    /// For a Vault that is equal to the backup: the plan lines and the result of the service check.
    service: Option<(Vec<ServerPlanEntry>, ServiceReport)>,
    standbys: RunningStandbys,
    /// The unsealed members that the survey found, if the unseal keys change or they run OpenBao.
    discovered: Vec<VaultNode>,
}

impl FullVaultRestore<'_> {
    fn lines(&self) -> impl Iterator<Item = &ServerPlanEntry> {
        let problems = self.service.iter().flat_map(|(lines, _)| lines);
        self.secret.iter().chain(problems).chain([&self.line])
    }

    fn is_openbao(&self) -> bool {
        self.versions.product.as_ref().is_some_and(|product| product.is_openbao)
    }

    /// Returns the cluster in which pods may be deleted: that of a KubeVault server which receives
    /// another Vault's data, if the user allows it.
    fn restartable_pods<'r>(
        &self,
        connection: &'r VaultConnection,
    ) -> Option<&'r VaultKubernetesAccess> {
        let is_allowed = self.vault.may_restart_pods && self.replaces_other_vault();
        connection.cluster.as_ref().filter(|cluster| is_allowed && cluster.binding.server.is_some())
    }

    /// Returns the unsealer's keys from before the restore.
    fn keys_before(&self) -> Option<KeyFile> {
        let seal = match &self.start {
            InitialVaultState::Serving(serving) => &serving.now.outline.seal,
            _ => &self.backup.outline.seal,
        };
        let (keys, prefix) = (self.connection.of_unsealer.as_ref()?, self.keys.key_prefix.clone());
        Some(KeyFile::new(seal, &keys.shares, keys, prefix))
    }
}

impl TargetRestore for FullVaultRestore<'_> {
    fn is_indivisible(&self) -> bool {
        true
    }

    fn adapt_undo_args(&self, args: &mut Vec<String>) {
        let InitialVaultState::Serving(live) = &self.start else { return };
        let token = args.iter().position(|it| it == "--vault-token-file");
        if let Some(at) = token.filter(|_| self.invalidated_token().is_some()) {
            args.drain(at..at + 2);
        }
        let saves_keys = live.changes_keys && live.is_same == Some(true) && self.secret.is_none();
        args.extend(self.lacks_live_keys().then(|| "--vault-keys UNSEAL_KEYS_FILE".to_owned()));
        args.extend(saves_keys.then(|| "--keys-to NEW_FILE".to_owned()));
    }

    fn target(&self) -> &'static str {
        KIND.name
    }

    fn destination(&self) -> String {
        self.nodes.iter().map(|node| node.server.address()).collect::<Vec<_>>().join(", ")
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(self.lines().map(ServerPlanEntry::planned))
    }

    fn warnings(&self) -> Vec<String> {
        let pods = self
            .restartable_pods(&self.connection)
            .map(|_| "the restore deletes a Vault pod if its node needs a restart".to_owned());
        self.warnings
            .iter()
            .cloned()
            .chain(self.comparison_warning())
            .chain(pods)
            .chain(self.service.iter().flat_map(|(_, service)| service.caveats()))
            .collect()
    }

    fn extras(&self) -> Vec<ExtraItem> {
        self.deletions()
    }

    fn disproves(&self, reason: &str) -> bool {
        // Version 0.3.0 mistook unencrypted entries for damage, and the user may have keys that the agent lacked.
        let issues =
            [issues::DAMAGED, issues::KEYS_WRONG, issues::KEYS_UNAVAILABLE, issues::SEAL_FAILED];
        let catalog = self.backup.opened.as_ref().map(|opened| &opened.catalog);
        issues.iter().any(|it| it.details().incomplete_reason == Some(reason))
            && catalog.is_some_and(|it| it.damaged.is_empty() && it.unopened == 0)
    }

    fn is_untouched(&self) -> bool {
        self.is_untouched
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(async move {
            let mut all: Vec<ItemDifference> =
                self.lines().filter_map(ServerPlanEntry::difference).collect();
            if let Some(snapshot) = all.last_mut() {
                self.add_deletions(&mut snapshot.changes);
            }
            Ok(all)
        })
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let mut state = match &self.start {
            InitialVaultState::Serving(serving) if self.line.action.writes() => {
                comparison::replaced_state(&self.backup, &serving.now, &self.line.path)
            }
            _ => ReviewedState::default(),
        };
        if let (Some(secret), Some(keys)) = (&self.secret, self.keys_before())
            && secret.action == RestoreAction::Overwrite
        {
            state.insert(secret.path.as_bytes(), &keys.bytes());
        }
        Box::pin(async { Ok(state) })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            if self.lines().all(|line| line.action != RestoreAction::Overwrite) {
                return Ok(None);
            }
            if matches!(self.start, InitialVaultState::Sealed) {
                self.unseal(&*run.progress).await?;
            }
            let now = if let InitialVaultState::Serving(serving) = &self.start {
                Some(&serving.now)
            } else {
                None
            };
            let about = now.map_or("unseal keys".to_owned(), |now| records::about(&now.outline));
            let mut origin = self.connection.origin(now.map(|now| &now.outline));
            let mut ids = self.nodes.iter().map(|node| &node.seal_status.cluster_id);
            origin.cluster_id = ids.find(|id| !id.is_empty()).cloned();
            let mut taken = SnapshotSource::new(SafetyFile::SOURCE, &origin, about);
            let mut keys = self.keys_before();
            if let Some(InspectedSnapshot { outline, opened }) = now {
                taken.add_snapshot(outline.snapshot().clone());
                if let Some(opened) = opened {
                    records::all(&opened.catalog)
                        .for_each(|(path, record)| taken.add_record(path, record));
                    let mut own =
                        KeyFile::new(&outline.seal, &opened.shares, &self.connection.keys, None);
                    let is_valid = |it: &str| {
                        opened.catalog.tokens.accepts(it, outline.snapshot().archive.taken)
                    };
                    own.root_token.take_if(|it| self.replaces_other_vault() && !is_valid(it));
                    // The unsealer of a temporary Vault already has the backup's keys.
                    keys.take_if(|it| {
                        outline.seal.is_shamir() && outline.matching_shares(&it.keys("")).is_err()
                    });
                    keys.get_or_insert(own).namespace_keys_hex = opened
                        .namespace_shares
                        .iter()
                        .map(|share| share.hex().to_string())
                        .collect();
                }
            }
            keys.iter().for_each(|keys| taken.add_key(KEYS, keys.bytes()));
            // An undo has to log in to the restored state.
            if let Some(token) = self.best_token_after() {
                taken.add_key(source_http::TOKEN, token.as_bytes().to_vec().into());
            }
            if let Some(token) = self.invalidated_token() {
                taken.add_key(REPLACED_TOKEN, token.as_bytes().to_vec().into());
            }
            self.source.write_safety_file(KIND.name, taken, &run.progress).await
        })
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            if !self.line.action.writes() {
                return Ok(());
            }
            if let Some(path) = &self.vault.keys_to {
                PendingKeyFile::begin(path)?.ignored_by_git()?.finish(&self.keys.bytes())?;
            }
            let progress = &*run.progress;
            if let InitialVaultState::Serving(serving) = &self.start
                && (serving.changes_keys || self.replaces_other_vault())
            {
                self.wait_for_voters(&serving.token, progress).await;
                // Every member seals itself when the keys change, and the quorum needs them.
                if serving.changes_keys && self.discovered.len() > self.nodes.len() {
                    self.nodes.clone_from(&self.discovered);
                }
            }
            self.is_untouched = false;
            if let (Some(cluster), Some(secret)) = (&self.connection.cluster, &self.secret)
                && secret.action.writes()
            {
                cluster.put_keys(&self.keys).await.map_err(|failure| cluster_error(&failure))?;
            }
            match &self.start {
                InitialVaultState::Serving(serving) => {
                    let (token, paths) = (serving.token.clone(), serving.paths.clone());
                    self.send(&token, &paths).await?;
                }
                _ => self.initialize_and_upload(progress).await?,
            }
            let is_shamir = self.backup.outline.seal.is_shamir();
            let is_reloaded = !is_shamir && self.reload_raft_key(progress).await?;
            if !is_shamir && !is_reloaded && self.replaces_other_vault() {
                let unsealed = self.nodes.iter().filter(|node| !node.seal_status.sealed);
                self.needs_restart =
                    unsealed.map(|node| node.server.address().to_owned()).collect();
            }
            let audit = self.backup.audit_files();
            let id = self.backup.opened.as_ref().and_then(|it| it.catalog.cluster_id.as_deref());
            let wait = NodeWait {
                audit_files: audit.as_deref(),
                restored_id: id
                    .or(self.connection.cluster_id.as_deref())
                    .filter(|id| !id.is_empty()),
                // Nodes that have the same key may only be slow to transfer the snapshot.
                pods: self.restartable_pods(&self.connection).filter(|_| !is_reloaded),
                ..NodeWait::new(SETTLE_TIMEOUT, progress)
            };
            let restarted =
                nodes::wait_until_serving(&mut self.nodes, &[&self.keys], &wait).await?;
            self.needs_restart.retain(|address| !restarted.contains(address));
            self.wait_for_own_leader(progress).await?;
            // The temporary keys no longer unseal anything.
            let _ = std::fs::remove_file(&self.first_keys);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move { Ok(self.report().await) })
    }
}
