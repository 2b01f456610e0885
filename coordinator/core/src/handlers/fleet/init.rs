//! Fleet initialization, the first command of every log.

use std::sync::Arc;

use crate::command::InitFleet;
use crate::handlers::context::ApplyContext;
use crate::model::{Event, Field, Fleet, Outcome, Refusal};
use crate::state::State;

pub(crate) fn init(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &InitFleet,
) -> Result<Outcome, Refusal> {
    if let Some(fleet) = state.fleet() {
        let same = fleet.id == command.fleet
            && fleet.name == command.name
            && fleet.recovery == command.recovery;
        return if same {
            Ok(Outcome::FleetReady { fleet: fleet.id })
        } else {
            Err(Refusal::FleetExists { fleet: fleet.id, name: fleet.name.clone() })
        };
    }
    proto_types::check_cluster_name(&command.name)
        .map_err(|_| Refusal::InvalidField { field: Field::FleetName })?;
    if command.recovery.hpke == [0; 32] || command.recovery.signing == [0; 32] {
        return Err(Refusal::InvalidField { field: Field::PublicKey });
    }
    state.fleet = Some(Arc::new(Fleet {
        id: command.fleet,
        name: command.name.clone(),
        created: context.now,
        recovery: command.recovery,
        generation: 0,
        restored_from: None,
    }));
    context.events.push(Event::FleetCreated { fleet: command.fleet });
    Ok(Outcome::FleetReady { fleet: command.fleet })
}
