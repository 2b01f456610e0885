//! Decides whether the agent is ready, for `/ready`.

use proto_types::Code;

/// How long the agent stays ready while the coordinators are unreachable. An election or a
/// coordinator restart must not make the agents of all clusters unready, but an agent that is cut
/// off must not look healthy.
const OUTAGE_TOLERANCE_MS: u64 = 5 * 60_000;

/// The state of the agent's session with the coordinators. Times are on the monotonic clock.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SessionHealth {
    /// Whether the session has been opened.
    pub(crate) is_open: bool,
    /// Whether another instance of this agent is active.
    pub(crate) is_standby: bool,
    /// When a heartbeat last confirmed that this instance is active.
    pub(crate) confirmed_ms: Option<u64>,
    /// The error code of the last heartbeat, if it failed.
    pub(crate) error: Option<Code>,
}

impl SessionHealth {
    /// Returns the reason why the agent is not ready, if any. The reason is public, so it contains
    /// only the code of an error.
    pub(crate) fn readiness(self, now_ms: u64) -> Result<(), String> {
        let is_confirmed =
            self.confirmed_ms.is_some_and(|at| now_ms.saturating_sub(at) < OUTAGE_TOLERANCE_MS);
        let reason = match self.error {
            Some(code) if !code.is_retryable() => {
                format!("the coordinators rejected this agent ({code})")
            }
            _ if self.is_standby => "another instance of this agent is active".to_owned(),
            _ if !self.is_open => "no session with the coordinators yet".to_owned(),
            _ if !is_confirmed => "the coordinators are unreachable".to_owned(),
            _ => return Ok(()),
        };
        Err(format!("{reason}; see the agent's log"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACTIVE: SessionHealth =
        SessionHealth { is_open: true, is_standby: false, confirmed_ms: Some(0), error: None };

    #[test]
    fn only_an_active_agent_with_a_session_is_ready() {
        assert_eq!(ACTIVE.readiness(0), Ok(()));
        for (health, reason) in [
            (SessionHealth::default(), "no session"),
            (SessionHealth { is_open: false, ..ACTIVE }, "no session"),
            (SessionHealth { is_standby: true, ..ACTIVE }, "another instance"),
            (SessionHealth { error: Some(Code::Unauthenticated), ..ACTIVE }, "UNAUTHENTICATED"),
        ] {
            assert!(health.readiness(0).unwrap_err().contains(reason), "{health:?}");
        }
    }

    #[test]
    fn only_a_long_outage_makes_the_agent_unready() {
        let health = SessionHealth { error: Some(Code::Unavailable), ..ACTIVE };
        assert_eq!(health.readiness(OUTAGE_TOLERANCE_MS - 1), Ok(()));
        assert!(health.readiness(OUTAGE_TOLERANCE_MS).unwrap_err().contains("unreachable"));
    }
}
