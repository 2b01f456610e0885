//! An agent pod's enrollment record, and the decision whether to use a token. Performs no I/O.

use proto_types::FleetId;
use serde::{Deserialize, Serialize};

use crate::access::tokens::enroll::{EnrollToken, TokenKind};

/// Number of tokens that each list remembers.
const TOKENS_MAX: usize = 8;

/// The enrollment state, which is stored in the identity Secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct EnrollmentRecord {
    /// The fleet, or `None` until the agent is enrolled.
    pub(super) fleet: Option<FleetId>,
    pub(super) cluster: String,
    pub(super) coordinators: Vec<String>,
    /// Hashes of the tokens that must not be tried again.
    used_tokens: Vec<String>,
    /// Tokens that were sent and have no final response. Only the same token can collect the
    /// certificate, so they are kept even if the mounted token changes.
    pub(super) open_tokens: Vec<String>,
}

/// What to do with a token.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TokenAction {
    Redeem,
    /// The token is not needed.
    Ignore,
    /// The token cannot work, for this reason.
    Reject(&'static str),
}

fn push_bounded(list: &mut Vec<String>, entry: String) {
    if !list.contains(&entry) {
        list.push(entry);
        list.drain(..list.len().saturating_sub(TOKENS_MAX));
    }
}

impl EnrollmentRecord {
    pub(super) const fn is_enrolled(&self) -> bool {
        self.fleet.is_some()
    }

    /// Decides what to do with a token. `has_name` is whether the Helm values name the cluster.
    pub(super) fn action(&self, token: &EnrollToken, has_name: bool) -> TokenAction {
        match (token.kind, self.fleet) {
            _ if self.used_tokens.contains(&hex::encode(token.hash())) => TokenAction::Ignore,
            (TokenKind::Operator, _) => TokenAction::Reject(
                "token: it is for a user: use a token from `strongroom cluster enroll`",
            ),
            (_, Some(fleet)) if fleet != token.fleet => TokenAction::Reject(
                "token: it is for a different fleet than this agent is enrolled in: to move the \
                 agent, uninstall it, delete its identity Secret, and install it again",
            ),
            // It would register a new cluster, even after an admin has deleted this one.
            (TokenKind::Agents, Some(_)) => TokenAction::Ignore,
            (TokenKind::Agents, None) if !has_name => TokenAction::Reject(
                "cluster: required with a reusable token: set it to this cluster's name",
            ),
            (TokenKind::Agent | TokenKind::Agents, _) => TokenAction::Redeem,
        }
    }

    /// Records a token that is about to be sent.
    pub(super) fn open(&mut self, token: &EnrollToken) {
        push_bounded(&mut self.open_tokens, token.to_text().to_string());
    }

    /// Records a token's final response. With `is_used`, the token is never tried again.
    pub(super) fn close(&mut self, token: &EnrollToken, is_used: bool) {
        self.open_tokens.retain(|text| *text != *token.to_text());
        if is_used {
            push_bounded(&mut self.used_tokens, hex::encode(token.hash()));
        }
    }
}

#[cfg(test)]
mod tests {
    use proto_types::KeyFingerprint;
    use proto_types::env::SystemRandom;

    use super::*;

    fn token(kind: TokenKind, fleet: u8) -> EnrollToken {
        let (fleet, recovery) =
            (FleetId::from_bytes([fleet; 16]), KeyFingerprint::from_bytes([0; 32]));
        EnrollToken::generate(kind, fleet, [0; 32], recovery, &["a:1".to_owned()], &SystemRandom)
            .unwrap()
    }

    #[test]
    fn agent_pod_enrolls_again_only_with_its_own_new_token() {
        let new = EnrollmentRecord::default();
        let mut enrolled =
            EnrollmentRecord { fleet: Some(FleetId::from_bytes([1; 16])), ..new.clone() };
        let (single, reusable) = (token(TokenKind::Agent, 1), token(TokenKind::Agents, 1));
        assert_eq!(new.action(&single, false), TokenAction::Redeem);
        assert_eq!(new.action(&reusable, true), TokenAction::Redeem);
        assert_eq!(enrolled.action(&single, false), TokenAction::Redeem);
        assert_eq!(enrolled.action(&reusable, false), TokenAction::Ignore);
        for (record, token) in [
            (&new, &reusable),
            (&new, &token(TokenKind::Operator, 1)),
            (&enrolled, &token(TokenKind::Agent, 2)),
        ] {
            assert!(matches!(record.action(token, false), TokenAction::Reject(_)));
        }
        enrolled.open(&single);
        enrolled.open(&single);
        assert_eq!(enrolled.open_tokens.len(), 1);
        enrolled.close(&single, true);
        assert_eq!(enrolled.action(&single, false), TokenAction::Ignore);
        assert!(enrolled.open_tokens.is_empty());
    }
}
