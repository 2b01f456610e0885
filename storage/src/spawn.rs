//! Thread creation through the injected [`Spawn`] trait, so that simulations can run without
//! threads. It does not cover async tasks.

use std::sync::Arc;
use std::{fmt, io};

/// A closure to run on a dedicated thread.
pub type Task = Box<dyn FnOnce() + Send + 'static>;

/// Starts threads.
pub trait Spawn: Send + Sync + fmt::Debug + 'static {
    /// Runs `task` on a new thread called `name`.
    fn spawn(&self, name: &str, task: Task) -> io::Result<()>;
}

/// Spawns OS threads.
#[derive(Debug, Clone, Copy, Default)]
pub struct ThreadSpawn;

impl Spawn for ThreadSpawn {
    fn spawn(&self, name: &str, task: Task) -> io::Result<()> {
        std::thread::Builder::new().name(name.to_owned()).spawn(task).map(drop)
    }
}

/// Selects where the log writer runs.
#[derive(Debug, Clone)]
pub enum Driver {
    /// On a dedicated thread. Writes from many callers share one fdatasync.
    Thread(Arc<dyn Spawn>),
    /// On the caller's thread, before the call returns. This uses no threads or timers, so the
    /// order of disk operations is deterministic. Used by simulations and crash tests.
    Inline,
}

impl Driver {
    /// Returns the driver used in production.
    pub fn threads() -> Self {
        Self::Thread(Arc::new(ThreadSpawn))
    }
}
