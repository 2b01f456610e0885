//! Warns of the side effects of a full Vault restore: damaged entries, revoked credentials that
//! become valid again, and a Vault that no available token can access.

use backup::restore::{FailureReason, ItemOutcome, RestoreAction, RestoreError, TargetReport};
use backup::text::escape::plain;
use proto_types::{Code, count};
use source_http::{ServerPlanEntry, Token, refusal};
use vault_format::vault::{DamagedEntry, RevivedCredential};

use super::{FullVaultRestore, InitialVaultState, compatibility, list};
use crate::restore::connection::OTHER_NODES;
use crate::restore::preflight::InspectedSnapshot;

/// The secrets engines that manage accounts in other systems.
pub(super) const EXTERNAL_ENGINES: [&str; 14] = [
    "ad",
    "alicloud",
    "aws",
    "azure",
    "consul",
    "database",
    "gcp",
    "kubernetes",
    "ldap",
    "mongodbatlas",
    "nomad",
    "openldap",
    "rabbitmq",
    "terraform",
];

pub(super) const REGAIN_ACCESS: &str =
    "follow \"Regaining access\" in docs/vault.md#regaining-access";

/// Refuses a snapshot with which Vault would not start.
pub(super) fn require_startable(backup: &InspectedSnapshot) -> Result<(), RestoreError> {
    let Some(remedy) = DamagedEntry::startup_advice(backup.damaged()) else { return Ok(()) };
    let fatal = DamagedEntry::list(backup.damaged().iter().filter(|it| it.prevents_startup));
    let message = format!(
        "Vault would not start with this snapshot, because these entries are damaged: {fatal}; \
         nothing was changed"
    );

    Err(refusal(Code::Damaged, plain(&message), remedy).unchanged())
}

pub(super) fn describe(RevivedCredential { kind, name, mount }: &RevivedCredential) -> String {
    format!("{mount}: the {kind} with {name} becomes valid again")
}

/// Counts the credentials of each kind, as in "2 certificates, 1 token".
fn counts(revived: &[RevivedCredential]) -> String {
    let kinds = revived.chunk_by(|one, other| one.kind == other.kind);
    kinds.map(|all| count(all.len() as u64, all[0].kind)).collect::<Vec<_>>().join(", ")
}

