//! Converts the state to the feature level of the first release, so that older CLIs can save snapshots.
//!
//! When you add a row or a field above that level, handle it here: return `None` if a restore needs it,
//! or clear it if the coordinators can recompute it.

use proto_types::Level;

use crate::retention::Retention;
use crate::rows::Session;
use crate::state::State;

/// The feature level that every released CLI can read.
pub const FIRST_RELEASE_LEVEL: Level = Level::new(6);

impl State {
    /// Returns this state at [`FIRST_RELEASE_LEVEL`], or `None` if that level cannot represent everything
    /// that a restore needs.
    #[must_use]
    pub fn downgraded(&self) -> Option<Self> {
        // Without a policy no backup was pruned, so each backup still has the parent that level 6 requires.
        let uses_retention = self.retention != Retention::default()
            || self.acts.values().any(|act| act.what.is_of_retention());
        if uses_retention {
            return None;
        }
        let sessions = self.sessions.iter().map(|(id, session)| (*id, without_results(session)));
        Some(Self {
            level: self.level.min(FIRST_RELEASE_LEVEL),
            sessions: sessions.collect(),
            ..self.clone()
        })
    }
}

/// Drops cached results, which may be of a newer kind. A retry of those requests is then refused, so
/// nothing is applied twice.
fn without_results(session: &Session) -> Session {
    let forgotten = session.results.get_max().map_or(0, |(number, _)| *number);
    Session {
        last_used: session.last_used,
        forgotten: forgotten.max(session.forgotten),
        results: imbl::OrdMap::new(),
    }
}
