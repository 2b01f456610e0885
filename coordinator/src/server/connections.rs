//! Raises a finding when this node is close to its connection limit.
//!
//! The warning comes early because connections beyond the limit are closed without an error
//! message.

use std::time::Duration;

use coordinator_core::finding_kinds::CONNECTIONS_SCARCE;
use coordinator_core::{Command, FindingHandle, Outcome, State};
use proto::serving::{ConnectionLimits, ConnectionTracker, ConnectionUsage};
use proto_types::NodeId;

use crate::raft::{RaftNode, core_request};

/// Interval between checks. It equals the timeout for a connection that sends nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Usage percentages at which the finding is raised and cleared.
const RAISE_FROM: usize = 90;
const CLEAR_BELOW: usize = 75;

/// Monitors connection usage until the future is dropped.
pub(crate) async fn watch(
    raft: &RaftNode,
    connection_limits: ConnectionLimits,
    held: &ConnectionTracker,
) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let state = raft.local().state;
        let Some(command) = finding_command(&state, raft.this(), connection_limits.usage(held))
        else {
            continue;
        };
        match raft.propose(core_request(None, command)).await {
            Ok((Outcome::Refused(refusal), _)) => {
                tracing::warn!(%refusal, "the connection limit finding was rejected");
            }
            Ok(_) => {}
            // The next check retries.
            Err(error) => {
                tracing::debug!(%error, "cannot update the connection limit finding; will retry")
            }
        }
    }
}

/// Returns the command that raises or clears the finding, if one is needed. Has no side effects.
fn finding_command(
    state: &State,
    this: NodeId,
    (all, agents): (ConnectionUsage, ConnectionUsage),
) -> Option<Command> {
    state.fleet()?;
    let finding = FindingHandle::of_node(&CONNECTIONS_SCARCE, this);
    let is_from = |taken: ConnectionUsage, part: usize| taken.held * 100 >= taken.max * part;
    let (taken, whose) = match is_from(all, RAISE_FROM) {
        true => (all, ""),
        false => (agents, " from agents"),
    };
    if finding.open_finding(state).is_some() {
        let is_over = !is_from(all, CLEAR_BELOW) && !is_from(agents, CLEAR_BELOW);
        return is_over.then(|| finding.clear());
    }
    is_from(taken, RAISE_FROM).then(|| {
        let ConnectionUsage { held, max } = taken;
        let message = format!(
            "coordinator {this} has {held} open connections{whose}; it rejects new connections at \
             the limit of {max}"
        );
        finding.raise(message).into()
    })
}

#[cfg(test)]
mod tests {
    use coordinator_core::AddNode;

    use super::*;
    use crate::auth::authority::tests::{initialized_state, run_at};

    #[test]
    fn connections_near_limit_raise_finding_with_hysteresis() {
        let (mut state, now) = initialized_state();
        let (name, address) = ("two".to_owned(), "two.example:7401".to_owned());
        run_at(&mut state, now, Command::AddNode(AddNode { name, address }));
        let this = state.nodes().next().expect("it was added").id;
        let taken = |all, agents| {
            (ConnectionUsage { held: all, max: 100 }, ConnectionUsage { held: agents, max: 50 })
        };
        assert_eq!(finding_command(&state, this, taken(89, 44)), None);
        for (of, expected) in
            [(taken(90, 0), &[" 90 ", " 100"][..]), (taken(60, 45), &[" 45 ", "agents", " 50"])]
        {
            let Some(Command::RaiseFinding(finding)) = finding_command(&state, this, of) else {
                panic!("{of:?} raised no finding")
            };
            assert!(
                expected.iter().all(|part| finding.message.contains(part)),
                "{}",
                finding.message
            );
        }
        let raised = finding_command(&state, this, taken(95, 10)).expect("a finding");
        run_at(&mut state, now, raised);
        assert_eq!(
            finding_command(&state, this, taken(99, 10)),
            None,
            "the finding is already open"
        );
        assert_eq!(finding_command(&state, this, taken(75, 10)), None);
        assert_eq!(finding_command(&state, this, taken(74, 38)), None);
        assert!(matches!(
            finding_command(&state, this, taken(74, 37)),
            Some(Command::ClearFinding(_))
        ));
    }
}
