//! The leader's heartbeat loop: polls every member, records the responses, and acts on the
//! decisions of the other submodules.
//!
//! Every action is a log entry or a leadership transfer. A new leader starts with fresh tracking
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_core::finding_kinds::{
    CLOCK_BEHIND, CLOCK_SKEWED, COORDINATOR_SILENT, DISK_SET_BACK, DISK_SLOW,
};
use coordinator_core::{Command, Freeze, FreezeTime, RaiseFinding, RaiseLevel, Topic};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{Code, Level, NodeId};
use storage::acknowledged::Mark;

use super::away::{Away, Word};
use super::findings::{behind, set_back, silent, skewed, slow};
use super::hot::{self, Voter};
use super::lasting::Lasting;
use super::log_clock::{self, Known, Verdict};
use super::{Answer, HEARD_MS};
use crate::config::{FindingsConfig, Member};
use crate::peers::Peers;
use crate::raft::{Published, RaftNode};
use crate::service::core_request;
use crate::telemetry;

/// Interval between rounds.
const EVERY_MS: u64 = 1000;
/// Interval between leadership checks, kept short so that a new leader's first round starts
/// promptly.
const LOOK: Duration = Duration::from_millis(50);
/// Timeout for a member's response. The next round asks again.
const DEADLINE: Duration = Duration::from_millis(800);

/// Offset from log time at which a clock counts as skewed.
const SKEW_MS: u64 = 10_000;
/// How long a clock must be skewed before the finding is raised, and correct before it is cleared.
const SKEW_LASTS_MS: u64 = 10_000;

/// Sends peer heartbeats whenever this node is the leader, until the future is dropped.
pub(crate) async fn hold(env: &Env, raft: &RaftNode, peers: &Peers, findings: FindingsConfig) {
    let mut caller = Caller {
        env,
        raft,
        peers,
        silent_after_ms: findings.coordinator_silent_after_seconds.saturating_mul(1000),
        away: Away::default(),
        skewed: Lasting::default(),
        slow: Lasting::default(),
        moved_ms: None,
    };
    let mut last_ms = None;
    let mut was_leader = false;
    loop {
        let now_ms = env.clock.elapsed_millis();
        let status = raft.status();
        if status.is_leader {
            let is_due = last_ms.is_none_or(|last| now_ms >= EVERY_MS.saturating_add(last));
            // A state without the latest entries may not show that log time was frozen or reset.
            if !was_leader && caller.catch_up().await.is_err() {
                tokio::time::sleep(LOOK).await;
                continue;
            }
            if is_due || !was_leader {
                last_ms = Some(now_ms);
                caller.round(!was_leader).await;
            }
        } else if was_leader {
            telemetry::leads_no_more(raft.membership().members.keys().copied());
        }
        was_leader = status.is_leader;
        tokio::time::sleep(LOOK).await;
    }
}

struct Caller<'a> {
    env: &'a Env,
    raft: &'a RaftNode,
    peers: &'a Peers,
    /// Time after which an unresponsive node causes a finding. 0 disables the finding.
    silent_after_ms: u64,
    away: Away,
    skewed: Lasting,
    slow: Lasting,
    /// When this node last transferred leadership because of its slow disk.
    moved_ms: Option<u64>,
}

