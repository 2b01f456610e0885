//! Sends requests to the web UI as its script does.

use std::path::Path;

use reqwest::{Method, RequestBuilder};

use crate::host::process::Process;
use crate::servers::http_helpers;
use crate::{Cli, until};

/// A session with a running UI.
pub struct UiSession {
    /// `http://127.0.0.1:PORT`.
    pub origin: String,
    /// The sign-in token, which has been used.
    pub token: String,
    pub secret: String,
    _process: Option<Process>,
}

impl UiSession {
    /// Runs `strongroom ui` in `directory`, and signs in.
    pub async fn start(cli: &Cli, directory: &Path, flags: &[&str]) -> Self {
        let mut command = cli
            .table_command(&[&["ui", "--no-browser", "--listen", "127.0.0.1:0"], flags].concat());
        let log = directory.join(format!("ui-{}.log", fastrand::u32(..)));
        let mut process = Process::start("ui", command.current_dir(directory), &log);
        let output = until("the UI prints its link", async || {
            let output = std::fs::read_to_string(&log).unwrap_or_default();
            assert_eq!(process.exit_status(), None, "{output}");
            output.contains("Ctrl-C").then_some(output)
        });
        let session = Self::sign_in(&output.await).await;
        Self { _process: Some(process), ..session }
    }

    /// Signs in with the link in a command's output.
    pub async fn sign_in(output: &str) -> Self {
        let (origin, token) =
            output.split_whitespace().find_map(|it| it.split_once("/#token=")).expect("a link");
        let request =
            http_helpers::client(None).post(format!("{origin}/session")).header("origin", origin);
        let (status, secret) = send(request.body(token.to_owned())).await;
        assert_eq!(status, 200);
        Self { origin: origin.to_owned(), token: token.to_owned(), secret, _process: None }
    }

    /// Builds a request without the session and the origin.
    pub fn anonymous(&self, method: Method, path: &str) -> RequestBuilder {
        http_helpers::client(None).request(method, format!("{}{path}", self.origin))
    }

    /// Builds a request with the session and the origin.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.anonymous(method, path)
            .header("origin", &self.origin)
            .header("strongroom-session", &self.secret)
    }

    /// Returns a page. Panics unless the status is 200.
    pub async fn page(&self, path: &str) -> String {
        let (status, page) = send(self.request(Method::GET, path)).await;
        assert_eq!(status, 200, "{path}: {page}");
        page
    }

    /// Submits a URL-encoded form, and returns the status and the body of the response.
    pub async fn post(&self, path: &str, form: &str) -> (u16, String) {
        send(self.request(Method::POST, path).body(form.to_owned())).await
    }

    /// Previews a restore, and returns the path and the page of the finished preview.
    pub async fn preview(&self, form: &str) -> (String, String) {
        let response = self
            .request(Method::POST, "/restores")
            .body(form.to_owned())
            .send()
            .await
            .expect("a response");
        let Some(path) = response.headers().get("strongroom-location") else {
            panic!("{form}: {:?}", response.text().await)
        };
        let path = path.to_str().expect("ASCII");
        (path.to_owned(), self.finished(path).await)
    }

    /// Waits until a page shows no progress bar, and returns it.
    pub async fn finished(&self, path: &str) -> String {
        until(path, async || Some(self.page(path).await).filter(|page| !page.contains("<progress")))
            .await
    }
}

/// Sends a request, and returns the status and the body of the response.
pub async fn send(request: RequestBuilder) -> (u16, String) {
    let response = request.send().await.expect("the UI responds");
    (response.status().as_u16(), response.text().await.expect("a body"))
}
