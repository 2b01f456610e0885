//! Confirms each acknowledged backup with a second coordinator.
//!
//! An acknowledgement comes from a single coordinator, so the agent asks another address for the
//! cluster's newest backup. Only addresses in the config can confirm, because a malicious
//! coordinator can advertise addresses that it controls. If no other coordinator responds, the
//! backup succeeds but is unconfirmed.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backup::source::findings::raise;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::fleet_client::FleetClient;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::keys_client::KeysClient;
use proto::{ApiError, v1};
use proto_types::{Code, Epoch, Sequence};

use super::Engine;
use crate::backup::BackupError;
use crate::finding_kinds::BACKUP_DISPUTED;

/// Delay after which the next coordinator is queried in parallel with a slow one.
const HEDGE_DELAY: Duration = Duration::from_millis(200);
/// Total timeout for confirmation. It is longer than a leader election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);
/// Total timeout if no configured address is left to confirm, or after a recent timeout.
const SHORT_CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the short timeout applies after a timeout.
const SHORT_TIMEOUT_PERIOD_MILLIS: u64 = 60_000;

/// The backup to confirm.
pub(super) struct CommittedBackup {
    pub(super) sequence: Sequence,
    pub(super) manifest: Bytes,
    pub(super) epoch: Epoch,
}

/// The response from one address.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ConfirmationResponse {
    address: String,
    /// Whether the address is in the config.
    is_configured: bool,
    has_backup: bool,
}

/// The conclusion from all responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConfirmationVerdict {
    /// Two configured addresses have the backup, and at least one of them is honest.
    Confirmed,
    /// The backup is neither confirmed nor credibly contradicted.
    Unconfirmed,
    /// The coordinators contradict each other.
    Denied,
}

/// Evaluates the responses. The first one is the acknowledgement.
fn evaluate_responses(responses: &[ConfirmationResponse]) -> ConfirmationVerdict {
    let count = |is_relevant: fn(&ConfirmationResponse) -> bool| {
        responses.iter().filter(|response| is_relevant(response)).count()
    };
    let (have, given_have) =
        (count(|response| response.has_backup), count(|w| w.is_configured && w.has_backup));
    let (lack, given_lack) =
        (count(|response| !response.has_backup), count(|w| w.is_configured && !w.has_backup));
    if given_have >= 2 {
        ConfirmationVerdict::Confirmed
    } else if given_lack > 0 || (lack > 0 && have < 2) {
        ConfirmationVerdict::Denied
    } else {
        ConfirmationVerdict::Unconfirmed
    }
}

/// Confirmation state that is kept between commits.
#[derive(Default)]
pub(super) struct ConfirmationTracker(Mutex<ConfirmationState>);

#[derive(Default)]
struct ConfirmationState {
    /// The address that last confirmed a backup. It is queried first.
    witness: Option<String>,
    /// Time until which the short timeout applies, in elapsed milliseconds.
    short_timeout_until: u64,
    /// Whether the last accepted backup was confirmed. `None` before the first.
    was_confirmed: Option<bool>,
    /// A dispute that has not been reported yet.
    dispute: Option<String>,
    /// Whether a coordinator that lacked a backup also did not know this agent's session.
    lacks_session: bool,
}

