//! Decrypts the selected secrets and configuration items from a backup's snapshot.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{FailureReason, RestoreAction, RestoreError};
use backup::text::escape::plain;
use proto_types::Code;
use serde::{Deserialize, Serialize};
use source_http::{BackedUpSource, ServerPlanEntry, blocking, refusal, unusable_snapshot};
use vault_format::ArchiveError;
use vault_format::vault::{ConfigItem, DamagedEntry, KvSecret, VaultMount, VaultSealConfig};

use crate::restore::connection::VaultConnection;
use crate::restore::{list, unsupported};

/// Selected secrets with their values and mounts.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SelectedSecrets {
    pub(super) cluster_id: Option<String>,
    pub(super) mounts: Vec<VaultMount>,
    pub(super) secrets: BTreeMap<String, KvSecret>,
    #[serde(default)]
    pub(super) config_items: BTreeMap<String, ConfigItem>,
    /// Plan lines for the selected items that are damaged, or need a full restore.
    #[serde(skip)]
    pub(super) refused: Vec<ServerPlanEntry>,
    /// Names the other damaged entries.
    #[serde(skip)]
    pub(super) warning: Option<String>,
    /// Names the sealed namespaces in which the selection may match more items.
    #[serde(skip)]
    pub(super) unsearched: Option<String>,
    #[serde(skip)]
    pub(super) namespace_seals: BTreeMap<String, VaultSealConfig>,
    /// The Raft members of the backed-up Vault, or of the Consul that stored it.
    #[serde(skip)]
    pub(super) members: Vec<vault_format::Server>,
}

impl SelectedSecrets {
    /// Adds the secrets of an earlier backup, and the mounts that they need or that are `selected`.
    pub(super) fn add_earlier(&mut self, earlier: Self, selected: &BTreeSet<String>) {
        for mount in earlier.mounts {
            let [is_used, was_used] = [&self.secrets, &earlier.secrets]
                .map(|all| all.values().any(|secret| secret.mount == mount.path));
            if !is_used && (was_used || selected.contains(&mount.path)) {
                self.mounts.retain(|other| other.path != mount.path);
                self.mounts.push(mount);
            }
        }
        self.secrets.extend(earlier.secrets);
        self.refused.extend(earlier.refused);
        self.namespace_seals.extend(earlier.namespace_seals);
        self.warning = self.warning.take().or(earlier.warning);
    }
}

/// Returns whether a pattern may match a path in a namespace that it does not spell out.
fn may_match_in(pattern: &str, namespace: &str) -> bool {
    let pattern = pattern.trim_start_matches("./").trim_matches('/');
    let literal = pattern.split(['*', '?', '[', '{']).next().unwrap_or_default();
    !pattern.contains('/') || namespace.starts_with(literal)
}

pub(super) async fn read_selected_secrets(
    source: &BackedUpSource<'_>,
    connection: &VaultConnection,
    version: Option<u64>,
) -> Result<SelectedSecrets, RestoreError> {
    let outline = source
        .snapshot()
        .await?
        .vault(source.origin.folder.as_deref())
        .map_err(unusable_snapshot)?;
    let members = outline.snapshot().archive.meta.servers().to_vec();
    let keys = connection.keys.clone();
    let needs_unseal_keys = outline.seal.is_shamir() && source.origin.generation.is_some();
    let open = move || outline.check_seal_key(&keys).and_then(|()| outline.open(&keys));
    let opened = blocking(open).await.map_err(|error| {
        let remedy = match error.code() {
            Code::KeyMissing | Code::WrongKey if needs_unseal_keys => {
                "restoring individual secrets requires the snapshot's unseal keys. Pass them \
                 with --vault-keys, or restore the full snapshot into a spare Vault that cannot reach your databases or clouds"
            }
            _ => error.remedy(),
        };
        refusal(error.code(), format!("cannot decrypt the backup's snapshot: {error}"), remedy)
    })?;
    let is_chosen = source.path_filter();
    let globs = source.request.choice.include.globs();
    let is_selected = |namespace: &&String| {
        is_chosen(namespace.as_bytes()) || globs.iter().any(|glob| glob.starts_with(*namespace))
    };
    if let Some(namespace) = opened.catalog.sealed_namespaces.iter().find(is_selected) {
        let message =
            format!("cannot restore from the namespace {namespace}, because it is sealed");
        let remedy = "pass its unseal keys with --vault-keys, or select only other paths";
        return Err(refusal(Code::KeyMissing, plain(&message), remedy));
    }
    let catalog = &opened.catalog;
    let is_excluded = |namespace: &str| {
        source.request.choice.exclude.matches(namespace.trim_end_matches('/').as_bytes())
    };
    let sealed = catalog.sealed_namespaces.iter().map(String::as_str);
    let sealed =
        sealed.filter(|it| !is_excluded(it) && globs.iter().any(|glob| may_match_in(glob, it)));
    let unsearched = list(sealed).map(|sealed| {
        format!(
            "nothing is restored in these namespaces, because the backup lacks their unseal keys: \
             {sealed}. To include them, pass those keys with --vault-keys"
        )
    });
    let paths = catalog.secrets.keys().filter(|path| is_chosen(path.as_bytes()));
    let paths: Vec<String> =
        paths.filter(|path| catalog.damage_of(path, version).is_none()).cloned().collect();
    let is_wanted = |entry: &&DamagedEntry| match (&entry.path, &entry.mount) {
        (Some(path), _) => {
            is_chosen(path.as_bytes())
                && catalog.damage_of(path, version).is_some_and(|it| it.version == entry.version)
        }
        // It may be any item of its mount.
        (None, mount) => mount.iter().any(|mount| is_chosen(format!("{mount}?").as_bytes())),
    };
    let (wanted, others): (Vec<_>, Vec<_>) = catalog.damaged.iter().partition(is_wanted);
    let reason = "damaged in this backup; restore it from an earlier one";
    let line = |entry: &DamagedEntry| {
        let path = entry.path.clone().unwrap_or_else(|| entry.to_string());
        ServerPlanEntry::new(&path, "secret", RestoreAction::Refused, reason)
            .because(FailureReason::Unrestorable)
    };
    let mut refused = Vec::from_iter(wanted.into_iter().map(line));
    let mut unwritable = unsupported::refused_lines(source, catalog);
    unwritable.retain(|it| refused.iter().all(|damaged| damaged.path != it.path));
    refused.append(&mut unwritable);
    let warning = (!others.is_empty()).then(|| {
        format!(
            "these entries are damaged in the backup, and are not restored: {}",
            DamagedEntry::list(others)
        )
    });
    blocking(move || {
        let secrets = opened.secrets(paths.iter().map(String::as_str));
        let (cluster_id, mounts) = (opened.catalog.cluster_id, opened.catalog.mounts);
        let (config_items, namespace_seals) =
            (opened.catalog.config_items, opened.catalog.namespace_seals);
        secrets.map(|secrets| SelectedSecrets {
            cluster_id,
            mounts,
            secrets,
            config_items,
            refused,
            warning,
            unsearched,
            namespace_seals,
            members,
        })
    })
    .await
    .map_err(|flaw| match &flaw {
        ArchiveError::UnparsableSecret(path) => RestoreError::Target {
            code: flaw.code(),
            remedy: Some(flaw.remedy()),
            source: format!("cannot restore {}: {flaw}", plain(path)).into(),
        },
        _ => unusable_snapshot(flaw),
    })
}