impl FullVaultRestore<'_> {
    /// Returns the revoked credentials that become valid again, or `None` if the target does not show
    /// the revocations.
    pub(super) fn revived(&self) -> Option<Vec<RevivedCredential>> {
        let live = self.live().filter(|_| !self.replaces_other_vault())?.opened.as_ref()?;
        Some(self.backup.opened.as_ref()?.revived_credentials(live))
    }

    /// Returns whether the restored state accepts a token, if that is known.
    pub(super) fn will_accept(&self, token: &str) -> Option<bool> {
        let now = self.source.backup.env().clock.now().as_millis() / 1000;
        Some(self.backup.opened.as_ref()?.catalog.tokens.accepts(token, now))
    }

    /// Returns the token that the restored state is most likely to accept.
    pub(super) fn best_token_after(&self) -> Option<&Token> {
        let works_now = |token: &Token| matches!(&self.start, InitialVaultState::Serving(it) if it.token == *token);
        let tokens = || self.connection.tokens_after();
        let accepted = tokens().find(|token| self.will_accept(token).unwrap_or(works_now(token)));
        accepted.or(tokens().next())
    }

    /// Returns the token that the restore uses, if the restored state rejects it.
    pub(super) fn invalidated_token(&self) -> Option<&Token> {
        let InitialVaultState::Serving(it) = &self.start else { return None };
        self.will_accept(&it.token).map_or(it.is_same != Some(true), |is| !is).then_some(&it.token)
    }

    pub(super) fn lacks_live_keys(&self) -> bool {
        matches!(&self.start, InitialVaultState::Serving(it)
            if it.changes_keys && it.now.opened.is_none() && it.now.outline.seal.is_shamir())
    }

    /// Returns the warnings for a plan that uploads the snapshot.
    pub(super) fn caveats(&self) -> Vec<String> {
        let revived = match self.revived() {
            Some(revived) if revived.is_empty() => None,
            Some(revived) => Some(format!(
                "credentials that were revoked after the backup become valid again: {}. --diff \
                 lists them; revoke them again after the restore",
                counts(&revived)
            )),
            None => Some(
                "any certificates, tokens and secret IDs that were revoked after the backup become \
                 valid again, and cannot be listed here; repeat those revocations after the restore"
                    .to_owned(),
            ),
        };
        let is_rejected = |token: &str| self.will_accept(token) == Some(false);
        let access = if self.connection.tokens_after().all(|token| is_rejected(token)) {
            Some(format!(
                "no available token is valid in the backup, so the restore cannot verify its result \
                 and exits with code 6. Afterward, {REGAIN_ACCESS}"
            ))
        } else {
            self.keys.root_token.as_deref().is_some_and(is_rejected).then(|| {
                format!("the root token was revoked before the backup. To log in afterward, {REGAIN_ACCESS}")
            })
        };
        let damaged = self.backup.damaged();
        let damaged = (!damaged.is_empty()).then(|| {
            format!(
                "these entries are damaged in the backup, and Vault will not be able to read them: {}",
                DamagedEntry::list(damaged)
            )
        });
        let undo = self.lacks_live_keys().then(|| {
            "keep Vault's current unseal keys: the safety file will lack them, and an undo needs them"
                .to_owned()
        });
        let is_live_fatal =
            self.live().is_some_and(|live| live.damaged().iter().any(|it| it.prevents_startup));
        let no_undo = is_live_fatal.then(|| {
            "this restore cannot be undone, because Vault's current state lacks an intact entry that \
             it needs to start. The safety file will still have its secrets"
                .to_owned()
        });
        let ignored = self.ignored_settings().into_iter().map(|it| format!("{} ({})", it.0, it.1));
        let risk = "OpenBao ignores these settings, so it may grant more access than Vault, or rotate a \
                    scheduled password every few seconds. Replace them before you migrate";
        let audit =
            self.backup.audit_files().filter(|_| self.replaces_other_vault()).map(|files| {
                format!("Vault will not start unless its nodes can write audit logs to {files}")
            });
        // The OpenBao that wrote the backup has its plugins.
        let is_from_vault = !self.backup.outline.is_from_openbao();
        let is_other = self.is_openbao() && (is_from_vault || self.replaces_other_vault());
        let catalog = self.backup.opened.as_ref().map(|opened| &opened.catalog);
        let other = self.versions.product.iter().filter(|_| is_other);
        let other = other.flat_map(|it| compatibility::warnings(is_from_vault, catalog, it));
        let own = [
            audit,
            list(ignored).map(|all| format!("{risk}: {all}")),
            revived,
            access,
            damaged,
            undo,
            no_undo,
            self.external_accounts_warning(),
            self.transit_warning(),
            self.password_warning(),
            self.namespace_keys_warning(),
        ];
        other.chain(own.into_iter().flatten()).chain(self.other_nodes_warnings()).collect()
    }

    /// Returns the warnings for a running Vault that shares no Raft member with the backup.
    fn other_nodes_warnings(&self) -> Vec<String> {
        let Some(live) = self.live() else { return Vec::new() };
        let [old, new] =
            [&self.backup, live].map(|it| it.outline.snapshot().archive.meta.servers());
        if old.is_empty() || old.iter().any(|old| new.iter().any(|it| it.address == old.address)) {
            return Vec::new();
        }
        let removal = "if the backed-up Vault still runs and these nodes can reach its cluster port, they \
                       remove themselves from their own cluster, and stay sealed until you empty their \
                       storage. Block that port first, or restore into empty nodes";
        let copy = (!self.replaces_other_vault()).then_some(OTHER_NODES);
        copy.into_iter().chain((new.len() > 1).then_some(removal)).map(str::to_owned).collect()
    }

    /// Returns the paths and the settings that lose their effect in a migration to OpenBao.
    fn ignored_settings(&self) -> Vec<(&String, String)> {
        let is_migration = self.is_openbao() && !self.backup.outline.is_from_openbao();
        let backup = self.backup.opened.as_ref().filter(|_| is_migration);
        backup.map(compatibility::ignored_settings).unwrap_or_default()
    }

    /// Warns that a copy of a Vault acts on the same external accounts as the original.
    fn external_accounts_warning(&self) -> Option<String> {
        if !self.replaces_other_vault() {
            return None;
        }
        let external = match &self.backup.opened {
            Some(opened) => {
                let external = opened.catalog.mounts.iter().filter(|it| {
                    EXTERNAL_ENGINES.contains(&it.engine.as_str())
                        && !it.path.starts_with(&format!("{}auth/", it.namespace))
                });
                list(external.map(|it| &it.path))?
            }
            None => "any database or cloud secrets engines that it has".to_owned(),
        };
        Some(format!(
            "the restored Vault will rotate passwords and revoke expired leases in the systems behind {external}. \
             If the original Vault still runs, that breaks its credentials, so keep this one from reaching those systems. \
             Any password that was rotated after the backup must be reset"
        ))
    }

    /// Adds the damaged entries, the ignored settings and the revived credentials to the result of an upload.
    pub(super) fn report_caveats(&self, report: &mut TargetReport) {
        for entry in self.backup.damaged() {
            let line =
                ServerPlanEntry::new(&entry.to_string(), "secret", RestoreAction::Refused, "");
            report.items.push(
                line.report_with(ItemOutcome::Failed, "damaged in the backup")
                    .because(FailureReason::Unrestorable),
            );
        }
        if !self.backup.damaged().is_empty() {
            let advice = "everything else was restored; write the damaged items again, or restore \
                          them from an earlier backup with --include";
            report.advice.push(advice.to_owned());
        }
        for (path, names) in self.ignored_settings() {
            let step = "delete the item or replace its settings before clients use OpenBao";
            let line = ServerPlanEntry::new(path, "service", RestoreAction::Refused, "");
            let item = line.report_with(ItemOutcome::NotEqual, format!("OpenBao ignores {names}"));
            report.items.push(item.because(FailureReason::Unverified.with_step(step)));
        }
        report.notes.extend(self.password_warning());
        report.notes.extend(self.namespace_keys_warning());
        let Some(revived) = self.revived().filter(|all| !all.is_empty()) else { return };
        report.notes.push(format!("revoke these credentials again ({}):", counts(&revived)));
        // All are listed, because the restored Vault no longer shows them.
        let line = |it: &RevivedCredential| {
            plain(&format!("  {}: {} with {}", it.mount, it.kind, it.name))
        };
        report.notes.extend(revived.iter().map(line));
        report.details.insert("valid_again".to_owned(), serde_json::json!(revived));
    }
}
