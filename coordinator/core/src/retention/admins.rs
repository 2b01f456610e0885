//! Whether an admin is the only one, and since when. Where nobody could approve, keeping less takes the
//! wait alone; who makes himself the only one first waits for that, too.

use proto_types::LogTime;

use super::RETENTION_LEVEL;
use crate::audit::OperatorRole;
use crate::enrolment::{PartyId, PartyRow};
use crate::state::State;

/// A party enrols anew, with this role.
pub(crate) fn note_role(
    state: &mut State,
    now: LogTime,
    party: &PartyId,
    role: Option<OperatorRole>,
) {
    let (Some(role), Some(before)) = (role, state.parties.get(party)) else { return };
    if state.level >= RETENTION_LEVEL {
        state.retention.knows_founder |= is_founder(before);
        if may_be_admin(before) && role != OperatorRole::Admin {
            state.retention.demoted = now;
        }
    }
}

/// The first admin came with the fleet's files. Either the leader enrolled him by his certificate, or he
/// has no row before he renews it or is revoked.
fn is_founder(row: &PartyRow) -> bool {
    row.role.is_none() || row.enrolled.is_some_and(|enrolled| enrolled.token == enrolled.key)
}

/// Of an operator who never enrolled the role is not known.
fn may_be_admin(row: &PartyRow) -> bool {
    row.role.is_none_or(|role| role == OperatorRole::Admin)
}

impl State {
    /// Since when this admin is the only one; zero where there never was another. `None` where there is
    /// one, or may be: a fleet whose certificates come from elsewhere does not know who has one, nor does
    /// one whose first admin has no row.
    pub(crate) fn alone_since(&self, name: &str, now: LogTime) -> Option<LogTime> {
        self.authority()?;
        let mut since = self.retention.demoted;
        let is_listed = self.party(&PartyId::Operator(name.to_owned())).is_some();
        let mut knows_founder = self.retention.knows_founder || !is_listed;
        for (party, row) in self.parties.range(PartyId::Operator(String::new())..) {
            knows_founder |= is_founder(row);
            let is_he = matches!(party, PartyId::Operator(other) if other == name);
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
