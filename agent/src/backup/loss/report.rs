//! Raises and clears the findings for losses, and notices when a user has cleared one.

use std::collections::{BTreeMap, BTreeSet};

use backup::source::loss_scope::LossScope;
use proto::v1;

use super::incident::{self, CLAIM_KIND, FindingContext, LossIncident, id_of};
use super::ledger::SourceLedger;
use super::reader::list_backups;
use super::{LossCheck, LossDetector};
use crate::backup::BackupError;
use crate::backup::findings_client::FINDINGS_POLL_MILLIS;

impl SourceLedger {
    /// Returns the findings to raise and to clear.
    pub(super) fn outdated_findings(&self, context: &FindingContext<'_>) -> [Vec<v1::Finding>; 2] {
        // Without records, a routine loss would share its finding with the real ones.
        let all = || {
            let all = self.incidents.iter().chain(&self.emptied.incidents);
            all.filter(|it| it.id != 0 || !it.is_routine)
        };
        let key = |it: &LossIncident| (it.kind().name, it.id);
        let keys: BTreeSet<_> = all().filter(|it| !it.is_current).map(key).collect();
        let (mut raise, mut clear) = (Vec::new(), Vec::new());
        for (kind, id) in keys {
            let open: Vec<_> = all().filter(|it| key(it) == (kind, id) && !it.is_over()).collect();
            match incident::finding(context, &open) {
                Some(finding) => raise.push(finding),
                None => {
                    let mut ended = backup::source::findings::clear(kind, context.source);
                    ended.loss = (id != 0).then(|| v1::Loss { id, ..v1::Loss::default() });
                    clear.push(ended);
                }
            }
        }
        [raise, clear]
    }

    /// Closes the incidents whose findings a user has cleared, which accepts the current content.
    pub(super) fn close_cleared(&mut self, source: &str, open: &[v1::Finding]) -> bool {
        // The coordinators merge routine records, and a confirmed loss needs one of its own.
        for incident in self.incidents.iter_mut().filter(|it| it.is_unconfirmed && it.is_raised) {
            let record = incident.find(source, open).and_then(|it| it.loss.as_ref());
            incident.is_raised = record.is_some_and(|loss| loss.merged.is_empty());
            incident.id *= u64::from(incident.is_raised);
        }
        let closed = self.close(|it| it.is_raised && it.find(source, open).is_none());
        if closed.iter().any(|it| it.part.is_none() && !it.is_routine && !it.is_undone) {
            self.accept();
        }
        !closed.is_empty()
    }

    /// Drops the reported incidents that can no longer change. The coordinators end their records.
    pub(super) fn drop_finished(&mut self, now_ms: u64) -> bool {
        let is_finished = |it: &LossIncident| match it.is_routine {
            true => !it.is_unconfirmed && !it.is_active(now_ms),
            false => it.is_over() || it.is_undone && it.id != 0,
        };
        !self.close(|it| it.is_current && is_finished(it)).is_empty()
    }
}

