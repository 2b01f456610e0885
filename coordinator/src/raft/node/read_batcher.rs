//! Lets concurrent linearizable reads on a follower share one request to the leader.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::ApiError;
use proto_types::LogIndex;
use tokio::sync::Mutex;

/// Maximum wait for another read, which may belong to a stream that its client has stopped reading.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Runs one read index request at a time.
#[derive(Default)]
pub(crate) struct ReadBatcher {
    /// Number of requests that have been started.
    started: AtomicU64,
    /// The number and result of the latest successful request.
    latest: Mutex<Option<(u64, LogIndex)>>,
}

impl ReadBatcher {
    /// Returns the result of a request that started after this call did (invariant R4). Runs
    /// `request` only if there is none.
    pub(crate) async fn read_index(
        &self,
        request: impl Future<Output = Result<LogIndex, ApiError>>,
    ) -> Result<LogIndex, ApiError> {
        let earlier = self.started.load(Ordering::SeqCst);
        let Ok(mut latest) = tokio::time::timeout(WAIT_MAX, self.latest.lock()).await else {
            return request.await;
        };
        if let Some((_, index)) = latest.filter(|(number, _)| *number > earlier) {
            return Ok(index);
        }
        let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
        let index = request.await?;
        *latest = Some((number, index));
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invariant_r4_reads_share_only_later_requests() {
        let batcher = ReadBatcher::default();
        let read = async |index| {
            let request = async {
                tokio::task::yield_now().await;
                Ok(LogIndex::new(index))
            };
            batcher.read_index(request).await.unwrap().get()
        };
        assert_eq!(futures::join!(read(1), read(2), read(3)), (1, 2, 2));
        assert_eq!(read(4).await, 4);

        let mut stalled = std::pin::pin!(read(5));
        assert!(futures::poll!(&mut stalled).is_pending());
        assert_eq!(read(6).await, 6);
    }
}
