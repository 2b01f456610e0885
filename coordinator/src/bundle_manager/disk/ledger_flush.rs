//! Flushes the ledger, this node's local index of its bundle files, periodically and at shutdown.
//!
//! After a power failure, the startup scan of the bundle files recovers everything except scrub
//! times and upload claims. Flushing therefore only saves work, and no response waits for it.

use std::sync::Arc;
use std::time::Duration;

use proto::env::Env;
use storage::ledger::{Ledger, LedgerError};

use crate::bundle_manager::BundleManager;
use crate::errors::error_chain;

/// Flush interval, which bounds the data lost in a power failure. Bundles scrubbed in that time are
/// scrubbed again after the restart. An fdatasync this infrequent does not slow uploads.
const FLUSH_INTERVAL: Duration = Duration::from_secs(30);

impl BundleManager {
    /// Flushes the ledger periodically. A ledger failure stops the node.
    pub(crate) async fn run_ledger_flusher(&self) {
        let Err(error) = flush_regularly(&self.inner.env, &self.inner.ledger).await;
        // This stops the node. There is no caller to return the error to.
        let _ = self.inner.check_ledger::<()>(Err(error));
        std::future::pending::<()>().await;
    }

    /// Flushes the ledger for the last time, after all writes have stopped.
    pub(crate) async fn flush_ledger_at_shutdown(&self) {
        if let Err(error) = flush(&self.inner.env, &self.inner.ledger).await {
            tracing::warn!(
                error = error_chain(&error),
                "cannot flush the local bundle index; it will be rebuilt at the next start"
            );
        }
    }
}

async fn flush_regularly(
    env: &Env,
    ledger: &Arc<dyn Ledger>,
) -> Result<std::convert::Infallible, LedgerError> {
    loop {
        tokio::time::sleep(FLUSH_INTERVAL).await;
        flush(env, ledger).await?;
    }
}

async fn flush(env: &Env, ledger: &Arc<dyn Ledger>) -> Result<(), LedgerError> {
    let ledger = ledger.clone();
    // A panic in sled loses only this flush.
    env.blocking("flush-ledger", move || ledger.flush()).await.unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use proto_types::{BundleId, LogTime};
    use storage::ledger::LedgerBundleRow;
    use storage_testing::ledger::MemoryLedger;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_ledger_records_is_flushed_periodically() {
        let memory = Arc::new(MemoryLedger::new());
        let ledger: Arc<dyn Ledger> = memory.clone();
        let row = LedgerBundleRow { bytes: 1, last_scrubbed: Some(LogTime::from_millis(5)) };
        let [first, second] = [b"first".as_slice(), b"second"].map(BundleId::of);
        ledger.put_bundle(&first, row).unwrap();
        let env = Env::system();
        let flushing = flush_regularly(&env, &ledger);
        // The paused clock jumps to the next timer. Stop between two flushes, so that none is in
        // progress.
        tokio::time::timeout(FLUSH_INTERVAL * 3 / 2, flushing).await.unwrap_err();
        ledger.put_bundle(&second, row).unwrap();
        memory.lose_unflushed();
        assert_eq!(ledger.bundles().unwrap(), [(first, row)]);
    }
}
