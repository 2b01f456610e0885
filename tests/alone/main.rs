//! Tests that need exclusive use of the machine, because they are sensitive to load or generate it.
//! They run sequentially, before the tests in `it/`.

mod histories;
mod load;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Serializes the tests. The lock is released on drop.
fn exclusive_lock() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}
