//! A TCP proxy that adds latency without limiting throughput.
//!
//! It keeps reading while earlier data waits, as a long cable does. It does not model the TCP
//! handshake, slow start or packet loss.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use ::tests::host::ports::Port;
use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::Instant;

const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of chunks in flight in one direction. With 50 ms each way, this allows 5 GB/s.
const CHUNKS_IN_FLIGHT: usize = 4096;

/// The round-trip time that a set of proxies adds. It starts at zero, and a change also applies to
/// open connections. It also counts the bytes that clients send.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoundTripDelay(Arc<AtomicU32>, Arc<AtomicU64>);

impl RoundTripDelay {
    /// Sets the round-trip time. Each direction gets half of it.
    pub(crate) fn set_millis(&self, millis: u32) {
        self.0.store(millis, Ordering::Relaxed);
    }

    /// Returns the bytes that clients have sent through the proxies, including TLS and HTTP/2.
    pub(crate) fn bytes_sent(&self) -> u64 {
        self.1.load(Ordering::Relaxed)
    }

    fn one_way(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed).into()) / 2
    }
}

/// Forwards connections to one address, until it is dropped.
#[derive(Debug)]
pub(crate) struct DelayProxy {
    _runtime: Runtime,
    port: Port,
}

impl DelayProxy {
    /// Starts a proxy on loopback, in front of the `host:port` in `target`.
    pub(crate) fn start(target: String, delay: &RoundTripDelay) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (port, delay) = (Port::reserve(), delay.clone());
        let listener = runtime
            .block_on(TcpListener::bind(port.address()))
            .with_context(|| format!("cannot listen on {}", port.address()))?;
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, target.clone(), delay.clone()));
            }
        });
        Ok(Self { _runtime: runtime, port })
    }

    /// Returns the `host:port` to connect to.
    pub(crate) fn address(&self) -> String {
        self.port.address()
    }
}

async fn forward(client: TcpStream, target: String, delay: RoundTripDelay) -> std::io::Result<()> {
    let server = TcpStream::connect(target).await?;
    // Nagle's algorithm would add a delay of its own.
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) =
        (client.into_split(), server.into_split());
    let received = AtomicU64::new(0);
    tokio::join!(
        delay_line(from_client, to_server, &delay, &delay.1),
        delay_line(from_server, to_client, &delay, &received)
    );
    Ok(())
}

/// Copies one direction of a connection. Each chunk is written a fixed time after it was read.
async fn delay_line(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    delay: &RoundTripDelay,
    bytes: &AtomicU64,
) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            bytes.fetch_add(length as u64, Ordering::Relaxed);
            let due = Instant::now() + delay.one_way();
            if sender.send((due, buffer[..length].to_vec())).await.is_err() {
                break;
            }
        }
    };
    // Dropping `to` at the end closes this direction.
    let write = async move {
        while let Some((due, chunk)) = receiver.recv().await {
            // A timer rounds up to the next millisecond, even if the chunk is already due.
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            if to.write_all(&chunk).await.is_err() {
                break;
            }
        }
    };
    tokio::join!(read, write);
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use super::{CHUNK_BYTES, DelayProxy, RoundTripDelay};

    #[test]
    fn large_transfer_is_delayed_only_once() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let delay = RoundTripDelay::default();
        let proxy = DelayProxy::start(listener.local_addr().unwrap().to_string(), &delay).unwrap();
        delay.set_millis(400);
        let echo = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let mut received = Vec::new();
            socket.read_to_end(&mut received).unwrap();
            socket.write_all(&received).unwrap();
        });
        let sent = b"0123456".repeat(16 * CHUNK_BYTES);

        let start = Instant::now();
        let mut socket = TcpStream::connect(proxy.address()).unwrap();
        socket.write_all(&sent).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        let mut received = Vec::new();
        socket.read_to_end(&mut received).unwrap();
        let elapsed = start.elapsed();

        echo.join().unwrap();
        assert!(received == sent, "the proxy changed the data");
        println!("{} bytes in each direction took {elapsed:?}", sent.len());
        // One delay per chunk would take 45 s.
        assert!((Duration::from_millis(400)..Duration::from_secs(10)).contains(&elapsed));
    }
}
