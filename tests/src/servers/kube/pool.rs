//! Holds the API servers that no test is using.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::control_plane::ControlPlane;

/// An idle server uses memory and some CPU time, so it is stopped after this time.
const IDLE_MAX: Duration = Duration::from_secs(40);

/// Returns the idle servers, each with the time at which it expires.
fn idle() -> MutexGuard<'static, Vec<(Instant, ControlPlane)>> {
    static IDLE: Mutex<Vec<(Instant, ControlPlane)>> = Mutex::new(Vec::new());
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the server that has been idle for the longest time. It still has its last test's objects.
pub(super) fn take() -> Option<ControlPlane> {
    let mut idle = idle();
    (!idle.is_empty()).then(|| idle.remove(0).1)
}

pub(super) fn give_back(plane: ControlPlane) {
    idle().push((Instant::now() + IDLE_MAX, plane));
    std::thread::spawn(|| {
        std::thread::sleep(IDLE_MAX);
        idle().retain(|(expiry, _)| *expiry > Instant::now());
    });
}
