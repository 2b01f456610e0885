//! Determines whether an admin is the fleet's only admin, and since when.
//!
//! A sole admin can reduce retention after the delay, without approval. An admin who first removes
//! the other admins must wait for an additional delay. SSO admins do not count, and are never the
//! sole admin.

use proto_types::LogTime;

use crate::model::{PrincipalId, PrincipalRow, UserRole};
use crate::state::State;

/// Returns whether the row belongs to the first admin, who was created with the fleet's files.
///
/// Either the leader enrolled that admin by certificate, or the row was first created by a renewal
/// or revocation.
pub(crate) fn is_first_admin(row: &PrincipalRow) -> bool {
    row.role.is_none() || row.enrolled.is_some_and(|enrolled| enrolled.token == enrolled.key)
}

/// Returns whether the user is or could be an admin. The role of a user who never enrolled is
/// unknown.
pub(crate) fn may_be_admin(row: &PrincipalRow) -> bool {
    row.role.is_none_or(|role| role == UserRole::Admin)
}

impl State {
    /// Returns the time since which `name` has been the only admin, or zero if there was never
    /// another.
    ///
    /// Returns `None` if another admin exists or might exist. That cannot be ruled out if the fleet
    /// uses an external CA, or if its first admin has no row.
    pub(crate) fn sole_admin_since(&self, name: &str, now: LogTime) -> Option<LogTime> {
        self.authority()?;
        if self.is_sso_user(name) {
            return None;
        }
        let mut since = self.retention.demoted;
        let is_listed = self.principal(&PrincipalId::User(name.to_owned())).is_some();
        let mut knows_founder = self.retention.knows_founder || !is_listed;
        let users = self.principals.range(PrincipalId::User(String::new())..);
        for (party, row) in users.filter(|(party, _)| !self.is_sso_principal(party)) {
            knows_founder |= is_first_admin(row);
            let is_he = matches!(party, PrincipalId::User(other) if other == name);
            let until = match row.is_revoked() {
                true => Some(row.since),
                false => Some(row.ends).filter(|ends| *ends != LogTime::ZERO && *ends <= now),
            };
            match (is_he, may_be_admin(row)) {
                (true, is_admin) if !is_admin || row.is_revoked() => return None,
                (false, true) => since = since.max(until?),
                _ => {}
            }
        }
        knows_founder.then_some(since)
    }
}
