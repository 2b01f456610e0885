//! A TCP proxy that can blackhole traffic: it discards bytes without closing connections, like a
//! firewall that has dropped its state or an unplugged cable. Affected connections never recover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use proto::env::Connection;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};

use crate::env;
use crate::host::ports::Port;

/// Forwards connections to one address. It stops with the test's runtime.
pub struct BlackholeProxy {
    port: Port,
    state: Arc<BlackholeProxyState>,
}

struct BlackholeProxyState {
    to: String,
    is_silent: AtomicBool,
    accepted: AtomicUsize,
}

impl BlackholeProxy {
    /// Starts a proxy in front of `to`.
    pub async fn start(to: &str) -> Self {
        let port = Port::reserve();
        let mut listener =
            env().net.listen(&port.address()).await.expect("a reserved port is free");
        let state = Arc::new(BlackholeProxyState {
            to: to.to_owned(),
            is_silent: AtomicBool::new(false),
            accepted: AtomicUsize::new(0),
        });
        let for_task = state.clone();
        tokio::spawn(async move {
            while let Ok(client) = listener.accept().await {
                for_task.accepted.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(forward(client, for_task.clone()));
            }
        });
        Self { port, state }
    }

    /// Returns the `host:port` to connect to.
    pub fn address(&self) -> String {
        self.port.address()
    }

    /// Discards all further traffic, including that of new connections.
    pub fn blackhole(&self) {
        self.state.is_silent.store(true, Ordering::SeqCst);
    }

    /// Forwards new connections again. Blackholed connections stay blackholed.
    pub fn recover(&self) {
        self.state.is_silent.store(false, Ordering::SeqCst);
    }

    /// Returns the number of accepted connections.
    pub fn accepted(&self) -> usize {
        self.state.accepted.load(Ordering::SeqCst)
    }
}

async fn forward(client: Connection, state: Arc<BlackholeProxyState>) {
    let silent = Arc::new(AtomicBool::new(state.is_silent.load(Ordering::SeqCst)));
    let (from_client, to_client) = split(client);
    let (from_server, to_server) = if silent.load(Ordering::SeqCst) {
        (None, None)
    } else {
        let Ok(server) = env().net.connect(&state.to).await else { return };
        let (read, write) = split(server);
        (Some(read), Some(write))
    };
    let up = pump(from_client, to_server, silent.clone(), state.clone());
    match from_server {
        Some(from_server) => {
            let down = pump(from_server, Some(to_client), silent, state);
            tokio::join!(up, down);
        }
        None => {
            up.await;
            drop(to_client);
        }
    }
}

async fn pump(
    mut from: ReadHalf<Connection>,
    mut to: Option<WriteHalf<Connection>>,
    silent: Arc<AtomicBool>,
    state: Arc<BlackholeProxyState>,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        if state.is_silent.load(Ordering::SeqCst) {
            silent.store(true, Ordering::SeqCst);
        }
        if silent.load(Ordering::SeqCst) {
            continue;
        }
        if let Some(to) = &mut to
            && to.write_all(&buffer[..read]).await.is_err()
        {
            return;
        }
    }
    // Close the other half only if the connection was never blackholed.
    if silent.load(Ordering::SeqCst) {
        std::future::pending::<()>().await;
    }
    if let Some(to) = &mut to {
        // The peer may have closed the connection already.
        let _ = to.shutdown().await;
    }
}
