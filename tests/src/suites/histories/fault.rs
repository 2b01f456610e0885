//! Fault injection for the linearizability tests. The faults and their timing derive from the run's
//! seed.

use std::sync::Arc;
use std::time::Duration;

use proto::identity::Role;
use proto::v1;

use crate::faults::netns::NamespaceNetwork;
use crate::fleet::{Fleet, NODES};
use crate::protocol::client::{GrpcResultExt, TestPrincipal};
use crate::wait::until;

/// A fault that is injected into a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFault {
    /// The node is killed with SIGKILL and restarted.
    Killed,
    /// The node is paused with SIGSTOP and resumed with SIGCONT.
    Frozen,
    /// The node is partitioned from its peers in both directions.
    CutOff,
    /// Packets from the peers to the node are dropped.
    Deaf,
    /// Packets from the node to its peers are dropped.
    Mute,
    /// The node is repeatedly partitioned and reconnected.
    Flapping,
    /// All nodes are killed with SIGKILL.
    AllKilled,
}

impl NodeFault {
    const ALL: [Self; 7] = [
        Self::Killed,
        Self::Frozen,
        Self::CutOff,
        Self::Deaf,
        Self::Mute,
        Self::Flapping,
        Self::AllKilled,
    ];
}

/// One fault with its target and timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FaultStep {
    /// Fault-free time before this step, in milliseconds.
    pub after_ms: u64,
    pub fault: NodeFault,
    /// The target: 0 for the leader, 1 or 2 for a follower.
    pub whom: usize,
    /// Duration of the fault, in milliseconds.
    pub for_ms: u64,
}

/// The faults of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryFaultPlan {
    /// Steps in execution order.
    pub steps: [FaultStep; 3],
}

impl HistoryFaultPlan {
    /// Generates the plan for a seed.
    pub fn generate(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let steps = std::array::from_fn(|_| FaultStep {
            after_ms: random.u64(50..300),
            fault: NodeFault::ALL[random.usize(0..NodeFault::ALL.len())],
            // Biased toward the leader.
            whom: random.usize(0..6) % 4 % 3,
            // Ranges from too short to notice to well past an election, which takes up to 1.2 s
            // here.
            for_ms: random.u64(200..1400),
        });
        Self { steps }
    }
}

/// Injects faults and counts leader changes.
pub(super) struct HistoryFaultInjector {
    net: Arc<NamespaceNetwork>,
    led: Vec<u64>,
}

impl HistoryFaultInjector {
    pub(super) fn new(net: &Arc<NamespaceNetwork>) -> Self {
        Self { net: net.clone(), led: Vec::new() }
    }

    /// Returns the number of leader changes, sampled at the start of each fault.
    pub(super) fn leader_changes(&self) -> usize {
        self.led.windows(2).filter(|pair| pair[0] != pair[1]).count()
    }

    /// Injects one fault and then reverts it.
    pub(super) async fn inject(&mut self, fleet: &mut Fleet, step: FaultStep) {
        tokio::time::sleep(Duration::from_millis(step.after_ms)).await;
        let leader = leader(fleet).await;
        self.led.push(leader);
        let whom = match step.whom {
            0 => leader,
            other => Fleet::others(leader)[other - 1],
        };
        let lasts = Duration::from_millis(step.for_ms);
        let node = u8::try_from(whom).expect("three nodes");
        let others = Fleet::others(whom).map(|other| u8::try_from(other).expect("three nodes"));
        let deaf = others.map(|other| (other, node));
        let mute = others.map(|other| (node, other));
        let cut = [deaf, mute].concat();
        match step.fault {
            NodeFault::Killed => {
                fleet.node_mut(whom).kill();
                tokio::time::sleep(lasts).await;
                fleet.node_mut(whom).start();
            }
            NodeFault::AllKilled => {
                NODES.into_iter().for_each(|id| fleet.node_mut(id).kill());
                fleet.start_all();
            }
            NodeFault::Frozen => {
                fleet.node_mut(whom).pause();
                tokio::time::sleep(lasts).await;
                fleet.node_mut(whom).resume();
            }
            NodeFault::CutOff => self.partition_for(&cut, lasts).await,
            NodeFault::Deaf => self.partition_for(&deaf, lasts).await,
            NodeFault::Mute => self.partition_for(&mute, lasts).await,
            NodeFault::Flapping => {
                const TIMES: u32 = 4;
                for _ in 0..TIMES {
                    self.partition_for(&cut, lasts / TIMES / 2).await;
                    tokio::time::sleep(lasts / TIMES / 2).await;
                }
            }
        }
    }

    async fn partition_for(&self, pairs: &[(u8, u8)], lasts: Duration) {
        self.net.partition(pairs);
        tokio::time::sleep(lasts).await;
        self.net.partition(&[]);
    }
}

/// Returns the leader that any two nodes agree on. The third node may have missed the election.
async fn leader(fleet: &Fleet) -> u64 {
    let viewer: TestPrincipal = fleet.user(Role::Viewer);
    until("two nodes agree on a leader", async || {
        let mut leaders = Vec::new();
        for id in NODES {
            let request = v1::GetStatusRequest { stale: true, brief: false };
            let mut node = viewer.fleet(&fleet.address(id));
            if let Ok(status) = node.get_status(request).await.answer() {
                if status.leader_id > 0 && leaders.contains(&status.leader_id) {
                    return Some(status.leader_id);
                }
                leaders.push(status.leader_id);
            }
        }
        None
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_plans_are_reproducible_and_vary_by_seed() {
        assert_eq!(HistoryFaultPlan::generate(7), HistoryFaultPlan::generate(7));
        assert_ne!(HistoryFaultPlan::generate(7), HistoryFaultPlan::generate(8));
        let faults: Vec<NodeFault> = (0..60)
            .flat_map(|seed| HistoryFaultPlan::generate(seed).steps.map(|step| step.fault))
            .collect();
        assert!(NodeFault::ALL.iter().all(|fault| faults.contains(fault)));
    }
}
