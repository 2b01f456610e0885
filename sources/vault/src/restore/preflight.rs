//! Preflight checks before the state of a running Vault is replaced: its identity, the token's
//! permissions, its current data, and whether it can be unsealed afterward.

use std::time::Duration;

use backup::restore::RestoreError;
use proto_types::{ByteCount, Code};
use serde_json::Value;
use source_http::{
    ServerClient, SnapshotAttemptError, SnapshotRetryPolicy, Token, blocking, refusal, resumable,
};
use vault_format::vault::{DamagedEntry, DecryptedVault, VaultOutline};

use super::super::api::product::ServerProduct;
use super::super::api::{
    FORCE, SNAPSHOT, VaultNode, has_capabilities, parse_vault_duration, snapshot,
};
use super::connection::{VaultConnection, is_same_vault};
use super::stuck_nodes::RestartReason;

/// Default `http_read_timeout` of a Vault listener, which limits the time to upload a request.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Upload rates in bytes per second: one that a busy Vault achieves, and one that no Vault does.
const RATES: [u64; 2] = [8 << 20, 400 << 20];

/// A Vault snapshot, with its decrypted contents if the unseal keys are available.
pub(super) struct InspectedSnapshot {
    pub(super) outline: VaultOutline,
    pub(super) opened: Option<DecryptedVault>,
}

impl InspectedSnapshot {
    /// Tries to decrypt a snapshot. Wrong keys and damaged entries are not errors, but a snapshot
    /// that is entirely unusable is.
    pub(super) async fn of(
        outline: VaultOutline,
        connection: &VaultConnection,
    ) -> Result<Self, vault_format::ArchiveError> {
        let keys = connection.keys.clone();
        blocking(move || match outline.open_with_inventory(&keys) {
            Err(vault_format::vault::VaultDecryptError::Flaw(flaw)) => Err(flaw),
            opened => Ok(Self { opened: opened.ok(), outline }),
        })
        .await
    }

    /// Returns the number of Raft members.
    pub(super) fn members(&self) -> usize {
        self.outline.snapshot().archive.meta.servers().len()
    }

    /// Returns the entries that are known to be damaged.
    pub(super) fn damaged(&self) -> &[DamagedEntry] {
        self.opened.as_ref().map_or(&[], |opened| &opened.catalog.damaged)
    }

    /// Returns whether a node belongs to the Vault of this backed-up snapshot, if that is known.
    pub(super) fn is_from(&self, node: &VaultNode, connection: &VaultConnection) -> Option<bool> {
        let id = self.opened.as_ref().and_then(|opened| opened.catalog.cluster_id.as_deref());
        let id = id.or(connection.cluster_id.as_deref());
        is_same_vault(&node.seal_status, id, self.outline.cluster_name.as_deref())
    }

    /// Returns the log files of the file audit devices for display, if any are known.
    pub(super) fn audit_files(&self) -> Option<String> {
        let files = &self.opened.as_ref()?.catalog.audit_files;
        (!files.is_empty()).then(|| backup::text::escape::plain(&files.join(", ")).to_string())
    }
}

/// Takes a snapshot from the leader, and returns it with the leader.
pub(super) async fn snapshot(
    connection: &VaultConnection,
    token: &Token,
) -> Result<(VaultOutline, ServerClient), SnapshotAttemptError> {
    let take = async |stall| {
        let (mut active, directory) = (connection.nodes.active().await?, std::env::temp_dir());
        // An OpenBao standby answers the request itself, and fails just after a restore.
        if ServerProduct::of(&active.server).await.is_some_and(|it| it.is_openbao) {
            active = connection.nodes.exclusive(&active).await.unwrap_or(active);
        }
        let snapshot = snapshot::take_verified(&active, token, &directory, stall, false).await?;
        Ok((snapshot.vault(None)?, active.server))
    };
    SnapshotRetryPolicy::retry_briefly(take).await
}

/// A running Vault that passed the preflight checks.
pub(super) struct ServingVault {
    pub(super) now: InspectedSnapshot,
    pub(super) token: Token,
    /// Whether this is the Vault that was backed up, if that is known.
    pub(super) is_same: Option<bool>,
    /// Whether Vault needs different unseal keys after the restore.
    pub(super) changes_keys: bool,
    /// Restore endpoints that the token may use, with the non-forced one first.
    pub(super) paths: Vec<&'static str>,
    pub(super) read_timeout: Option<Duration>,
}

