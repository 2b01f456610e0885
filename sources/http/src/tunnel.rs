//! Sends an HTTP client's connections through another network, such as Kubernetes port forwarding.
//! The client keeps the server's URL, so TLS is end to end and verifies the server's own name.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use proto::env::Net;
use tokio::net::UnixListener;
use tokio::task::AbortHandle;

/// A private Unix socket that leads to one server.
pub(super) struct Tunnel {
    directory: tempfile::TempDir,
    accepting: AbortHandle,
    /// The reason why the last connection failed, which the client sees only as a closed socket.
    failure: Arc<Mutex<Option<String>>>,
}

const SOCKET: &str = "socket";

impl Tunnel {
    /// `address` is `HOST:PORT`.
    pub(super) fn open(net: Arc<dyn Net>, address: String) -> io::Result<Self> {
        let private = std::fs::Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().permissions(private).tempdir()?;
        let listener = UnixListener::bind(directory.path().join(SOCKET))?;
        let failure = Arc::new(Mutex::new(None));
        let shared = failure.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((mut local, _)) = listener.accept().await {
                let (net, address, failure) = (net.clone(), address.clone(), shared.clone());
                tokio::spawn(async move {
                    let remote = net.connect(&address).await;
                    let cause = remote.as_ref().err().map(ToString::to_string);
                    *failure.lock().unwrap_or_else(PoisonError::into_inner) = cause;
                    if let Ok(mut remote) = remote {
                        let _ = tokio::io::copy_bidirectional(&mut local, &mut remote).await;
                    }
                });
            }
        });
        Ok(Self { directory, accepting: accepting.abort_handle(), failure })
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory.path().join(SOCKET)
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}
