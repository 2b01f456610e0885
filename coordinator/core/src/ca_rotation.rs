//! Rotation of the fleet's certificate authority (CA).
//!
//! Both CAs are trusted during a rotation. The state records which principals have presented a
//! certificate from the new CA, so that admins know when the old CA can be ended. Principals verify
//! for themselves that the old root certified the new one, and do not trust coordinators for this.

use std::sync::Arc;

use imbl::{OrdSet, Vector};
use proto_types::LogTime;

use crate::apply::ApplyContext;
use crate::enrollment::PrincipalId;
use crate::fleet;
use crate::keys::refused;
use crate::limits::{AUTHORITY_CERTIFICATE_BYTES_MAX, AUTHORITY_KEY_BYTES_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, KeysProblem, Refusal};
use crate::rows::{Authority, NodeState};
use crate::state::State;

/// Maximum number of former CAs, enough for a rotation every few months over a root's lifetime.
const FORMER_CAS_MAX: usize = 64;

/// See [`crate::KeysCommand::SucceedAuthority`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SucceedAuthority {
    /// The new root certificate (DER), or the current one if only the intermediate changes.
    pub root_certificate: Vec<u8>,
    /// The new root's key, cross-signed by the current root (DER). Empty if the root is unchanged.
    pub link: Vec<u8>,
    /// The new root's private key, encrypted with the recovery key.
    pub sealed_root_key: Vec<u8>,
}

/// A CA that was replaced by a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerAuthority {
    /// The root certificate (DER).
    pub root_certificate: Vec<u8>,
    /// The next CA's root key, cross-signed by this root (DER). Empty if the root was unchanged.
    pub link: Vec<u8>,
    /// Log time at which the rotation started.
    pub since: LogTime,
    /// Whether this CA's certificates are no longer trusted.
    pub ended: bool,
}

/// The CA rotation state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CaRotationState {
    /// Former CAs, oldest first. Only the last one can still be trusted.
    pub(crate) former: Vector<Arc<FormerAuthority>>,
    /// During a rotation, the principals that have presented a certificate from the newest CA.
    pub(crate) moved: OrdSet<PrincipalId>,
}

/// Starts a CA rotation. Both CAs are trusted from now on.
pub(crate) fn begin_rotation(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &SucceedAuthority,
) -> Result<Outcome, Refusal> {
    let present = state.authority.clone().ok_or(Refusal::AuthorityMissing)?;
    let stays = command.root_certificate == present.root_certificate;
    if let Some(last) = state.succession.former.last().filter(|last| !last.ended) {
        return if stays && last.link == command.link {
            Ok(Outcome::KeysNoted { new: false })
        } else {
            Err(refused(KeysProblem::AuthorityOverlaps))
        };
    }
    let certificates = [&command.root_certificate, &command.link].map(|der| der.len());
    let fits = certificates.iter().all(|bytes| *bytes <= AUTHORITY_CERTIFICATE_BYTES_MAX)
        && (1..=AUTHORITY_KEY_BYTES_MAX).contains(&command.sealed_root_key.len())
        && !command.root_certificate.is_empty()
        && command.link.is_empty() == stays;
    if !fits {
        return Err(Refusal::InvalidField { field: Field::Authority });
    }
    if state.succession.former.len() >= FORMER_CAS_MAX {
        return Err(refused(KeysProblem::TooMany));
    }
    state.succession.former.push_back(Arc::new(FormerAuthority {
        root_certificate: present.root_certificate.clone(),
        link: command.link.clone(),
        since: context.now,
        ended: false,
    }));
    state.succession.moved = OrdSet::new();
    state.authority = Some(Arc::new(Authority {
        root_certificate: command.root_certificate.clone(),
        sealed_root_key: command.sealed_root_key.clone(),
    }));
    Ok(Outcome::KeysNoted { new: true })
}

