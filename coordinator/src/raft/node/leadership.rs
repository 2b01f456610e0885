//! Proves that one leader held leadership throughout an operation (invariant S1): a quorum confirms
//! it beforehand, and afterward it commits an entry that only it could have appended.

use coordinator_core::{Outcome, Request, codec};
use openraft::ReadPolicy;
use openraft::alias::CommittedLeaderIdOf;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use proto::ApiError;
use proto_types::{Code, LogIndex};
use storage::raft::types::{Command as CommandBytes, TypeConfig as C};

use super::RaftNode;
use crate::raft::errors::{internal, not_leader, stopped};
use crate::state::applied::AppliedStateView;

/// A leader and its term, confirmed by a quorum.
pub(crate) struct ConfirmedLeadership {
    id: CommittedLeaderIdOf<C>,
    pub(crate) term: u64,
    /// The log index known to be committed at the time of the confirmation.
    pub(crate) confirmed: LogIndex,
}

impl RaftNode {
    /// Confirms that this node is the leader, and returns a state at or after the confirmed index.
    pub(crate) async fn confirm_leadership(
        &self,
    ) -> Result<(ConfirmedLeadership, AppliedStateView), ApiError> {
        // Read the term before the confirmation, so that only this term can be confirmed.
        let leader = self.raft.as_leader().map_err(|_| not_leader(self.this))?;
        let id = leader.to_committed_leader_id();
        let term = leader.leader_id().term;
        let confirmed = match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => LogIndex::new(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                return Err(not_leader(self.this));
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                return Err(ApiError::new(
                    Code::Unavailable,
                    "the leader cannot reach a quorum; try again",
                ));
            }
            Err(RaftError::Fatal(error)) => return Err(stopped(&error.to_string())),
        };
        let view = self.applied(confirmed).await?;
        Ok((ConfirmedLeadership { id, term, confirmed }, view))
    }

    /// Commits an entry that only this leader in this term could have appended. Fails if leadership
    /// has changed since the confirmation.
    pub(crate) async fn commit_as_leader(
        &self,
        leadership: &ConfirmedLeadership,
        request: Request,
    ) -> Result<(Outcome, LogIndex), ApiError> {
        let deposed = || {
            ApiError::new(
                Code::Unavailable,
                format!("coordinator {} lost leadership during the request; try again", self.this),
            )
        };
        let (_, bytes) = self.entry(request).await?;
        let command = CommandBytes::new(bytes);
        let (responder, written) = ProgressResponder::<C, ClientWriteResult<C>>::complete_only();
        self.raft
            .write(command)
            .responder(responder)
            .with_leader(leadership.id)
            .await
            .map_err(|error| stopped(&error.to_string()))?;
        let max_wait = self.timing.leader_timeout();
        let written = tokio::time::timeout(max_wait, written).await.map_err(|_| deposed())?;
        match written.map_err(|_| deposed())? {
            Ok(written) if written.log_id.committed_leader_id() == &leadership.id => {
                let outcome = codec::decode_outcome(written.data.bytes())
                    .map_err(|error| internal(&error.to_string()))?;
                Ok((outcome, LogIndex::new(written.log_id.index())))
            }
            Ok(_) | Err(ClientWriteError::ForwardToLeader(_)) | Err(_) => Err(deposed()),
        }
    }
}
