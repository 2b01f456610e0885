//! What Vault has afterwards, compared with the point.

use proto_types::{Code, count};

use super::State;
use crate::archives::{KEYS, Line};
use crate::restore::{Action, Outcome, Report};
use crate::shown;
use crate::sources::vault::api::FORCE;
use crate::sources::vault::restore::preflight::{self, Seen};
use crate::sources::vault::restore::verdict;

impl State<'_> {
    pub(super) async fn report(&self) -> Report {
        let mut report = Report::default();
        if !self.line.action.writes() {
            report.items.push(self.line.as_planned());
            return report;
        }
        if let (Some(cluster), Some(secret)) = (&self.reach.cluster, &self.secret) {
            report.compared += 1;
            report.items.push(match cluster.keys_now().await {
                Ok(Some(keys)) if self.past.outline.fitting(&keys).is_ok() => secret.as_planned(),
                Ok(_) => secret.ended(Outcome::NotEqual, "its unseal keys do not open the state"),
                Err(failure) => secret.ended(Outcome::NotCompared, failure),
            });
        }
        match self.state_now().await {
            Ok(now) => self.judge(&now, &mut report),
            Err(why) => report.items.push(self.line.ended(Outcome::NotCompared, why)),
        }
        let outline = &self.past.outline;
        let keys = match &self.vault.keys_to {
            Some(path) => format!("they are in {}", shown::path(path)),
            None if self.secret.is_some() => "the unsealer has them".to_owned(),
            None => format!("`restore --to DIR --include {KEYS}` gives those of the point"),
        };
        let serve = count(self.nodes.len() as u64, "node");
        report.notes.push(match outline.seal.is_shamir() {
            true => format!(
                "{serve} serving; it opens with {} of generation {}: {keys}",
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

    /// Its state now, by any token of the point's.
    async fn state_now(&self) -> Result<Seen, String> {
        let mut why = "no token is at hand that it knows now".to_owned();
        for token in self.reach.tokens_after() {
            match preflight::snapshot(&self.reach, token).await {
                Ok((outline, _)) => {
                    return Seen::of(outline, &self.reach).await.map_err(|flaw| flaw.to_string());
                }
                Err(miss) if miss.code() == Code::PermissionDenied => {}
                Err(miss) => why = miss.to_string(),
            }
        }
        Err(why)
    }

    fn judge(&self, now: &Seen, report: &mut Report) {
        let unequal = |note: &str| self.line.ended(Outcome::NotEqual, note);
        let id = &self.nodes[0].standing.cluster_id;
        if now.outline.generation != self.past.outline.generation {
            report.items.push(unequal("Vault has other unseal keys than the point"));
        } else if self.nodes.iter().any(|node| node.standing.cluster_id != *id) {
            report.items.push(unequal("its nodes are not all of one Vault"));
        } else if let Some(verdict) = verdict::compare(&self.past, now) {
            report.compared += verdict.compared;
            report.items.push(self.line.as_planned());
            for (path, how) in &verdict.differing {
                report.items.push(
                    Line::new(path, "secret", Action::Overwrite, "").ended(Outcome::NotEqual, how),
                );
            }
            if !verdict.moved.is_empty() {
                let moved = shown::plain(&verdict.moved.join(", "));
                report
                    .notes
                    .push(format!("not compared, for Vault has written there since: {moved}"));
                report.compared -= verdict.moved.len() as u64;
            }
        } else if verdict::is_same_sealed(&self.past, now) {
            report.compared += 1;
            report.items.push(self.line.as_planned());
            report.notes.push(
                "without keys only the root key and the versioned secrets were compared, sealed"
                    .to_owned(),
            );
        } else {
            report.items.push(unequal("its versioned secrets are others than the point's"));
        }
        let members = now.outline.snapshot().archive.meta.servers().len();
        if members > self.nodes.len() {
            report.notes.push(format!(
                "of its {members} nodes {} followed: see with `vault status` that the others are unsealed, or name each \
                 with --vault-address",
                if self.nodes.len() == 1 { "1 was".to_owned() } else { format!("{} were", self.nodes.len()) }
            ));
        }
    }
}
