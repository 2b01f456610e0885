//! The leader's heartbeat loop: polls every member, records the responses in `PeerHeartbeat`, and
//! acts on the decisions of the submodules.
//!
//! Every action is a log entry or a leadership transfer. A new leader starts with fresh tracking
//! state.

mod debounce;
mod findings;
mod slow_disk;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_core::finding_kinds::{
    CLOCK_BEHIND, CLOCK_SKEWED, COORDINATOR_SILENT, DISK_SET_BACK, DISK_SLOW,
};
use coordinator_core::{Command, FindingHandle, FreezeTime, RaiseFinding, RaiseLevel, TimeFreeze};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{Code, Level, NodeId};
use storage::raft::log_marks::AcknowledgedMark;

use crate::initialization::has_running_level;
use crate::peers::Peers;
use crate::peers::external_addresses::ExternalAddresses;
use crate::peers::heartbeat::levels::{LowLevelStep, low_level_step};
use crate::peers::heartbeat::log_clock::{self, ClockRoundResult, LogTimeEstimate};
use crate::peers::heartbeat::{PeerHeartbeatResponse, RESPONSE_MAX_AGE_MS};
use crate::raft::{RaftNode, core_request};
use crate::state::applied::AppliedStateView;
use crate::telemetry;
use coordinator_config::{FindingsConfig, Member};
use debounce::NodeConditionDebouncer;
use findings::{behind, rolled_back, silent, skewed, slow};
use slow_disk::VoterDiskStats;
use unreachable::{ReachabilityEvent, UnreachablePeers};

/// Interval between rounds.
const HEARTBEAT_INTERVAL_MS: u64 = 1000;
/// Interval between leadership checks, kept short so that a new leader's first round starts
/// promptly.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a member's response. The next round asks again.
const DEADLINE: Duration = Duration::from_millis(800);

/// How long a member must be silent before the level rises to [`Level::RUNNING`] without it. That
/// locks out an older release, which may only be restarting.
const RESTART_MS_MAX: u64 = 30_000;

/// Offset from log time at which a clock counts as skewed.
const SKEW_MS: u64 = 10_000;
/// How long a clock must be skewed before the finding is raised, and correct before it is cleared.
const SKEW_DEBOUNCE_MS: u64 = 10_000;

/// Sends peer heartbeats whenever this node is the leader, until the future is dropped.
pub(crate) async fn run_heartbeats(
    env: &Env,
    raft: &RaftNode,
    peers: &Peers,
    external_addresses: &ExternalAddresses,
    findings: FindingsConfig,
) {
    let mut caller = PeerHeartbeatLoop {
        env,
        raft,
        peers,
        external_addresses,
        silent_after_ms: findings.coordinator_silent_after_seconds.saturating_mul(1000),
        away: UnreachablePeers::default(),
        skewed: NodeConditionDebouncer::default(),
        slow: NodeConditionDebouncer::default(),
        moved_ms: None,
    };
    let mut last_ms = None;
    let mut was_leader = false;
    loop {
        let now_ms = env.clock.elapsed_millis();
        let status = raft.status();
        if status.is_leader {
            let is_due =
                last_ms.is_none_or(|last| now_ms >= HEARTBEAT_INTERVAL_MS.saturating_add(last));
            // A state without the latest entries may not show that log time was frozen or reset.
            if !was_leader && caller.catch_up().await.is_err() {
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
                continue;
            }
            if is_due || !was_leader {
                last_ms = Some(now_ms);
                caller.round(!was_leader).await;
            }
        } else if was_leader {
            telemetry::reset_leader_metrics(raft.membership().members.keys().copied());
        }
        was_leader = status.is_leader;
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
    }
}

struct PeerHeartbeatLoop<'a> {
    env: &'a Env,
    raft: &'a RaftNode,
    peers: &'a Peers,
    external_addresses: &'a ExternalAddresses,
    /// Time after which an unresponsive node causes a finding. 0 disables the finding.
    silent_after_ms: u64,
    away: UnreachablePeers,
    skewed: NodeConditionDebouncer,
    slow: NodeConditionDebouncer,
    /// When this node last transferred leadership because of its slow disk.
    moved_ms: Option<u64>,
}

