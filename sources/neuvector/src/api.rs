//! Client for the REST API of a NeuVector controller.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use neuvector_format::{ApiKey, Export};
use proto::env::Net;
use serde_json::{Value, json};
use source_http::{
    ServerClient, ServerEndpoint, ServerError, ServerRequest, ServerResponse, SnapshotAttemptError,
    blocking,
};
use zeroize::Zeroizing;

pub(super) const CONFIG: &str = "/v1/file/config";
const AUTH: &str = "/v1/auth";
/// Export timeout. Each endpoint may wait 20 seconds for its lock.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(12 * 60);
/// Ports of the admission control webhook and the CRD webhook.
const WEBHOOK_PORTS: [u16; 2] = [20443, 30443];

/// Interval between health checks of a controller during a long request.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The error for an export that an import prevents.
pub(super) const IMPORTING: &str = "cannot export the NeuVector configuration, because an import is \
    running or was interrupted";

/// Returns whether the error is that of a controller whose certificate is not trusted.
pub(super) fn is_untrusted(error: &ServerError) -> bool {
    matches!(error, ServerError::Silent { is_pin_mismatch: true, .. })
}

/// Returns whether the error concerns only the controller that was asked.
pub(super) fn is_replica_failure(error: &SnapshotAttemptError) -> bool {
    matches!(
        error,
        SnapshotAttemptError::Discarded(_)
            | SnapshotAttemptError::Server(ServerError::Silent { .. })
    )
}

/// Status of the last import, which all controllers share.
#[derive(PartialEq, Eq)]
pub(super) enum ImportStatus {
    /// No import is running, or the credential may not see it.
    Idle,
    Running,
    /// The import has not finished, and has made no progress for 30 seconds.
    Stalled,
}

/// Credential that authenticates an API call.
#[derive(Clone)]
pub(super) enum Credential {
    Key(ApiKey),
    /// A session token. Every import invalidates it.
    Session(Zeroizing<String>),
}

/// Returns whether the response rejects the credential. Up to 5.4.0, an expired session returns
/// status 408.
pub(super) fn is_unauthenticated(answer: &ServerResponse) -> bool {
    matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::REQUEST_TIMEOUT)
}

/// Status that a controller reports without authentication.
pub(super) struct Eula {
    /// Whether `admin` still has the bootstrap password. This is the case in a new installation,
    /// and when all users sign in by other means.
    pub(super) awaits_first_login: bool,
    /// Whether the EULA was accepted, which shows that the console has been used.
    pub(super) is_accepted: bool,
}

#[derive(Clone)]
pub(super) struct Controller(ServerClient);

impl Controller {
    pub(super) async fn new(endpoint: &ServerEndpoint) -> Result<Self, ServerError> {
        ServerClient::new(endpoint, None).await.map(Self)
    }

    /// Returns the controller that responds first.
    pub(super) async fn first(all: Vec<Self>) -> Result<Option<Self>, ServerError> {
        if all.is_empty() {
            return Ok(None);
        }
        let probe = |controller: Self| {
            Box::pin(async move { controller.check_health().await.map(|()| controller) })
        };
        Ok(Some(futures::future::select_ok(all.into_iter().map(probe)).await?.0))
    }

    pub(super) async fn check_health(&self) -> Result<(), ServerError> {
        self.0.probe("eula").await.map(drop)
    }

    /// Sends a request that may take long, and gives up if the controller fails three health checks
    /// in a row. A lost node does not close its connections.
    pub(super) async fn send_watched(
        &self,
        request: ServerRequest<'_>,
    ) -> Result<ServerResponse, ServerError> {
        let lost = async {
            let mut failures = 0;
            loop {
                tokio::time::sleep(HEALTH_INTERVAL).await;
                match self.check_health().await {
                    Ok(()) => failures = 0,
                    Err(error) if failures == 2 => return error,
                    Err(_) => failures += 1,
                }
            }
        };
        tokio::select! {
            answer = request.send() => answer,
            error = lost => Err(error),
        }
    }

    pub(super) fn address(&self) -> &str {
        self.0.address()
    }

