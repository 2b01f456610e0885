//! Verifies a full Vault restore against the backup and builds the report.

use backup::restore::{Failure, FailureReason, ItemOutcome, RestoreAction, TargetReport};
use backup::text::escape;
use proto_types::{Code, count};
use source_http::{KEYS, ServerPlanEntry, Token};

use super::apply::accepts_root_token;
use super::caveats::REGAIN_ACCESS;
use super::service::{ClusterNodes, RunningStandbys, ServiceCheck, ServiceReport};
use super::{EQUAL, FullVaultRestore, list};
use crate::api::FORCE;
use crate::api::product::ServerProduct;
use crate::restore::comparison;
use crate::restore::preflight::{self, InspectedSnapshot};

const NO_TOKEN: &str = "the restored Vault accepts none of the available tokens";

impl FullVaultRestore<'_> {
    pub(super) async fn report(&self) -> TargetReport {
        let mut report = TargetReport::default();
        if !self.line.action.writes() {
            report.items.push(self.line.as_planned());
            if self.line.action == RestoreAction::Unchanged {
                report.compared += 1;
                report.notes.push(format!(
                    "Vault is {EQUAL}; to restore them too, pass --on-conflict overwrite"
                ));
            }
            if let Some((_, service)) = &self.service {
                service.add_to(&mut report);
            }
            return report;
        }
        if let (Some(cluster), Some(secret)) = (&self.connection.cluster, &self.secret) {
            report.compared += 1;
            report.items.push(match cluster.keys_now().await {
                Ok(Some(keys)) if self.backup.outline.matching_shares(&keys).is_ok() => {
                    secret.as_planned()
                }
                Ok(_) => secret.report_with(
                    ItemOutcome::NotEqual,
                    "its unseal keys do not match the snapshot",
                ),
                Err(failure) => secret.report_with(ItemOutcome::NotCompared, failure),
            });
        }
        let (mut needs_restart, mut serving) = (self.needs_restart.clone(), self.nodes.len());
        match self.state_now().await {
            Ok((now, token)) => {
                self.verify(&now, &mut report);
                let service =
                    self.check_service(&now, self.connection.tokens_after().collect(), token).await;
                serving = serving.max(service.nodes);
                let stale = service.add_to(&mut report);
                needs_restart
                    .extend(stale.into_iter().filter(|it| !self.needs_restart.contains(it)));
            }
            Err(reason) => {
                let token = reason.is_none().then(|| {
                    format!(
                        "the snapshot was loaded, so do not restore it again. Use a token from the time of \
                         the snapshot, or {REGAIN_ACCESS}"
                    )
                });
                let restart = (self.standbys != RunningStandbys::None).then(|| {
                    "restart the standby nodes, which may still serve the data from before the restore".to_owned()
                });
                let step = token
                    .into_iter()
                    .chain(restart)
                    .reduce(|first, next| format!("{first}. Also {next}"));
                let note = reason.as_deref().unwrap_or(NO_TOKEN);
                let item = self.line.report_with(ItemOutcome::NotCompared, note);

                report
                    .items
                    .push(item.because(Failure { reason: FailureReason::Unverified, step }));
            }
        }
        self.report_caveats(&mut report);
        let is_root_token_revoked = self.keys.root_token.is_some()
            && accepts_root_token(&self.connection.nodes, &self.keys).await.is_ok_and(|is| !is);
        let is_rebuilt = self.live().is_none() || self.replaces_other_vault();
        if is_root_token_revoked || is_rebuilt && self.keys.root_token.is_none() {
            let state = if is_root_token_revoked { "revoked" } else { "not in the backup" };
            report.notes.push(format!(
                "the root token is {state}. If no admin can log in, {REGAIN_ACCESS}"
            ));
        }
        let outline = &self.backup.outline;
        let keys = match &self.vault.keys_to {
            Some(path) => format!("the keys are in {}", escape::path(path)),
            None if self.secret.is_some() => "the unsealer has the keys".to_owned(),
            None if !self.source.has_file(KEYS) => "the backup does not contain them".to_owned(),
            None => format!(
                "to get the keys, run `strongroom restore {} --to DIR --include {KEYS}`",
                self.source.selector()
            ),
        };
        let serve = count(serving as u64, "node");
        report.notes.push(match outline.seal.is_shamir() {
            true => format!(
                "{serve} serving; unsealing requires {} of generation {}: {keys}",
                outline.seal,
                outline.short_generation()
            ),
            false
                if self.vault.keys_to.is_none()
                    && (self.keys.root_token.is_none() || !self.source.has_file(KEYS)) =>
            {
                format!("{serve} serving")
            }
            false if is_root_token_revoked => {
                format!("{serve} serving, with the backed-up recovery keys: {keys}")
            }
            false => {
                format!("{serve} serving, with the backed-up recovery keys and root token: {keys}")
            }
        });
        if !needs_restart.is_empty() {
            report.details.insert("needs_restart".to_owned(), needs_restart.into());
        }
        if !self.needs_restart.is_empty() {
            report.notes.push(format!(
                "restart {} now. A node can keep the Raft TLS key of the replaced Vault until it \
                 restarts, and cannot connect to nodes that have restarted or that join later",
                self.needs_restart.join(", ")
            ));
        }
        if self.replaces_other_vault() {
            let note = "an agent that backs up this Vault needs the token and unseal keys that were valid in the backup";
            report.notes.push(note.to_owned());
        }
        if self.is_in_new_cluster() {
            report.details.insert("needs_pod_restart".to_owned(), true.into());
            report.notes.push(
                "Vault's Kubernetes auth method may still trust the old cluster, which makes logins \
                 fail. Delete one Vault pod, so that the unsealer configures it again"
                    .to_owned(),
            );
        } else if self.replaces_other_vault() {
            let mounts = self.backup.opened.iter().flat_map(|it| &it.catalog.mounts);
            let methods = mounts.filter(|it| {
                it.engine == "kubernetes" && it.path.starts_with(&format!("{}auth/", it.namespace))
            });
            report.notes.extend(list(methods.map(|it| &it.path)).map(|all| {
                format!(
                    "these auth methods may store the old cluster's address, CA and reviewer token: \
                     {all}. In a new Kubernetes cluster, write their `config` again, or pods cannot log in"
                )
            }));
        }
        if let Some(cluster) = &self.connection.cluster
            && let Some((secret, _)) = &cluster.binding.token
            && cluster.token().await.is_ok_and(|token| self.will_accept(&token) == Some(false))
        {
            report.notes.push(format!(
                "the restored Vault does not accept the token in the Secret {}/{}. Backups that use \
                 it fail until you store a new token there",
                cluster.name.namespace,
                escape::plain(secret)
            ));
        }
        report.bytes_written = self.sent_to.map_or(0, |_| self.line.bytes);
        report.details.insert(
            "forced".to_owned(),
            self.sent_to.map_or(outline.seal.is_shamir(), |path| path == FORCE).into(),
        );
        report.details.insert("generation".to_owned(), outline.generation.clone().into());
        report.details.insert("nodes".to_owned(), serving.into());
        report
    }

    /// Returns whether the unsealer's key prefix, which has the Kubernetes cluster's UID by default,
    /// differs from the one in the backup.
    fn is_in_new_cluster(&self) -> bool {
        let prefix = self.connection.cluster.as_ref().and_then(|of| of.binding.key_prefix.as_ref());
        prefix.is_some() && prefix != self.keys.key_prefix.as_ref()
    }

    /// Checks each node. `now` is their current state, which `fallback` has read. It is used unless one
    /// of `tokens` can list the mounts.
    pub(super) async fn check_service(
        &self,
        now: &InspectedSnapshot,
        tokens: Vec<&Token>,
        fallback: &Token,
    ) -> ServiceReport {
        let (endpoints, mut token) = (&self.connection.nodes, fallback);
        if let Ok(active) = endpoints.active().await {
            for candidate in tokens {
                if active
                    .server
                    .get("sys/mounts", Some(candidate))
                    .await
                    .is_ok_and(|it| it.status.is_success())
                {
                    token = candidate;
                    break;
                }
            }
        }
        // For some seconds after an upload, the active node does not list its standbys.
        let mut known = self.nodes.clone();
        if self.discovered.len() > known.len() {
            known.clone_from(&self.discovered);
            for node in &mut known {
                node.seal_status.sealed = node.refresh().await.map_or(true, |status| status.sealed);
            }
        }
        let may_differ = now.members() > 1 || self.stated.is_some();
        let product = self.versions.product.as_ref();
        let product = product.filter(|_| may_differ && !self.source.backup.is_safety_file());
        let check = ServiceCheck {
            nodes: ClusterNodes::discover(endpoints, &known, now.members(), token).await,
            token,
            is_openbao: self.is_openbao(),
            catalog: now.opened.as_ref().map(|opened| &opened.catalog),
            standbys: self.standbys,
            needed_version: product.map(|product| (&self.backup.outline, product)),
            stated_release: self.stated.as_ref().map(ServerProduct::release),
        };
        check.run().await
    }

    /// Takes a snapshot of the restored state with any token that works. The error is `None` if none does.
    async fn state_now(&self) -> Result<(InspectedSnapshot, &Token), Option<String>> {
        let mut reason = None;
        for token in self.connection.tokens_after() {
            match preflight::snapshot(&self.connection, token).await {
                Ok((outline, _)) => {
                    return InspectedSnapshot::of(outline, &self.connection)
                        .await
                        .map(|now| (now, token))
                        .map_err(|flaw| Some(flaw.to_string()));
                }
                Err(miss) if miss.code() == Code::PermissionDenied => {}
                Err(miss) => reason = Some(miss.to_string()),
            }
        }
        Err(reason)
    }

    fn verify(&self, now: &InspectedSnapshot, report: &mut TargetReport) {
        let unequal = |note: &str| self.line.report_with(ItemOutcome::NotEqual, note);
        let id = &self.nodes[0].seal_status.cluster_id;
        // With auto-unseal, Vault encrypts its root key again if the seal key has been rotated.
        let may_be_rewrapped = !now.outline.seal.is_shamir()
            && self.backup.is_from(&self.nodes[0], &self.connection) == Some(true);
        if now.outline.generation != self.backup.outline.generation && !may_be_rewrapped {
            report.items.push(unequal("Vault's unseal keys differ from the backup's"));
        } else if self.nodes.iter().any(|node| node.seal_status.cluster_id != *id) {
            report.items.push(unequal("the nodes belong to different Vault clusters"));
        } else if let Some(verdict) = comparison::compare(&self.backup, now) {
            report.compared += verdict.compared;
            report.items.push(self.line.as_planned());
            for (path, how) in &verdict.differing {
                report.items.push(
                    ServerPlanEntry::new(path, "secret", RestoreAction::Overwrite, "")
                        .report_with(ItemOutcome::NotEqual, how),
                );
            }
            if !verdict.moved.is_empty() {
                let moved = escape::plain(&verdict.moved.join(", "));
                report.notes.push(format!(
                    "not compared, because Vault has written to these mounts since the restore: \
                     {moved}"
                ));
                report.compared -= verdict.moved.len() as u64;
            }
        } else if comparison::is_same_ciphertext(&self.backup, now) {
            report.compared += 1;
            report.items.push(self.line.as_planned());
            report.notes.push(
                "the snapshot could not be decrypted, so only the ciphertext of the versioned \
                 secrets was compared"
                    .to_owned(),
            );
        } else {
            report.items.push(unequal("the versioned secrets differ from the backup"));
        }
        let sealed = self.backup.opened.iter().flat_map(|it| &it.catalog.sealed_namespaces);
        report.notes.extend(list(sealed).map(|sealed| {
            format!("not compared, because the backup lacks the unseal keys of these namespaces: {sealed}")
        }));
    }
}
