//! Config for the lifetimes of the certificates that this coordinator issues.

use std::time::Duration;

use proto::authority::default_life_ms;
use proto::identity::Principal;
use serde::Deserialize;

/// Minimum lifetime. A shorter one leaves no time for renewal.
const SECONDS_MIN: u64 = 6;
/// Maximum connection age. Reconnecting makes each client present its current certificate.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(3600);

/// Certificate lifetimes, in seconds. A certificate never outlives the intermediate CA.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CertificatesConfig {
    /// Lifetime of agent certificates. Defaults to 90 days.
    pub agent_seconds: Option<u64>,
    /// Lifetime of user certificates. Defaults to 90 days.
    #[serde(rename = "operator_seconds")]
    pub user_seconds: Option<u64>,
    /// Lifetime of coordinator certificates. Defaults to one year.
    pub coordinator_seconds: Option<u64>,
}

impl CertificatesConfig {
    pub(super) fn check(self, problems: &mut Vec<String>) {
        let all = [
            ("agent_seconds", self.agent_seconds),
            ("operator_seconds", self.user_seconds),
            ("coordinator_seconds", self.coordinator_seconds),
        ];
        for (key, seconds) in all {
            if seconds.is_some_and(|seconds| seconds < SECONDS_MIN) {
                problems.push(format!(
                    "certificates.{key}: must be at least {SECONDS_MIN} to leave time for renewal"
                ));
            }
        }
    }

    /// Returns the lifetime of a new certificate for this principal, in milliseconds.
    pub fn life_ms(self, party: &Principal) -> u64 {
        let seconds = match party {
            Principal::Agent(_) => self.agent_seconds,
            Principal::User { .. } => self.user_seconds,
            Principal::Coordinator(_) => self.coordinator_seconds,
        };
        seconds.map_or_else(|| default_life_ms(party), |seconds| seconds.saturating_mul(1000))
    }

    /// Returns the maximum connection age, a fraction of the lifetime that remains when a
    /// certificate is renewed.
    pub fn connection_age(self) -> Duration {
        let all = [self.agent_seconds, self.user_seconds, self.coordinator_seconds];
        let shortest = all.into_iter().flatten().min();
        let share = shortest.map(|seconds| Duration::from_secs((seconds / 6).max(1)));
        share.map_or(CONNECTION_AGE_MAX, |share| share.min(CONNECTION_AGE_MAX))
    }
}
