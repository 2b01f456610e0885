//! Runs npm's `oidc-provider`, and signs in to it with the real CLI and a scripted browser.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use crate::cli::CliOutput;
use crate::host::binary::workspace;
use crate::host::ports::Port;
use crate::host::process::Process;
use crate::servers::{http_helpers, peers};
use crate::wait::{WAIT_TIMEOUT, until};

/// A running provider with the public client `strongroom`.
pub struct OidcProvider {
    pub issuer: String,
    _process: Process,
    _port: Port,
}

/// The result of `login --sso`.
pub struct SsoAttempt {
    pub output: CliOutput,
    /// The `sign_in` object that the command printed, or null if it ended before that.
    pub prompt: Value,
    /// The `status`, `type` and `text` of the browser's last page.
    pub page: Value,
}

impl OidcProvider {
    /// Starts the provider. `package` comes from [`peers::oidc_provider`].
    pub async fn start(package: &Path, log: &Path) -> Self {
        let port = Port::reserve();
        let mut command = peers::tied_to_stdin(Path::new("node"));
        command.arg(workspace().join("tests/peers/oidc-provider/server.mjs"));
        command.arg(package).arg(port.number().to_string());
        let mut process = Process::start("oidc-provider", &mut command, log);
        let issuer = format!("http://127.0.0.1:{}", port.number());
        until("the provider answers", async || {
            assert_eq!(process.exit_status(), None, "see {}", log.display());
            let request = http_helpers::client(None).get(format!("{issuer}/jwks"));
            http_helpers::request_json(request, 10).await
        })
        .await;
        Self { issuer, _process: process, _port: port }
    }

    /// Sends one of the control requests that `server.mjs` describes.
    pub async fn control(&self, name: &str, body: Value) -> Value {
        let request = http_helpers::client(None).post(format!("{}/test/{name}", self.issuer));
        let response = request.body(body.to_string()).timeout(WAIT_TIMEOUT).send().await;
        let text = response.expect("the provider answers").text().await.expect("a body");
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("{name} failed: {text}"))
    }

    /// Runs a `login --sso` command with JSON output, and signs in as `user` at the page that it
    /// prints. The command finds a browser only if it sets `BROWSER`.
    pub async fn log_in(&self, mut command: Command, user: &str) -> SsoAttempt {
        if !command.get_envs().any(|(name, _)| name == "BROWSER") {
            command.env_remove("BROWSER").env("SSH_CONNECTION", "127.0.0.1 1 127.0.0.1 22");
        }
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().expect("the CLI starts");
        let mut errors = BufReader::new(child.stderr.take().expect("a pipe"));
        let attempt = async {
            let mut stderr = String::new();
            errors.read_line(&mut stderr).await.expect("text");
            let prompt =
                serde_json::from_str::<Value>(&stderr).unwrap_or_default()["sign_in"].clone();
            let page = match prompt["url"].as_str() {
                Some(url) => self.control("browse", json!({ "url": url, "user": user })).await,
                None => Value::Null,
            };
            errors.read_to_string(&mut stderr).await.expect("text");
            let done = child.wait_with_output().await.expect("the CLI ends");
            let exit = done.status.code().expect("an exit code");
            let stdout = String::from_utf8_lossy(&done.stdout).into_owned();
            SsoAttempt { output: CliOutput { exit, stdout, stderr }, prompt, page }
        };
        tokio::time::timeout(WAIT_TIMEOUT, attempt).await.expect("the login ends")
    }
}
