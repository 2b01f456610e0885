//! Lists, approves and cancels pending changes: destructive requests, such as deleting a cluster or
//! reducing retention, that need a second admin's approval and a delay. Also sets that delay.

use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto::v1::judge_points_request::Change;
use serde::Serialize;

use crate::datetime::format_millis;
use crate::fleet::erasure::KeyCopyView;
use crate::fleet::policies::RetentionScope;
use crate::fleet::policies::views::VerdictsView;
use crate::{Client, Error, Result};

/// A newly requested pending change.
#[derive(Debug, Serialize)]
pub struct ChangeRequestedView {
    pub act: u64,
    /// Copies that a cluster deletion cannot erase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<Vec<KeyCopyView>>,
}

/// A pending change.
#[derive(Debug, Serialize)]
pub struct PendingChangeView {
    pub act: u64,
    pub what: String,
    pub cluster: Option<String>,
    pub cluster_id: Option<String>,
    pub delay_ms: Option<u64>,
    pub requested_by: String,
    pub requested: String,
    pub approved_by: Option<String>,
    pub due: Option<String>,
}

impl From<&v1::WaitingAct> for PendingChangeView {
    fn from(change: &v1::WaitingAct) -> Self {
        let some = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        Self {
            act: change.act,
            what: change.what.clone(),
            cluster: some(&change.cluster),
            cluster_id: some(&hex::encode(&change.cluster_id)),
            delay_ms: (change.delay_ms > 0).then_some(change.delay_ms),
            requested_by: change.requested_by.clone(),
            requested: format_millis(change.requested_ms),
            approved_by: some(&change.approved_by),
            due: (change.due_ms > 0).then(|| format_millis(change.due_ms)),
        }
    }
}

/// The pending changes and the delay.
#[derive(Debug, Serialize)]
pub struct PendingChangesView {
    pub delay_ms: u64,
    pub floor: bool,
    pub frozen: bool,
    pub acts: Vec<PendingChangeView>,
}

/// The approval or cancellation of a pending change.
#[derive(Debug, Serialize)]
pub struct ChangeDecisionView {
    pub act: u64,
    pub approved: bool,
    pub due: Option<String>,
    /// The effect on retention, for a change that reduces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<VerdictsView>,
}

async fn list_pending(client: &Client, stale: bool) -> Result<v1::ListWaitingActsResponse> {
    rpc!(
        client,
        "listing pending changes",
        ActsClient::list_waiting_acts,
        v1::ListWaitingActsRequest { stale }
    )
    .await
}

/// Returns whether this kind of pending change reduces retention.
pub fn reduces_retention(what: &str) -> bool {
    matches!(what, "apply-policy" | "label-cluster")
}

/// The result of changing the delay.
#[derive(Debug)]
pub enum DelayChange {
    /// The delay is in effect. `floor` is whether delays under one day are forbidden.
    Applied { floor: bool },
    /// The delay is shorter, so it needs approval.
    Requested(ChangeRequestedView),
}

impl Client {
    /// Evaluates which backups are kept and pruned once the pending change `change_id` takes effect.
    #[proto::boxed]
    pub async fn preview_change(
        &self,
        change_id: u64,
        scope: &RetentionScope,
    ) -> Result<VerdictsView> {
        self.evaluate_retention(Some(Change::Act(change_id)), scope, false).await
    }

    /// Requests the deletion of a cluster, or a shorter delay.
    pub(crate) async fn request_change(
        &self,
        delete_cluster: &str,
        shorten_delay_ms: u64,
        copies: Option<Vec<KeyCopyView>>,
    ) -> Result<ChangeRequestedView> {
        let request = v1::RequestActRequest {
            write_id: Some(self.next_write_id()),
            delete_cluster: delete_cluster.to_owned(),
            shorten_delay_ms,
        };
        let answer = rpc!(self, "requesting the change", ActsClient::request_act, request).await?;
        Ok(ChangeRequestedView { act: answer.act, copies })
    }

    /// Lists the pending changes.
    #[proto::boxed]
    pub async fn pending_changes(&self, stale: bool) -> Result<PendingChangesView> {
        let listed = list_pending(self, stale).await?;
        Ok(PendingChangesView {
            delay_ms: listed.delay_ms,
            floor: listed.floor,
            frozen: listed.frozen,
            acts: listed.acts.iter().map(PendingChangeView::from).collect(),
        })
    }

    /// Approves or cancels a pending change.
    #[proto::boxed]
    pub async fn decide_change(&self, change_id: u64, approve: bool) -> Result<ChangeDecisionView> {
        let changes = if approve { list_pending(self, false).await?.acts } else { Vec::new() };
        let change = Some(Change::Act(change_id));
        let diff = match changes
            .iter()
            .any(|row| row.act == change_id && reduces_retention(&row.what))
        {
            true => Some(self.evaluate_retention(change, &RetentionScope::default(), false).await?),
            false => None,
        };
        let request =
            v1::DecideActRequest { write_id: Some(self.next_write_id()), act: change_id, approve };
        let answer = rpc!(self, "recording the decision", ActsClient::decide_act, request).await?;
        let due = (answer.due_ms > 0).then(|| format_millis(answer.due_ms));
        Ok(ChangeDecisionView { act: change_id, approved: approve, due, diff })
    }

    /// Sets the delay before approved changes take effect. `floor` permanently forbids delays under
    /// one day.
    #[proto::boxed]
    pub async fn set_change_delay(&self, delay_ms: u64, floor: bool) -> Result<DelayChange> {
        let now = list_pending(self, false).await?;
        if delay_ms < now.delay_ms {
            if floor && !now.floor {
                return Err(Error::usage(
                    "cannot shorten the delay for pending changes and set its permanent minimum \
                     (--floor) in one command",
                )
                .with_flags()
                .with_remedy(
                    "set --floor with the current delay first, then request the shorter delay",
                ));
            }
            return self.request_change("", delay_ms, None).await.map(DelayChange::Requested);
        }
        let request =
            v1::SetActDelayRequest { write_id: Some(self.next_write_id()), delay_ms, floor };
        rpc!(self, "setting the delay", ActsClient::set_act_delay, request).await?;
        Ok(DelayChange::Applied { floor: floor || now.floor })
    }
}
