//! Raises a finding if the fleet has fewer than three voters and so cannot survive the loss of one
//! machine.
//!
//! A node that joined but was never promoted holds copies of the data, but does not count toward a
//! quorum.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::finding_kinds::FEW_VOTERS;
use coordinator_core::{Command, FindingHandle, State};
use proto_types::{LogTime, NodeId};

use crate::raft::RaftMembershipView;
use coordinator_config::{FindingsConfig, Member};

/// Minimum number of voters that tolerates one failure.
const VOTERS_MIN: usize = 3;

/// Returns the command that raises, updates or clears the finding, if one is needed.
pub(crate) fn finding_command(
    config: FindingsConfig,
    state: &State,
    membership: &RaftMembershipView,
    now: LogTime,
) -> Option<Command> {
    // Leave the finding unchanged during a membership change.
    let voters = membership.voters.single_set().filter(|_| state.change().is_none())?;
    let created = state.fleet()?.created;
    let after_ms = config.few_voters_after_seconds.saturating_mul(1000);
    // The coordinators of a new fleet join one at a time.
    let is_new = now.millis_since(created) < after_ms;
    let was_reported = voters.len() < VOTERS_MIN && after_ms > 0 && !is_new;
    let finding = FindingHandle::of_fleet(&FEW_VOTERS);
    let open = finding.open_finding(state);
    if !was_reported {
        return open.map(|_| finding.clear());
    }
    let (message, remedy) = (message(voters.len()), remedy(voters, &membership.members));
    let is_reported = open.is_some_and(|it| it.message == message && it.remedy == remedy);
    (!is_reported).then(|| finding.raise(message).with_remedy(remedy).into())
}

fn message(voters: usize) -> String {
    match voters {
        1 => "only one coordinator is a voter: backups and restores through the coordinators stop \
            while it is down, and losing its disk loses the fleet's state"
            .to_owned(),
        _ => format!(
            "only {voters} coordinators are voters: if one fails, backups and restores through \
             the coordinators stop until it returns"
        ),
    }
}

fn remedy(voters: &BTreeSet<NodeId>, members: &BTreeMap<NodeId, Member>) -> String {
    let learners = members.iter().filter(|(node, _)| !voters.contains(node));
    let wanted = VOTERS_MIN - voters.len();
    let promote: Vec<String> = learners
        .map(|(_, member)| format!("`strongroom node promote {}`", member.name))
        .take(wanted)
        .collect();
    let join = "`strongroom node token NAME --address HOST:PORT`";
    let steps = match wanted - promote.len() {
        0 => format!("promote the coordinators that have joined: {}", promote.join(", ")),
        _ if promote.is_empty() => format!(
            "add coordinators until there are at least three: run {join}, then `strongroom node \
             promote NAME` once each is running"
        ),
        _ => format!(
            "promote the coordinators that have joined: {}; then add another with {join}",
            promote.join(", ")
        ),
    };
    format!(
        "{steps}. If this is intentional, set findings.few_voters_after_seconds = 0 on all \
         coordinators"
    )
}

#[cfg(test)]
mod tests {
    use coordinator_core::{InitFleet, RecoveryPublicKey, Voters};
    use proto_types::{FleetId, Severity};

    use super::*;
    use crate::auth::authority::tests::run_at;

    const HOUR_MS: u64 = 3_600_000;

    fn membership(voters: &[u64], members: &[(u64, &str)]) -> RaftMembershipView {
        let member = |name: &str| Member { name: name.to_owned(), address: String::new() };
        let members = members.iter().map(|(id, name)| (NodeId::new(*id), member(name)));
        let voters = Voters::of(voters.iter().copied().map(NodeId::new).collect());
        RaftMembershipView { voters, members: members.collect() }
    }

    #[test]
    fn few_voters_finding_suggests_next_command() {
        let mut state = State::new();
        let founded = LogTime::from_millis(1_795_269_930_000);
        let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
        let (fleet, name) = (FleetId::from_bytes([1; 16]), "home".to_owned());
        run_at(&mut state, founded, Command::InitFleet(InitFleet { fleet, name, recovery }));
        let config = FindingsConfig::default();
        let all = [(1, "one"), (2, "two"), (3, "three")];
        let one = membership(&[1], &all[..1]);
        assert_eq!(
            finding_command(config, &state, &one, founded.plus_millis(HOUR_MS - 1)),
            None,
            "it is new"
        );
        let later = founded.plus_millis(HOUR_MS);
        assert_eq!(finding_command(config, &state, &membership(&[1, 2, 3], &all), later), None);
        let off = FindingsConfig { few_voters_after_seconds: 0, ..config };
        assert_eq!(finding_command(off, &state, &one, later), None);

        // Columns: membership, nodes to promote, whether another node must join.
        for (now, promote, must_join) in [
            (one, &["NAME"][..], true),
            (membership(&[1], &all), &["two", "three"], false),
            (membership(&[1], &all[..2]), &["two"], true),
            (membership(&[1, 2], &all), &["three"], false),
            (membership(&[1, 2], &all[..2]), &["NAME"], true),
        ] {
            let raised = finding_command(config, &state, &now, later)
                .expect("a new membership updates the finding");
            let Command::RaiseFinding(finding) = &raised else { panic!("{raised:?}") };
            assert_eq!((&*finding.key.kind, finding.severity), ("few-voters", Severity::Warning));
            let remedy = &finding.remedy;
            let commands = remedy.split('`');
            let named: Vec<&str> =
                commands.filter_map(|text| text.strip_prefix("strongroom node promote ")).collect();
            assert_eq!(named, promote, "{remedy}");
            assert_eq!(remedy.contains("strongroom node token"), must_join, "{remedy}");
            run_at(&mut state, later, raised);
            assert_eq!(
                finding_command(config, &state, &now, later),
                None,
                "the finding is already open"
            );
        }
        let cleared = finding_command(config, &state, &membership(&[1, 2, 3], &all), later);
        assert!(matches!(cleared, Some(Command::ClearFinding(_))), "{cleared:?}");
    }
}
