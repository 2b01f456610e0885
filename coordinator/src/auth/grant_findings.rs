//! Decides the findings about grants that do not match their user, or lack a cluster or its new
//! signing key. Only a signer can correct either, because coordinators cannot sign.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::finding_kinds::{GRANT_MISMATCH, GRANT_UNSIGNED, NEW_SIGNING_KEY};
use coordinator_core::{Cluster, Command, FindingHandle, Labels, PrincipalId, State, UserRole};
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

/// Returns a test for whether one of a grant's selectors matches a cluster's labels.
pub(super) fn grant_matcher(grant: &Grant) -> impl Fn(&Labels) -> bool {
    let parse = |text: &String| match text.is_empty() {
        true => Some(LabelSelector::default()),
        false => text.parse().ok(),
    };
    let selectors: Vec<LabelSelector> = grant.selectors.iter().filter_map(parse).collect();
    move |labels| selectors.iter().any(|of| of.matches(|key| labels.get(key)))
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
    let signed = state.clusters().filter(|cluster| !set.leaves_of(cluster.id).is_empty());
    let outside = signed.filter(|it| !is_allowed(it)).map(|it| it.name.as_str());
    match first_names(outside).as_str() {
        "" => {}
        names => return problem(&format!("can decrypt clusters outside their limit: {names}")),
    }
    let is_wanted = grant_matcher(grant);
    let is_unsigned = |cluster: &Cluster| match set.leaves_of(cluster.id) {
        [] => is_wanted(&cluster.labels),
        // An unapproved key has its own finding, and must not be signed yet.
        leaves => {
            leaves.iter().all(|leaf| leaf.signing_key != cluster.signing_key)
                && state.lineage_of(&cluster.id).is_none_or(|it| it.unapproved.is_none())
        }
    };
    Ok(state.clusters().filter(|it| is_unsigned(it) && is_allowed(it)).collect())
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
        if elapsed_ms < self.next_ms {
            return Vec::new();
        }
        let log = state.access_log();
        self.next_ms =
            elapsed_ms + (log.grants.len() * state.clusters().count() / PAIRS_PER_MS) as u64;
        let (mut problems, mut users, mut clusters) =
            (BTreeMap::new(), Vec::new(), BTreeSet::new());
        let mut has_new_key = false;
        for (user, grant) in &log.grants {
            match check_grant(state, (user, grant), now) {
                Err(problem) => _ = problems.insert(user.as_str(), problem),
                Ok(unsigned) => {
                    users.extend(unsigned.first().map(|_| user.as_str()));
                    clusters.extend(unsigned.iter().map(|cluster| cluster.name.as_str()));
                    let set = state.cluster_set(&grant.clusters);
                    has_new_key |= unsigned
                        .iter()
                        .any(|it| set.is_some_and(|set| !set.leaves_of(it.id).is_empty()));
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
        let problems = problems.into_iter().take(USERS_MAX).map(|(user, it)| (user.to_owned(), it));
        let unsigned = (!users.is_empty()).then(|| {
            let (users, clusters) = (first_names(users), first_names(clusters));
            let message = format!(
                "the grants of {users} match clusters that they cannot decrypt yet: {clusters}"
            );
            (if has_new_key { NEW_SIGNING_KEY } else { "" }.to_owned(), message)
        });
        let mut commands = FindingHandle::reconcile_all(&GRANT_MISMATCH, state, problems);
        commands.extend(FindingHandle::reconcile_all(&GRANT_UNSIGNED, state, unsigned));
        commands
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
        run_at(
            &mut state,
            now,
            Command::RaiseLevel(RaiseLevel { to: proto_types::Level::RUNNING }),
        );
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
