//! Unix domain sockets with paths of any length.
//!
//! Linux limits a socket path to 107 bytes. A longer path is accessed through a file descriptor for
//! its directory. macOS cannot do that, but runs no server that has a socket.

use std::fs::File;
use std::io::{Error, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

use crate::env::{BoxFuture, Connection, Listener};
use crate::platform::{SOCKET_PATH_BYTES_MAX, process_entry};

/// Listens on a path of any length. Fails if the path already exists.
pub fn listen(path: &Path) -> std::io::Result<UnixListener> {
    let (short, _directory) = shorten(path)?;
    UnixListener::bind(short)
}

/// Listens on a socket that only this user can open. Replaces an existing socket.
pub(crate) fn listen_privately(path: &Path) -> std::io::Result<UnixListener> {
    let fresh = path.with_added_extension("new");
    if let Err(error) = std::fs::remove_file(&fresh)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    // Bind under a temporary name, so that the socket cannot be opened before its mode is set.
    let listener = listen(&fresh)?;
    std::fs::set_permissions(&fresh, PermissionsExt::from_mode(0o600))?;
    std::fs::rename(&fresh, path)?;
    Ok(listener)
}

impl Listener for UnixListener {
    fn local_address(&self) -> std::io::Result<SocketAddr> {
        Err(ErrorKind::Unsupported.into())
    }

    fn accept(&mut self) -> BoxFuture<'_, std::io::Result<Connection>> {
        Box::pin(async move { Ok(Connection::new(Self::accept(self).await?.0, None, None)) })
    }
}

/// Connects to a socket path of any length.
#[proto::boxed]
pub async fn connect(path: &Path) -> std::io::Result<UnixStream> {
    let (short, _directory) = shorten(path)?;
    UnixStream::connect(short).await
}

/// Returns an equivalent path within the length limit. It is valid while the returned directory
/// stays open.
fn shorten(path: &Path) -> std::io::Result<(PathBuf, Option<File>)> {
    if path.as_os_str().as_bytes().len() <= SOCKET_PATH_BYTES_MAX {
        return Ok((path.to_owned(), None));
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(Error::from(ErrorKind::InvalidInput));
    };
    let Some(descriptors) = process_entry("fd") else {
        let message = format!("the socket path is longer than {SOCKET_PATH_BYTES_MAX} bytes");
        return Err(Error::new(ErrorKind::InvalidInput, message));
    };
    let directory = File::open(parent)?;
    let short = descriptors.join(directory.as_raw_fd().to_string()).join(name);
    Ok((short, Some(directory)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sockets_are_reached_at_paths_of_any_length() {
        let temp = tempfile::tempdir().unwrap();
        for length in [1, 100, 250] {
            let directory = temp.path().join("d".repeat(length)).join("e".repeat(length));
            std::fs::create_dir_all(&directory).unwrap();
            let path = directory.join("agent.sock");
            let missing = connect(&path).await.unwrap_err();
            assert_eq!(missing.kind(), ErrorKind::NotFound, "{length}");
            let listener = listen(&path).unwrap();
            let (client, server) = tokio::join!(connect(&path), listener.accept());
            assert!(client.is_ok() && server.is_ok(), "{length}");
            assert!(path.exists());
        }
    }
}
