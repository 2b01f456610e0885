//! Plans the restore of selected secrets and configuration items against a running Vault.

use std::collections::{BTreeMap, BTreeSet};

use backup::opened::OpenedBackup;
use backup::restore::{FailureReason, OmissionReason, RestoreAction, RestoreError, RestoreOptions};
use backup::text::escape::plain;
use futures::stream::{self, StreamExt, TryStreamExt};
use proto_types::Code;
use source_http::{BackedUpSource, ServerPlanEntry, refusal};
use vault_format::vault::{ConfigItemKind, KvSecret, LIST_MATCHING_RELEASE};
use zeroize::Zeroizing;

use super::selection::read_selected_secrets;
use super::{CALLS_AT_ONCE, PlannedSecret, VaultSecretsRestore};
use crate::api;
use crate::api::product::ServerProduct;
use crate::restore::config_items;
use crate::restore::connection::{VaultConnection, is_same_vault};
use crate::restore::decide::{LiveKvSecret, decide, prepare};
use crate::restore::kv::{self, KvClient, KvSecretLocation, LiveMountState};
use crate::restore::{VaultTarget, is_vault_origin, unsupported};

/// Plans the restore. `kept` holds the secrets from a safety file. The items of `earlier` backups are
/// part of the same plan, so that groups find their members and a mount is created only once.
pub(in super::super) async fn plan<'p>(
    vault: &'p VaultTarget,
    mut source: BackedUpSource<'p>,
    kept: Option<Zeroizing<Vec<u8>>>,
    earlier: Vec<(&OpenedBackup, RestoreOptions)>,
) -> Result<VaultSecretsRestore<'p>, RestoreError> {
    // Backups from older versions have no records of configuration items or of the entries of
    // other engines, and no backup has records of a sealed namespace.
    let names_kind = |glob: &String| ConfigItemKind::ALL.iter().any(|kind| kind.is_named_by(glob));
    let globs = source.request.choice.include.globs();
    if !source.origin.has_sealed_namespaces
        && !globs.iter().any(names_kind)
        && !unsupported::is_in_other_engine(&source)
    {
        source.require_a_record()?;
    }
    let (is_safety_file, is_named) = (kept.is_some(), config_items::filter(&mut source));
    let connection = VaultConnection::of(vault, &source, false).await?;
    let node = connection.nodes.any_unsealed().await?;
    let mut chosen = match kept {
        Some(bytes) => serde_json::from_slice(&bytes).map_err(|_| {
            refusal(
                Code::UnsupportedVersion,
                "the saved Vault secrets have an unsupported format",
                "upgrade strongroom",
            )
        })?,
        None => read_selected_secrets(&source, &connection, vault.version).await?,
    };
    let is_chosen = source.path_filter();
    chosen.secrets.retain(|path, _| is_chosen(path.as_bytes()));
    let items = std::mem::take(&mut chosen.config_items).into_iter();
    let items = items.filter(|(path, _)| is_chosen(path.as_bytes()));
    let (mut items, unnamed): (Vec<_>, Vec<_>) =
        items.partition(|(path, item)| is_safety_file || is_named(path, item));
    let (mut globs, mut earlier_mounts) =
        (source.request.choice.include.globs().to_vec(), BTreeSet::new());
    for (backup, request) in earlier.into_iter().rev() {
        globs.extend_from_slice(request.choice.include.globs());
        let mut source = BackedUpSource::of(backup, request, is_vault_origin)?;
        let (is_named, is_chosen) = (config_items::filter(&mut source), source.path_filter());
        let access = VaultConnection::of(vault, &source, false).await?;
        let mut other = read_selected_secrets(&source, &access, vault.version).await?;
        let is_own = is_same_vault(&node.seal_status, other.cluster_id.as_deref(), None);
        connection.require_same(&node.server, is_own)?;
        let own = std::mem::take(&mut other.config_items).into_iter();
        items.extend(own.filter(|(path, item)| is_chosen(path.as_bytes()) && is_named(path, item)));
        let mounts = other.mounts.iter().map(|mount| mount.path.clone());
        earlier_mounts.extend(mounts.filter(|path| is_chosen(path.as_bytes())));
        chosen.add_earlier(other, &earlier_mounts);
    }
    if vault.version.is_some() && !items.is_empty() {
        let message = "--secret-version does not apply to policies, roles, entities or groups";
        return Err(refusal(Code::InvalidArgument, message, "restore them in a separate command")
            .with_flags());
    }
    let is_own = is_same_vault(&node.seal_status, chosen.cluster_id.as_deref(), None);
    let is_own = connection.require_same(&node.server, is_own)?;
    let is_elsewhere = source.origin.vault.iter().all(|it| it.address != node.server.address());
    let is_copy = is_own
        && is_elsewhere
        && source.origin.folder.is_none()
        && node.has_other_leader(&chosen.members).await;
    // An OpenBao standby answers from its own copy of the data, which lags behind the writes. A
    // standby is used only if the active node is unreachable and requests are forwarded to it.
    let server = match connection.nodes.active().await {
        Ok(active) => active.server,
        Err(error) if error.code() == Code::WrongCluster => return Err(error.into()),
        Err(error) => match node.server.get("auth/token/lookup-self", None).await {
            Ok(answer) if !answer.status.is_redirection() => node.server,
            _ => return Err(error.into()),
        },
    };
    connection.require_known_token(&server).await?;
    let token = token(&connection, &server, is_own).await?;
    let product = ServerProduct::with_token(&server, &token).await;
    let is_openbao = product.as_ref().is_some_and(|it| it.is_openbao);
    let mut products = Vec::from_iter(product);
    // Any node can become the active one.
    if let Some(own) = products.first().filter(|_| items.iter().any(|it| it.1.denies_list_elements))
    {
        let members = own.of_members(&server, &token).await.into_iter().flatten();
        products.extend(members.map(|(_, member)| member));
        for endpoint in &connection.nodes.endpoints {
            let Ok(node) = connection.nodes.connect(endpoint).await else { continue };
            products
                .extend(ServerProduct::of(&node.server).await.filter(|it| !it.version.is_empty()));
        }
    }
    let oldest = products.iter().map(ServerProduct::release).min();
    let checks_list_elements =
        oldest.map_or(is_own, |it| !is_openbao && it >= LIST_MATCHING_RELEASE);
    let kv = KvClient {
        server,
        token,
        is_openbao,
        checks_list_elements,
        namespace_seals: chosen.namespace_seals,
    };

    let used: BTreeSet<&str> =
        chosen.secrets.values().map(|secret| secret.mount.as_str()).collect();
    let (mut found, mut lines) = (BTreeMap::new(), Vec::new());
    for mount in &chosen.mounts {
        let path = mount.path.as_str();
        if used.contains(path) {
            found.insert(path.to_owned(), kv.find(mount).await?);
        } else if mount.kv_version.is_none()
            && (is_chosen(path.as_bytes()) || earlier_mounts.contains(path))
        {
            let reason = match unnamed.iter().find(|(_, item)| item.mount == path) {
                Some((path, item)) => config_items::selection_hint(path, item),
                None => {
                    format!("{} data can only be restored with the full snapshot", mount.engine)
                }
            };
            let line = ServerPlanEntry::new(path, "mount", RestoreAction::Skip, &reason);
            lines.push((ServerPlanEntry { left_out: Some(OmissionReason::Unnamed), ..line }, None));
        }
    }
    let (version, policy, mounts) = (vault.version, source.request.on_conflict, &chosen.mounts);
    let revives = source.request.choice.revives_deleted && version.is_none();
    let look = async |(path, mut secret): (String, KvSecret)| {
        let backed_up = mounts.iter().find(|it| it.path == secret.mount);
        let engine = backed_up.map(|it| it.keeping).unwrap_or_default();
        let has_lost_version = prepare(&mut secret, engine, revives);
        let (mut live, mut unfit) = (LiveKvSecret::default(), None);
        let (mount, is_versioned) = match found.get(&secret.mount) {
            Some(LiveMountState::Engine { path, is_versioned, .. }) => {
                (path.clone(), *is_versioned)
            }
            _ => (secret.mount.clone(), backed_up.is_some_and(|it| it.kv_version == Some(2))),
        };
        let place = KvSecretLocation { path: path[mount.len()..].to_owned(), mount, is_versioned };
        match found.get(&secret.mount) {
            Some(LiveMountState::Engine { settings, .. }) => match kv.read(&place).await {
                Ok(now) => live = LiveKvSecret { engine: *settings, ..now },
                Err(error) if error.is_forbidden() => {
                    unfit = Some((
                        FailureReason::Forbidden,
                        "the token lacks read permission".to_owned(),
                    ))
                }
                Err(error) if kv::is_damaged(&error) => {
                    unfit = Some((FailureReason::Blocked, kv::DAMAGED.to_owned()))
                }
                Err(error) => return Err(error),
            },
            Some(LiveMountState::Unfit(cause)) => {
                unfit = Some((FailureReason::Blocked, cause.clone()))
            }
            Some(LiveMountState::Nothing) | None => {}
        }
        if live.data.is_none() && live.current > 0 && !live.is_damaged {
            let undelete = place.api_path("undelete");
            let allowed =
                api::has_capabilities(&kv.server, &kv.token, [("update", undelete.as_str())]);
            live.may_undelete = allowed.await == Some([true]);
        }
        let mut decision = decide((&path, &secret), version, &live, is_versioned, policy);
        if let Some((reason, cause)) = unfit.filter(|_| decision.line.left_out.is_none()) {
            (decision.line, decision.writes) = (
                ServerPlanEntry::new(&path, "secret", RestoreAction::Refused, &cause)
                    .because(reason),
                Vec::new(),
            );
        }
        Ok(PlannedSecret { secret, place, live, decision, has_lost_version, failure: None })
    };
    let secrets: Vec<PlannedSecret> =
        stream::iter(chosen.secrets).map(look).buffered(CALLS_AT_ONCE).try_collect().await?;
    let written = secrets.iter().filter(|one| one.decision.line.action.writes());
    for mount in written.map(|one| &one.secret.mount).collect::<BTreeSet<_>>() {
        if matches!(found.get(mount), Some(LiveMountState::Nothing)) {
            let line = ServerPlanEntry::new(mount, "mount", RestoreAction::Create, "not mounted");
            lines.push((ServerPlanEntry { is_companion: true, ..line }, None));
        }
    }
    let now = source.backup.env().clock.now().as_millis() / 1000;
    let config_items =
        config_items::plan(&kv, items, policy, (now, &globs, is_safety_file)).await?;
    lines.extend(chosen.refused.into_iter().map(|line| (line, None)));
    if secrets.is_empty() && lines.is_empty() && config_items.is_empty() {
        if let Some(message) = chosen.unsearched.filter(|_| unnamed.is_empty()) {
            let remedy = "pass those keys, or select other paths";
            return Err(refusal(Code::KeyMissing, format!("no item matches; {message}"), remedy)
                .with_flags());
        }
        if let Some(warning) = chosen.warning.filter(|_| unnamed.is_empty()) {
            let message = format!("no intact item matches; {warning}");
            return Err(refusal(Code::Damaged, plain(&message), "choose an earlier backup"));
        }
        let (path, item) = unnamed.first().ok_or(RestoreError::NothingMatches)?;
        let message = format!("{path} is {}", config_items::selection_hint(path, item));
        return Err(refusal(
            Code::NothingMatches,
            plain(&message),
            "pass its full path to --include",
        ));
    }
    let (cluster_id, mounts) = (node.seal_status.cluster_id, chosen.mounts);
    Ok(VaultSecretsRestore {
        source,
        connection,
        kv,
        version,
        cluster_id,
        is_own,
        is_copy,
        mounts,
        lines,
        secrets,
        config_items,
        warning: chosen.warning,
        unsearched: chosen.unsearched,
    })
}

/// Returns the user's token, or else the first available root token for this Vault.
async fn token(
    connection: &VaultConnection,
    server: &source_http::ServerClient,
    is_own: bool,
) -> Result<source_http::Token, RestoreError> {
    if let Some(given) = connection.given_token() {
        return Ok(given.clone());
    }
    for token in connection.tokens(is_own) {
        if api::has_capabilities(server, token, [("update", "sys/mounts/any")]).await
            == Some([true])
        {
            return Ok(token.clone());
        }
    }
    let remedy = "set VAULT_TOKEN or pass --vault-token-file, using a token that can read and write \
         these secrets";
    Err(refusal(
        Code::PermissionDenied,
        "no token was provided, and no root token for this Vault is available",
        remedy,
    ))
}
