//! Verifies a full Vault restore against the backup and builds the report.

use point::escape;
use point::restore::{ItemOutcome, RestoreAction, TargetReport};
use proto_types::{Code, count};
use source_http::{KEYS, ServerPlanEntry};

use super::FullVaultRestore;
use crate::api::FORCE;
use crate::restore::comparison;
use crate::restore::preflight::{self, InspectedSnapshot};

impl FullVaultRestore<'_> {
    pub(super) async fn report(&self) -> TargetReport {
        let mut report = TargetReport::default();
        if !self.line.action.writes() {
            report.items.push(self.line.as_planned());
            return report;
        }
        if let (Some(cluster), Some(secret)) = (&self.reach.cluster, &self.secret) {
            report.compared += 1;
            report.items.push(match cluster.keys_now().await {
                Ok(Some(keys)) if self.past.outline.matching_shares(&keys).is_ok() => {
                    secret.as_planned()
                }
                Ok(_) => secret.report_with(
                    ItemOutcome::NotEqual,
                    "its unseal keys do not match the snapshot",
                ),
                Err(failure) => secret.report_with(ItemOutcome::NotCompared, failure),
            });
        }
        match self.state_now().await {
            Ok(now) => self.verify(&now, &mut report),
            Err(why) => report.items.push(self.line.report_with(ItemOutcome::NotCompared, why)),
        }
        let outline = &self.past.outline;
        let keys = match &self.vault.keys_to {
            Some(path) => format!("the keys are in {}", escape::path(path)),
            None if self.secret.is_some() => "the unsealer has the keys".to_owned(),
            None => format!("to get the keys, run `strongroom restore --to DIR --include {KEYS}`"),
        };
        let serve = count(self.nodes.len() as u64, "node");
        report.notes.push(match outline.seal.is_shamir() {
            true => format!(
                "{serve} serving; unsealing requires {} of generation {}: {keys}",
                outline.seal,
                outline.short_generation()
            ),
            false => format!("{serve} serving"),
        });
        report.bytes_written = self.sent_to.map_or(0, |_| self.line.bytes);
        report
            .details
            .insert("forced".to_owned(), self.sent_to.is_none_or(|path| path == FORCE).into());
        report.details.insert("generation".to_owned(), outline.generation.clone().into());
        report.details.insert("nodes".to_owned(), self.nodes.len().into());
        report
    }

    /// Takes a snapshot of the restored state with any token that works.
    async fn state_now(&self) -> Result<InspectedSnapshot, String> {
        let mut why = "the restored Vault accepts none of the available tokens".to_owned();
        for token in self.reach.tokens_after() {
            match preflight::snapshot(&self.reach, token).await {
                Ok((outline, _)) => {
                    return InspectedSnapshot::of(outline, &self.reach)
                        .await
                        .map_err(|flaw| flaw.to_string());
                }
                Err(miss) if miss.code() == Code::PermissionDenied => {}
                Err(miss) => why = miss.to_string(),
            }
        }
        Err(why)
    }

    fn verify(&self, now: &InspectedSnapshot, report: &mut TargetReport) {
        let unequal = |note: &str| self.line.report_with(ItemOutcome::NotEqual, note);
        let id = &self.nodes[0].standing.cluster_id;
        if now.outline.generation != self.past.outline.generation {
            report.items.push(unequal("Vault's unseal keys differ from the backup's"));
        } else if self.nodes.iter().any(|node| node.standing.cluster_id != *id) {
            report.items.push(unequal("the nodes belong to different Vault clusters"));
        } else if let Some(verdict) = comparison::compare(&self.past, now) {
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
        } else if comparison::is_same_ciphertext(&self.past, now) {
            report.compared += 1;
            report.items.push(self.line.as_planned());
            report.notes.push(
                "without unseal keys, only the ciphertexts of the root key and the versioned \
                 secrets were compared"
                    .to_owned(),
            );
        } else {
            report.items.push(unequal("the versioned secrets differ from the backup"));
        }
        let members = now.outline.snapshot().archive.meta.servers().len();
        if members > self.nodes.len() {
            report.notes.push(format!(
                "Vault has {members} nodes, but only {} checked. Run `vault status` to confirm \
                 that the others are unsealed, or pass each with --vault-address",
                if self.nodes.len() == 1 {
                    "1 was".to_owned()
                } else {
                    format!("{} were", self.nodes.len())
                }
            ));
        }
    }
}
