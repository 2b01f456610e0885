//! Queries on the certificate authority (CA) and its rotation.

use proto_types::LogTime;

use crate::model::{Authority, FormerAuthority, PrincipalId};
use crate::state::State;

impl State {
    /// Returns the fleet's CA, if the fleet was initialized with its own.
    pub fn authority(&self) -> Option<&Authority> {
        self.authority.as_deref()
    }

    /// Returns the former CAs, oldest first. Their count is the current CA's number, which appears
    /// in the names of issuers.
    pub fn former_authorities(&self) -> impl ExactSizeIterator<Item = &FormerAuthority> {
        self.ca_rotation.former.iter().map(AsRef::as_ref)
    }

    /// Returns the current CA's number, which is 0 for the first CA.
    pub fn authority_number(&self) -> u32 {
        u32::try_from(self.ca_rotation.former.len()).unwrap_or(u32::MAX)
    }

    /// Returns the lowest CA number whose certificates are trusted.
    pub fn least_authority(&self) -> u32 {
        self.authority_number() - u32::from(self.authority_overlaps())
    }

    /// Returns whether the previous CA is still trusted.
    pub fn authority_overlaps(&self) -> bool {
        self.ca_rotation.former.last().is_some_and(|last| !last.ended)
    }

    /// Returns whether a principal has presented a certificate from the newest CA during this
    /// rotation.
    pub fn has_migrated_ca(&self, party: &PrincipalId) -> bool {
        self.ca_rotation.moved.contains(party)
    }

    /// Returns the agents and users that would be locked out if the previous CA were ended now.
    ///
    /// A user is known only after enrolling with a token or renewing a certificate. SSO users are
    /// omitted, because they only need to log in again.
    pub fn unmigrated_principals(&self, now: LogTime) -> impl Iterator<Item = PrincipalId> {
        let agents = self.clusters.keys().map(|cluster| PrincipalId::Agent(*cluster));
        let agents =
            agents.filter(|party| !self.principal(party).is_some_and(|row| row.is_revoked()));
        let users = self.principals.iter().filter(move |(party, row)| {
            matches!(party, PrincipalId::User(_)) && !row.is_revoked() && row.ends > now
        });
        let users = users.filter(|(party, _)| !self.is_sso_principal(party));
        let all = agents.chain(users.map(|(party, _)| party.clone()));
        all.filter(|party| self.authority_overlaps() && !self.ca_rotation.moved.contains(party))
    }
}
