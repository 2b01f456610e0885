//! Test fixture that starts a fake NeuVector controller and an HTTPS client that trusts only its
//! certificate.

use std::io::{Read, Write};
use std::net::IpAddr;

use neuvector_mock::{Controller, ControllerOptions, Identity, InitialState, Keys, free_ip};
use reqwest::RequestBuilder;
use serde_json::Value;

pub(crate) const BOOTSTRAP: &str = "First-Light-1";

pub(crate) struct Client {
    pub(crate) controller: Controller,
    pub(crate) ip: IpAddr,
    http: reqwest::Client,
}

/// Returns a Secret whose key 1 consists of one repeated byte.
pub(crate) fn keys(byte: u8) -> Keys {
    Keys::from([(1, vec![byte; 32])])
}

pub(crate) fn start(state: InitialState) -> ControllerOptions {
    ControllerOptions {
        ip: free_ip(),
        identity: Identity::new(),
        keys: keys(1),
        bootstrap_password: BOOTSTRAP.to_owned(),
        version: "v5.6.0".to_owned(),
        state,
    }
}

impl Client {
    pub(crate) async fn new(start: ControllerOptions) -> Self {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let trusted = reqwest::Certificate::from_pem(start.identity.certificate.as_bytes());
        let http = reqwest::Client::builder()
            .no_proxy()
            .pool_max_idle_per_host(0)
            .tls_certs_only([trusted.unwrap()])
            .resolve("neuvector", (start.ip, 10443).into());
        Self {
            ip: start.ip,
            http: http.build().unwrap(),
            controller: Controller::start(start).await,
        }
    }

    pub(crate) fn request(&self, method: &str, path: &str) -> RequestBuilder {
        self.http.request(method.parse().unwrap(), format!("https://neuvector:10443{path}"))
    }

    /// Builds a request in a new `admin` session.
    pub(crate) fn admin(&self, method: &str, path: &str) -> RequestBuilder {
        self.request(method, path).header("x-auth-token", self.controller.add_session())
    }

    pub(crate) async fn export(&self) -> String {
        let response = self.admin("GET", "/v1/file/config?raw=true").send().await.unwrap();
        assert_eq!(response.status(), 200);
        gunzip(&response.bytes().await.unwrap())
    }

    /// Imports a file and returns all poll responses, including the final one.
    pub(crate) async fn import(&self, text: &str) -> Vec<(u16, Value)> {
        let upload = form(self.admin("POST", "/v1/file/config"), "configuration", &gzip(text));
        let (status, accepted) = send(upload).await;
        assert_eq!(status, 206, "{accepted}");
        let (tid, mut polls) = (accepted["data"]["tid"].as_str().unwrap(), Vec::new());
        loop {
            let poll = self.admin("POST", "/v1/file/config").header("x-transaction-id", tid);
            let (status, body) = send(poll).await;
            let running = status == 206 || body["data"]["status"] == "no_response";
            polls.push((status, body));
            if !running {
                return polls;
            }
        }
    }
}

pub(crate) async fn send(request: RequestBuilder) -> (u16, Value) {
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    (status, serde_json::from_slice(&response.bytes().await.unwrap()).unwrap_or_default())
}

pub(crate) fn form(request: RequestBuilder, field: &str, file: &[u8]) -> RequestBuilder {
    let head = format!("--edge\r\nContent-Disposition: form-data; name=\"{field}\"\r\n\r\n");
    let body = [head.as_bytes(), file, b"\r\n--edge--\r\n"].concat();
    request.header("content-type", "multipart/form-data; boundary=edge").body(body)
}

pub(crate) fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

pub(crate) fn gunzip(bytes: &[u8]) -> String {
    let mut text = String::new();
    flate2::read::GzDecoder::new(bytes).read_to_string(&mut text).unwrap();
    text
}
