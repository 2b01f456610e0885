//! Manages the coordinators: Raft membership, join tokens and scrubbing.

use std::time::Duration;

use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::{Code, FleetId, LogTime};
use serde::Serialize;

use crate::access::tokens::issuer::require_same_root;
use crate::access::tokens::join::JoinToken;
use crate::fleet::status::StatusView;
use crate::{Client, Error, ProgressUnit, Result, datetime};

/// The result of scrubbing one coordinator.
#[derive(Debug, Serialize)]
pub struct ScrubView {
    pub node_id: u64,
    pub checked: u64,
    pub damaged: u64,
    pub missing: u64,
    pub repaired: u64,
    pub unrepaired: Vec<String>,
}

/// Returns the feature level to which the fleet rises once a coordinator is removed, if it does.
fn level_without(status: &v1::GetStatusResponse, removed: u64) -> Option<u32> {
    let others = status.nodes.iter().filter(|node| node.node_id != removed);
    others.map(|node| node.level_max).min().filter(|level| *level > status.level)
}

/// Resolves a coordinator's name or ID to its node ID and name.
fn resolve_node(status: &v1::GetStatusResponse, wanted: &str) -> Result<(u64, String)> {
    let mut matching = status
        .nodes
        .iter()
        .filter(|node| node.name == wanted || node.node_id.to_string() == wanted)
        .map(|node| (node.node_id, node.name.clone()));
    let found = matching.next();
    if matching.next().is_some() {
        return Err(Error::usage(format!(
            "{wanted:?} is ambiguous: it is the ID of one coordinator and the name of another"
        ))
        .with_remedy("pass the ID of the coordinator with that name"));
    }
    drop(matching);
    found.ok_or_else(|| {
        let names: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
        Error::usage(format!("coordinator {wanted:?} not found"))
            .with_remedy(format!("the coordinators are {}", names.join(", ")))
    })
}

/// Time that the leader has to propagate a new address.
const MOVE_SECONDS: u64 = 30;

/// Interval between status checks during a membership change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A coordinator's new address.
#[derive(Debug, Serialize)]
pub struct MovedView {
    pub node_id: u64,
    pub name: String,
    pub address: String,
}

/// A newly registered coordinator.
#[derive(Debug, Serialize)]
pub struct NodeAddedView {
    pub node_id: u64,
    pub name: String,
    pub address: String,
}

/// The result of a promotion or removal.
#[derive(Debug, Serialize)]
pub struct MembershipChangeResultView {
    pub node_id: u64,
    pub name: String,
    /// `promoted` or `removed`.
    pub change: &'static str,
    /// Whether the change has finished, and not only started.
    pub done: bool,
}

/// A newly issued join token.
#[derive(Debug, Serialize)]
pub struct JoinTokenView {
    pub token: String,
    pub name: String,
    pub address: String,
    pub expires: String,
    pub expires_ms: u64,
}

impl Client {
    /// Returns the ID of the coordinator with this name or ID, or the IDs of all coordinators.
    #[proto::boxed]
    pub async fn select_nodes(&self, wanted: Option<&str>) -> Result<Vec<u64>> {
        let status = self.node_status(false).await?;
        match wanted {
            Some(wanted) => resolve_node(&status, wanted).map(|(node_id, _)| vec![node_id]),
            None => Ok(status.nodes.iter().map(|node| node.node_id).collect()),
        }
    }