impl ConfirmationTracker {
    fn lock(&self) -> MutexGuard<'_, ConfirmationState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the coordinator at `address` has the backup, and the cluster's epoch there. Uses
/// the keys service, because the catalog would list a bucket for each response.
async fn query_coordinator(
    client: &FleetClient,
    address: &str,
    cluster: &str,
    backup: &CommittedBackup,
) -> Result<(bool, u64), ApiError> {
    let head = v1::ExpectedHead {
        sequence: backup.sequence.get(),
        manifest_id: backup.manifest.clone(),
        epoch: backup.epoch.get(),
    };
    let request = v1::GetKeyStatusRequest { expected_head: Some(head), ..Default::default() };
    let status = client.call_one(address, |channel| async move {
        KeysClient::new(channel).get_key_status(request).await
    });
    let mut rows = status.await?.clusters.into_iter().filter_map(|keys| keys.cluster);
    let row = rows.find(|row| row.name == cluster);
    let row = row.ok_or_else(|| {
        ApiError::new(
            Code::ClusterNotFound,
            "cannot confirm the backup: the coordinator does not know this cluster",
        )
    })?;
    let sequence = backup.sequence.get();
    if row.head_sequence <= sequence {
        let has_backup = row.head_sequence == sequence && row.head_manifest == backup.manifest;
        return Ok((has_backup, row.epoch));
    }
    // Either another agent has made newer backups, or this agent was shown stale state.
    let request = v1::GetPointRequest {
        cluster_name: cluster.to_owned(),
        which: Some(v1::get_point_request::Which::Sequence(sequence)),
        stale: false,
    };
    let found = client.call_one(address, |channel| async move {
        CatalogClient::new(channel).get_point(request).await
    });
    match found.await {
        Ok(found) => {
            Ok((found.point.is_some_and(|it| it.manifest_id == backup.manifest), row.epoch))
        }
        Err(error) if error.code() == Code::PointNotFound => Ok((false, row.epoch)),
        Err(error) => Err(error),
    }
}

impl Engine {
    /// Checks with other coordinators that the backup acknowledged at `by` exists.
    ///
    /// On [`BackupError::Denied`], the client has switched to the coordinator that denied it.
    pub(super) async fn confirm(
        &self,
        backup: &CommittedBackup,
        by: &str,
    ) -> Result<(), BackupError> {
        let responses = self.collect_responses(backup, by).await;
        let verdict = evaluate_responses(&responses);
        let mut known = self.confirmations.lock();
        let others = || responses.iter().skip(1);
        if let Some(witness) =
            others().rfind(|response| response.has_backup && response.is_configured)
        {
            (known.witness, known.short_timeout_until) = (Some(witness.address.clone()), 0);
        }
        let sequence = backup.sequence;
        if let Some(against) =
            others().filter(|response| !response.has_backup).max_by_key(|w| w.is_configured)
        {
            let (by, against) = (by.to_owned(), against.address.clone());
            tracing::error!(event = "point_disputed", %sequence, by, against, ?verdict);
            let outcome = match verdict {
                ConfirmationVerdict::Denied => "the agent rejected the acknowledgment",
                ConfirmationVerdict::Confirmed | ConfirmationVerdict::Unconfirmed => {
                    "a third coordinator confirmed it"
                }
            };
            known.dispute = Some(format!(
                "the coordinator at {by} acknowledged backup {sequence}, but the coordinator at \
                 {against} did not have it; {outcome}"
            ));
            if verdict == ConfirmationVerdict::Denied {
                self.client.prefer(&against);
                return Err(BackupError::Denied { sequence, by, against });
            }
        }
        known.lacks_session = false;
        let is_confirmed = verdict == ConfirmationVerdict::Confirmed;
        let before = known.was_confirmed.replace(is_confirmed);
        match (before, is_confirmed) {
            (Some(false), true) => tracing::info!(event = "points_confirmed", %sequence),
            (None | Some(true), false) if self.can_confirm() => tracing::warn!(
                event = "points_unconfirmed",
                %sequence,
                by,
                "no second address in `coordinators` confirmed the backup; relying on one \
                 coordinator's acknowledgment"
            ),
            (None, false) => tracing::info!(
                event = "points_unconfirmed",
                "`coordinators` has only one address; backups cannot be confirmed with a second \
                 coordinator"
            ),
            _ => {}
        }
        Ok(())
    }

    /// Returns whether the config has a second address.
    fn can_confirm(&self) -> bool {
        let given = self.client.configured_addresses();
        given.iter().any(|address| *address != given[0])
    }

    /// Returns whether the last backup could have been confirmed but was not.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.confirmations.lock().was_confirmed == Some(false) && self.can_confirm()
    }