impl LossDetector {
    pub(super) fn incidents(&mut self) -> impl Iterator<Item = (&str, &mut LossIncident)> {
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
            let record = open.iter().find(|it| incident.is_recorded_as(source, it));
            incident.id = record.map_or(0, id_of);
            // Its record shows whether the loss was confirmed. Without one, it was cleared.
            if incident.is_unconfirmed
                && record.and_then(|it| it.loss.as_ref()).is_none_or(|it| !it.routine)
            {
                (incident.is_unconfirmed, incident.is_routine) = (false, false);
            }
            let held = incident.find(source, open).map(|finding| &finding.held_points);
            if let Some(held) = held.filter(|held| !held.is_empty()) {
                incident.backups = held.iter().copied().collect();
            }
        }
        self.close_cleared(open);
    }

    /// Gives each new incident the ID of its record. IDs follow the backup numbers, so that one is
    /// not used again after its record has ended.
    fn assign_ids(&mut self, open: &[v1::Finding]) {
        let taken: BTreeSet<u64> = self.incidents().map(|(_, it)| it.id).collect();
        let mut last =
            open.iter().map(id_of).chain(taken.last().copied()).fold(self.ledger.last_id, u64::max);
        let mut together = BTreeMap::new();
        let is_new = |it: &LossIncident| !it.is_raised && it.id == 0 && it.held().count() > 0;
        for (source, incident) in self.incidents().filter(|(_, it)| is_new(it)) {
            // The agent may have stopped between a report and saving the ledger.
            let is_own = |it: &&v1::Finding| {
                it.loss
                    .as_ref()
                    .is_some_and(|loss| loss.merged.is_empty() && !taken.contains(&loss.id))
            };
            let mut records = open.iter().filter(is_own);
            let recorded = records.find(|it| incident.is_recorded_as(source, it)).map(id_of);
            let key = (source, incident.kind().name, incident.key(), incident.is_routine);
            incident.id = *together.entry(key).or_insert_with(|| {
                recorded.unwrap_or_else(|| {
                    last = incident.opened_in.max(last + 1);
                    last
                })
            });
        }
        self.ledger.last_id = last;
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
        let open = self.findings.list_open().await?;
        self.loss.close_cleared(&open);
        // A finding that an earlier release stored may hold no backup.
        for (source, incident) in self.loss.incidents().filter(|(_, it)| it.held().count() > 0) {
            let finding = incident.find(source, &open);
            incident.is_current &= finding.is_none_or(|it| !it.held_points.is_empty());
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
            let stored = list_backups(self.loader()?, |backup| backup.sequence <= oldest).await?;
            let stored: BTreeSet<u64> = stored.iter().map(|backup| backup.sequence).collect();
            let new = self.loss.incidents().filter(|(_, incident)| is_new(incident));
            new.for_each(|(_, incident)| incident.replace_pruned(&stored));
        }
        if self.loss.incidents().any(|(_, incident)| !incident.is_raised) {
            let open = self.findings.list_open().await?;
            self.loss.assign_ids(&open);
        }
        let [mut raise, clear] = self.outdated_findings();
        for finding in &mut raise {
            if let Some(notice) = self.erasure_notice(finding).await {
                finding.message = format!("{}; {notice}", finding.message);
            }
        }
        for finding in &raise {
            let v1::Finding { subject: source, kind, message, .. } = finding;
            match finding.severity() {
                v1::Severity::Info => tracing::info!(source, finding = kind, "{message}"),
                _ => tracing::warn!(source, finding = kind, "{message}"),
            }
        }
        self.findings.send(raise, clear).await?;
        for ledger in self.loss.ledger.sources.values_mut() {
            ledger.emptied.incidents.retain(|incident| !incident.is_over());
            ledger.incidents.retain(|incident| {
                incident.id != 0 || !incident.is_routine || incident.is_unconfirmed
            });
        }
        for (_, incident) in self.loss.incidents() {
            (incident.is_raised, incident.is_current) = (true, true);
        }
        self.loss.is_saved = false;
        self.loss.refreshed_millis = None;
        self.refresh_incidents(true).await
    }

    /// Says until when the data can be recovered, for a loss that includes PVCs.
    async fn erasure_notice(&self, finding: &v1::Finding) -> Option<String> {
        let source = self.config.sources.iter().find(|it| it.name == finding.subject)?;
        let mut namespaces: Vec<String> = Vec::new();
        for it in &self.loss.ledger.sources.get(&source.name)?.incidents {
            if it.id == id_of(finding) && it.kind().name == finding.kind && !it.is_undone {
                let areas = it.scope.areas.iter().filter(|area| area.1.contains(CLAIM_KIND));
                namespaces.extend(areas.map(|area| area.0.clone()));
            }
        }
        namespaces.first()?;
        source_kubernetes::volume_bin::erasure_notice(source, &namespaces).await
    }

    fn outdated_findings(&self) -> [Vec<v1::Finding>; 2] {
        // A hold matters more than its scope, so a loss is reported even without a key.
        let encrypt = |scope: &LossScope, id: u64| {
            let encrypted = self.keyring().ok().map(|it| scope.encrypt(it, id, &*self.env.random));
            encrypted.and_then(Result::ok).unwrap_or_default()
        };
        let (mut raise, mut clear) = (Vec::new(), Vec::new());
        for (source, ledger) in &self.loss.ledger.sources {
            let [to_raise, to_clear] = ledger.outdated_findings(&FindingContext {
                cluster: &self.config.cluster,
                source,
                discloses_namespaces: self.config.loss_detection.disclose_namespaces,
                encrypt: &encrypt,
            });
            raise.extend(to_raise);
            clear.extend(to_clear);
        }
        [raise, clear]
    }
}
