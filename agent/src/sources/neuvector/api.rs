//! The REST API of one controller.

use std::time::Duration;

use agent_neuvector::{ApiKey, Export};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::archives::{Answer, Endpoint, Miss, Request, Server, ServerError, blocking};

pub(super) const CONFIG: &str = "/v1/file/config";
const AUTH: &str = "/v1/auth";
/// Each endpoint may wait 20 seconds for its lock.
const EXPORT: Duration = Duration::from_secs(12 * 60);
/// Of admission control, and of custom resources.
const WEBHOOK_PORTS: [u16; 2] = [20443, 30443];

/// By what a call is made.
#[derive(Clone)]
pub(super) enum Credential {
    Key(ApiKey),
    /// It ends with every import.
    Session(Zeroizing<String>),
}

/// Whether an answer says that a credential is none. Up to 5.4.0 the status of an ended session is 408.
pub(super) fn is_unknown(answer: &Answer) -> bool {
    matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::REQUEST_TIMEOUT)
}

/// What a controller tells without a login.
pub(super) struct Eula {
    /// Whether `admin` still has the bootstrap password. So it is in a new installation, and in one where all sign on
    /// by another way.
    pub(super) awaits_first_login: bool,
    /// Whether anybody has used its console.
    pub(super) is_accepted: bool,
}

/// One controller.
#[derive(Clone)]
pub(super) struct Controller(Server);

impl Controller {
    pub(super) async fn new(endpoint: &Endpoint) -> Result<Self, ServerError> {
        Server::new(endpoint, None).await.map(Self)
    }

    /// The first that answers.
    pub(super) async fn first(all: Vec<Self>) -> Result<Option<Self>, ServerError> {
        let mut last = Ok(None);
        for controller in all {
            match controller.0.look("eula").await {
                Ok(_) => return Ok(Some(controller)),
                Err(error) => last = Err(error),
            }
        }
        last
    }

    pub(super) fn address(&self) -> &str {
        self.0.address()
    }

    pub(super) fn call(&self, method: Method, path: &str, by: &Credential) -> Request<'_> {
        let request = self.0.request_at(method, path);
        match by {
            Credential::Key(key) => request.header("x-auth-apikey", key.text()),
            Credential::Session(token) => request.header("x-auth-token", token),
        }
    }

    pub(super) async fn eula(&self) -> Result<Eula, ServerError> {
        let eula: Value = self.0.look("eula").await?.json()?;
        let command = eula["bootstrap_password_command"].as_str().unwrap_or_default();
        Ok(Eula {
            awaits_first_login: !command.is_empty(),
            is_accepted: eula["eula"]["accepted"] == true,
        })
    }

    /// The role of a key; none of one that it does not know.
    pub(super) async fn role_of(&self, key: &ApiKey) -> Result<Option<String>, ServerError> {
        let by = Credential::Key(key.clone());
        let answer = self.call(Method::GET, "/v1/selfapikey", &by).send().await?;
        if is_unknown(&answer) {
            return Ok(None);
        }
        let role = answer.json::<Value>()?["apikey"]["role"].as_str().map(str::to_owned);
        Ok(Some(role.unwrap_or_default()))
    }

    /// None where the password is wrong, or has to be changed and `new` is none.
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
        if is_unknown(&answer) {
            return Ok(None);
        }
        let token = answer.json::<Value>()?["token"]["token"].as_str().map(str::to_owned);
        Ok(token.map(|token| Credential::Session(token.into())))
    }

    /// A user has 32 sessions at most. One that cannot be ended ends by itself.
    pub(super) async fn log_out(&self, by: &Credential) {
        if matches!(by, Credential::Session(_)) {
            let _ = self.call(Method::DELETE, AUTH, by).soon().send().await;
        }
    }

    /// One export, whatever it lacks.
    pub(super) async fn export(
        &self,
        by: &Credential,
        is_policy_only: bool,
    ) -> Result<Export, Miss> {
        let mut request = self.call(Method::GET, CONFIG, by).query("raw", true).within(EXPORT);
        if is_policy_only {
            request = request.query("section", "policy");
        }
        let answer = request.send().await.map_err(Miss::of_download)?;
        // Only the controller that imports refuses; the others give what there is half way.
        if answer.status == StatusCode::CONFLICT
            || answer.status.is_success() && self.imports(by).await
        {
            return Err(Miss::NotReady("a NeuVector import is in progress".to_owned()));
        }
        let answer = answer.ok()?;
        let export = blocking(move || Export::read(&answer.body)).await;
        let export = export.map_err(|flaw| Miss::Spoilt(flaw.to_string()))?;
        match export.header.has_all() || is_policy_only && export.header.has("policy") {
            true => Ok(export),
            false => {
                Err(Miss::Spoilt("the export does not have the requested sections".to_owned()))
            }
        }
    }

    /// Whether any controller is known to be in an import. A role that may only read the configuration is not told.
    async fn imports(&self, by: &Credential) -> bool {
        let task = self.call(Method::GET, "/v1/file/group/config", by).soon().send().await;
        let task: Value = task.and_then(Answer::json).unwrap_or_default();
        matches!(task["data"]["status"].as_str(), Some("preparing" | "importing"))
    }
}

/// Whether both webhook servers answer on the host of an address. They stay down where their certificates were sealed
/// under another store Secret, and the API says nothing of it. Nothing is told to them, so any certificate will do.
pub(super) async fn has_webhooks(address: &str) -> bool {
    let answers = async |port| {
        let mut url = Endpoint::default().at(address).url().ok()?;
        url.set_port(Some(port)).ok()?;
        let endpoint = Endpoint { is_unverified: true, ..Endpoint::default() }.at(url.as_str());
        let server = Server::new(&endpoint, None).await.ok()?;
        server.request_at(Method::GET, "/").soon().send().await.ok()
    };
    futures::future::join_all(WEBHOOK_PORTS.map(answers)).await.iter().all(Option::is_some)
}
