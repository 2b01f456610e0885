//! Keeps failed AppRole logins below the threshold of Vault's user lockout. The failures are stored
//! in the agent's state directory, so that they also count across restarts and sources.

use std::path::{Path, PathBuf};

use backup::source::SettingsFingerprint;
use serde::{Deserialize, Serialize};

/// By default, Vault locks a role at the fifth consecutive failure.
const FAILURES_MAX: usize = 4;
/// By default, Vault resets its count 15 minutes after the last failure. This includes a margin.
const RESET_SECONDS: u64 = 16 * 60;

/// The consecutive failed logins of one role.
#[derive(Default, Serialize, Deserialize)]
struct FailedLogins {
    /// Hashes of the rejected secret IDs.
    credentials: Vec<String>,
    /// Time of the last failure, in seconds since the Unix epoch.
    last_at: i64,
    /// Vault's last error.
    last_error: String,
}

impl FailedLogins {
    fn seconds_until_reset(&self, now: i64) -> u64 {
        RESET_SECONDS.saturating_sub(now.abs_diff(self.last_at))
    }

    /// Returns the number of seconds to wait before a login with this credential.
    fn delay(&self, credential: &str, now: i64) -> u64 {
        let is_rejected = self.credentials.iter().any(|rejected| rejected == credential);
        let must_wait = is_rejected || self.credentials.len() >= FAILURES_MAX;
        if must_wait { self.seconds_until_reset(now) } else { 0 }
    }

    fn add(&mut self, credential: &str, error: &str, now: i64) {
        if self.seconds_until_reset(now) == 0 {
            self.credentials.clear();
        }
        self.credentials.push(credential.to_owned());
        (self.last_at, self.last_error) = (now, error.to_owned());
    }
}

/// Decides whether the agent may log in with one secret ID, and records the result.
pub(crate) struct LoginBackoff {
    file: PathBuf,
    credential: String,
}

impl LoginBackoff {
    /// `role` has the values that identify the role: the cluster ID, the login path and the role ID.
    pub(crate) fn new(state_dir: &Path, role: [&str; 3], secret_id: &str) -> Self {
        let mut hash = SettingsFingerprint::default();
        role.iter().for_each(|part| hash.add("role", part));
        let file = state_dir.join(format!("vault-login-{:.16}.json", hash.digest()));
        hash.add("secret_id", secret_id);
        Self { file, credential: hash.digest() }
    }

    fn failures(&self) -> FailedLogins {
        serde_json::from_slice(&std::fs::read(&self.file).unwrap_or_default()).unwrap_or_default()
    }

    /// Returns the reason why the agent must not log in now, if any.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let failures = self.failures();
        let seconds = failures.delay(&self.credential, jiff::Timestamp::now().as_second());
        let unless = match failures.credentials.len() < FAILURES_MAX {
            true => ", or until the secret ID changes,",
            false => "",
        };
        (seconds > 0).then(|| {
            format!(
                "{}. Logins are paused for {} min{unless} so that Vault does not lock the role \
                 (see `vault read sys/locked-users`). To retry now, delete {}",
                failures.last_error,
                seconds.div_ceil(60),
                backup::text::escape::path(&self.file)
            )
        })
    }

    pub(crate) fn record_failure(&self, error: &str) {
        let mut failures = self.failures();
        failures.add(&self.credential, error, jiff::Timestamp::now().as_second());
        let bytes = serde_json::to_vec(&failures).unwrap_or_default();
        if let Err(error) = std::fs::write(&self.file, bytes) {
            tracing::warn!(%error, "cannot record the failed login; retries may lock the AppRole");
        }
    }

    /// Forgets the failures, as Vault does after a successful login.
    pub(crate) fn record_success(&self) {
        let _ = std::fs::remove_file(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_credential_waits_for_the_counter_reset() {
        let mut failures = FailedLogins::default();
        failures.add("wrong", "", 10_000);
        assert!(failures.delay("wrong", 10_900) > 0);
        assert_eq!(failures.delay("other", 10_000), 0);
        assert_eq!(failures.delay("wrong", 10_960), 0);
        assert_eq!(failures.delay("wrong", 100), 0, "the clock was set back");
    }

    #[test]
    fn changing_wrong_credentials_never_reach_the_lockout() {
        let (mut failures, mut vault_count, mut last, mut logins) =
            (FailedLogins::default(), 0, 0, 0);
        for now in (10_000..20_000).step_by(30) {
            let credential = now.to_string();
            if failures.delay(&credential, now) == 0 {
                vault_count = if now - last > 900 { 1 } else { vault_count + 1 };
                (last, logins) = (now, logins + 1);
                failures.add(&credential, "", now);
                assert!(vault_count < 5);
            }
        }
        assert!(logins > 30, "{logins}");
    }
}
