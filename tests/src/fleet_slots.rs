//! Limits how many test fleets run concurrently on one machine, across all test threads and
//! processes.
//!
//! Without a limit, the tests would measure machine load rather than the product. Slots are file
//! locks, so a killed test releases its slot immediately.

use std::fs::File;
use std::time::Duration;

use crate::wait::until_with_timeout;

/// Maximum number of concurrent fleets: two per core on a two-core machine, since fleets mostly
/// wait for other nodes and for timers.
const SLOT_COUNT: usize = 4;
/// Longer than all tests ahead in the queue can take.
const SLOT_TIMEOUT: Duration = Duration::from_secs(900);

/// Permission to run one fleet. Released on drop.
#[derive(Debug)]
pub struct FleetSlot(#[allow(dead_code, reason = "holds the lock")] File);

/// Waits for a free slot. Only one caller polls at a time, so that earlier callers go first. Panics
/// on a timeout.
pub async fn acquire() -> FleetSlot {
    let _turn =
        until_with_timeout(SLOT_TIMEOUT, "a turn at the gate", async || try_lock("turn")).await;
    until_with_timeout(SLOT_TIMEOUT, "a place to run a fleet in", async || {
        (0..SLOT_COUNT).find_map(|number| try_lock(&number.to_string()))
    })
    .await
}

fn try_lock(name: &str) -> Option<FleetSlot> {
    let path = std::env::temp_dir().join(format!("strongroom-tests-fleet-{name}.lock"));
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .expect("the temporary directory is writable");
    file.try_lock().is_ok().then_some(FleetSlot(file))
}
