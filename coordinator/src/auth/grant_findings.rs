//! Decides the findings about grants that do not match their user, or lack clusters that their
//! selectors match. Only a signer can correct either, because coordinators cannot sign.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::finding_kinds::{GRANT_MISMATCH, GRANT_UNSIGNED};
use coordinator_core::{
    Cluster, Command, FindingHandle, FindingScope, OFFBOARDING_LEVEL, PrincipalId, State, UserRole,
};
use proto::label_selector::LabelSelector;
use proto_types::LogTime;
use proto_types::access::Grant;

/// Time without an SSO login after which a user may have been removed at the provider. On-call
/// engineers may log in only for incidents, so it is long.
const INACTIVE_MS: u64 = 90 * 24 * 3_600_000;
/// Maximum number of users with a finding, so that other findings have room.
const USERS_MAX: usize = 50;
/// Maximum number of names in a message.
const NAMED_MAX: usize = 5;
/// Number of pairs of a grant and a cluster that add a millisecond to the time between two checks.
const PAIRS_PER_MS: usize = 50;

/// Returns whether an SSO user has not signed in for a long time.
pub(crate) fn is_inactive(state: &State, user: &str, now: LogTime) -> bool {
    let row = state.principal(&PrincipalId::User(user.to_owned()));
    state.sso_user(user).is_some() && row.is_some_and(|it| now.millis_since(it.since) > INACTIVE_MS)
}

fn first_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    let named = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Returns the problem with a user's grant, or else the clusters that it lacks.
fn check_grant<'s>(
    state: &'s State,
    (user, grant): (&str, &Grant),
    now: LogTime,
) -> Result<Vec<&'s Cluster>, String> {
    let problem = |what: &str| Err(format!("{user} {what}"));
    let row = state.principal(&PrincipalId::User(user.to_owned()));
    if row.is_some_and(|row| row.is_revoked()) {
        return problem("was revoked, but still has a grant");
    }
    if state.personal_keys().all(|(name, key)| name != user || *key != grant.key) {
        return problem("has a grant for a previous personal key");
    }
    if is_inactive(state, user, now) {
        return problem("has a grant, but has not signed in for 90 days");
    }
    let Some(set) = state.cluster_set(&grant.clusters) else { return Ok(Vec::new()) };
    let limit = state.cluster_limit(user);
    let is_allowed = |cluster: &Cluster| limit.is_none_or(|limit| limit.matches(&cluster.labels));
    let (signed, unsigned): (Vec<_>, Vec<_>) =
        state.clusters().partition(|cluster| !set.leaves_of(cluster.id).is_empty());
    let outside = signed.iter().filter(|it| !is_allowed(it)).map(|it| it.name.as_str());
    match first_names(outside).as_str() {
        "" => {}
        names => return problem(&format!("can decrypt clusters outside their limit: {names}")),
    }
    let parse = |text: &String| match text.is_empty() {
        true => Some(LabelSelector::default()),
        false => text.parse().ok(),
    };
    let selectors: Vec<LabelSelector> = grant.selectors.iter().filter_map(parse).collect();
    let is_wanted = |it: &Cluster| selectors.iter().any(|of| of.matches(|key| it.labels.get(key)));
    Ok(unsigned.into_iter().filter(|it| is_wanted(it) && is_allowed(it)).collect())
}

/// Limits how often the grants are checked.
#[derive(Default)]
pub(crate) struct GrantWatch {
    next_ms: u64,
}

impl GrantWatch {
    /// Returns the commands that raise, update or clear these findings.
    pub(crate) fn due_commands(
        &mut self,
        state: &State,
        now: LogTime,
        elapsed_ms: u64,
    ) -> Vec<Command> {
        if state.level() < OFFBOARDING_LEVEL || elapsed_ms < self.next_ms {
            return Vec::new();
        }
        let log = state.access_log();
        self.next_ms =
            elapsed_ms + (log.grants.len() * state.clusters().count() / PAIRS_PER_MS) as u64;
        let (mut problems, mut users, mut clusters) =
            (BTreeMap::new(), Vec::new(), BTreeSet::new());
        for (user, grant) in &log.grants {
            match check_grant(state, (user, grant), now) {
                Err(problem) => _ = problems.insert(user.as_str(), problem),
                Ok(unsigned) => {
                    users.extend(unsigned.first().map(|_| user.as_str()));
                    clusters.extend(unsigned.iter().map(|cluster| cluster.name.as_str()));
                }
            }
        }
        for user in log.signers.keys() {
            let row = state.principal(&PrincipalId::User(user.clone()));
            let is_admin = row.is_none_or(|it| {
                !it.is_revoked() && it.role.is_none_or(|role| role == UserRole::Admin)
            });
            if !is_admin || state.cluster_limit(user).is_some() {
                problems.insert(
                    user,
                    format!("{user} is no longer an admin of all clusters, but is still a signer"),
                );
            }
        }
        let mut due: BTreeMap<&str, Option<String>> = BTreeMap::new();
        let open = state.findings_of(FindingScope::Fleet).map(|(key, _)| key);
        let known =
            open.chain(state.accepted_findings()).filter(|key| key.kind == GRANT_MISMATCH.name);
        due.extend(known.map(|key| (key.subject.as_str(), None)));
        due.extend(
            problems.into_iter().take(USERS_MAX).map(|(user, problem)| (user, Some(problem))),
        );
        let unsigned = (!users.is_empty()).then(|| {
            let (users, clusters) = (first_names(users), first_names(clusters));
            format!("the grants of {users} match clusters that they cannot decrypt yet: {clusters}")
        });
        let mismatch = |user| FindingHandle::new(&GRANT_MISMATCH, FindingScope::Fleet, user);
        let all = due.into_iter().map(|(user, message)| (mismatch(user), message));
        let reconcile = |(handle, message): (FindingHandle, Option<String>)| match (
            handle.open_finding(state),
            message,
        ) {
            (Some(open), Some(message)) if open.message != message => {
                Some(handle.raise(message).into())
            }
            (_, message) => handle.reconcile(state, message.map(|it| handle.raise(it))),
        };
        all.chain([(FindingHandle::of_fleet(&GRANT_UNSIGNED), unsigned)])
            .filter_map(reconcile)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::{RaiseLevel, SsoLogin, SsoLoginRecord};

    use super::*;
    use crate::auth::authority::tests::run_at;

    #[test]
    fn sso_user_is_inactive_after_ninety_days_without_a_login() {
        let fleet = include_bytes!("../../snapshot/tests/fixtures/v4.snapshot");
        let mut state = coordinator_snapshot::inspect(&fleet[..]).unwrap().state;
        let now = state.log_time();
        run_at(&mut state, now, Command::RaiseLevel(RaiseLevel { to: OFFBOARDING_LEVEL }));
        let (subject, identity) = ([1; 32], "ann@example.com".to_owned());
        let name = state.sso_name(&subject, &identity);
        let login = SsoLoginRecord { token: [2; 32], key: [3; 32], issued: now, ends: now };
        let login = SsoLogin { subject, identity, role: UserRole::Viewer, limit: None, login };
        run_at(&mut state, now, Command::SsoLogin(Box::new(login)));
        let after = |days: u64| now.plus_millis(days * 24 * 3_600_000);
        assert!(!is_inactive(&state, &name, after(89)) && is_inactive(&state, &name, after(91)));
        assert!(!is_inactive(&state, "admin", after(91)));
    }
}
