//! Rotation of the fleet's certificate authority (CA).
//!
//! Both CAs are trusted during a rotation. The state records which principals have presented a
//! certificate from the new CA, so that admins know when the old CA can be ended. Principals verify
//! for themselves that the old root certified the new one, and do not trust coordinators for this.

use std::sync::Arc;

use imbl::OrdSet;

use crate::command::SucceedAuthority;
use crate::handlers::context::ApplyContext;
use crate::limits::{AUTHORITY_CERTIFICATE_BYTES_MAX, AUTHORITY_KEY_BYTES_MAX};
use crate::model::{
    Authority, Field, FormerAuthority, KeysProblem, NodeState, Outcome, PrincipalId, Refusal,
    keys_refused,
};
use crate::state::State;
use crate::state::preconditions::require_fleet;

/// Maximum number of former CAs, enough for a rotation every few months over a root's lifetime.
const FORMER_CAS_MAX: usize = 64;

/// Starts a CA rotation. Both CAs are trusted from now on.
pub(crate) fn begin_rotation(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &SucceedAuthority,
) -> Result<Outcome, Refusal> {
    let present = state.authority.clone().ok_or(Refusal::AuthorityMissing)?;
    let stays = command.root_certificate == present.root_certificate;
    if let Some(last) = state.ca_rotation.former.last().filter(|last| !last.ended) {
        return if stays && last.link == command.link {
            Ok(Outcome::KeysNoted { new: false })
        } else {
            Err(keys_refused(KeysProblem::AuthorityOverlaps))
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
    if state.ca_rotation.former.len() >= FORMER_CAS_MAX {
        return Err(keys_refused(KeysProblem::TooMany));
    }
    state.ca_rotation.former.push_back(Arc::new(FormerAuthority {
        root_certificate: present.root_certificate.clone(),
        link: command.link.clone(),
        since: context.now,
        ended: false,
    }));
    state.ca_rotation.moved = OrdSet::new();
    state.authority = Some(Arc::new(Authority {
        root_certificate: command.root_certificate.clone(),
        sealed_root_key: command.sealed_root_key.clone(),
    }));
    Ok(Outcome::KeysNoted { new: true })
}

/// Records that a principal presented a certificate from the newest CA.
pub(crate) fn record_migrated(state: &mut State, party: &PrincipalId) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    if !state.authority_overlaps() || state.ca_rotation.moved.contains(party) {
        return Ok(Outcome::KeysNoted { new: false });
    }
    // The rotation does not wait for unknown principals, so do not record them.
    let is_known = match party {
        PrincipalId::Agent(cluster) => state.clusters.contains_key(cluster),
        PrincipalId::Coordinator(node) => !state.was_removed(*node),
        PrincipalId::User(name) => proto_types::check_cluster_name(name).is_ok(),
    };
    if !is_known {
        return Ok(Outcome::KeysNoted { new: false });
    }
    state.ca_rotation.moved.insert(party.clone());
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
    let has_moved = |party: &PrincipalId| state.ca_rotation.moved.contains(party);
    if !nodes.into_iter().all(|node| has_moved(&PrincipalId::Coordinator(node))) {
        return Err(keys_refused(KeysProblem::CoordinatorsLeft));
    }
    if !force && state.unmigrated_principals(context.now).next().is_some() {
        return Err(keys_refused(KeysProblem::PartiesLeft));
    }
    let mut last = state.ca_rotation.former.last().expect("one overlaps").as_ref().clone();
    last.ended = true;
    let at = state.ca_rotation.former.len() - 1;
    state.ca_rotation.former.set(at, Arc::new(last));
    state.ca_rotation.moved = OrdSet::new();
    Ok(Outcome::KeysNoted { new: true })
}