impl PeerHeartbeatLoop<'_> {
    /// Waits until this new leader has applied everything committed before its election.
    async fn catch_up(&self) -> Result<(), ApiError> {
        // A leader that is deposed in the meantime may never get a response.
        let asked = tokio::time::timeout(self.raft.leader_timeout(), self.raft.read_index()).await;
        let late = |_| {
            ApiError::new(
                Code::Unavailable,
                "timed out waiting for a quorum to confirm this leader",
            )
        };
        self.raft.applied(asked.map_err(late)??).await.map(drop)
    }

    async fn round(&mut self, is_first: bool) {
        if is_first {
            self.away = UnreachablePeers::default();
            self.skewed = NodeConditionDebouncer::default();
            self.slow = NodeConditionDebouncer::default();
        }
        let known = self.raft.membership().members;
        let members: BTreeSet<NodeId> = known.keys().copied().collect();
        // Read the marks before polling, so that none comes from a later start than the one that
        // responds.
        let before = |node: &NodeId| {
            (*node, self.raft.peer_heartbeat().marks().of(*node), self.raft.acknowledged_by(*node))
        };
        let before: Vec<_> = members.iter().map(before).collect();
        let silent = self.poll_members(&members).await;
        self.log_reachability(&known, &silent);
        let view = self.raft.local();
        let peer_heartbeat = self.raft.peer_heartbeat();
        let verdict = peer_heartbeat.evaluate_clocks(&self.raft.membership().voters, &view);
        peer_heartbeat.complete_round();
        telemetry::leader_metrics(&self.raft.leader_stats(), &self.clock_offsets());
        if let Err(error) = self.raise_level(&view, &members, &silent).await {
            tracing::debug!(%error, "cannot raise the feature level; will retry");
        }
        if !has_running_level(&self.raft.local().state) {
            return;
        }
        // Each step may fail if leadership is lost. The next leader then performs it.
        for result in [
            self.check_rollbacks(&view, &before, &silent).await,
            self.check_log_time(&view, verdict).await,
            self.update_jump().await,
            self.check_clock_skew(&view).await,
            self.check_slow_disks(&view).await,
            self.check_unreachable(&view, &known).await,
        ] {
            if let Err(error) = result {
                tracing::debug!(%error, "cannot act on all heartbeat results; will retry");
            }
        }
    }

    /// Polls all members. Returns those that did not respond, with the reason.
    async fn poll_members(&self, members: &BTreeSet<NodeId>) -> BTreeMap<NodeId, String> {
        let peer_heartbeat = self.raft.peer_heartbeat();
        let known = peer_heartbeat.estimated_log_time();
        let request = v1::GetNodeStatusRequest {
            log_time_ms: known.map_or(0, |known| known.time.as_millis()),
            log_time_as_of_index: known.map_or(0, |known| known.as_of.get()),
            brief: true,
            external_addresses: self
                .external_addresses
                .to_messages(&self.raft.membership().members),
            acknowledged: peer_heartbeat.marks().to_messages(members.iter().copied()),
        };
        let others = members.iter().filter(|node| **node != self.raft.this());
        let asked = others.filter_map(|node| Some((*node, self.peers.get(*node)?))).map(
            async |(node, mut peer)| {
                let answer =
                    tokio::time::timeout(DEADLINE, peer.get_node_status(request.clone())).await;
                let at_ms = self.env.clock.elapsed_millis();
                let answer = match answer {
                    Ok(Ok(status)) => {
                        let status = status.into_inner();
                        self.external_addresses.record_from_peer(node, &status.external_addresses);
                        Ok(PeerHeartbeatResponse::of(&status, at_ms))
                    }
                    Ok(Err(status)) => Err(ApiError::from(status).message().to_owned()),
                    Err(_) => Err(format!("no response within {DEADLINE:?}")),
                };
                (node, answer)
            },
        );
        let answers = futures::future::join_all(asked).await;
        let mut own = v1::GetNodeStatusResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        peer_heartbeat.fill_status(self.raft.local().state.level(), &mut own);
        let own = PeerHeartbeatResponse::of(&own, self.env.clock.elapsed_millis());
        let mut responses = peer_heartbeat.responses();
        responses.retain(|node, _| members.contains(node));
        responses.insert(self.raft.this(), own);
        let mut silent = BTreeMap::new();
        for (node, answer) in answers {
            match answer {
                Ok(answer) => drop(responses.insert(node, answer)),
                Err(reason) => drop(silent.insert(node, reason)),
            }
        }
        silent
    }

    fn log_reachability(
        &mut self,
        members: &BTreeMap<NodeId, Member>,
        silent: &BTreeMap<NodeId, String>,
    ) {
        let now_ms = self.env.clock.elapsed_millis();
        self.away.retain_members(&members.keys().copied().collect());
        for (node, member) in members {
            let reason = silent.get(node);
            let reason_text = reason.map_or("", String::as_str);
            match self.away.record(*node, reason.is_none(), now_ms) {
                Some(ReachabilityEvent::Gone) => {
                    telemetry::coordinator_unreachable(*node, member, reason_text)
                }
                Some(ReachabilityEvent::StillGone { away_ms }) => {
                    telemetry::coordinator_still_unreachable(
                        *node,
                        member,
                        reason_text,
                        away_ms / 1000,
                    );
                }
                Some(ReachabilityEvent::Back { away_ms }) => {
                    telemetry::coordinator_reachable(*node, member, away_ms / 1000);
                }
                None => {}
            }
        }
    }

    /// Records each node's acknowledged index, and raises a finding for a node that started behind
    /// its mark. That happens if no peer that knew the mark responded during its startup check.
    async fn check_rollbacks(
        &self,
        view: &AppliedStateView,
        before: &[(NodeId, AcknowledgedMark, u64)],
        silent: &BTreeMap<NodeId, String>,
    ) -> Result<(), ApiError> {
        let peer_heartbeat = self.raft.peer_heartbeat();
        for &(node, mark, log_index) in
            before.iter().filter(|(node, ..)| !silent.contains_key(node))
        {
            let Some(start) = peer_heartbeat.responses().get(&node).map(|answer| answer.start)
            else {
                continue;
            };
            if start.is_behind(mark) && view.state.fleet().is_some() {
                let topic = FindingHandle::of_node(&DISK_SET_BACK, node);
                let finding = rolled_back(&topic, node, start.log_index, mark.log_index);
                self.settle(view, &topic, Some(finding)).await?;
            }
            peer_heartbeat
                .marks()
                .advance(node, AcknowledgedMark { start_id: start.id, log_index });
        }
        Ok(())
    }

    /// Raises or clears the findings for coordinators that have been unresponsive for too long.
    async fn check_unreachable(
        &self,
        view: &AppliedStateView,
        members: &BTreeMap<NodeId, Member>,
    ) -> Result<(), ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        if view.state.fleet().is_none() {
            return Ok(());
        }
        for (node, member) in members {
            let topic = FindingHandle::of_node(&COORDINATOR_SILENT, *node);
            match self.away.away_ms(*node, now_ms) {
                None => self.settle(view, &topic, None).await?,
                Some(away_ms) if self.silent_after_ms > 0 && away_ms >= self.silent_after_ms => {
                    let finding = silent(&topic, *node, member, away_ms);
                    self.settle(view, &topic, Some(finding)).await?;
                }
                // A finding from a previous leader stays open until the node responds.
                Some(_) => {}
            }
        }
        Ok(())
    }

    async fn propose(&self, command: Command) -> Result<(), ApiError> {
        let (outcome, _) = self.raft.propose_here(core_request(None, command)).await?;
        match outcome.refusal() {
            None => Ok(()),
            Some(refusal) => Err(ApiError::new(refusal.code(), refusal.to_string())),
        }
    }

    /// Raises a finding that is not open yet, or clears one that is.
    async fn settle(
        &self,
        view: &AppliedStateView,
        topic: &FindingHandle,
        due: Option<RaiseFinding>,
    ) -> Result<(), ApiError> {
        match topic.reconcile(&view.state, due) {
            Some(command) => self.propose(command).await,
            None => Ok(()),
        }
    }

    async fn raise_level(
        &self,
        view: &AppliedStateView,
        members: &BTreeSet<NodeId>,
        silent: &BTreeMap<NodeId, String>,
    ) -> Result<(), ApiError> {
        let (active, peer_heartbeat) = (view.state.level(), self.raft.peer_heartbeat());
        let to = if has_running_level(&view.state) {
            let wanted = Level::new(active.get().saturating_add(1));
            let Ok(to) = peer_heartbeat.supported(members, wanted) else { return Ok(()) };
            to
        } else {
            let (voters, now_ms) = (self.raft.membership().voters, self.env.clock.elapsed_millis());
            let is_gone = |node: &NodeId| {
                self.away.away_ms(*node, now_ms).is_some_and(|ms| ms >= RESTART_MS_MAX)
            };
            // A new fleet has no older release to wait for.
            let has_waited =
                view.state.fleet().is_none() || (!silent.is_empty() && silent.keys().all(is_gone));
            let step =
                low_level_step(members, &voters, &peer_heartbeat.responses(), now_ms, has_waited);
            match step {
                LowLevelStep::Raise => Level::RUNNING,
                LowLevelStep::Wait => return Ok(()),
                LowLevelStep::Yield(older) => {
                    let can_lead = |node: &NodeId| {
                        voters.all().contains(node)
                            && !silent.contains_key(node)
                            && self.raft.is_ready(*node)
                    };
                    let Some(target) = older.into_iter().find(can_lead) else { return Ok(()) };
                    tracing::warn!(
                        event = "leadership_leaves_for_older",
                        target_node = target.get(),
                        "transferring leadership to a coordinator that serves at feature level \
                         {active}"
                    );
                    return self.raft.hand_over_to(target).await;
                }
            }
        };
        self.propose(Command::RaiseLevel(RaiseLevel { to })).await?;
        tracing::info!(event = "level_raised", from = active.get(), to = to.get());
        Ok(())
    }

    async fn check_log_time(
        &self,
        view: &AppliedStateView,
        verdict: ClockRoundResult,
    ) -> Result<(), ApiError> {
        let state = &view.state;
        // This also clears the finding if an earlier round raised it just after a confirmation.
        self.settle(view, &TimeFreeze::topic(), state.freeze().map(|it| it.raise())).await?;
        if state.time_is_frozen() || state.fleet().is_none() {
            return Ok(());
        }
        match verdict {
            ClockRoundResult::Jumped(jump) => {
                tracing::error!(
                    event = "clock_jumped",
                    by_ms = jump.by_ms,
                    elapsed_known = jump.elapsed_known,
                    "{}",
                    jump.message()
                );
                self.propose(Command::FreezeTime(FreezeTime { jump })).await
            }
            ClockRoundResult::Median { behind_ms } => {
                let topic = FindingHandle::of_fleet(&CLOCK_BEHIND);
                let is_behind = behind_ms > log_clock::JUMP_MS;
                let finding = is_behind.then(|| behind(&topic, behind_ms));
                // An older release may have stored it as a warning that advises waiting.
                let open = topic.open_finding(state).map(|open| open.severity);
                if let Some(finding) = &finding
                    && open.is_some_and(|severity| severity != finding.severity)
                {
                    return self.propose(finding.clone().into()).await;
                }
                // The finding stays open until the clocks have fully caught up.
                if is_behind || behind_ms == 0 {
                    self.settle(view, &topic, finding).await?;
                }
                Ok(())
            }
            ClockRoundResult::TooFew | ClockRoundResult::Frozen => Ok(()),
        }
    }

    /// Records a further jump or outage while time is frozen, because backups are dated by it.
    async fn update_jump(&self) -> Result<(), ApiError> {
        let peer_heartbeat = self.raft.peer_heartbeat();
        let Ok(_not_confirming) = peer_heartbeat.confirming.try_lock() else { return Ok(()) };
        let (state, voters) = (self.raft.local().state, self.raft.membership().voters);
        let Some(jump) = peer_heartbeat.changed_jump(&voters, &state) else { return Ok(()) };
        let finding = TimeFreeze::topic().raise(jump.message());
        self.propose(Command::FreezeTime(FreezeTime { jump })).await?;
        self.propose(finding.into()).await
    }

    /// Returns each node's clock offset from log time, in milliseconds.
    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        let peer_heartbeat = self.raft.peer_heartbeat();
        let now_ms = self.env.clock.elapsed_millis();
        let Some(LogTimeEstimate { time, .. }) = peer_heartbeat.estimated_log_time() else {
            return BTreeMap::new();
        };
        let responses = peer_heartbeat.clocks();
        let recent =
            responses.iter().filter(|h| h.at_ms.saturating_add(RESPONSE_MAX_AGE_MS) >= now_ms);
        recent.map(|h| (h.node, log_clock::difference(h.at(now_ms), time))).collect()
    }

    async fn check_clock_skew(&mut self, view: &AppliedStateView) -> Result<(), ApiError> {
        if view.state.fleet().is_none() || view.state.time_is_frozen() {
            return Ok(());
        }
        let now_ms = self.env.clock.elapsed_millis();
        for (node, offset) in self.clock_offsets() {
            let is_off = offset.unsigned_abs() > SKEW_MS;
            let Some(is_off) = self.skewed.observe(node, is_off, now_ms, SKEW_DEBOUNCE_MS) else {
                continue;
            };
            let topic = FindingHandle::of_node(&CLOCK_SKEWED, node);
            let finding = is_off.then(|| skewed(&topic, node, offset));
            self.settle(view, &topic, finding).await?;
        }
        Ok(())
    }

    async fn check_slow_disks(&mut self, view: &AppliedStateView) -> Result<(), ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        let this = self.raft.this();
        let Some(voting) = self.raft.membership().voters.single_set().cloned() else {
            return Ok(());
        };
        if view.state.fleet().is_none() {
            return Ok(());
        }
        let voters: BTreeMap<NodeId, VoterDiskStats> = {
            let responses = self.raft.peer_heartbeat().responses();
            let of = |node: &NodeId| {
                let answer =
                    responses.get(node).filter(|a| a.at_ms + RESPONSE_MAX_AGE_MS >= now_ms);
                let syncs = answer.map(|answer| answer.syncs).unwrap_or_default();
                VoterDiskStats { syncs, is_ready: self.raft.is_ready(*node) }
            };
            voting.iter().map(|node| (*node, of(node))).collect()
        };
        let mut leader_is_slow = false;
        for node in &voting {
            let Some(is_slow) = slow_disk::is_slow(*node, &voters) else {
                self.slow.forget(*node);
                continue;
            };
            let Some(is_slow) = self.slow.observe(*node, is_slow, now_ms, slow_disk::DEBOUNCE_MS)
            else {
                continue;
            };
            leader_is_slow |= is_slow && *node == this;
            let topic = FindingHandle::of_node(&DISK_SLOW, *node);
            let finding = is_slow.then(|| slow(&topic, *node, &voters));
            self.settle(view, &topic, finding).await?;
        }
        let may_move = self
            .moved_ms
            .is_none_or(|at| now_ms >= at.saturating_add(slow_disk::TRANSFER_INTERVAL_MIN_MS));
        if leader_is_slow
            && may_move
            && view.state.change().is_none()
            && let Some(target) = slow_disk::faster_leader(this, &voters)
        {
            self.moved_ms = Some(now_ms);
            tracing::warn!(
                event = "leadership_leaves_slow_disk",
                target_node = target.get(),
                own_median_micros = voters[&this].syncs.median_micros,
                target_median_micros = voters[&target].syncs.median_micros,
                "transferring leadership because this coordinator's disk is slow"
            );
            self.raft.hand_over_to(target).await?;
        }
        Ok(())
    }
}
