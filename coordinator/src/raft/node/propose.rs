//! The write path: checks the feature level of a request, adds its sender and log time, and commits
//! it.

use bytes::Bytes;
use coordinator_core::{Actor, AuditSender, Command, Outcome, Request, codec};
use futures::future::BoxFuture;
use proto::{ApiError, v1};
use proto_types::{Code, Level, LogIndex, LogTime, SessionId};
use storage::raft::types::Command as CommandBytes;

use super::RaftNode;
use super::forwarding::LeaderTarget;
use crate::peers::heartbeat::levels::LevelBlocker;
use crate::raft::errors::{internal, stopped};
use crate::telemetry;

/// Maximum size of a log entry, except for those with grants, key packages or verdicts.
const ENTRY_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a log entry with the verdicts of many clusters.
const VERDICTS_ENTRY_BYTES_MAX: usize = 1 << 20;

/// Builds a state machine request for a client session or, without one, for the coordinators
/// themselves.
pub(crate) const fn core_request(session: Option<(SessionId, u64)>, command: Command) -> Request {
    Request { session, digest: 0, time: LogTime::ZERO, sender: None, command }
}

impl RaftNode {
    /// Commits and applies a request, forwarding it to the leader if necessary, and returns its
    /// outcome and index.
    ///
    /// The request is retried across leader changes. This is safe because it either carries a
    /// session and request number or is idempotent.
    pub(crate) fn propose(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<(Outcome, LogIndex), ApiError>> {
        Box::pin(self.propose_unboxed(request))
    }

    async fn propose_unboxed(&self, request: Request) -> Result<(Outcome, LogIndex), ApiError> {
        let stopping = self.stopping.read().await;
        if *stopping {
            return Err(ApiError::new(
                Code::Unavailable,
                format!("coordinator {} is shutting down; use another coordinator", self.this),
            ));
        }
        self.require_known(request.command.level())?;
        let sender = request.sender.as_ref().map(codec::encode_sender).unwrap_or_default();
        let sender = Bytes::from(sender);
        let plain = Request { sender: None, ..request.clone() };
        let bytes = Bytes::from(codec::encode_request(&plain));
        let request = &request;
        let (outcome, index) = self
            .through_leader("write", Code::DeadlineExceeded, |leader| {
                let (bytes, sender) = (bytes.clone(), sender.clone());
                async move {
                    match leader {
                        LeaderTarget::This => self.propose_here(request.clone()).await,
                        LeaderTarget::Peer(mut peer) => {
                            let call = v1::ProposeRequest { request: bytes, sender };
                            let reply = peer.propose(call).await?.into_inner();
                            let outcome = codec::decode_outcome(&reply.outcome)
                                .map_err(|error| internal(&error.to_string()))?;
                            Ok((outcome, LogIndex::new(reply.log_index)))
                        }
                    }
                }
            })
            .await?;
        // Wait for the local apply, so that the caller can read its own write.
        self.applied(index).await?;
        Ok((outcome, index))
    }

    /// Waits until the writes that came through this node are answered, and then rejects new ones.
    /// The node must keep receiving entries in the meantime.
    pub(crate) async fn drain_writes(&self) {
        let limit = self.timing.leader_timeout() * 2;
        match tokio::time::timeout(limit, self.stopping.write()).await {
            Ok(mut stopping) => *stopping = true,
            Err(_) => tracing::info!("writes through this coordinator are still pending"),
        }
    }

    /// Stamps the request with the log time and commits it. Fails on any node but the leader.
    pub(crate) fn propose_here(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<(Outcome, LogIndex), ApiError>> {
        Box::pin(self.propose_here_unboxed(request))
    }

    async fn propose_here_unboxed(
        &self,
        request: Request,
    ) -> Result<(Outcome, LogIndex), ApiError> {
        let name = request.command.name();
        let confirms = matches!(request.command, Command::ConfirmTime(_));
        let _confirming = match confirms {
            true => Some(self.peer_heartbeat.confirming.lock().await),
            false => None,
        };
        let not_proposed = |error: ApiError| {
            telemetry::not_proposed(name, &error);
            error
        };
        let taking = self.deletion_permit(&request.command).map_err(not_proposed)?;
        if matches!(&request.command, Command::CommitBackup(backup) if backup.inline_bytes() > 0) {
            self.peer_heartbeat.require_disk_space_on_all().map_err(not_proposed)?;
        }
        let (time, bytes) = self.entry(request).await.map_err(not_proposed)?;
        let command = CommandBytes::new(bytes);
        let limit = self.timing.leader_timeout();
        let written = tokio::time::timeout(limit, self.writes.write(command, taking))
            .await
            .map_err(|_| {
                ApiError::new(
                    Code::DeadlineExceeded,
                    "timed out waiting for the write to commit; it may still be committed",
                )
            })??;
        let outcome = codec::decode_outcome(written.response.bytes())
            .map_err(|error| internal(&error.to_string()))?;
        telemetry::proposal(name, &outcome);
        let index = LogIndex::new(written.log_id.index());
        if confirms && matches!(outcome, Outcome::TimeConfirmed { was_frozen: true, .. }) {
            self.peer_heartbeat.set_confirmed_time(time, index);
        }
        Ok((outcome, index))
    }

    /// Encodes a log entry stamped with the log time. Fails if the fleet's feature level does not
    /// support the command. Below [`Level::RUNNING`], only raising the level is supported.
    pub(crate) async fn entry(&self, mut request: Request) -> Result<(LogTime, Vec<u8>), ApiError> {
        if request.command.requires_active_level() {
            if self.local().state.level() < Level::RUNNING {
                return Err(ApiError::new(
                    Code::Unavailable,
                    format!(
                        "the leader accepts no writes below feature level {}; try again, or read \
                         the log of coordinator {}",
                        Level::RUNNING,
                        self.this
                    ),
                ));
            }
            self.require_level(request.command.level()).await?;
        }
        // A request without a sender comes from the coordinator itself.
        let this = || AuditSender {
            actor: Actor::Coordinator(self.this),
            certificate: None,
            via: self.this,
        };
        request.sender = Some(request.sender.take().unwrap_or_else(this));
        request.time = self.timestamp(&request.command).await?;
        Ok((request.time, encode_checked_entry(&request)?))
    }

    /// Rejects a command above the highest feature level that this node supports.
    fn require_known(&self, needed: Level) -> Result<(), ApiError> {
        let max = self.peer_heartbeat.levels().max;
        if needed <= max {
            return Ok(());
        }
        Err(ApiError::new(
            Code::UnsupportedVersion,
            format!(
                "coordinator {} is too old for this operation; upgrade it. If its config limits \
                 the feature level with upgrade.level_max, remove that setting. It supports \
                 feature levels up to {max}, but feature level {needed} is required",
                self.this
            ),
        ))
    }

    /// Waits briefly for a feature level that every member supports.
    async fn require_level(&self, needed: Level) -> Result<(), ApiError> {
        let mut published = self.published.clone();
        let active = published.borrow().state.level();
        if needed <= active {
            return Ok(());
        }
        self.require_known(needed)?;
        let held_back = || {
            let members = self.membership().members.into_keys().collect();
            self.peer_heartbeat.supported(&members, needed).err()
        };
        if let Some(older @ LevelBlocker::Older { .. }) = held_back() {
            return Err(older.refusal(needed, active));
        }
        let raised = published.wait_for(|view| view.state.level() >= needed);
        // The node that forwarded the write waits at most twice this long.
        match tokio::time::timeout(self.timing.leader_timeout() / 2, raised).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(stopped("the state machine has stopped")),
            Err(_) => Err(match held_back() {
                Some(held_back) => held_back.refusal(needed, active),
                None => ApiError::new(
                    Code::Unavailable,
                    format!(
                        "the coordinators are still enabling the features that this operation \
                         needs (feature level {needed}); try again"
                    ),
                ),
            }),
        }
    }
}

/// Encodes a log entry, rejecting a request that is too large or does not decode again. Entries are
/// permanent and replicated, so an unreadable one would stop every node.
fn encode_checked_entry(request: &Request) -> Result<Vec<u8>, ApiError> {
    let bytes = codec::encode_request(request);
    let max = match request.command {
        Command::AppendAccessEntry(_) | Command::PublishReadKeys(_) | Command::ShareReadKeys(_) => {
            coordinator_core::limits::ACCESS_COMMAND_BYTES_MAX
        }
        Command::SetReceivers(_) | Command::RecordVerdicts(_) => VERDICTS_ENTRY_BYTES_MAX,
        _ => ENTRY_BYTES_MAX,
    };
    if bytes.len() > max {
        return Err(ApiError::new(
            Code::TooLarge,
            format!(
                "the request has {} bytes, but a log entry is limited to {max}; send a smaller \
                 request",
                bytes.len()
            ),
        ));
    }
    match codec::decode_request(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(ApiError::new(
            Code::InvalidArgument,
            format!("cannot write the request to the log: {error}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::{Command, FindingKey, FindingScope, RaiseFinding};
    use proto_types::{LogTime, Severity};

    use super::*;

    fn finding(text: String) -> Request {
        let key = FindingKey {
            scope: FindingScope::Fleet,
            kind: "k".into(),
            subject: "s".into(),
            loss: 0,
        };
        let command = Command::RaiseFinding(RaiseFinding {
            key,
            severity: Severity::Info,
            message: text,
            remedy: String::new(),
            held: Vec::new(),
            loss: None,
        });
        Request { session: None, digest: 0, time: LogTime::ZERO, sender: None, command }
    }

    #[test]
    fn a_request_over_the_entry_limit_is_rejected() {
        assert!(encode_checked_entry(&finding("x".repeat(1024))).is_ok());
        let error = encode_checked_entry(&finding("x".repeat(3 << 20))).unwrap_err();
        assert_eq!(error.code(), Code::TooLarge);
    }

    #[test]
    fn verdicts_of_many_clusters_fit_into_an_entry() {
        use coordinator_core::{ObservedVerdict, RecordVerdicts, SetReceivers, limits};

        let cluster = proto_types::ClusterId::from_bytes([7; 16]);
        let verdict = ObservedVerdict {
            reasons: vec![u64::MAX; limits::VERDICT_REASONS_MAX],
            cluster,
            reason: "x".repeat(limits::FINDING_KIND_BYTES_MAX),
            message: "x".repeat(limits::FINDING_TEXT_BYTES_MAX),
            remedy: "x".repeat(limits::FINDING_TEXT_BYTES_MAX),
        };
        let verdicts = vec![verdict; limits::VERDICTS_PER_COMMAND_MAX];
        let (names, unprotected) = (vec!["a".to_owned()], vec![cluster; 10_000]);
        for command in [
            Command::RecordVerdicts(RecordVerdicts { verdicts }),
            Command::SetReceivers(SetReceivers { names, unprotected }),
        ] {
            super::encode_checked_entry(&super::core_request(None, command)).unwrap();
        }
    }
}
