//! Enforces and raises the active feature level: the version of the replicated state that every
//! coordinator supports.
//!
//! Commands above this level are rejected, so a node that runs an older release never receives an
//! entry that it cannot read. The level only increases, through a log entry that the leader
//! proposes.

use proto_types::LogTime;

use super::backup_times;
use crate::command::{Command, RaiseLevel};
use crate::handlers::context::ApplyContext;
use crate::levels::TIME_CORRECTION_LEVEL;
use crate::model::{Event, Outcome, Refusal};
use crate::state::State;

/// Rejects a command that needs a higher level than the active one.
pub(crate) fn require(state: &State, command: &Command) -> Result<(), Refusal> {
    let needed = command.level();
    if needed > state.level && command.requires_active_level() {
        return Err(Refusal::LevelTooLow { needed, active: state.level });
    }
    Ok(())
}

/// Raises the level. This also works before the fleet is initialized, because initialization may
/// need the level.
pub(crate) fn raise(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: RaiseLevel,
) -> Outcome {
    if command.to > state.level {
        let before = std::mem::replace(&mut state.level, command.to);
        if before < TIME_CORRECTION_LEVEL && command.to >= TIME_CORRECTION_LEVEL {
            backup_times::correct_backdated_times(state, LogTime::ZERO);
        }
        context.events.push(Event::LevelRaised { level: command.to });
    }
    Outcome::LevelRaised { level: state.level }
}
