//! Queries on enrollment tokens, principals and revoked certificates.

use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{ClusterId, LogTime};

use crate::levels::OFFBOARDING_LEVEL;
use crate::model::{
    Actor, AuditSender, EnrollGrant, EnrollToken, EnrollmentRecord, JoinToken, PendingEnrollment,
    PrincipalId, PrincipalRow, Refusal,
};
use crate::state::State;

/// The status of an earlier enrollment request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnrollmentStatus {
    /// The principal is enrolled and can be issued a certificate.
    Done {
        party: PrincipalId,
        /// The generation of its certificates.
        generation: u32,
    },
    /// The agent is waiting for approval.
    Waits {
        /// The cluster's ID once it is approved.
        cluster: ClusterId,
    },
    /// The request was rejected, or the principal has since been revoked.
    Refused,
}

/// A snapshot of the certificate revocation state, which is cheap to clone and to compare.
#[derive(Debug, Clone, Default)]
pub struct Revocations {
    principals: OrdMap<PrincipalId, Arc<PrincipalRow>>,
    least_authority: u32,
}

impl Revocations {
    /// Returns whether a certificate is revoked according to [`State::is_certificate_revoked`], or was issued by a
    /// CA that is no longer trusted.
    pub fn is_certificate_revoked(
        &self,
        party: &PrincipalId,
        generation: u32,
        authority: u32,
    ) -> bool {
        is_void(&self.principals, party, generation) || authority < self.least_authority
    }

    /// Returns `true` only if no certificate was recorded or revoked between the two snapshots.
    pub fn is_same(&self, other: &Self) -> bool {
        self.principals.ptr_eq(&other.principals) && self.least_authority == other.least_authority
    }
}

impl State {
    /// Returns all stored enrollment tokens by the SHA-256 hash of their secret, including used and
    /// expired ones.
    pub fn enroll_tokens(&self) -> impl Iterator<Item = (&[u8; 32], &EnrollToken)> {
        self.enroll_tokens.iter().map(|(hash, token)| (hash, token.as_ref()))
    }

    /// Returns the enrollment token with this hash.
    pub fn enroll_token(&self, hash: &[u8; 32]) -> Option<&EnrollToken> {
        self.enroll_tokens.get(hash).map(AsRef::as_ref)
    }

    /// Returns whether a cluster name is registered, waiting for approval, or reserved by an unused
    /// token that `except` did not create. A cluster stays registered while it is revoked or its
    /// deletion is pending.
    pub(crate) fn is_name_claimed(&self, name: &str, except: Option<&str>, now: LogTime) -> bool {
        let reserves = |token: &EnrollToken| {
            token.is_open(now)
                && except != Some(&token.creator)
                && matches!(&token.grant, EnrollGrant::Cluster { name: reserved, .. } if reserved == name)
        };
        self.cluster_named(name).is_some()
            || self.pending_enrollments().any(|(_, row)| !row.rejected && row.name == name)
            || self.enroll_tokens().any(|(_, token)| reserves(token))
    }

    /// Returns the creator to record for a token, or `other` if the sender is not a user.
    pub(crate) fn token_creator(
        &self,
        sender: Option<&AuditSender>,
        other: &str,
    ) -> Result<String, Refusal> {
        match sender.map(|sender| &sender.actor) {
            _ if self.level < OFFBOARDING_LEVEL => Ok(String::new()),
            Some(Actor::User { name, .. }) => {
                // The user may have been revoked while the request was on its way.
                let row = self.principal(&PrincipalId::User(name.clone()));
                if row.is_some_and(PrincipalRow::is_revoked) {
                    Err(Refusal::CertificateVoid)
                } else {
                    Ok(name.clone())
                }
            }
            _ => Ok(other.to_owned()),
        }
    }

    /// Deletes the matching join tokens.
    pub(crate) fn end_join_tokens(&mut self, matches: impl Fn(&JoinToken) -> bool) {
        if self.level >= OFFBOARDING_LEVEL {
            self.join_tokens =
                self.join_tokens.clone().into_iter().filter(|(_, it)| !matches(it)).collect();
        }
    }

    /// Revokes the matching tokens. Their rows stay, so that the audit log attributes later attempts.
    pub(crate) fn end_tokens(&mut self, matches: impl Fn(&EnrollToken) -> bool) {
        for (hash, token) in self.enroll_tokens.clone().iter().filter(|(_, token)| matches(token)) {
            self.enroll_tokens
                .insert(*hash, EnrollToken { left: 0, ..token.as_ref().clone() }.into());
        }
    }

    /// Revokes the tokens that a user created for users, coordinators and existing clusters, with which that user
    /// could regain lost permissions.
    pub(crate) fn end_privileged_tokens_of(&mut self, user: &str) {
        self.end_tokens(|token| token.creator == user && !token.grant.is_for_new_clusters());
        self.end_join_tokens(|token| token.ends_with(user) && token.creator == user);
    }

    /// Returns all principals whose certificates were recorded or revoked.
    pub fn principals(&self) -> impl Iterator<Item = (&PrincipalId, &PrincipalRow)> {
        self.principals.iter().map(|(party, row)| (party, row.as_ref()))
    }

    /// Returns a principal's certificate state.
    pub fn principal(&self, party: &PrincipalId) -> Option<&PrincipalRow> {
        self.principals.get(party).map(AsRef::as_ref)
    }

    /// Returns whether a certificate of this principal and generation is revoked. This does not
    /// cover the removal of a coordinator.
    pub fn is_certificate_revoked(&self, party: &PrincipalId, generation: u32) -> bool {
        is_void(&self.principals, party, generation)
    }

    /// Returns a snapshot of the revocation state.
    pub fn revocations(&self) -> Revocations {
        Revocations { principals: self.principals.clone(), least_authority: self.least_authority() }
    }

    /// Returns the pending and rejected agent enrollments.
    pub fn pending_enrollments(&self) -> impl Iterator<Item = (&ClusterId, &PendingEnrollment)> {
        self.enrollments.iter().map(|(cluster, waiting)| (cluster, waiting.as_ref()))
    }

    /// Returns the status of an earlier request with this token and key, if there was one.
    pub fn enrollment_status(
        &self,
        token: &[u8; 32],
        key: &[u8; 32],
        now: LogTime,
    ) -> Option<EnrollmentStatus> {
        let same = |enrolled: &EnrollmentRecord| {
            enrolled.token == *token && enrolled.key == *key && now < enrolled.until
        };
        let done = self.principals.iter().find(|(_, row)| row.enrolled.as_ref().is_some_and(same));
        if let Some((party, row)) = done {
            return Some(if row.is_revoked() {
                EnrollmentStatus::Refused
            } else {
                EnrollmentStatus::Done { party: party.clone(), generation: row.issued }
            });
        }
        let (cluster, waits) = self.enrollments.iter().find(|(_, row)| same(&row.enrolled))?;
        Some(match waits.rejected {
            true => EnrollmentStatus::Refused,
            false => EnrollmentStatus::Waits { cluster: *cluster },
        })
    }
}

fn is_void(
    principals: &OrdMap<PrincipalId, Arc<PrincipalRow>>,
    party: &PrincipalId,
    generation: u32,
) -> bool {
    principals.get(party).is_some_and(|row| generation < row.least)
}