/// Records that a principal presented a certificate from the newest CA.
pub(crate) fn record_migrated(state: &mut State, party: &PrincipalId) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    if !state.authority_overlaps() || state.succession.moved.contains(party) {
        return Ok(Outcome::KeysNoted { new: false });
    }
    // The rotation does not wait for unknown principals, so do not record them.
    let is_known = match party {
        PrincipalId::Agent(cluster) => state.clusters.contains_key(cluster),
        PrincipalId::Coordinator(node) => !state.was_removed(*node),
        PrincipalId::Operator(name) => proto_types::check_cluster_name(name).is_ok(),
    };
    if !is_known {
        return Ok(Outcome::KeysNoted { new: false });
    }
    state.succession.moved.insert(party.clone());
    Ok(Outcome::KeysNoted { new: true })
}

/// Stops trusting the previous CA.
///
/// Always fails while a coordinator depends on that CA. With `force`, it locks out agents and users
/// that have not migrated.
pub(crate) fn end(
    state: &mut State,
    context: &ApplyContext<'_>,
    force: bool,
) -> Result<Outcome, Refusal> {
    if !state.authority_overlaps() {
        return Ok(Outcome::KeysNoted { new: false });
    }
    let admitted = state.nodes.values().filter(|row| row.state == NodeState::Admitted);
    let mut nodes = context.log.voters.all();
    nodes.extend(admitted.map(|row| row.id));
    let has_moved = |party: &PrincipalId| state.succession.moved.contains(party);
    if !nodes.into_iter().all(|node| has_moved(&PrincipalId::Coordinator(node))) {
        return Err(refused(KeysProblem::CoordinatorsLeft));
    }
    if !force && state.unmigrated_principals(context.now).next().is_some() {
        return Err(refused(KeysProblem::PartiesLeft));
    }
    let mut last = state.succession.former.last().expect("one overlaps").as_ref().clone();
    last.ended = true;
    let at = state.succession.former.len() - 1;
    state.succession.former.set(at, Arc::new(last));
    state.succession.moved = OrdSet::new();
    Ok(Outcome::KeysNoted { new: true })
}

impl State {
    /// Returns the former CAs, oldest first. Their count is the current CA's number, which appears
    /// in the names of issuers.
    pub fn former_authorities(&self) -> impl ExactSizeIterator<Item = &FormerAuthority> {
        self.succession.former.iter().map(AsRef::as_ref)
    }

    /// Returns the current CA's number, which is 0 for the first CA.
    pub fn authority_number(&self) -> u32 {
        u32::try_from(self.succession.former.len()).unwrap_or(u32::MAX)
    }

    /// Returns the lowest CA number whose certificates are trusted.
    pub fn least_authority(&self) -> u32 {
        self.authority_number() - u32::from(self.authority_overlaps())
    }

    /// Returns whether the previous CA is still trusted.
    pub fn authority_overlaps(&self) -> bool {
        self.succession.former.last().is_some_and(|last| !last.ended)
    }

    /// Returns whether a principal has presented a certificate from the newest CA during this
    /// rotation.
    pub fn has_migrated_ca(&self, party: &PrincipalId) -> bool {
        self.succession.moved.contains(party)
    }

    /// Returns the agents and users that would be locked out if the previous CA were ended now.
    ///
    /// A user is known only after enrolling with a token or renewing a certificate.
    pub fn unmigrated_principals(&self, now: LogTime) -> impl Iterator<Item = PrincipalId> {
        let agents = self.clusters.keys().map(|cluster| PrincipalId::Agent(*cluster));
        let agents =
            agents.filter(|party| !self.principal(party).is_some_and(|row| row.is_revoked()));
        let operators = self.parties.iter().filter(move |(party, row)| {
            matches!(party, PrincipalId::Operator(_)) && !row.is_revoked() && row.ends > now
        });
        let all = agents.chain(operators.map(|(party, _)| party.clone()));
        all.filter(|party| self.authority_overlaps() && !self.succession.moved.contains(party))
    }
}
