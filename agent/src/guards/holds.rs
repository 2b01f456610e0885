//! Points that guards would restore from are held, so that no policy takes them away in favour of newer
//! ones that lack what is lost.

use std::collections::BTreeMap;

use proto::env::Env;
use proto_types::Sequence;

use crate::local::Local;

/// After a hold that was not made.
const AGAIN_MILLIS: u64 = 10_000;
/// A hold is made anew when this part of it is over.
const RENEW_PART: u64 = 7;

/// When each hold is due again, by its point and its length, in elapsed milliseconds.
#[derive(Default)]
pub(super) struct Holds(BTreeMap<(Sequence, u64), u64>);

impl Holds {
    /// Holds each of these points for so many milliseconds, where that is due.
    pub(super) async fn keep(&mut self, wanted: Vec<(Sequence, u64)>, service: &Local, env: &Env) {
        self.0.retain(|hold, _| wanted.contains(hold));
        for (point, millis) in wanted {
            let now = env.clock.elapsed_millis();
            if self.0.get(&(point, millis)).is_some_and(|due| now < *due) {
                continue;
            }
            let rest = match service.hold(point, env.clock.now().plus_millis(millis)).await {
                Ok(()) => millis / RENEW_PART,
                Err(error) => {
                    tracing::warn!(%error, %point, "cannot hold a backup that an automatic restore may need");
                    if error.is_retryable() { AGAIN_MILLIS } else { millis / RENEW_PART }
                }
            };
            self.0.insert((point, millis), now + rest);
        }
    }
}
