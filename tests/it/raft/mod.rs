//! Tests of replication: quorum, elections, membership and log time.

mod canary;
mod degraded_nodes;
mod failover;
mod feature_level;
pub(crate) mod in_process;
mod initialization;
pub(crate) mod membership;
mod outage;
mod quorum;
pub(crate) mod restart;
mod rolled_back;
mod simulation;
mod time;
