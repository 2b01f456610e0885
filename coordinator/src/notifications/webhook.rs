//! Sends one request to a receiver or to the heartbeat URL.
//!
//! The URL, the secret and the CA are read for every request, so their files can change without a
//! restart. A failure never quotes the URL, nor the response, which may repeat it.

use coordinator_config::notifications::{
    MessageFormat, ReceiverConfig, WebhookEndpoint, signing_keys,
};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Method, Request, StatusCode};
use proto::env::Env;
use proto::input_file::InputLimit;
use proto::web_client::{WebClient, parse_url};

use super::batch::NotificationMessage;
use super::{json, schedule, slack};

/// The reason why a request was not accepted.
#[derive(Debug)]
pub(super) struct WebhookFailure {
    pub(super) reason: String,
    /// The delay that the receiver asked for, or 0.
    pub(super) retry_after_ms: u64,
    /// Whether the receiver rejected the message for its size.
    pub(super) is_too_large: bool,
}

impl WebhookFailure {
    fn of(error: impl ToString) -> Self {
        Self { reason: error.to_string(), retry_after_ms: 0, is_too_large: false }
    }
}

/// Sends requests to one endpoint.
pub(super) struct Webhook<'a> {
    env: &'a Env,
    endpoint: &'a WebhookEndpoint,
    /// Kept between requests, so that the system's CAs are loaded only once.
    system_client: Option<WebClient>,
}

impl<'a> Webhook<'a> {
    pub(super) fn new(env: &'a Env, endpoint: &'a WebhookEndpoint) -> Self {
        Self { env, endpoint, system_client: WebClient::new(None).ok() }
    }

    pub(super) async fn get(&self) -> Result<(), WebhookFailure> {
        self.send(|_| Ok(Request::new(Vec::new()))).await
    }

    pub(super) async fn post(
        &self,
        receiver: &ReceiverConfig,
        message: NotificationMessage,
    ) -> Result<(), WebhookFailure> {
        let (receiver, seconds) = (receiver.clone(), self.env.clock.now().as_millis() / 1000);
        self.send(move |url| post_request(&receiver, &message, url, seconds)).await
    }

    /// `build` receives the URL, and runs where it may block.
    async fn send(
        &self,
        build: impl FnOnce(&str) -> Result<Request<Vec<u8>>, String> + Send + 'static,
    ) -> Result<(), WebhookFailure> {
        let (endpoint, system_client) = (self.endpoint.clone(), self.system_client.clone());
        let prepare = move || -> Result<(WebClient, Request<Vec<u8>>), String> {
            let url = endpoint.url.read()?;
            let mut request = build(url.as_str())?;
            *request.uri_mut() = parse_url(&url).map_err(|error| error.to_string())?;
            let ca = endpoint.ca.map(|path| InputLimit::PEM.read(path)).transpose();
            let ca = ca.map_err(|error| format!("cannot read the CA file: {error}"))?;
            let client = match (ca, system_client) {
                (None, Some(client)) => Ok(client),
                (ca, _) => WebClient::new(ca.as_ref().map(|pem| pem.as_slice())),
            };
            Ok((client.map_err(|error| error.to_string())?, request))
        };
        let prepared = self.env.blocking("prepare-notification", prepare).await;
        let (client, request) =
            prepared.map_err(WebhookFailure::of)?.map_err(WebhookFailure::of)?;
        let client = client.with_env(self.env);
        let response = client.send(request).await.map_err(WebhookFailure::of)?;
        if response.status().is_success() {
            return Ok(());
        }
        let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        Err(WebhookFailure {
            reason: format!("the server responded with HTTP {}", response.status()),
            retry_after_ms: schedule::retry_after_ms(header.unwrap_or(""), self.env.clock.now()),
            is_too_large: response.status() == StatusCode::PAYLOAD_TOO_LARGE,
        })
    }
}

fn post_request(
    receiver: &ReceiverConfig,
    message: &NotificationMessage,
    url: &str,
    seconds: u64,
) -> Result<Request<Vec<u8>>, String> {
    let request = Request::builder().method(Method::POST).header(CONTENT_TYPE, "application/json");
    let request = match receiver.format {
        MessageFormat::Slack => request.body(slack::render(message).to_string().into_bytes()),
        MessageFormat::Json => {
            let keys = match &receiver.secret {
                Some(secret) => signing_keys(&secret.read()?)?,
                None => vec![json::default_key(url)],
            };
            let body = json::render(message).to_string();
            request
                .header("webhook-id", message.id.as_str())
                .header("webhook-timestamp", seconds)
                .header("webhook-signature", json::signature(&keys, &message.id, seconds, &body))
                .body(body.into_bytes())
        }
    };
    request.map_err(|error| error.to_string())
}
