//! Queries on SSO users.

use proto_types::{is_sso_user_name, sso_user_name};

use crate::levels::SSO_LEVEL;
use crate::model::{PrincipalId, SsoUser};
use crate::state::State;

impl State {
    /// Returns whether a user name is reserved for an SSO user, who may not have logged in yet.
    pub(crate) fn is_sso_user(&self, name: &str) -> bool {
        self.level >= SSO_LEVEL && is_sso_user_name(name)
    }

    /// Returns whether a principal is an SSO user.
    pub fn is_sso_principal(&self, party: &PrincipalId) -> bool {
        matches!(party, PrincipalId::User(name) if self.is_sso_user(name))
    }

    /// Returns whether an earlier state could have undone the revocation of a grant or an SSO user.
    pub fn has_access_to_review(&self) -> bool {
        !self.access.log.grants.is_empty() || !self.sso.users.is_empty()
    }

    /// Returns the SSO user with this name.
    pub fn sso_user(&self, name: &str) -> Option<&SsoUser> {
        self.sso.users.get(name).map(AsRef::as_ref)
    }

    /// Returns the name that an account got at its first login, or would get now.
    pub fn sso_name(&self, subject: &[u8; 32], identity: &str) -> String {
        let known = self.sso.users.iter().find(|(_, user)| user.subject == *subject);
        known.map_or_else(|| sso_user_name(identity, subject), |(name, _)| name.clone())
    }
}
