//! Finds free ports below the ephemeral range, so that no outgoing connection takes a server's port
//! while it restarts.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Result, bail};

const LOWEST: u16 = 15_000;
/// Upper bound, below Linux's ephemeral port range, which starts at 32768.
const HIGHEST: u16 = 32_000;

/// Returns distinct free ports on loopback.
pub(crate) fn free<const COUNT: usize>() -> Result<[u16; COUNT]> {
    let span = HIGHEST - LOWEST;
    // Start at a random offset, so that concurrent processes rarely collide.
    let start = RandomState::new().build_hasher().finish() % u64::from(span);
    let start = u16::try_from(start)?;
    // Keep the listeners open until all ports are chosen, to avoid duplicates.
    let mut held = Vec::new();
    for step in 0..span {
        let port = LOWEST + (start + step) % span;
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            held.push((port, listener));
        }
        if held.len() == COUNT {
            return Ok(std::array::from_fn(|at| held[at].0));
        }
    }
    bail!("no {COUNT} free ports between {LOWEST} and {HIGHEST} on 127.0.0.1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_and_free() {
        let ports = free::<6>().unwrap();
        let distinct: std::collections::BTreeSet<u16> = ports.into_iter().collect();
        assert_eq!(distinct.len(), 6);
        for port in ports {
            // A child that another test is spawning holds copies of our listeners until it calls
            // `exec`.
            let begun = std::time::Instant::now();
            while let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                assert!(begun.elapsed().as_secs() < 60, "{port}: {error}");
            }
        }
    }
}