    /// Returns the acknowledgement and the other coordinators' responses. Stops once the backup is
    /// confirmed, all have responded, or the timeout expires.
    async fn collect_responses(
        &self,
        backup: &CommittedBackup,
        by: &str,
    ) -> Vec<ConfirmationResponse> {
        let (given, now) = (self.client.configured_addresses(), self.env.clock.elapsed_millis());
        let response = |address: String, has_backup| ConfirmationResponse {
            is_configured: given.contains(&address),
            address,
            has_backup,
        };
        let mut responses = vec![response(by.to_owned(), true)];
        let (witness, has_short_timeout) = {
            let known = self.confirmations.lock();
            (known.witness.clone(), now < known.short_timeout_until)
        };
        let mut unasked = VecDeque::new();
        for address in
            witness.into_iter().chain(given.clone()).chain(self.client.discovered_addresses())
        {
            if address != by && !unasked.contains(&address) {
                unasked.push_back(address);
            }
        }
        let has_long_timeout =
            !has_short_timeout && unasked.iter().any(|address| given.contains(address));
        let mut over = std::pin::pin!(tokio::time::sleep(if has_long_timeout {
            CONFIRM_TIMEOUT
        } else {
            SHORT_CONFIRM_TIMEOUT
        }));
        let mut asked = FuturesUnordered::new();
        while evaluate_responses(&responses) != ConfirmationVerdict::Confirmed {
            asked.extend(unasked.pop_front().map(|address| async move {
                (
                    query_coordinator(&self.client, &address, &self.config.cluster, backup).await,
                    address,
                )
            }));
            tokio::select! {
                biased;
                answer = asked.next() => match answer {
                    None => break,
                    Some((Ok((has_backup, epoch)), address)) => {
                        self.confirmations.lock().lacks_session |= !has_backup && epoch < self.status.epoch;
                        responses.push(response(address, has_backup));
                    }
                    Some((Err(error), address)) => tracing::debug!(address, %error, "cannot confirm the backup with this coordinator"),
                },
                () = &mut over => {
                    if has_long_timeout {
                        self.confirmations.lock().short_timeout_until = now + SHORT_TIMEOUT_PERIOD_MILLIS;
                    }
                    break;
                }
                () = tokio::time::sleep(HEDGE_DELAY), if !unasked.is_empty() => {}
            }
        }
        responses
    }

    /// Drops the session after a denied backup if the session may also have been fabricated.
    pub(super) fn drop_unconfirmed_session(&mut self) {
        if std::mem::take(&mut self.confirmations.lock().lacks_session) {
            self.session = None;
        }
    }

    /// Reports coordinators that contradicted each other. A failure is retried after the next
    /// backup.
    pub(super) async fn report_dispute(&self) {
        let Some(message) = self.confirmations.lock().dispute.clone() else { return };
        match self.findings().send(vec![raise(&BACKUP_DISPUTED, "", message)], Vec::new()).await {
            Ok(()) => self.confirmations.lock().dispute = None,
            Err(error) => tracing::warn!(%error, "cannot report a disputed backup"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ConfirmationVerdict::{Confirmed, Denied, Unconfirmed};
    use super::*;

    /// Uppercase letters are configured addresses. `y` has the backup, and `n` lacks it.
    #[test]
    fn second_opinion_prefers_configured_over_advertised_addresses() {
        for (responses, expected) in [
            ("Y", Unconfirmed),
            ("YY", Confirmed),
            ("YN", Denied),
            ("YNY", Confirmed),
            // A malicious coordinator may control all the addresses that it advertised.
            ("Yyy", Unconfirmed),
            ("YNyy", Denied),
            ("yY", Unconfirmed),
            ("yYN", Denied),
            ("yYY", Confirmed),
            ("Yn", Denied),
            ("Yny", Unconfirmed),
        ] {
            let response = |letter: char| ConfirmationResponse {
                address: String::new(),
                is_configured: letter.is_uppercase(),
                has_backup: letter.eq_ignore_ascii_case(&'y'),
            };
            assert_eq!(
                evaluate_responses(&responses.chars().map(response).collect::<Vec<_>>()),
                expected,
                "{responses}"
            );
        }
    }
}
