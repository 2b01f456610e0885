//! Kills all child processes on SIGINT or SIGTERM. Each is killed through its pidfd, so a reused
//! PID is never signaled. Code that waits for a child then sees it exit and cleans up.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::signal::unix::{SignalKind, signal};

static INTERRUPTED: AtomicBool = AtomicBool::new(false);
static NEXT: AtomicU64 = AtomicU64::new(0);
static CHILDREN: Mutex<BTreeMap<u64, OwnedFd>> = Mutex::new(BTreeMap::new());

fn children() -> MutexGuard<'static, BTreeMap<u64, OwnedFd>> {
    CHILDREN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts handling SIGINT and SIGTERM.
pub(crate) fn watch() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _entered = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            runtime.block_on(async {
                tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            });
            // Set the flag first, so that later registrations see it.
            INTERRUPTED.store(true, Ordering::SeqCst);
            for child in children().values() {
                // The child may have exited already.
                let _ = pidfd_send_signal(child, Signal::KILL);
            }
        })
        .context("cannot start the thread that waits for signals")?;
    Ok(())
}

/// Fails if the program was interrupted. Call this in every wait loop.
pub(crate) fn check() -> Result<()> {
    if INTERRUPTED.load(Ordering::SeqCst) {
        bail!("interrupted; stopped all child processes");
    }
    Ok(())
}

/// Guard that keeps a child registered for killing on interrupt.
#[derive(Debug)]
pub(crate) struct ChildRegistration(u64);

/// Registers a child that was just started and has not been waited for. If this fails, the caller
/// must kill the child.
pub(crate) fn register(id: u32) -> Result<ChildRegistration> {
    let pid =
        i32::try_from(id).ok().and_then(Pid::from_raw).context("a child process has no id")?;
    let handle = pidfd_open(pid, PidfdFlags::empty())?;
    let registration = ChildRegistration(NEXT.fetch_add(1, Ordering::Relaxed));
    children().insert(registration.0, handle);
    check()?;
    Ok(registration)
}

impl Drop for ChildRegistration {
    fn drop(&mut self) {
        children().remove(&self.0);
    }
}
