//! Reserves ports for servers that must know each other's addresses before they start.
//!
//! Ports come from below the ephemeral range and are held with a file lock, so two fleets never
//! choose the same one.

use std::fs::File;

use proto_types::env::{Random, SystemRandom};
use tokio::net::TcpSocket;

const FIRST: u16 = 20_000;
const COUNT: u16 = 10_000;

/// A loopback port that is reserved until dropped.
#[derive(Debug)]
pub struct Port {
    number: u16,
    _lock: File,
}

impl Port {
    /// Reserves a free port. Panics if there is none.
    pub fn reserve() -> Self {
        let begin = SystemRandom.next_u64();
        (0..u64::from(COUNT))
            .filter_map(|step| u16::try_from((begin.wrapping_add(step)) % u64::from(COUNT)).ok())
            .find_map(|step| Self::try_reserve(FIRST + step))
            .expect("a loopback port is free")
    }

    fn try_reserve(number: u16) -> Option<Self> {
        let directory = std::env::temp_dir().join("strongroom-tests-ports");
        std::fs::create_dir_all(&directory).expect("the temporary directory is writable");
        let lock = File::create(directory.join(number.to_string())).ok()?;
        lock.try_lock().ok()?;
        // The probe must not listen. A child process that another thread is starting would inherit
        // it for a moment, and the server could not bind the port.
        let probe = TcpSocket::new_v4().ok()?;
        probe.set_reuseaddr(true).ok()?;
        probe.bind(([127, 0, 0, 1], number).into()).ok()?;
        Some(Self { number, _lock: lock })
    }

    pub const fn number(&self) -> u16 {
        self.number
    }

    /// Returns the address as `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }
}