/// Fails if a node's storage backend or seal type is incompatible with the snapshot.
pub(super) fn require_seal(nodes: &[VaultNode], backup: &VaultOutline) -> Result<(), RestoreError> {
    for VaultNode { server, seal_status } in nodes {
        let (address, storage, seal) =
            (server.address(), &seal_status.storage_type, &seal_status.seal);
        if !["raft", ""].contains(&storage.as_str()) {
            let message = format!(
                "{address} uses {storage} storage, but a snapshot can only be restored to Raft \
                 storage"
            );
            return Err(refusal(
                Code::InvalidArgument,
                message,
                "restore individual secrets with --include, or restore to a Vault that uses Raft",
            ));
        }
        if seal_status.is_shamir() != backup.seal.is_shamir() {
            let message =
                format!("{address} has a {seal} seal, but the snapshot requires {}", backup.seal);
            return Err(refusal(
                Code::WrongKey,
                message,
                "configure the servers with the `seal` stanza of the Vault that was backed up",
            ));
        }
    }
    Ok(())
}

pub(super) async fn check_target(
    connection: &VaultConnection,
    nodes: &[VaultNode],
    backup: &InspectedSnapshot,
) -> Result<ServingVault, RestoreError> {
    let open =
        || nodes.iter().filter(|node| node.seal_status.initialized && !node.seal_status.sealed);
    let Some(first) = open().next() else {
        return Err(SnapshotAttemptError::NotReady("all Vault nodes are sealed".to_owned()).into());
    };
    if let Some(other) =
        open().find(|node| node.seal_status.cluster_id != first.seal_status.cluster_id)
    {
        let message = format!(
            "{} and {} belong to different Vault clusters",
            first.server.address(),
            other.server.address()
        );
        let is_restored = |node: &&VaultNode| backup.is_from(node, connection) == Some(true);
        let stale: Vec<&str> =
            open().filter(|node| !is_restored(node)).map(|node| node.server.address()).collect();
        if open().any(|node| is_restored(&node)) {
            let instruction = RestartReason::MissedSnapshot.instruction(&stale.join(" and "));
            let message = format!("{message}. If all addresses are correct, {instruction}");
            let remedy = "then repeat step 4 of docs/vault.md#restore-a-lost-vault";
            return Err(refusal(Code::InvalidArgument, message, remedy));
        }
        let remedy = "pass only the addresses of one Vault cluster";
        return Err(refusal(Code::InvalidArgument, message, remedy));
    }
    let identity = backup.is_from(first, connection);
    let is_same = connection.require_same(&first.server, identity)?;
    let active =
        SnapshotRetryPolicy::retry_briefly(async |_| connection.nodes.active().await).await?;
    connection.require_known_token(&active.server).await?;
    let (token, may_update) = find_restore_token(connection, &active.server, is_same).await?;
    let (outline, leader) =
        snapshot(connection, &token).await.map_err(|error| safety_snapshot_error(error, first))?;
    // The current state is saved as it is, even if it is damaged.
    let now = InspectedSnapshot::of(outline.clone(), connection)
        .await
        .unwrap_or(InspectedSnapshot { outline, opened: None });

    let (seal, is_other_generation) =
        (&backup.outline.seal, now.outline.generation != backup.outline.generation);
    let shares = |seen: &InspectedSnapshot| Some(seen.opened.as_ref()?.shares.first()?.hex());
    let changes_keys = seal.is_shamir()
        && is_other_generation
        && (shares(backup).is_none() || shares(backup) != shares(&now));
    if changes_keys
        && !is_same
        && (seal.shares, seal.threshold) != (first.seal_status.shares, first.seal_status.threshold)
    {
        let message = format!(
            "Vault was initialized with {} of {} unseal keys, but the snapshot requires {seal}: \
             Vault would seal itself and reject the snapshot's keys",
            first.seal_status.threshold, first.seal_status.shares
        );
        return Err(refusal(
            Code::Conflict,
            message,
            "empty Vault's storage and restart it; the restore then initializes it",
        ));
    }
    // With auto-unseal, forcing only skips Vault's check that its seal key decrypts the snapshot.
    // A Vault that fails this check would seal itself permanently.
    let paths =
        [(SNAPSHOT, may_update[0] && !changes_keys), (FORCE, may_update[1] && seal.is_shamir())];
    let paths: Vec<&str> =
        paths.into_iter().filter(|(_, may)| *may).map(|(path, _)| path).collect();
    if paths.is_empty() {
        return Err(missing_permissions_error(if seal.is_shamir() { FORCE } else { SNAPSHOT }));
    }
    let read_timeout = read_timeout(&leader, &token).await;
    Ok(ServingVault { now, token, is_same: identity, changes_keys, paths, read_timeout })
}

