//! Reports findings about the sources to the coordinators after each backup.

use std::convert::Infallible;
use std::time::Duration;

use proto::v1;
use proto_types::Epoch;
use tokio::sync::Mutex;

use super::Engine;
use crate::backup::findings::{self, SourceIssueCounts};
use crate::backup::findings_client::FindingsClient;
use crate::backup::loss::{CommittedChange, LossCheck};
use crate::health::findings::crashing;
use crate::keys::notices::KeyNotice;

/// The shortest time between two attempts to decide a loss.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(5);

impl Engine {
    /// Raises and clears findings if they differ from the last report.
    pub(super) async fn report(&mut self, mut source_issues: SourceIssueCounts) {
        for (issue, count) in std::mem::take(&mut self.unreported) {
            source_issues.entry(issue).or_insert(count);
        }
        let now = (source_issues, self.rolled_back);
        let notices = self.state_dir.notices();
        if self.reported.as_ref() == Some(&now) && notices.is_empty() {
            // A user may have cleared one of these, although its cause persists.
            let raise = findings::critical_conditions(&now.0);
            if !raise.is_empty()
                && let Err(error) = self.findings().send(raise, Vec::new()).await
            {
                tracing::warn!(%error, "cannot report findings");
            }
            return;
        }
        let sources: Vec<String> = self.config.sources.iter().map(|s| s.name.clone()).collect();
        let (mut raise, mut clear) = findings::report(&now.0, now.1, &sources);
        raise.extend(notices.iter().map(|notice| self.key_finding(*notice)));
        // Findings may still be open from a report whose response was lost, or for sources that
        // were removed from the config.
        let asked = match self.reported.take() {
            Some(_) => Ok(Vec::new()),
            None => self.findings().list_open().await,
        };
        let result = match asked {
            Ok(open) => {
                clear.extend(findings::orphaned_findings(open, &sources));
                self.findings().send(raise, clear).await
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => {
                self.state_dir.clear_notices();
                self.reported = Some((now.0, None));
                // Report it only once. After it is cleared, only a new rollback raises it again.
                self.rolled_back = None;
            }
            // The backup is committed. The next one retries the report.
            Err(error) => {
                tracing::warn!(%error, "cannot report findings");
                self.unreported = findings::seen_once(now.0);
            }
        }
    }

    /// Raises the findings about lost or replaced keys without waiting for a backup, which may be a day away.
    pub(super) async fn report_key_notices(&self) {
        let raise: Vec<_> =
            self.state_dir.notices().iter().map(|notice| self.key_finding(*notice)).collect();
        if raise.is_empty() {
            return;
        }
        match self.findings().send(raise, Vec::new()).await {
            Ok(()) => self.state_dir.clear_notices(),
            Err(error) => {
                tracing::warn!(%error, "cannot report a key change; retrying with the next backup")
            }
        }
    }

    /// Reports a crash loop. Call it before any work that may kill this process too.
    pub(super) async fn report_crashes(&mut self) {
        if self.crashes.is_looping() {
            self.may_have_crash_finding = true;
            if let Err(error) = self.findings().send(vec![crashing()], Vec::new()).await {
                tracing::warn!(%error, "cannot report findings");
            }
        }
    }

    /// Ends a crash loop. If its finding cannot be cleared, the next backup tries again.
    pub(super) async fn clear_crashes(&mut self) {
        self.crashes.reset();
        if self.may_have_crash_finding {
            let cleared = self.findings().send(Vec::new(), vec![crashing()]).await;
            self.may_have_crash_finding = cleared.is_err();
        }
    }

    /// Builds the finding for a key notice. A new lineage holds the backup before it, which the
    /// coordinators do on their own only if that backup is intact.
    fn key_finding(&self, notice: KeyNotice) -> v1::Finding {
        let parent = self.session.as_ref().and_then(|it| it.undecryptable_parent.as_ref());
        let held = parent.filter(|_| notice == KeyNotice::LineageBegun);
        let mut finding = notice.finding();
        finding.held_points.extend(held.map(|parent| parent.head.sequence.get()));
        finding
    }

    /// Checks `newest` for lost data, and reports it.
    pub(super) async fn check_for_loss(
        &mut self,
        newest: &v1::Point,
        change: Option<CommittedChange>,
    ) {
        self.loss_check().run(newest, change).await;
    }

    /// Confirms or dismisses the losses that are due, for as long as any is waiting. The engine is
    /// unlocked in between.
    pub(crate) async fn confirm_losses(engine: &Mutex<Self>) -> Infallible {
        let has_suspects = engine.lock().await.loss.has_suspects.clone();
        let mut is_reported = true;
        loop {
            let delay = {
                let engine = engine.lock().await;
                engine.loss.confirmation_delay(&engine.env)
            };
            if delay.is_none() && is_reported {
                has_suspects.notified().await;
                continue;
            }
            // Each backup can change the delay, which is unknown before the first one after a start.
            let pause = delay.unwrap_or_default().max(CONFIRMATION_PAUSE);
            if tokio::time::timeout(pause, has_suspects.notified()).await.is_err() {
                is_reported = Box::pin(engine.lock().await.loss_check().review()).await;
            }
        }
    }

    fn loss_check(&mut self) -> LossCheck<'_> {
        let (findings, session) = (self.findings(), self.session.as_ref());
        LossCheck {
            loss: &mut self.loss,
            config: &self.config,
            env: &self.env,
            findings,
            loader: session
                .map(|it| it.loader(&self.state_dir, &self.client, &self.config.cluster)),
            previous: self.previous.as_ref(),
        }
    }

    /// Returns a client that manages findings as the active agent.
    pub(crate) fn findings(&self) -> FindingsClient {
        FindingsClient { client: self.client.clone(), epoch: Epoch::new(self.status.epoch) }
    }
}
