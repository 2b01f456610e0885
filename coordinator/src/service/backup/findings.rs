//! Handler for `ReportFindings`: raises and clears the findings that an agent reports.

use coordinator_core::{
    ClearFinding, Command, FindingKey, FindingScope, Loss, RaiseFinding, limits,
};
use futures::future::try_join_all;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, Epoch, Sequence};

use super::BackupService;
use crate::auth::access_review;
use crate::raft::core_request;
use crate::service::request::convert;
use crate::service::unknown_cluster_error;

/// Maximum number of findings that one report may raise and clear in total. Each is a log entry.
const FINDINGS_PER_REPORT_MAX: usize = 64;

impl BackupService {
    pub(super) async fn report(
        &self,
        cluster: ClusterId,
        message: v1::ReportFindingsRequest,
    ) -> Result<v1::ReportFindingsResponse, ApiError> {
        let view = self.0.view(false).await?;
        let row = view.state.cluster(&cluster).ok_or_else(|| unknown_cluster_error(&view.state))?;
        view.state
            .require_epoch(&cluster, Epoch::new(message.epoch))
            .map_err(|refusal| ApiError::new(refusal.code(), refusal.to_string()))?;
        let findings = message.raise.len() + message.clear.len();
        if findings > FINDINGS_PER_REPORT_MAX {
            return Err(ApiError::new(
                Code::TooLarge,
                format!(
                    "the agent reported {findings} findings in one request, but the limit is \
                     {FINDINGS_PER_REPORT_MAX}"
                ),
            ));
        }
        let standing =
            view.state.findings_of(FindingScope::Cluster(cluster)).filter(|_| message.ask);
        let standing = standing.map(|(key, finding)| v1::Finding {
            since_ms: finding.since.as_millis(),
            kind: key.kind.clone(),
            subject: key.subject.clone(),
            held_points: convert::numbers(&view.state.held_by(key, finding)),
            loss: convert::finding(key, finding, None)
                .loss
                .map(|loss| v1::Loss { scope: Default::default(), ..loss }),
            ..v1::Finding::default()
        });
        let answer = v1::ReportFindingsResponse {
            answered: message.ask,
            standing: standing.collect(),
            holds_points: true,
            records_losses: true,
        };
        let key = |finding: &v1::Finding| FindingKey {
            scope: FindingScope::Cluster(cluster),
            kind: finding.kind.clone(),
            subject: finding.subject.clone(),
            loss: finding.loss.as_ref().map_or(0, |loss| loss.id),
        };
        // This comes first, because a repeated report is no longer the first sign.
        if let Some(review) = access_review::after_report(&view.state, row, &message.raise) {
            self.0.propose_checked(core_request(None, review.into())).await?;
        }
        let mut raise = Vec::with_capacity(message.raise.len());
        for finding in message.raise {
            let held = finding.held_points.iter();
            raise.push(Command::RaiseFinding(RaiseFinding {
                held: held.take(limits::HELD_PER_FINDING_MAX).copied().map(Sequence::new).collect(),
                key: key(&finding),
                severity: convert::severity_row(finding.severity())?,
                message: finding.message,
                remedy: finding.remedy,
                loss: finding.loss.map(|loss| Loss {
                    last_good: Sequence::new(loss.last_good_point),
                    end: Sequence::new(loss.end_point),
                    items: loss.items,
                    is_routine: loss.routine,
                    scope: loss.scope.to_vec(),
                    ..Loss::default()
                }),
            }));
        }
        let clear =
            message.clear.iter().map(|f| Command::ClearFinding(ClearFinding { key: key(f) }));
        // Raising and clearing are idempotent, so no session is needed. Proposing them concurrently
        // lets them be written to disk in one batch.
        let write = |command| self.0.propose_checked(core_request(None, command));
        try_join_all(raise.into_iter().map(write)).await?;
        try_join_all(clear.map(write)).await?;
        Ok(answer)
    }
}
