//! Records SSO logins, resets SSO users, and ends their sessions after a restore (decision 0040).
//!
//! A session is valid only while its generation is the user's current one. Generations grow with time,
//! so a session that the state has lost never becomes valid again.

use std::sync::Arc;

use imbl::OrdMap;
use proto_types::LogTime;

use super::cluster_limits::{generation_at, require_user};
use crate::command::{ResetSsoUser, SsoLogin};
use crate::handlers::context::ApplyContext;
use crate::levels::SSO_LEVEL;
use crate::limits::{
    SSO_IDENTITY_BYTES_MAX, SSO_RECENT_LOGINS_MAX, SSO_TOKEN_AGE_MS_MAX, SSO_USERS_MAX,
    USER_ROWS_MAX,
};
use crate::model::{
    AccessProblem, AuditSender, Field, Limit, Outcome, PrincipalId, PrincipalRow, Refusal,
    SsoLoginRecord, SsoUser, UserRole, check_limit,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Records a login. Other sessions of the user continue, unless the role or the limit has changed.
pub(crate) fn login(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &SsoLogin,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    validate(command)?;
    let name = state.sso_name(&command.subject, &command.identity);
    let mut user = state.sso_user(&name).cloned().unwrap_or_default();
    if ![command.subject, [0; 32]].contains(&user.subject) {
        return Err(AccessProblem::SsoNameTaken.into());
    }
    user.subject = command.subject;
    if is_blocked(state, &name) {
        return Err(AccessProblem::SsoUserRevoked.into());
    }
    let party = PrincipalId::User(name.clone());
    let mut row = state.principal(&party).cloned().unwrap_or_default();
    let limit = state.cluster_limit(&name).map(Arc::as_ref);
    let is_unchanged = row.role == Some(command.role) && limit == command.limit.as_ref();
    // Issue times are rounded down to seconds.
    if command.login.issued.plus_millis(1000) <= state.sso.tokens_from {
        return Err(AccessProblem::SsoTokenUsed.into());
    }
    if let Some(earlier) = user.login(&command.login.token) {
        return match earlier.key == command.login.key && is_unchanged {
            true => Ok(Outcome::Enrolled { cluster: None, generation: row.issued }),
            false => Err(AccessProblem::SsoTokenUsed.into()),
        };
    }
    remember(&mut user.logins, command.login)?;
    if state.sso_user(&name).is_none() {
        check_limit(Limit::SsoUsers, state.sso.users.len() + 1, SSO_USERS_MAX)?;
    }
    if limit.is_none() && command.limit.is_some() {
        check_limit(Limit::UserRows, state.cluster_limits.len() + 1, USER_ROWS_MAX)?;
    }

    if !is_unchanged {
        // Otherwise, an earlier certificate would combine its role with the new limit.
        row = without_sessions(state, &row, context.now);
    }
    let (generation, ends) = (row.issued, row.ends.max(command.login.ends));
    let row = PrincipalRow { since: context.now, ends, role: Some(command.role), ..row };
    state.principals.insert(party, Arc::new(row));
    match &command.limit {
        Some(limit) => state.cluster_limits.insert(name.clone(), Arc::new(limit.clone())),
        None => state.cluster_limits.remove(&name),
    };
    user.identity.clone_from(&command.identity);
    state.sso.users.insert(name, Arc::new(user));
    Ok(Outcome::Enrolled { cluster: None, generation })
}

fn validate(command: &SsoLogin) -> Result<(), Refusal> {
    let identity = &command.identity;
    if !(1..=SSO_IDENTITY_BYTES_MAX).contains(&identity.len())
        || identity.chars().any(char::is_control)
    {
        return Err(Refusal::InvalidField { field: Field::SsoIdentity });
    }
    if command.limit.as_ref().is_some_and(|limit| !limit.is_valid()) {
        return Err(Refusal::InvalidField { field: Field::ClusterLimit });
    }
    Ok(())
}

/// Returns whether a name with the same subject hash is revoked. A restore can lose the first login,
/// and a new email address must not undo a revocation that an admin has repeated since.
fn is_blocked(state: &State, name: &str) -> bool {
    let hash = name.rsplit('-').next().unwrap_or_default();
    state.principals().any(|(party, row)| {
        row.is_revoked()
            && matches!(party, PrincipalId::User(other) if other.ends_with(hash))
            && state.is_sso_principal(party)
    })
}

/// Adds a login to a user's recent ones. Tokens are aged against the user's newest token, so a
/// forgotten one stays refused regardless of the coordinators' clocks.
fn remember(logins: &mut Vec<SsoLoginRecord>, login: SsoLoginRecord) -> Result<(), Refusal> {
    let newest = logins.iter().map(|known| known.issued).fold(login.issued, Ord::max);
    let is_recent = |it: &SsoLoginRecord| newest.millis_since(it.issued) <= SSO_TOKEN_AGE_MS_MAX;
    if !is_recent(&login) {
        return Err(AccessProblem::SsoTokenUsed.into());
    }
    logins.retain(is_recent);
    logins.push(login);
    check_limit(Limit::SsoLogins, logins.len(), SSO_RECENT_LOGINS_MAX)
}

/// Returns a row with a new generation, for which no certificate exists. It is not revoked.
fn without_sessions(state: &State, row: &PrincipalRow, now: LogTime) -> PrincipalRow {
    let restores = state.fleet().map_or(0, |fleet| fleet.generation);
    let floor = generation_at(now).saturating_add(restores);
    let generation = row.issued.saturating_add(1).max(row.least).max(floor);
    PrincipalRow { least: generation, issued: generation, ends: LogTime::ZERO, ..row.clone() }
}

/// Lets a user start again. The sessions end first, so only a new login can register a personal key.
pub(crate) fn reset(
    state: &mut State,
    context: &ApplyContext<'_>,
    sender: Option<&AuditSender>,
    ResetSsoUser { user }: &ResetSsoUser,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let (admin, role) = require_user(state, sender)?;
    if state.is_sso_user(admin) {
        return Err(AccessProblem::SsoAdmin.into());
    }
    if role != UserRole::Admin || state.cluster_limit(admin).is_some() {
        return Err(AccessProblem::UnlimitedAdminNeeded.into());
    }
    let party = PrincipalId::User(user.clone());
    let row = state.principal(&party).filter(|_| state.is_sso_user(user));
    let row = without_sessions(state, row.ok_or(AccessProblem::SsoUserManaged)?, context.now);
    if state.sso_user(user).is_none() {
        check_limit(Limit::SsoUsers, state.sso.users.len() + 1, SSO_USERS_MAX)?;
    }
    // The count distinguishes a reset from a lost revocation, even if no login is recorded.
    let mut account = state.sso_user(user).cloned().unwrap_or_default();
    account.resets = account.resets.saturating_add(1);
    state.sso.users.insert(user.clone(), Arc::new(account));
    state.principals.insert(party, Arc::new(row));
    state.personal_keys.remove(user);
    Ok(Outcome::AccessRecorded { is_changed: true })
}

/// Imports the SSO users of a snapshot. A user who is revoked in either state stays revoked.
pub(crate) fn restore(
    state: &mut State,
    now: LogTime,
    users: OrdMap<String, Arc<SsoUser>>,
    principals: &OrdMap<PrincipalId, Arc<PrincipalRow>>,
) {
    state.sso.users = users;
    for (party, theirs) in principals {
        let ours = state.principal(party).cloned().unwrap_or_default();
        if !state.is_sso_principal(party) || ours.is_revoked() {
            continue;
        }
        // The user may have logged in to the empty fleet.
        let issued = ours.issued.max(theirs.issued);
        let least = if theirs.is_revoked() { issued.saturating_add(1) } else { issued };
        let row = PrincipalRow { least, issued, ..theirs.as_ref().clone() };
        state.principals.insert(party.clone(), Arc::new(row));
    }
    end_sessions(state, now);
}

/// Ends all sessions and refuses all earlier ID tokens, because committed changes may have been lost.
pub(crate) fn end_sessions(state: &mut State, now: LogTime) {
    if state.level < SSO_LEVEL {
        return;
    }
    state.sso.tokens_from = now;
    for (party, row) in &state.principals.clone() {
        if state.is_sso_principal(party) && !row.is_revoked() {
            let row = without_sessions(state, row, now);
            state.principals.insert(party.clone(), Arc::new(row));
        }
    }
}
