//! Raises and clears the findings for losses, and notices when a user has cleared one.

use std::collections::BTreeSet;

use proto::v1;

use super::incident::{self, LossIncident};
use super::ledger::SourceLedger;
use super::reader::list_backups;
use super::{LossCheck, LossDetector};
use crate::backup::BackupError;
use crate::backup::findings_client::{FINDINGS_POLL_MILLIS, HOLD_RENEW_MILLIS};

impl SourceLedger {
    /// Returns the findings to raise and to clear.
    pub(super) fn outdated_findings(&self, cluster: &str, source: &str) -> [Vec<v1::Finding>; 2] {
        let all = || self.incidents.iter().chain(&self.emptied.incidents);
        let kinds: BTreeSet<&str> =
            all().filter(|it| !it.is_current).map(|it| it.kind().name).collect();
        let (mut raise, mut clear) = (Vec::new(), Vec::new());
        for kind in kinds {
            let open: Vec<_> = all().filter(|it| it.kind().name == kind && !it.is_over()).collect();
            match incident::finding(cluster, source, &open) {
                Some(finding) => raise.push(finding),
                None => clear.push(point::source::findings::clear(kind, source)),
            }
        }
        [raise, clear]
    }

    /// Closes the incidents whose findings a user has cleared, which accepts the current content.
    pub(super) fn close_cleared(&mut self, source: &str, open: &[v1::Finding]) -> bool {
        let is_cleared = |it: &mut LossIncident| it.is_raised && it.find(source, open).is_none();
        let mass_losses = self.incidents.extract_if(.., is_cleared).count();
        if mass_losses > 0 {
            self.accept();
        }
        mass_losses + self.emptied.incidents.extract_if(.., is_cleared).count() > 0
    }
}

impl LossDetector {
    fn incidents(&mut self) -> impl Iterator<Item = (&str, &mut LossIncident)> {
        self.ledger.sources.iter_mut().flat_map(|(source, ledger)| {
            let all = ledger.incidents.iter_mut().chain(&mut ledger.emptied.incidents);
            all.map(move |incident| (source.as_str(), incident))
        })
    }

    fn close_cleared(&mut self, open: &[v1::Finding]) {
        for (source, ledger) in &mut self.ledger.sources {
            self.is_saved &= !ledger.close_cleared(source, open);
        }
    }

    /// Takes over the incidents that an earlier installation reported after its backup at `at_ms`:
    /// each is either still open or was cleared.
    pub(super) fn adopt(&mut self, at_ms: u64, open: &[v1::Finding]) {
        let is_upgrade = self.ledger.is_upgrade;
        let was_reported =
            |it: &LossIncident| it.at_ms == at_ms && (!is_upgrade || it.part.is_some());
        for (source, incident) in self.incidents().filter(|(_, it)| was_reported(it)) {
            (incident.is_raised, incident.is_current) = (true, !incident.is_undone);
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
            for (source, incident) in self.loss.incidents().filter(|(_, it)| it.held().count() > 0)
            {
                let open = incident.find(source, &response.standing);
                incident.is_current &= open.is_none_or(|open| !open.held_points.is_empty());
            }
        } else {
            self.renew_timed_holds(response.answered).await;
        }
        self.loss.refreshed_millis = Some(elapsed);
        Ok(())
    }

    /// Reports the incidents that are new, have changed or are over.
    pub(super) async fn report_incidents(&mut self) -> Result<(), BackupError> {
        if self.loss.incidents().all(|(_, incident)| incident.is_current) {
            return Ok(());
        }
        // Coordinators take the backup that an emptied source holds for a good one, so a later
        // backup cannot replace it.
        let is_new = |it: &LossIncident| !it.is_raised && it.part.is_none();
        let new = self.loss.incidents().filter(|(_, incident)| is_new(incident));
        if let Some(oldest) = new.filter_map(|(_, it)| it.backups.first().copied()).min() {
            let stored = list_backups(self.loader()?, |point| point.sequence <= oldest).await?;
            let stored: BTreeSet<u64> = stored.iter().map(|point| point.sequence).collect();
            let new = self.loss.incidents().filter(|(_, incident)| is_new(incident));
            new.for_each(|(_, incident)| incident.replace_pruned(&stored));
        }
        let (mut raise, mut clear) = (Vec::new(), Vec::new());
        for (source, ledger) in &self.loss.ledger.sources {
            let [to_raise, to_clear] = ledger.outdated_findings(&self.config.cluster, source);
            raise.extend(to_raise);
            clear.extend(to_clear);
        }
        for finding in &raise {
            tracing::warn!(source = finding.subject, finding = finding.kind, "{}", finding.message);
        }
        self.findings.send(raise, clear).await?;
        for ledger in self.loss.ledger.sources.values_mut() {
            ledger.emptied.incidents.retain(|incident| !incident.is_over());
        }
        for (_, incident) in self.loss.incidents() {
            (incident.is_raised, incident.is_current) = (true, true);
        }
        self.loss.is_saved = false;
        self.loss.refreshed_millis = None;
        self.refresh_incidents(true).await
    }

    /// Places timed holds, for coordinators that do not hold backups for open findings. A hold is
    /// extended only if its finding is known to be open, so that no backup is held forever.
    async fn renew_timed_holds(&mut self, are_open: bool) {
        let now = self.env.clock.now().as_millis();
        let is_due = |it: &LossIncident| {
            it.held_until_ms == 0
                || are_open && it.held_until_ms.saturating_sub(now) < HOLD_RENEW_MILLIS
        };
        let due = self.loss.incidents().filter(|(_, incident)| is_due(incident));
        let backups: BTreeSet<u64> = due.flat_map(|(_, it)| Vec::from_iter(it.held())).collect();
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
