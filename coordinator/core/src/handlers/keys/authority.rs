//! The fleet's certificate authority (CA) in the replicated state.
//!
//! Stores the root certificate and its private key, which is encrypted with the recovery key. The
//! CA is set once. Restoring a coordinator snapshot with the recovery key recovers the same CA.

use std::sync::Arc;

use crate::command::SetAuthority;
use crate::handlers::context::ApplyContext;
use crate::limits::{AUTHORITY_CERTIFICATE_BYTES_MAX, AUTHORITY_KEY_BYTES_MAX};
use crate::model::{Authority, Event, Field, Outcome, Refusal};
use crate::state::State;
use crate::state::preconditions::require_fleet;

pub(crate) fn set(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &SetAuthority,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let lengths = (command.root_certificate.len(), command.sealed_root_key.len());
    if !(1..=AUTHORITY_CERTIFICATE_BYTES_MAX).contains(&lengths.0)
        || !(1..=AUTHORITY_KEY_BYTES_MAX).contains(&lengths.1)
    {
        return Err(Refusal::InvalidField { field: Field::Authority });
    }
    let offered = Authority {
        root_certificate: command.root_certificate.clone(),
        sealed_root_key: command.sealed_root_key.clone(),
    };
    match state.authority() {
        Some(existing) if *existing == offered => Ok(Outcome::AuthoritySet),
        Some(_) => Err(Refusal::AuthorityExists),
        None => {
            state.authority = Some(Arc::new(offered));
            context.events.push(Event::AuthoritySet);
            Ok(Outcome::AuthoritySet)
        }
    }
}
