//! Plans a full Vault restore: inspects the nodes, chooses the actions, and checks preconditions
//! before anything changes.

use backup::restore::{ConflictPolicy, RestoreAction, RestoreError};
use backup::text::escape;
use futures::future::join_all;
use proto::input_file::InputLimit;
use proto_types::{Code, Sha256};
use source_http::{BackedUpSource, ServerError, ServerPlanEntry, refusal, unusable_snapshot};

use super::apply::{accepts_root_token, has_user_data};
use super::service::RunningStandbys;
use super::{EQUAL, FullVaultRestore, InitialVaultState, caveats, compatibility};
use crate::api::VaultNode;
use crate::api::product::ServerProduct;
use crate::key_file::KeyFile;
use crate::restore::connection::VaultConnection;
use crate::restore::preflight::{self, InspectedSnapshot, ServingVault};
use crate::restore::{VaultTarget, comparison, seal_version};

pub(in super::super) async fn plan<'p>(
    vault: &'p VaultTarget,
    source: BackedUpSource<'p>,
) -> Result<FullVaultRestore<'p>, RestoreError> {
    if source.origin.folder.is_some() {
        let remedy =
            "stop Vault and restore with --to-consul, or restore individual secrets with --include";
        return Err(refusal(
            Code::InvalidArgument,
            "cannot restore this Vault from a Vault snapshot: it stores its data in Consul, so \
             its state is part of the Consul snapshot",
            remedy,
        ));
    }
    let mut connection = VaultConnection::of(vault, &source, true).await?;
    let nodes = reachable_nodes(vault, &connection).await?;
    let snapshot = source.snapshot().await?;
    snapshot.require_exact(vault_format::Product::Vault).map_err(unusable_snapshot)?;
    let backup =
        InspectedSnapshot::of(snapshot.vault(None).map_err(unusable_snapshot)?, &connection)
            .await
            .map_err(unusable_snapshot)?;
    let (outline, keys) = (backup.outline.clone(), connection.keys.clone());
    source_http::blocking(move || outline.check_seal_key(&keys))
        .await
        .map_err(|error| refusal(error.code(), &error, error.remedy()))?;
    caveats::require_startable(&backup)?;
    preflight::require_seal(&nodes, &backup.outline)?;
    let products = join_all(nodes.iter().map(|node| ServerProduct::of(&node.server))).await;
    let mut products = Vec::from_iter(products.into_iter().flatten());
    products.iter().try_for_each(|it| compatibility::require_readable(&backup.outline, it))?;
    let product = products.first().cloned();
    let shares = backup.opened.as_ref().map_or(&[][..], |opened| &opened.shares);
    let mut keys = KeyFile::new(
        &backup.outline.seal,
        shares,
        &connection.backup_keys.keys(""),
        connection.backup_keys.key_prefix.clone(),
    );
    keys.namespace_keys_hex.clone_from(&connection.backup_keys.namespace_keys_hex);
    keys.root_token =
        keys.root_token.take().or(vault.keys.root_token.as_ref().map(|token| token.to_string()));
    if keys.recovery_keys_hex.is_empty() && !backup.outline.seal.is_shamir() {
        keys.recovery_keys_hex =
            vault.keys.recovery_keys.iter().map(|key| key.to_string()).collect();
    }

    let of_address = hex::encode(&Sha256::digest(nodes[0].server.address())[..6]);
    let first_keys = source.safety_directory().join(format!("vault-first-keys-{of_address}.json"));
    let mut begun = std::fs::read(&first_keys)
        .ok()
        .and_then(|bytes| serde_json::from_slice::<KeyFile>(&bytes).ok());
    // Once someone has used the temporary Vault, it is protected like any other.
    if let Some(first) = &begun
        && has_user_data(&connection.nodes, first).await.unwrap_or(false)
    {
        connection.add_live_keys(first);
        begun = None;
    }
    let open = nodes.iter().find(|node| node.seal_status.initialized && !node.seal_status.sealed);
    let start = match (begun, open) {
        _ if nodes.iter().all(|node| !node.seal_status.initialized) => InitialVaultState::Fresh,
        (Some(first), None) => InitialVaultState::Begun(first),
        // This cannot be checked without a leader. Nothing is uploaded until a leader has confirmed
        // it.
        (Some(first), Some(_))
            if accepts_root_token(&connection.nodes, &first).await.unwrap_or(true) =>
        {
            InitialVaultState::Begun(first)
        }
        (None, None) => InitialVaultState::Sealed,
        (_, Some(_)) => InitialVaultState::Serving(Box::new(
            preflight::check_target(&connection, &nodes, &backup).await?,
        )),
    };
    let line = ServerPlanEntry::new("vault.snap", "snapshot", RestoreAction::Create, "");
    let mut state = FullVaultRestore {
        vault,
        source,
        connection,
        nodes,
        backup,
        keys,
        start,
        first_keys,
        line,
        secret: None,
        sent_to: None,
        needs_restart: Vec::new(),
        warnings: Vec::new(),
        is_untouched: true,
        product,
        service: None,
        standbys: RunningStandbys::None,
        discovered: Vec::new(),
    };
    let mut older = None;
    // A safety file has data that the server was already running with.
    if !state.source.backup.is_safety_file() {
        if let (InitialVaultState::Serving(serving), Some(own)) = (&state.start, &state.product)
            && let Ok(active) = state.connection.nodes.active().await
        {
            if own.version.is_empty() {
                products.extend(ServerProduct::with_token(&active.server, &serving.token).await);
            }
            let members = own.of_members(&active.server, &serving.token).await;
            products.extend(members.into_iter().flatten().map(|(_, product)| product));
        }
        let live = state.live().filter(|_| !state.replaces_other_vault()).map(|now| &now.outline);
        // A version that is still redacted is checked before the upload.
        products.retain(|it| !it.version.is_empty());
        // Any node can become the active one.
        for target in &products {
            compatibility::require_version(&state.backup.outline, live, target)
                .map_err(RestoreError::unchanged)?;
        }
        let is_older = |it: &ServerProduct| {
            compatibility::require_version(&state.backup.outline, None, it).is_err()
        };
        older = products.into_iter().find(is_older);
    }
    state.decide()?;
    state.warnings.extend(older.map(|it| {
        format!(
            "a node runs the older version {}, and ignores the snapshot's newer settings while it is active, \
             including access restrictions",
            escape::plain(&it.version)
        )
    }));
    let is_equal = state.line.action == RestoreAction::Unchanged;
    // Only OpenBao's standbys can differ from the active node.
    if let InitialVaultState::Serving(serving) = &state.start
        && (is_equal || state.is_openbao())
    {
        let tokens = state.connection.tokens(serving.is_same == Some(true));
        let service = state.check_service(&serving.now, tokens, &serving.token).await;
        match is_equal {
            true => state.service = Some((service.lines(), service)),
            false => state.warnings.extend(service.warnings(state.line.action.writes())),
        }
    }
    Ok(state)
}

