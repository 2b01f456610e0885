//! Adds a backup's uploaded bundles to the agent's local cache, and removes its temporary files.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tokio::sync::oneshot;

use super::Engine;
use super::run::CacheUpdate;

const SPOOL_TRIES: usize = 10;

impl Engine {
    /// Starts caching the uploaded bundles in the background. [`Self::wait_for_caching`] waits for completion.
    pub(super) fn start_caching(&mut self, keep: CacheUpdate, spool: PathBuf) {
        let (env, state_dir) = (self.env.clone(), self.state_dir.clone());
        let (ended, kept) = oneshot::channel();
        self.keeping = Some(kept);
        let keeping = async move {
            if let Err(error) = env.blocking("cache uploaded bundles", keep).await {
                tracing::warn!(%error, "cannot update the cache; the next backup will download and read more data");
            }
            let clearing = move || {
                clear_spool(&spool);
                // Hold the state directory's lock until now, because another agent's spools could
                // have the same names.
                drop(state_dir);
            };
            if let Err(error) = env.blocking("clear the spool", clearing).await {
                tracing::warn!(%error, "cannot clear the spool");
            }
            let _ = ended.send(());
        };
        self.env.spawn.task("keep-sent", Box::pin(keeping));
    }

    /// Waits until the local cache has been updated with the last backup.
    #[proto::boxed]
    pub async fn wait_for_caching(&mut self) {
        if let Some(kept) = &mut self.keeping {
            // An error means that the task ended without signaling.
            let _ = kept.await;
            self.keeping = None;
        }
    }
}

pub(super) fn clear_spool(spool: &Path) {
    let mut cleared = std::fs::remove_dir_all(spool);
    for _ in 0..SPOOL_TRIES {
        match &cleared {
            // A write that was in flight when the backup failed created another file.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                cleared = std::fs::remove_dir_all(spool);
            }
            _ => break,
        }
    }
    // An unchanged backup has no spool.
    if let Err(error) = cleared
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot clear the spool");
    }
}