    pub(super) fn call(&self, method: Method, path: &str, by: &Credential) -> ServerRequest<'_> {
        let request = self.0.request_at(method, path);
        match by {
            Credential::Key(key) => request.header("x-auth-apikey", key.text()),
            Credential::Session(token) => request.header("x-auth-token", token),
        }
    }

    pub(super) async fn eula(&self) -> Result<Eula, ServerError> {
        let eula: Value = self.0.probe("eula").await?.json()?;
        let command = eula["bootstrap_password_command"].as_str().unwrap_or_default();
        Ok(Eula {
            awaits_first_login: !command.is_empty(),
            is_accepted: eula["eula"]["accepted"] == true,
        })
    }

    /// Returns the role of an API key, or `None` if the controller does not know the key.
    pub(super) async fn role_of(&self, key: &ApiKey) -> Result<Option<String>, ServerError> {
        let by = Credential::Key(key.clone());
        let answer = self.send_watched(self.call(Method::GET, "/v1/selfapikey", &by)).await?;
        if is_unauthenticated(&answer) {
            return Ok(None);
        }
        let role = answer.json::<Value>()?["apikey"]["role"].as_str().map(str::to_owned);
        Ok(Some(role.unwrap_or_default()))
    }

    /// Logs in. Returns `None` if the password is wrong, or if it must be changed and `new` is
    /// `None`.
    pub(super) async fn log_in(
        &self,
        user: &str,
        password: &str,
        new: Option<&str>,
    ) -> Result<Option<Credential>, ServerError> {
        let mut body = json!({ "password": { "username": user, "password": password } });
        if let Some(new) = new {
            body["password"]["new_password"] = new.into();
        }
        let answer = self.0.request_at(Method::POST, AUTH).json(&body).send().await?;
        if is_unauthenticated(&answer) {
            return Ok(None);
        }
        let token = answer.json::<Value>()?["token"]["token"].as_str().map(str::to_owned);
        Ok(token.map(|token| Credential::Session(token.into())))
    }

    /// Ends a session, because a user can have at most 32. Errors are ignored: the session will
    /// expire.
    pub(super) async fn log_out(&self, by: &Credential) {
        if matches!(by, Credential::Session(_)) {
            let _ = self.call(Method::DELETE, AUTH, by).short_timeout().send().await;
        }
    }

    /// Downloads one export, which may be incomplete.
    pub(super) async fn export(
        &self,
        by: &Credential,
        is_policy_only: bool,
    ) -> Result<Export, SnapshotAttemptError> {
        let mut request =
            self.call(Method::GET, CONFIG, by).query("raw", true).with_timeout(EXPORT_TIMEOUT);
        if is_policy_only {
            request = request.query("section", "policy");
        }
        let answer = self.send_watched(request).await?;
        // A controller that is not aware of the import returns partially imported data.
        if answer.status == StatusCode::CONFLICT
            || answer.status.is_success() && self.import_status(by).await == ImportStatus::Running
        {
            return Err(SnapshotAttemptError::NotReady(IMPORTING.to_owned()));
        }
        let answer = answer.ok()?;
        let export = blocking(move || Export::read(&answer.body)).await;
        let export = export.map_err(|flaw| SnapshotAttemptError::Discarded(flaw.to_string()))?;
        match export.header.has_all() || is_policy_only && export.header.has("policy") {
            true => Ok(export),
            false => Err(SnapshotAttemptError::Discarded(
                "NeuVector returned an export that does not have the requested sections".to_owned(),
            )),
        }
    }

    /// Returns the status of the last import on any controller.
    pub(super) async fn import_status(&self, by: &Credential) -> ImportStatus {
        let task = self.call(Method::GET, "/v1/file/group/config", by).short_timeout().send().await;
        let task: Value = task.and_then(ServerResponse::json).unwrap_or_default();
        match task["data"]["status"].as_str() {
            Some("preparing" | "importing") => ImportStatus::Running,
            Some("no_response") => ImportStatus::Stalled,
            _ => ImportStatus::Idle,
        }
    }

    /// Returns whether the last import stopped partway. If the importing controller dies, the
    /// others refuse exports until the next import, but its replacement exports the partial data.
    pub(super) async fn is_import_interrupted(&self, all: &[Self], by: &Credential) -> bool {
        if self.import_status(by).await != ImportStatus::Stalled {
            return false;
        }
        for other in all {
            let request = other.call(Method::GET, CONFIG, by).query("section", "user");
            let answer = request.short_timeout().send().await;
            if answer.is_ok_and(|answer| answer.status == StatusCode::CONFLICT) {
                return true;
            }
        }
        false
    }
}

/// Returns whether both webhook servers respond on the host of `address`. They stay down if their
/// certificates were encrypted with a different store Secret, and the API does not report this. No
/// data is sent, so certificates are not verified.
pub(super) async fn has_webhooks(address: &str, net: Option<&Arc<dyn Net>>) -> bool {
    let answers = async |port| {
        let mut url = ServerEndpoint::default().at(address).url().ok()?;
        url.set_port(Some(port)).ok()?;
        let endpoint =
            ServerEndpoint { is_unverified: true, net: net.cloned(), ..ServerEndpoint::default() }
                .at(url.as_str());
        let server = ServerClient::new(&endpoint, None).await.ok()?;
        server.request_at(Method::GET, "/").short_timeout().send().await.ok()
    };
    futures::future::join_all(WEBHOOK_PORTS.map(answers)).await.iter().all(Option::is_some)
}