/// Connects to the nodes. Every address given by the user must respond. Of the addresses from the
/// backup or the cluster, one is enough.
async fn reachable_nodes(
    vault: &VaultTarget,
    connection: &VaultConnection,
) -> Result<Vec<VaultNode>, RestoreError> {
    let (mut nodes, mut silent) = (Vec::new(), None);
    for endpoint in &connection.nodes.endpoints {
        // Use the Service only if no individual node is reachable.
        if connection.is_service(endpoint) && !nodes.is_empty() {
            continue;
        }
        match connection.nodes.connect(endpoint).await {
            Ok(node) => nodes.push(node),
            Err(error) if vault.addresses.is_empty() => silent = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match silent.filter(|_| nodes.is_empty()) {
        Some(error @ ServerError::Certificate { .. }) => Err(error.into()),
        Some(error) => Err(refusal(
            error.code(),
            error,
            "start the Vault nodes, and pass each address with --vault-address",
        )),
        None => Ok(nodes),
    }
}

impl FullVaultRestore<'_> {
    /// Builds the plan lines, and refuses a restore that would leave Vault impossible to unseal.
    pub(super) fn decide(&mut self) -> Result<(), RestoreError> {
        let (outline, policy) = (&self.backup.outline, self.source.request.on_conflict);
        let serving = if let InitialVaultState::Serving(serving) = &self.start {
            Some(&**serving)
        } else {
            None
        };
        let changes_keys = serving.map_or(outline.seal.is_shamir(), |serving| serving.changes_keys);
        if changes_keys && let Err(error) = outline.matching_shares(&self.connection.keys) {
            let message = format!("no available keys can unseal the backup's snapshot: {error}");
            return Err(refusal(
                error.code(),
                message,
                "pass the unseal keys from the time of the snapshot with --vault-keys, or choose a \
                 complete backup",
            ));
        }
        let place = self.connection.cluster.as_ref().and_then(|cluster| cluster.keys_location());
        let has_unseal_keys = outline.seal.is_shamir() && self.backup.opened.is_some();
        self.secret = place.filter(|_| has_unseal_keys).map(|place| {
            let (action, reason) = match &self.connection.of_unsealer {
                None => (RestoreAction::Create, "has no unseal keys"),
                Some(keys) if outline.matching_shares(keys).is_ok() => {
                    (RestoreAction::Unchanged, "its unseal keys match the snapshot")
                }
                Some(_) => (
                    ServerPlanEntry::by_policy(policy),
                    "its unseal keys do not match the snapshot",
                ),
            };
            ServerPlanEntry {
                is_companion: true,
                ..ServerPlanEntry::new(&place, "keys", action, reason)
            }
        });
        let is_quiet =
            serving.is_some_and(|serving| serving.changes_keys && serving.is_same == Some(true));
        if is_quiet && self.secret.is_none() && self.vault.keys_to.is_none() {
            let message = format!(
                "the backup uses different unseal keys (generation {}) than this Vault. After a \
                 restore, Vault would keep running, but would require those keys at its next \
                 restart; nothing was changed",
                outline.short_generation()
            );
            let remedy = "choose where to save the backup's unseal keys: in a new file with --keys-to, or in \
             the unsealer's Secret with --app-binding";
            return Err(refusal(Code::KeyMissing, message, remedy).unchanged());
        }
        if let Some(path) = &self.vault.keys_to {
            let is_other =
                path.exists() && InputLimit::SECRETS.read(path).ok() != Some(self.keys.bytes());
            if is_other {
                return Err(refusal(
                    Code::AlreadyExists,
                    format!("--keys-to: {} already exists", escape::path(path)),
                    "pass a path that does not exist, or omit --keys-to",
                )
                .with_flags_in("--keys-to"));
            }
            let has_recovery_keys = !self.keys.recovery_keys_hex.is_empty();
            if !has_unseal_keys && !has_recovery_keys && self.keys.root_token.is_none() {
                return Err(refusal(
                    Code::KeyMissing,
                    "--keys-to: the backup has no unseal keys, recovery keys or root token",
                    "omit --keys-to",
                )
                .with_flags());
            }
        }
        // An explicit overwrite always uploads the snapshot, because it also resets tokens.
        let is_equal = |serving: &ServingVault| {
            policy != ConflictPolicy::Overwrite
                && !serving.changes_keys
                && self.secret.as_ref().is_none_or(|of| of.action == RestoreAction::Unchanged)
                && comparison::is_same_data(&self.backup, &serving.now)
        };
        let (action, reason) = match (&self.start, serving) {
            (InitialVaultState::Fresh, _) => (RestoreAction::Create, "no node is initialized"),
            (InitialVaultState::Begun(_), _) => {
                (RestoreAction::Create, "initialized by an earlier restore that did not finish")
            }
            (_, None) => (
                ServerPlanEntry::by_policy(policy),
                "Vault is sealed, and will be unsealed first to save its current data",
            ),
            (_, Some(ServingVault { is_same: Some(false), .. })) => {
                (ServerPlanEntry::by_policy(policy), "a different Vault with existing data")
            }
            (_, Some(ServingVault { is_same: None, .. })) => {
                (ServerPlanEntry::by_policy(policy), "an unidentified Vault with existing data")
            }
            (_, Some(serving)) if is_equal(serving) => (RestoreAction::Unchanged, EQUAL),
            (_, Some(_)) => (ServerPlanEntry::by_policy(policy), "Vault has existing data"),
        };
        let is_held_back =
            self.secret.as_ref().is_some_and(|secret| secret.action == RestoreAction::Skip);
        self.line = ServerPlanEntry::new(
            "vault.snap",
            "snapshot",
            if is_held_back { RestoreAction::Skip } else { action },
            reason,
        );
        if self.line.action == RestoreAction::Skip {
            self.secret = None;
        }
        if self.line.action == RestoreAction::Unchanged {
            return Ok(());
        }
        self.line.bytes = outline.snapshot().archive.meta.size;
        let (differing, changes) = (self.change_summary(), self.other_changes());
        let keys = changes_keys
            .then(|| format!("unseal keys of generation {}", outline.short_generation()));
        let doubt = preflight::check_size(
            self.line.bytes,
            serving.and_then(|serving| serving.read_timeout),
        )?;
        let is_same = serving.is_some_and(|serving| serving.is_same == Some(true));
        let seal = (!outline.seal.is_shamir() && !is_same)
            .then(|| format!("Vault will reject the snapshot unless it uses {}", outline.seal));
        let audit = self.backup.audit_files().filter(|_| !is_same).map(|files| {
            format!("Vault will not start unless its nodes can write audit logs to {files}")
        });
        // A seal key that the user passed has already decrypted the root key.
        let version = match self.connection.keys.seal {
            Some(_) => None,
            None => {
                let live = serving.map(|serving| &serving.now.outline);
                seal_version::check(outline, live, self.line.action.writes())?
            }
        };
        let is_uploaded = self.line.action != RestoreAction::Skip;
        let caveats = if is_uploaded { self.caveats() } else { Vec::new() };
        let is_from_vault = !outline.is_from_openbao();
        // The OpenBao that wrote the backup has its plugins.
        let other = self
            .product
            .as_ref()
            .filter(|it| it.is_openbao && is_uploaded && (is_from_vault || !is_same));
        let catalog = self.backup.opened.as_ref().map(|opened| &opened.catalog);
        let other =
            other.into_iter().flat_map(|it| compatibility::warnings(is_from_vault, catalog, it));
        let unknown = self.product.is_none().then(|| {
            "sys/health does not show whether the server is Vault or OpenBao, so their compatibility \
             and OpenBao's standbys are not checked"
                .to_owned()
        });
        self.warnings =
            other.chain(unknown).chain(seal).chain(version).chain(audit).chain(caveats).collect();
        let revived = self.revived().filter(|_| is_uploaded).unwrap_or_default();
        let first = [differing, keys, doubt].into_iter().flatten();
        self.line.changes =
            first.chain(revived.iter().map(caveats::describe)).chain(changes).collect();
        Ok(())
    }
}