/// Describes a failure to take a snapshot of the live Vault, as distinct from a damaged backup.
fn safety_snapshot_error(error: SnapshotAttemptError, node: &VaultNode) -> RestoreError {
    let message = |cause: &dyn std::fmt::Display| {
        format!(
            "cannot take a safety snapshot of the live Vault: {cause}. The backup is not affected, \
             and was not restored"
        )
    };
    if let SnapshotAttemptError::Discarded(detail) = &error
        && !node.seal_status.is_shamir()
    {
        let cause = format!(
            "Vault did not complete it, which happens when its auto-unseal key service is \
             unavailable ({})",
            detail.trim_start_matches(vault_format::ArchiveError::TRUNCATED)
        );
        let step = "check the Vault log, and that Vault can reach the transit server or KMS in \
             its `seal` stanza with valid credentials";
        return resumable(error.code(), message(&cause), step);
    }
    if error.code() == Code::Unavailable {
        return resumable(
            error.code(),
            message(&error),
            "check the Vault log, and that Vault has a leader",
        );
    }
    match RestoreError::from(error) {
        RestoreError::Target { code, remedy, source } => {
            RestoreError::Target { code, remedy, source: message(&source).into() }
        }
        other => other,
    }
}

fn missing_permissions_error(path: &str) -> RestoreError {
    let message = format!(
        "no available token has `read` on {SNAPSHOT} and `update` on {path}; nothing was changed"
    );
    refusal(
        Code::PermissionDenied,
        message,
        "set VAULT_TOKEN or pass --vault-token-file; see docs/vault.md for the required policy",
    )
    .unchanged()
}

/// Returns the first token that can take and restore snapshots, and whether it can restore without
/// and with force.
async fn find_restore_token(
    connection: &VaultConnection,
    server: &ServerClient,
    is_same: bool,
) -> Result<(Token, [bool; 2]), RestoreError> {
    for token in connection.tokens(is_same) {
        match has_capabilities(
            server,
            token,
            [("read", SNAPSHOT), ("update", SNAPSHOT), ("update", FORCE)],
        )
        .await
        {
            Some([true, gently, by_force]) if gently || by_force => {
                return Ok((token.clone(), [gently, by_force]));
            }
            // Without the default policy, a token cannot query its capabilities. Try it anyway.
            None if connection.given_token() == Some(token) => {
                return Ok((token.clone(), [true; 2]));
            }
            Some(_) | None => {}
        }
    }
    Err(missing_permissions_error(SNAPSHOT))
}

/// Returns the longest read timeout of the listeners, if the token can read the configuration.
async fn read_timeout(server: &ServerClient, token: &Token) -> Option<Duration> {
    let config: Value =
        server.get("sys/config/state/sanitized", Some(token)).await.ok()?.json().ok()?;
    let of = |listener: &Value| match &listener["config"]["http_read_timeout"] {
        Value::Null => Some(READ_TIMEOUT),
        Value::Number(seconds) => seconds.as_u64().map(Duration::from_secs),
        text => parse_vault_duration(text.as_str()?),
    };
    let all: Option<Vec<Duration>> =
        config["data"]["listeners"].as_array()?.iter().map(of).collect();
    // Zero means no timeout.
    all?.into_iter().map(|limit| if limit.is_zero() { READ_TIMEOUT * 120 } else { limit }).max()
}

/// Fails if the snapshot cannot be uploaded in time, and returns a warning if it might not be.
/// `limit` is the listener's read timeout, if known.
pub(super) fn check_size(
    bytes: u64,
    limit: Option<Duration>,
) -> Result<Option<String>, RestoreError> {
    let seconds = limit.unwrap_or(READ_TIMEOUT).as_secs();
    let message = format!(
        "the snapshot ({}) must be uploaded within the listener's http_read_timeout of {seconds} s",
        ByteCount::new(bytes)
    );
    match RATES.map(|rate| bytes > rate.saturating_mul(seconds)) {
        [_, true] if limit.is_some() => Err(refusal(Code::TooLarge, message, READ_TIMEOUT_REMEDY)),
        [is_doubtful, _] => Ok(is_doubtful.then_some(message)),
    }
}

pub(super) const READ_TIMEOUT_REMEDY: &str = "increase http_read_timeout in each node's listener and restart the nodes, or restore from a \
 machine with a faster connection to Vault";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_snapshot_size_is_checked_against_read_timeout() {
        let check = |mib: u64, seconds: Option<u64>| {
            check_size(mib << 20, seconds.map(Duration::from_secs))
                .map(|doubt| doubt.is_some())
                .ok()
        };
        assert_eq!(
            [check(200, None), check(300, None), check(300, Some(60))],
            [Some(false), Some(true), Some(false)]
        );
        assert_eq!([check(29_000, None), check(29_000, Some(30))], [Some(true), None]);
    }
}
