//! Sends one request to a receiver or to the heartbeat URL.
//!
//! The URL, the secret and the CA are read for every request, so their files can change without a
//! restart. A failure never quotes the URL or a key, even if the response repeats them.

use coordinator_config::notifications::{
    MessageFormat, ReceiverConfig, SecretSource, WebhookEndpoint, signing_keys,
};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Method, Request, StatusCode};
use proto::env::Env;
use proto::input_file::InputLimit;
use proto::web_client::{WebClient, parse_url};
use serde_json::Value;
use zeroize::Zeroizing;

use super::batch::NotificationMessage;
use super::{json, pagerduty, schedule, slack, teams};

/// The number of characters that are kept of a receiver's reason for a rejection.
const REASON_CHARS_MAX: usize = 140;

/// The requests of one message, and the secret that they contain besides the URL.
type Requests = (Vec<Request<Vec<u8>>>, Zeroizing<String>);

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
}

impl<'a> Webhook<'a> {
    pub(super) fn new(env: &'a Env, endpoint: &'a WebhookEndpoint) -> Self {
        Self { env, endpoint }
    }

    pub(super) async fn get(&self) -> Result<(), WebhookFailure> {
        self.send(|_| Ok((vec![Request::new(Vec::new())], Zeroizing::default()))).await
    }

    pub(super) async fn post(
        &self,
        receiver: &ReceiverConfig,
        message: NotificationMessage,
    ) -> Result<(), WebhookFailure> {
        let (receiver, seconds) = (receiver.clone(), self.env.clock.now().as_millis() / 1000);
        self.send(move |url| post_requests(&receiver, &message, url, seconds)).await
    }

    /// `build` receives the URL, and runs where it may block.
    async fn send(
        &self,
        build: impl FnOnce(&str) -> Result<Requests, String> + Send + 'static,
    ) -> Result<(), WebhookFailure> {
        let endpoint = self.endpoint.clone();
        let prepare = move || -> Result<(WebClient, Requests), String> {
            let url = endpoint.url.read()?;
            let (mut requests, key) = build(url.as_str())?;
            let uri = parse_url(&url).map_err(|error| error.to_string())?;
            requests.iter_mut().for_each(|request| *request.uri_mut() = uri.clone());
            let secrets = Zeroizing::new(format!("{} {}", *url, *key));
            let ca = endpoint.ca.map(|path| InputLimit::PEM.read(path)).transpose();
            let ca = ca.map_err(|error| format!("cannot read the CA file: {error}"))?;
            let client = WebClient::new(ca.as_ref().map(|pem| pem.as_slice()));
            Ok((client.map_err(|error| error.to_string())?, (requests, secrets)))
        };
        let prepared = self.env.blocking("prepare-notification", prepare).await;
        let (client, (requests, secrets)) =
            prepared.map_err(WebhookFailure::of)?.map_err(WebhookFailure::of)?;
        let client = client.with_env(self.env);
        for request in requests {
            let response = client.send(request).await.map_err(WebhookFailure::of)?;
            if response.status().is_success() {
                continue;
            }
            let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
            let cause = rejection_reason(response.body(), &secrets);
            let separator = if cause.is_empty() { "" } else { ": " };
            return Err(WebhookFailure {
                reason: format!(
                    "the server responded with HTTP {}{separator}{cause}",
                    response.status()
                ),
                retry_after_ms: schedule::retry_after_ms(
                    header.unwrap_or(""),
                    self.env.clock.now(),
                ),
                is_too_large: response.status() == StatusCode::PAYLOAD_TOO_LARGE,
            });
        }
        Ok(())
    }
}

/// Extracts the receiver's reason from a response, without any word that repeats a part of `secrets`.
pub(super) fn rejection_reason(body: &[u8], secrets: &str) -> String {
    let document: Value = serde_json::from_slice(body).unwrap_or_default();
    let fields = ["/errors/0", "/error/message", "/error", "/message"];
    let field = fields.into_iter().find_map(|pointer| document.pointer(pointer)?.as_str());
    let text = field.or_else(|| str::from_utf8(body).ok()).unwrap_or_default().trim();
    // An error page has no short reason.
    if text.starts_with('<') {
        return String::new();
    }
    let secrets = Zeroizing::new(secrets.to_lowercase());
    let parts = || secrets.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| it.len() >= 4);
    let words =
        text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|it| !it.is_empty());
    let words = words.take(REASON_CHARS_MAX).map(|word| {
        let lowercase = word.to_lowercase();
        if parts().any(|part| lowercase.contains(part)) { "[hidden]" } else { word }
    });
    words.collect::<Vec<_>>().join(" ").chars().take(REASON_CHARS_MAX).collect()
}

fn post_requests(
    receiver: &ReceiverConfig,
    message: &NotificationMessage,
    url: &str,
    seconds: u64,
) -> Result<Requests, String> {
    let routing_key = receiver.routing_key.as_ref().map(SecretSource::read).transpose()?;
    let routing_key = routing_key.unwrap_or_default();
    let bodies = match receiver.format {
        MessageFormat::Json => vec![json::render(message)],
        MessageFormat::Slack => vec![slack::render(message)],
        MessageFormat::Teams => vec![teams::render(message)],
        MessageFormat::PagerDuty => pagerduty::render(message, &routing_key, receiver.min_severity),
    };
    let mut requests = Vec::new();
    for body in bodies.iter().map(Value::to_string) {
        let mut request =
            Request::builder().method(Method::POST).header(CONTENT_TYPE, "application/json");
        if receiver.format == MessageFormat::Json {
            let keys = match &receiver.secret {
                Some(secret) => signing_keys(&secret.read()?)?,
                None => vec![json::default_key(url)],
            };
            request = request
                .header("webhook-id", message.id.as_str())
                .header("webhook-timestamp", seconds)
                .header("webhook-signature", json::signature(&keys, &message.id, seconds, &body));
        }
        requests.push(request.body(body.into_bytes()).map_err(|error| error.to_string())?);
    }
    Ok((requests, routing_key))
}