impl Caller<'_> {
    /// Waits until this new leader has applied everything committed before its election.
    async fn catch_up(&self) -> Result<(), ApiError> {
        // A leader that is deposed in the meantime may never get a response.
        let asked = tokio::time::timeout(self.raft.patience(), self.raft.read_index()).await;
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
            self.away = Away::default();
            self.skewed = Lasting::default();
            self.slow = Lasting::default();
        }
        let known = self.raft.membership().members;
        let members: BTreeSet<NodeId> = known.keys().copied().collect();
        // Read the marks before polling, so that none comes from a later start than the one that
        // responds.
        let before = |node: &NodeId| {
            (*node, self.raft.roll().marks().of(*node), self.raft.acknowledged_by(*node))
        };
        let before: Vec<_> = members.iter().map(before).collect();
        let silent = self.ask(&members).await;
        self.tell_who_is_away(&known, &silent);
        let view = self.raft.local();
        let roll = self.raft.roll();
        let verdict = roll.judge(&self.raft.membership().voters, &view);
        roll.rounds.send_modify(|rounds| *rounds += 1);
        telemetry::leads(&self.raft.leader_figures(), &self.clock_offsets());
        // Each step may fail if leadership is lost. The next leader then performs it.
        for acted in [
            self.level(&view, &members).await,
            self.marks(&view, &before, &silent).await,
            self.time(&view, verdict).await,
            self.skews(&view).await,
            self.disks(&view).await,
            self.silences(&view, &known).await,
        ] {
            if let Err(error) = acted {
                tracing::debug!(%error, "cannot act on all peer heartbeat results; will retry");
            }
        }
    }

    /// Polls all members. Returns those that did not respond, with the reason.
    async fn ask(&self, members: &BTreeSet<NodeId>) -> BTreeMap<NodeId, String> {
        let roll = self.raft.roll();
        let known = roll.known();
        let request = v1::GetNodeStatusRequest {
            log_time_ms: known.map_or(0, |known| known.time.as_millis()),
            log_time_as_of_index: known.map_or(0, |known| known.as_of.get()),
            brief: true,
            acknowledged: roll.marks().tell(members.iter().copied()),
        };
        let others = members.iter().filter(|node| **node != self.raft.this());
        let asked = others.filter_map(|node| Some((*node, self.peers.get(*node)?))).map(
            async |(node, mut peer)| {
                let answer =
                    tokio::time::timeout(DEADLINE, peer.get_node_status(request.clone())).await;
                let at_ms = self.env.clock.elapsed_millis();
                let answer = match answer {
                    Ok(Ok(status)) => Ok(Answer::of(&status.into_inner(), at_ms)),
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
        roll.tell(self.raft.local().state.level(), &mut own);
        let own = Answer::of(&own, self.env.clock.elapsed_millis());
        let mut heard = roll.heard();
        heard.retain(|node, _| members.contains(node));
        heard.insert(self.raft.this(), own);
        let mut silent = BTreeMap::new();
        for (node, answer) in answers {
            match answer {
                Ok(answer) => drop(heard.insert(node, answer)),
                Err(reason) => drop(silent.insert(node, reason)),
            }
        }
        silent
    }

    fn tell_who_is_away(
        &mut self,
        members: &BTreeMap<NodeId, Member>,
        silent: &BTreeMap<NodeId, String>,
    ) {
        let now_ms = self.env.clock.elapsed_millis();
        self.away.keep(&members.keys().copied().collect());
        for (node, member) in members {
            let reason = silent.get(node);
            let said = reason.map_or("", String::as_str);
            match self.away.note(*node, reason.is_none(), now_ms) {
                Some(Word::Gone) => telemetry::coordinator_gone(*node, member, said),
                Some(Word::StillGone { away_ms }) => {
                    telemetry::coordinator_still_gone(*node, member, said, away_ms / 1000);
                }
                Some(Word::Back { away_ms }) => {
                    telemetry::coordinator_back(*node, member, away_ms / 1000);
                }
                None => {}
            }
        }
    }

    /// Records each node's acknowledged index, and raises a finding for a node that started behind
    /// its mark. That happens if no peer that knew the mark responded during its startup check.
    async fn marks(
        &self,
        view: &Published,
        before: &[(NodeId, Mark, u64)],
        silent: &BTreeMap<NodeId, String>,
    ) -> Result<(), ApiError> {
        let roll = self.raft.roll();
        for &(node, mark, log_index) in
            before.iter().filter(|(node, ..)| !silent.contains_key(node))
        {
            let Some(start) = roll.heard().get(&node).map(|answer| answer.start) else { continue };
            if start.is_behind(mark) && view.state.fleet().is_some() {
                let topic = Topic::of_node(&DISK_SET_BACK, node);
                let finding = set_back(&topic, node, start.log_index, mark.log_index);
                self.settle(view, &topic, Some(finding)).await?;
            }
            roll.marks().note(node, Mark { start_id: start.id, log_index });
        }
        Ok(())
    }

    /// Raises or clears the findings for coordinators that have been unresponsive for too long.
    async fn silences(
        &self,
        view: &Published,
        members: &BTreeMap<NodeId, Member>,
    ) -> Result<(), ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        if view.state.fleet().is_none() {
            return Ok(());
        }
        for (node, member) in members {
            let topic = Topic::of_node(&COORDINATOR_SILENT, *node);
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
        view: &Published,
        topic: &Topic,
        due: Option<RaiseFinding>,
    ) -> Result<(), ApiError> {
        match topic.settle(&view.state, due) {
            Some(command) => self.propose(command).await,
            None => Ok(()),
        }
    }

    async fn level(&self, view: &Published, members: &BTreeSet<NodeId>) -> Result<(), ApiError> {
        let active = view.state.level();
        let wanted = Level::new(active.get().saturating_add(1));
        if wanted > self.raft.roll().levels().max {
            return Ok(());
        }
        match self.raft.roll().supported(members, wanted) {
            Ok(to) => {
                self.propose(Command::RaiseLevel(RaiseLevel { to })).await?;
                tracing::info!(event = "level_raised", from = active.get(), to = to.get());
                Ok(())
            }
            Err(held_back) => {
                tracing::debug!(?held_back, "the feature level remains {active}");
                Ok(())
            }
        }
    }

    async fn time(&self, view: &Published, verdict: Verdict) -> Result<(), ApiError> {
        let state = &view.state;
        if let Some(freeze) = state.freeze() {
            return self.settle(view, &Freeze::topic(), Some(freeze.raise())).await;
        }
        if state.fleet().is_none() {
            return Ok(());
        }
        match verdict {
            Verdict::Jumped(jump) => {
                if !state.can_freeze_time() {
                    return Ok(());
                }
                tracing::error!(
                    event = "clock_jumped",
                    by_ms = jump.by_ms,
                    elapsed_known = jump.elapsed_known,
                    "{}",
                    jump.message()
                );
                self.propose(Command::FreezeTime(FreezeTime { jump })).await
            }
            Verdict::Median { behind_ms } => {
                let topic = Topic::of_fleet(&CLOCK_BEHIND);
                let is_behind = behind_ms > log_clock::JUMP_MS;
                let finding = is_behind.then(|| behind(&topic, behind_ms));
                // The finding stays open until the clocks have fully caught up.
                if is_behind || behind_ms == 0 {
                    self.settle(view, &topic, finding).await?;
                }
                Ok(())
            }
            Verdict::TooFew | Verdict::Frozen => Ok(()),
        }
    }

    /// Returns each node's clock offset from log time, in milliseconds.
    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        let roll = self.raft.roll();
        let now_ms = self.env.clock.elapsed_millis();
        let Some(Known { time, .. }) = roll.known() else { return BTreeMap::new() };
        let heard = roll.clocks();
        let recent = heard.iter().filter(|h| h.at_ms.saturating_add(HEARD_MS) >= now_ms);
        recent.map(|h| (h.node, log_clock::difference(h.at(now_ms), time))).collect()
    }

    async fn skews(&mut self, view: &Published) -> Result<(), ApiError> {
        if view.state.fleet().is_none() || view.state.time_is_frozen() {
            return Ok(());
        }
        let now_ms = self.env.clock.elapsed_millis();
        for (node, offset) in self.clock_offsets() {
            let is_off = offset.unsigned_abs() > SKEW_MS;
            let Some(is_off) = self.skewed.note(node, is_off, now_ms, SKEW_LASTS_MS) else {
                continue;
            };
            let topic = Topic::of_node(&CLOCK_SKEWED, node);
            let finding = is_off.then(|| skewed(&topic, node, offset));
            self.settle(view, &topic, finding).await?;
        }
        Ok(())
    }

    async fn disks(&mut self, view: &Published) -> Result<(), ApiError> {
        let now_ms = self.env.clock.elapsed_millis();
        let this = self.raft.this();
        let Some(voting) = self.raft.membership().voters.settled().cloned() else {
            return Ok(());
        };
        if view.state.fleet().is_none() {
            return Ok(());
        }
        let voters: BTreeMap<NodeId, Voter> = {
            let heard = self.raft.roll().heard();
            let of = |node: &NodeId| {
                let answer = heard.get(node).filter(|a| a.at_ms + HEARD_MS >= now_ms);
                let syncs = answer.map(|answer| answer.syncs).unwrap_or_default();
                Voter { syncs, is_ready: self.raft.is_ready(*node) }
            };
            voting.iter().map(|node| (*node, of(node))).collect()
        };
        let mut leader_is_slow = false;
        for node in &voting {
            let Some(is_slow) = hot::is_slow(*node, &voters) else {
                self.slow.forget(*node);
                continue;
            };
            let Some(is_slow) = self.slow.note(*node, is_slow, now_ms, hot::LASTS_MS) else {
                continue;
            };
            leader_is_slow |= is_slow && *node == this;
            let topic = Topic::of_node(&DISK_SLOW, *node);
            let finding = is_slow.then(|| slow(&topic, *node, &voters));
            self.settle(view, &topic, finding).await?;
        }
        let may_move =
            self.moved_ms.is_none_or(|at| now_ms >= at.saturating_add(hot::MOVE_EVERY_MS));
        if leader_is_slow
            && may_move
            && view.state.change().is_none()
            && let Some(target) = hot::better(this, &voters)
        {
            self.moved_ms = Some(now_ms);
            tracing::warn!(
                event = "leadership_leaves_slow_disk",
                target_node = target.get(),
                own_median_micros = voters[&this].syncs.median_micros,
                target_median_micros = voters[&target].syncs.median_micros,
                "transferring leadership because this node's disk is slow"
            );
            self.raft.hand_over_to(target).await?;
        }
        Ok(())
    }
}
