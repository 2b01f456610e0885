//! Protects from pruning the backups that an automatic restore may need. If a controller loses its
//! data, newer backups lack that data, and must not replace the last backup that has it.

use std::collections::BTreeMap;

use proto::env::Env;
use proto_types::Sequence;

use crate::local_api::LocalAgentService;

/// Retry delay after a hold could not be placed.
const HOLD_RETRY_MILLIS: u64 = 10_000;
/// A hold is renewed after its duration divided by this value.
const RENEW_PART: u64 = 7;

/// The next renewal time of each hold in elapsed milliseconds, keyed by backup and duration.
#[derive(Default)]
pub(super) struct GuardHolds(BTreeMap<(Sequence, u64), u64>);

impl GuardHolds {
    /// Places or renews the holds that are due. `wanted` has each backup and its hold duration in
    /// milliseconds.
    pub(super) async fn renew(
        &mut self,
        wanted: Vec<(Sequence, u64)>,
        service: &LocalAgentService,
        env: &Env,
    ) {
        self.0.retain(|hold, _| wanted.contains(hold));
        for (backup, millis) in wanted {
            let now = env.clock.elapsed_millis();
            if self.0.get(&(backup, millis)).is_some_and(|due| now < *due) {
                continue;
            }
            let rest = match service.hold(backup, env.clock.now().plus_millis(millis)).await {
                Ok(()) => millis / RENEW_PART,
                Err(error) => {
                    tracing::warn!(%error, point = %backup, "cannot hold a backup that an automatic restore may need");
                    if error.is_retryable() { HOLD_RETRY_MILLIS } else { millis / RENEW_PART }
                }
            };
            self.0.insert((backup, millis), now + rest);
        }
    }
}
