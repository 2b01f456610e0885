//! Runs MinIO as a separate process and configures it with its own client. Neither program is part
//! of this project. `tests/peers/install` installs both.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{ACCESS, BUCKET, REGION, SECRET};
use crate::host::ports::Port;
use crate::servers::peers;

const VERSION: &str = "2025.01.20.14.49.07";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the path of the server binary, which is next to the `mc` client. The error explains how
/// to install it.
pub fn program() -> Result<PathBuf, String> {
    peers::server("minio", VERSION)
}

/// A MinIO process. It is killed on drop.
pub(super) struct Minio {
    port: Port,
    console: Port,
    process: Child,
    client: PathBuf,
    /// Config directory of the client.
    directory: PathBuf,
}

impl Minio {
    /// Starts MinIO under `directory` with one bucket, which has Object Lock and retains every
    /// version for a day.
    pub(super) fn start(program: &Path, directory: &Path) -> Self {
        let (port, console) = (Port::reserve(), Port::reserve());
        let mut command = peers::tied_to_stdin(program);
        command
            .args(["server", "--quiet", "--address", &port.address(), "--certs-dir"])
            .args([directory.join("certs"), directory.join("minio")])
            .args(["--console-address", &console.address()])
            .env("HOME", directory)
            .env("MINIO_ROOT_USER", ACCESS)
            .env("MINIO_ROOT_PASSWORD", SECRET)
            .env("MINIO_SITE_REGION", REGION)
            .env("MINIO_UPDATE", "off")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let process = command.spawn().expect("MinIO can be started");
        let client = program.with_file_name("mc");
        let minio = Self { port, console, process, client, directory: directory.join("mc") };
        let begun = Instant::now();
        while !minio.is_ready() {
            assert!(begun.elapsed() < START_TIMEOUT, "MinIO does not answer");
            std::thread::sleep(Duration::from_millis(50));
        }
        let bucket = format!("store/{BUCKET}");
        minio.client(&["mb", "--with-lock", "--region", REGION, &bucket]);
        minio.client(&["retention", "set", "--default", "compliance", "1d", &bucket]);
        minio
    }

    /// Returns the API address as `host:port`.
    pub(super) fn address(&self) -> String {
        self.port.address()
    }

    /// Returns the web console's address as `host:port`.
    pub(super) fn console_address(&self) -> String {
        self.console.address()
    }

    /// Runs `mc` with this server under the alias `store`, and returns its output.
    pub(super) fn client(&self, arguments: &[&str]) -> String {
        let done = Command::new(&self.client)
            .args(["--json", "--config-dir"])
            .arg(&self.directory)
            .args(arguments)
            .env("MC_HOST_store", format!("http://{ACCESS}:{SECRET}@{}", self.address()))
            .output()
            .expect("MinIO's client runs");
        assert!(done.status.success(), "mc {arguments:?}: {done:?}");
        String::from_utf8_lossy(&done.stdout).into_owned()
    }

    /// Creates an account or replaces its policy.
    pub(super) fn allow(&self, key: &str, policy: &Value, is_new: bool) {
        let file = self.directory.join("policy.json");
        std::fs::write(&file, policy.to_string()).expect("a file can be made");
        self.client(&["admin", "policy", "create", "store", key, &file.to_string_lossy()]);
        if is_new {
            self.client(&["admin", "user", "add", "store", key, SECRET]);
            self.client(&["admin", "policy", "attach", "store", key, "--user", key]);
        }
    }

    fn is_ready(&self) -> bool {
        use std::io::{Read, Write};
        let Ok(mut socket) = std::net::TcpStream::connect(self.address()) else { return false };
        let request = b"GET /minio/health/cluster HTTP/1.0\r\nHost: minio\r\n\r\n";
        let mut answer = String::new();
        socket.write_all(request).is_ok()
            && socket.read_to_string(&mut answer).is_ok()
            && answer.lines().next().is_some_and(|line| line.contains(" 200 "))
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