    /// Verifies and repairs every bundle that a coordinator stores.
    #[proto::boxed]
    pub async fn scrub_node(&self, node_id: u64) -> Result<ScrubView> {
        let mut stream = rpc!(
            self,
            "starting the scrub",
            FleetClient::scrub_node,
            v1::ScrubNodeRequest { node_id, ..Default::default() }
        )
        .await?;
        let bar = self.observer().start_progress(ProgressUnit::Items);
        let phase = format!("node {node_id}");
        bar.update(&phase, 0, 0);
        let mut last = None;
        while let Some(progress) = stream.message().await.map_err(proto::ApiError::from)? {
            bar.update(&phase, progress.checked, progress.total);
            last = Some(progress);
        }
        bar.finish();
        match last {
            Some(last) if last.done => Ok(ScrubView {
                node_id,
                checked: last.checked,
                damaged: last.damaged,
                missing: last.missing,
                repaired: last.repaired,
                unrepaired: last.unrepaired_ids.iter().map(hex::encode).collect(),
            }),
            _ => Err(Error::new(
                Code::Unavailable,
                format!(
                    "coordinator {node_id} stopped reporting progress before the scrub finished"
                ),
            )
            .with_remedy("check `strongroom status`, then run the scrub again")),
        }
    }

    /// Returns the brief status, and caches the coordinators' addresses.
    async fn node_status(&self, stale: bool) -> Result<v1::GetStatusResponse> {
        let status = self.brief_status(stale).await?;
        self.remember_coordinators(&status).await;
        Ok(status)
    }

    /// Returns the status of the coordinators. Clusters and findings may be omitted.
    #[proto::boxed]
    pub async fn list_nodes(&self, stale: bool) -> Result<StatusView> {
        Ok(StatusView::from(&self.node_status(stale).await?))
    }

