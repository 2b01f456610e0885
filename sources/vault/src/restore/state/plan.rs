//! Plans a full Vault restore: surveys the nodes, and turns the decision into plan lines.

use backup::restore::{RestoreAction, RestoreError};
use backup::text::escape;
use futures::future::join_all;
use proto::input_file::InputLimit;
use proto_types::{Code, Sha256};
use source_http::{BackedUpSource, ServerError, ServerPlanEntry, refusal, unusable_snapshot};

use super::apply::{accepts_root_token, has_user_data};
use super::decision::{self, LiveFacts, RestoreFacts, ServerVersions, TargetFacts, UnsealerKeys};
use super::service::{ClusterNodes, RunningStandbys};
use super::{FullVaultRestore, InitialVaultState, caveats};
use crate::api::VaultNode;
use crate::api::product::ServerProduct;
use crate::key_file::KeyFile;
use crate::restore::connection::VaultConnection;
use crate::restore::preflight::{self, InspectedSnapshot};
use crate::restore::{VaultTarget, comparison};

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
    let stated = vault.server_version.as_deref().map(|text| {
        let remedy = "pass a version such as 1.21 or openbao-2.4 to --vault-version";
        let invalid =
            || refusal(Code::InvalidArgument, format!("invalid version {text:?}"), remedy);
        ServerProduct::stated(text).ok_or_else(invalid)
    });
    let stated = stated.transpose()?;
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
        stated,
        versions: ServerVersions::default(),
        service: None,
        standbys: RunningStandbys::None,
        discovered: Vec::new(),
    };
    state.survey().await;
    state.decide()?;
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
    /// Finds the version of every node, and the members of a serving Vault whose addresses were not
    /// given.
    pub(super) async fn survey(&mut self) {
        let reported = self.nodes.iter().map(|node| ServerProduct::of(&node.server));
        let mut known = Vec::from_iter(join_all(reported).await.into_iter().flatten());
        let product = known.first().or(self.stated.as_ref()).cloned();
        known.retain(|it| !it.version.is_empty());
        let (mut count, endpoints) = (known.len(), &self.connection.nodes);
        if let (InitialVaultState::Serving(serving), Some(own)) = (&self.start, &product) {
            let (token, members) = (&serving.token, serving.now.members());
            if let Ok(active) = endpoints.active().await {
                let listed = match own.of_members(&active.server, token).await {
                    Some(all) if !all.is_empty() => all.into_iter().map(|it| it.1).collect(),
                    _ => Vec::from_iter(ServerProduct::with_token(&active.server, token).await),
                };
                count = count.max(listed.len());
                known.extend(listed);
            }
            if serving.changes_keys || own.is_openbao {
                let all = ClusterNodes::discover(endpoints, &self.nodes, members, token).await;
                self.discovered = all.reachable;
            }
        }
        let is_complete = count >= self.nodes.len() || self.stated.is_some();
        if let (Some(stated), Some(own)) = (&self.stated, &product) {
            known.push(ServerProduct { is_openbao: own.is_openbao, ..stated.clone() });
        }
        self.versions = ServerVersions { product, known, is_complete };
    }

    /// Fails if `--keys-to` names a file with other contents, or there are no keys for it.
    fn check_keys_file(&self, has_unseal_keys: bool) -> Result<(), RestoreError> {
        let Some(path) = &self.vault.keys_to else { return Ok(()) };
        if path.exists() && InputLimit::SECRETS.read(path).ok() != Some(self.keys.bytes()) {
            let message = format!("--keys-to: {} already exists", escape::path(path));
            let remedy = "pass a path that does not exist, or omit --keys-to";
            return Err(refusal(Code::AlreadyExists, message, remedy).with_flags_in("--keys-to"));
        }
        if !has_unseal_keys
            && self.keys.recovery_keys_hex.is_empty()
            && self.keys.root_token.is_none()
        {
            let message = "--keys-to: the backup has no unseal keys, recovery keys or root token";
            return Err(refusal(Code::KeyMissing, message, "omit --keys-to").with_flags());
        }
        Ok(())
    }

    /// Builds the plan lines and the warnings from the survey.
    pub(super) fn decide(&mut self) -> Result<(), RestoreError> {
        let (outline, keys) = (&self.backup.outline, &self.connection.keys);
        let has_unseal_keys = outline.seal.is_shamir() && self.backup.opened.is_some();
        let place = self.connection.cluster.as_ref().and_then(|cluster| cluster.keys_location());
        let place = place.filter(|_| has_unseal_keys);
        let key_error = outline.seal.is_shamir().then(|| outline.matching_shares(keys).err());
        let decision = decision::decide(&RestoreFacts {
            backup: outline,
            is_safety_file: self.source.backup.is_safety_file(),
            policy: self.source.request.on_conflict,
            target: match &self.start {
                InitialVaultState::Fresh => TargetFacts::Fresh,
                InitialVaultState::Begun(_) => TargetFacts::Begun,
                InitialVaultState::Sealed => TargetFacts::Sealed,
                InitialVaultState::Serving(it) => TargetFacts::Serving(LiveFacts {
                    outline: &it.now.outline,
                    is_same: it.is_same,
                    changes_keys: it.changes_keys,
                    has_same_data: comparison::is_same_data(&self.backup, &it.now),
                    read_timeout: it.read_timeout,
                }),
            },
            versions: &self.versions,
            key_error: key_error.flatten().map(|error| (error.code(), error.to_string())),
            unsealer: place.is_some().then(|| match &self.connection.of_unsealer {
                None => UnsealerKeys::Missing,
                Some(keys) if outline.matching_shares(keys).is_ok() => UnsealerKeys::Matching,
                Some(_) => UnsealerKeys::Other,
            }),
            saves_keys_to_file: self.vault.keys_to.is_some(),
            has_seal_key: keys.seal.is_some(),
        })?;
        self.check_keys_file(has_unseal_keys)?;
        self.secret =
            place.zip(decision.unsealer).map(|(place, (action, reason))| ServerPlanEntry {
                is_companion: true,
                ..ServerPlanEntry::new(&place, "keys", action, reason)
            });
        let (action, reason) = decision.snapshot;
        self.line = ServerPlanEntry::new("vault.snap", "snapshot", action, reason);
        self.warnings = decision.warnings;
        if action == RestoreAction::Unchanged {
            return Ok(());
        }
        self.line.bytes = outline.snapshot().archive.meta.size;
        let mut changes = Vec::from_iter(self.change_summary().into_iter().chain(decision.remarks));
        if action != RestoreAction::Skip {
            let caveats = self.caveats();
            self.warnings.extend(caveats);
            changes.extend(self.revived().iter().flatten().map(caveats::describe));
        }
        changes.extend(self.other_changes());
        self.line.changes = changes;
        Ok(())
    }
}
