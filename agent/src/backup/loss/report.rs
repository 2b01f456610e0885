//! Raises findings for mass deletion and mass overwrite, and notices when a user has cleared one.
//! Findings contain only counts and backup IDs (invariant K1).

use std::collections::BTreeSet;

use point::source_finding_kinds::{MASS_DELETION, MASS_OVERWRITE};
use proto::v1;
use proto_types::{FindingKind, count};

use super::ledger::LossIncident;
use super::reader::list_backups;
use super::{LossCheck, LossDetector};
use crate::backup::BackupError;
use crate::backup::findings_client::{FINDINGS_POLL_MILLIS, HOLD_LEFT_MILLIS};

impl LossIncident {
    const fn kind(&self) -> &'static FindingKind {
        if self.is_overwrite { &MASS_OVERWRITE } else { &MASS_DELETION }
    }

    fn find<'a>(&self, source: &str, open: &'a [v1::Finding]) -> Option<&'a v1::Finding> {
        open.iter().find(|finding| finding.kind == self.kind().name && finding.subject == source)
    }

    fn finding(&self, cluster: &str, source: &str) -> v1::Finding {
        let Self { deleted, overwritten, total, .. } = *self;
        let items = count(total, "item");
        let loss = match (deleted, overwritten) {
            _ if self.is_in_bytes => {
                format!("the output shrank from {total} to {} bytes", total - deleted)
            }
            (_, 0) => format!("{deleted} of {items} deleted"),
            (0, _) => format!("{overwritten} of {items} overwritten"),
            _ => format!("{deleted} of {items} deleted and {overwritten} overwritten"),
        };
        let held: Vec<String> = self.backups.iter().map(|it| format!("{cluster}@{it}")).collect();
        let label = match self.is_pruned {
            true => "the last backup before the loss was already pruned; nearest backups held",
            false => "held from before the loss",
        };
        let message = format!("{loss}; {label}: {}", held.join(", "));
        let held_points = self.backups.iter().copied().collect();
        point::findings::raise_holding(self.kind(), source, message, held_points)
    }

    /// Replaces each pruned backup with its nearest neighbors among the `stored` ones.
    fn replace_pruned(&mut self, stored: &BTreeSet<u64>) {
        let pruned: Vec<u64> = self.backups.difference(stored).copied().collect();
        for backup in pruned {
            self.is_pruned = true;
            self.backups.remove(&backup);
            self.backups.extend(stored.range(..backup).next_back());
            self.backups.extend(stored.range(backup..).next());
        }
    }
}

impl LossDetector {
    fn incidents(&mut self) -> impl Iterator<Item = (&str, &mut LossIncident)> {
        self.ledger.sources.iter_mut().flat_map(|(source, ledger)| {
            ledger.incidents.iter_mut().map(move |incident| (source.as_str(), incident))
        })
    }

    /// Closes the incidents whose findings a user has cleared, which makes the current content the baseline.
    fn close_cleared(&mut self, open: &[v1::Finding]) {
        for (source, ledger) in &mut self.ledger.sources {
            let before = ledger.incidents.len();
            ledger.incidents.retain(|it| !it.is_raised || it.find(source, open).is_some());
            if ledger.incidents.len() < before {
                ledger.accept();
                self.is_saved = false;
            }
        }
    }

    /// Takes over the incidents that an earlier installation reported: each is either still open or was cleared.
    pub(super) fn adopt(&mut self, open: &[v1::Finding]) {
        for (source, incident) in self.incidents() {
            (incident.is_raised, incident.is_current) = (true, true);
            let held = incident.find(source, open).map(|finding| &finding.held_points);
            if let Some(held) = held.filter(|held| !held.is_empty()) {
                incident.backups = held.iter().copied().collect();
            }
        }
        self.close_cleared(open);
    }
}

impl LossCheck<'_> {
    /// Fetches the open findings if there are incidents: immediately if `is_urgent`, otherwise periodically.
    pub(super) async fn refresh_incidents(&mut self, is_urgent: bool) -> Result<(), BackupError> {
        let elapsed = self.env.clock.elapsed_millis();
        let is_due = |last: u64| is_urgent || elapsed.saturating_sub(last) >= FINDINGS_POLL_MILLIS;
        if !self.loss.incidents().any(|(_, incident)| incident.is_raised)
            || !self.loss.refreshed_millis.is_none_or(is_due)
        {
            return Ok(());
        }
        let response = self.findings.query().await?;
        if response.answered {
            self.loss.close_cleared(&response.standing);
        }
        if response.holds_points {
            // The finding was raised before the coordinators were upgraded.
            for (source, incident) in self.loss.incidents() {
                let open = incident.find(source, &response.standing);
                incident.is_current &= open.is_none_or(|open| !open.held_points.is_empty());
            }
        } else {
            self.renew_timed_holds().await;
        }
        self.loss.refreshed_millis = Some(elapsed);
        Ok(())
    }

    /// Raises the findings that are new or have new counts.
    pub(super) async fn report_incidents(&mut self) -> Result<(), BackupError> {
        if self.loss.incidents().all(|(_, incident)| incident.is_current) {
            return Ok(());
        }
        let new = self.loss.incidents().filter(|(_, incident)| !incident.is_raised);
        if let Some(oldest) = new.filter_map(|(_, it)| it.backups.first().copied()).min() {
            let loader = self.loader()?;
            let stored = list_backups(loader, |point| point.sequence <= oldest).await?;
            let stored: BTreeSet<u64> = stored.iter().map(|point| point.sequence).collect();
            let new = self.loss.incidents().filter(|(_, incident)| !incident.is_raised);
            new.for_each(|(_, incident)| incident.replace_pruned(&stored));
        }
        let outdated = self.loss.incidents().filter(|(_, incident)| !incident.is_current);
        let raise: Vec<v1::Finding> =
            outdated.map(|(source, it)| it.finding(&self.config.cluster, source)).collect();
        for finding in &raise {
            tracing::warn!(source = finding.subject, finding = finding.kind, "{}", finding.message);
        }
        self.findings.send(raise, Vec::new()).await?;
        for (_, incident) in self.loss.incidents() {
            (incident.is_raised, incident.is_current) = (true, true);
        }
        self.loss.is_saved = false;
        self.loss.refreshed_millis = None;
        self.refresh_incidents(true).await
    }

    /// Places timed holds, for coordinators that do not hold backups for open findings.
    async fn renew_timed_holds(&mut self) {
        let now = self.env.clock.now().as_millis();
        let is_due = |it: &LossIncident| it.held_until_ms.saturating_sub(now) < HOLD_LEFT_MILLIS;
        let due = self.loss.incidents().filter(|(_, incident)| is_due(incident));
        let backups: BTreeSet<u64> = due.flat_map(|(_, it)| it.backups.clone()).collect();
        let mut until = None;
        for backup in backups {
            match self.findings.place_timed_hold(backup).await {
                Ok(held_until) => until = Some(held_until),
                Err(error) => return tracing::warn!(%error, backup, "cannot hold the backup"),
            }
        }
        let Some(until) = until else { return };
        let due = self.loss.incidents().filter(|(_, incident)| is_due(incident));
        due.for_each(|(_, incident)| incident.held_until_ms = until);
        self.loss.is_saved = false;
    }
}