    /// Registers a coordinator that is configured manually.
    #[proto::boxed]
    pub async fn add_node(&self, name: &str, address: &str) -> Result<NodeAddedView> {
        let request = v1::AddNodeRequest {
            write_id: Some(self.next_write_id()),
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let answer = rpc!(self, "adding the coordinator", FleetClient::add_node, request).await?;
        Ok(NodeAddedView {
            node_id: answer.node_id,
            name: name.to_owned(),
            address: address.to_owned(),
        })
    }

    /// Promotes a coordinator to a voter, and waits up to `wait_seconds` for the change to finish.
    #[proto::boxed]
    pub async fn promote_node(
        &self,
        node: &str,
        wait_seconds: u64,
    ) -> Result<MembershipChangeResultView> {
        let (node_id, name) = resolve_node(&self.node_status(false).await?, node)?;
        let request = v1::PromoteNodeRequest {
            write_id: Some(self.next_write_id()),
            node_id,
            ..Default::default()
        };
        rpc!(self, "promoting the coordinator", FleetClient::promote_node, request).await?;
        let done = self
            .wait_for_change(wait_seconds, |status| {
                status.nodes.iter().any(|node| node.node_id == node_id && node.voter)
            })
            .await?;
        Ok(MembershipChangeResultView { node_id, name, change: "promoted", done })
    }

    /// Removes a coordinator, and waits up to `wait_seconds` for the change to finish.
    #[proto::boxed]
    pub async fn remove_node(
        &self,
        node: &str,
        wait_seconds: u64,
    ) -> Result<MembershipChangeResultView> {
        let status = self.node_status(false).await?;
        let (node_id, name) = resolve_node(&status, node)?;
        if let Some(level) = level_without(&status, node_id) {
            self.observer().warn(&format!(
                "without this coordinator, the feature level rises from {} to {level}. After that, \
                 you cannot roll back the others or add an older one",
                status.level
            ));
        }
        let request = v1::RemoveNodeRequest {
            write_id: Some(self.next_write_id()),
            node_id,
            ..Default::default()
        };
        rpc!(self, "removing the coordinator", FleetClient::remove_node, request).await?;
        let done = self
            .wait_for_change(wait_seconds, |status| {
                status.nodes.iter().all(|node| node.node_id != node_id)
            })
            .await?;
        Ok(MembershipChangeResultView { node_id, name, change: "removed", done })
    }

    /// Waits for the membership change to finish. Returns `false` on a timeout.
    async fn wait_for_change(
        &self,
        wait_seconds: u64,
        is_made: impl Fn(&v1::GetStatusResponse) -> bool,
    ) -> Result<bool> {
        let clock = &self.env().clock;
        let deadline = clock.elapsed_millis().saturating_add(wait_seconds.saturating_mul(1000));
        loop {
            match self.node_status(false).await {
                Ok(status) if status.change.is_none() && is_made(&status) => return Ok(true),
                Ok(_) => {}
                // The change is recorded and resumes when a quorum is available again.
                Err(error)
                    if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) => {}
                Err(error) => return Err(error),
            }
            if clock.elapsed_millis() >= deadline {
                return Ok(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Cancels the membership change in progress. Returns `false` if it had already finished.
    #[proto::boxed]
    pub async fn abandon_membership_change(&self) -> Result<bool> {
        let request = v1::AbandonChangeRequest { write_id: Some(self.next_write_id()) };
        let answer =
            rpc!(self, "canceling the membership change", FleetClient::abandon_change, request)
                .await?;
        Ok(!answer.done)
    }

    /// Changes a coordinator's address, and waits until the change takes effect.
    #[proto::boxed]
    pub async fn move_node(&self, node: &str, address: &str) -> Result<MovedView> {
        let (node_id, name) = resolve_node(&self.node_status(false).await?, node)?;
        let request = v1::MoveNodeRequest {
            write_id: Some(self.next_write_id()),
            node_id,
            address: address.to_owned(),
            ..Default::default()
        };
        rpc!(self, "moving the coordinator", FleetClient::move_node, request).await?;
        let known = self
            .wait_for_change(MOVE_SECONDS, |status| {
                status.nodes.iter().any(|node| node.node_id == node_id && node.address == address)
            })
            .await?;
        if !known {
            return Err(Error::new(
                Code::DeadlineExceeded,
                format!(
                    "the new address of coordinator {name} is recorded, but has not reached \
                     all coordinators yet"
                ),
            )
            .with_remedy(
                "the change continues in the background; check it with `strongroom node list`",
            ));
        }
        Ok(MovedView { node_id, name, address: address.to_owned() })
    }

    /// Transfers leadership to a coordinator, and returns its ID and name.
    #[proto::boxed]
    pub async fn transfer_leader(&self, node: &str) -> Result<(u64, String)> {
        let (node_id, name) = resolve_node(&self.node_status(false).await?, node)?;
        let request = v1::TransferLeaderRequest { node_id, ..Default::default() };
        rpc!(self, "transferring leadership", FleetClient::transfer_leader, request).await?;
        Ok((node_id, name))
    }

    /// Issues a one-time token with which a coordinator joins the fleet.
    #[proto::boxed]
    pub async fn create_join_token(
        &self,
        name: &str,
        address: &str,
        ttl_seconds: u64,
    ) -> Result<JoinTokenView> {
        let root = self.root_pin().await?;
        let status = self.node_status(false).await?;
        let fleet = FleetId::from_slice(&status.fleet_id)
            .map_err(|_| Error::new(Code::Internal, "the coordinator's status has no fleet ID"))?;
        // List voters first, because learners are more likely to be removed.
        let (voters, learners): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.voter);
        let addresses = voters.into_iter().chain(learners).map(|node| node.address.clone());
        let token = JoinToken::generate(fleet, root, addresses, &*self.env().random)?;
        let request = v1::CreateJoinTokenRequest {
            write_id: Some(self.next_write_id()),
            token_hash: token.hash().to_vec().into(),
            name: name.to_owned(),
            address: address.to_owned(),
            ttl_ms: ttl_seconds.saturating_mul(1000),
        };
        let answer =
            rpc!(self, "creating the token", FleetClient::create_join_token, request).await?;
        require_same_root(&answer.root_sha256, &root)?;
        Ok(JoinTokenView {
            token: token.to_text().to_string(),
            name: name.to_owned(),
            address: address.to_owned(),
            expires: datetime::rfc3339(LogTime::from_millis(answer.expires_ms)),
            expires_ms: answer.expires_ms,
        })
    }
}
