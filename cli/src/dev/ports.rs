//! Chooses the demo's ports below the ephemeral range, so that no outgoing connection can take one
//! while its coordinator is down.

use std::net::{Ipv4Addr, TcpListener};

use client::{Error, Result};
use proto_types::Code;
use proto_types::env::Random;

/// The default ports, used if all are free.
const DEFAULT_PORTS: [u16; 6] = [7401, 7402, 7403, 7411, 7412, 7413];
/// Above the range that the project's tests use.
const LOWEST: u16 = 30_000;
/// Below 32768, where Linux's ephemeral port range starts.
const HIGHEST: u16 = 32_000;

/// Returns six free ports: three for gRPC and three for metrics.
pub(super) fn choose(random: &dyn Random, usual: bool) -> Result<[u16; 6]> {
    if usual && DEFAULT_PORTS.iter().all(|port| is_free(*port)) {
        return Ok(DEFAULT_PORTS);
    }
    let span = u64::from(HIGHEST - LOWEST);
    // Keep the listeners open until all ports are chosen, to avoid duplicates.
    let mut held: Vec<(u16, TcpListener)> = Vec::new();
    for _ in 0..10_000 {
        let port = LOWEST + u16::try_from(random.next_u64() % span).unwrap_or(0);
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            held.push((port, listener));
        }
        if held.len() == 6 {
            let mut ports = [0; 6];
            for (port, (chosen, _)) in ports.iter_mut().zip(&held) {
                *port = *chosen;
            }
            return Ok(ports);
        }
    }
    Err(Error::new(Code::AddressInUse, "cannot find six free ports on 127.0.0.1")
        .with_remedy(format!("free some ports between {LOWEST} and {HIGHEST}")))
}

/// Returns `ADDRESS_IN_USE`, naming the port, if any of `ports` is taken.
pub(super) fn require_free(ports: &[u16]) -> Result<()> {
    match ports.iter().find(|port| !is_free(**port)) {
        None => Ok(()),
        Some(port) => Err(Error::new(
            Code::AddressInUse,
            format!("127.0.0.1:{port}, which this fleet uses, is in use by another program"),
        )
        .with_remedy(
            "stop that program (perhaps another `strongroom dev`), or use another --data \
             directory",
        )),
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use proto_types::env::SystemRandom;

    use super::*;

    #[test]
    fn ports_are_distinct_and_conflicts_are_reported() {
        let _alone = crate::dev::PROCESS_TEST_LOCK.blocking_lock();
        let ports = choose(&SystemRandom, false).unwrap();
        let distinct: std::collections::BTreeSet<u16> = ports.into_iter().collect();
        assert_eq!(distinct.len(), 6);
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, ports[0])).unwrap();
        let error = require_free(&ports).unwrap_err();
        assert_eq!(error.code(), Code::AddressInUse);
        assert!(error.cli_message().contains(&ports[0].to_string()));
        drop(taken);
    }
}
