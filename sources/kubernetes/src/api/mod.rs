//! Kubernetes API client: connection setup, retries and error classification. Bodies are never
//! logged, because they may contain secrets.

pub(crate) mod crds;
mod discovery;
mod error_messages;
pub(crate) mod kinds;
pub(crate) mod kubeconfig;
pub mod list;
pub(crate) mod pod_objects;
mod pods;
pub mod port_forward;
mod protobuf;
pub(crate) mod pruned_fields;
pub(crate) mod secret;
pub mod service_forward;
pub(crate) mod storage_version;
pub(crate) mod stored_versions;
mod throttle;
mod transport;
pub(crate) mod watch_request;

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use ::kube::api::{GetParams, ListParams, Request};
use ::kube::config::{KubeConfigOptions, Kubeconfig};
use ::kube::core::Status;
use backon::{ExponentialBuilder, Retryable};
use backup::source::KubeConnection;
use proto::certificate_time;
use proto_types::Code;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::kubeconfig::KubeconfigLocation;
use self::throttle::RequestThrottle;

/// Timeout for one request. Listing thousands of objects takes seconds.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The user in the kubeconfig of `strongroom open`.
pub(crate) const BACKUP_USER: &str = "strongroom-open";
const QUICK_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff settings that wait about 30 seconds for a restarting or throttling server.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);
const TRIES_MAX: usize = 10;
const QUICK_TRIES_MAX: usize = 4;
/// Upper limit on a server's `Retry-After` delay.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// A failed Kubernetes API request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApiFailure {
    /// The kubeconfig or the pod's ServiceAccount is unusable.
    #[error("cannot use {what}: {problem}")]
    Config {
        /// The kubeconfig or ServiceAccount concerned.
        what: String,
        problem: String,
    },
    #[error("cannot reach the API server: {0}")]
    OutOfReach(String),
    #[error("the API server rejected the credentials ({0}): renew the token or certificate")]
    Unauthenticated(String),
    /// An RBAC permission is missing.
    #[error(
        "{}{verb} {resource}: grant it; `strongroom agent rbac` prints the required RBAC rules",
        NO_PERMISSION
    )]
    Forbidden {
        /// The RBAC verb.
        verb: &'static str,
        /// The resource with its group, and the namespace if the permission is needed only there.
        resource: String,
    },
    #[error("not found")]
    NotFound,
    /// The object was modified concurrently, or another field manager owns a field.
    #[error("{0}")]
    Conflict(String),
    /// A list's continue token or a watch's resource version has expired.
    #[error(
        "the Kubernetes API server ended a list or watch because its resource version is too old \
         (410 Gone)"
    )]
    Gone,
    /// The server rejected the request as invalid.
    #[error("{0}")]
    Invalid(String),
    #[error("the API server returned an error: {0}")]
    Failed(String),
    #[error("invalid response from the API server: {0}")]
    Answer(String),
}

impl ApiFailure {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Config { .. } => Code::InvalidConfig,
            Self::OutOfReach(_) | Self::Failed(_) | Self::Gone => Code::Unavailable,
            Self::Unauthenticated(_) => Code::Unauthenticated,
            Self::Forbidden { .. } => Code::PermissionDenied,
            Self::NotFound => Code::NothingMatches,
            Self::Conflict(_) => Code::Conflict,
            Self::Invalid(_) => Code::InvalidArgument,
            Self::Answer(_) => Code::Internal,
        }
    }

    /// Returns a suggested fix if the message has none. The fix never involves a coordinator.
    pub const fn remedy(&self) -> Option<&'static str> {
        match self.code() {
            Code::Unavailable => Some(
                "check that the kubeconfig names the right cluster, and run `kubectl version` to \
                 test the connection",
            ),
            _ => None,
        }
    }

    /// Returns whether the failure affects every request to this server.
    pub(crate) const fn is_connection_failure(&self) -> bool {
        matches!(self, Self::OutOfReach(_) | Self::Unauthenticated(_) | Self::Config { .. })
    }

    /// Returns whether this is a server-side error.
    pub(crate) const fn is_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }

    /// Returns whether the server rejected the request with 429, before it ran it.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self, Self::Failed(message) if message.starts_with(THROTTLED_MESSAGE))
    }

    /// Returns whether a conversion webhook failed to convert objects to the requested version.
    pub(crate) fn is_conversion(&self) -> bool {
        matches!(self, Self::Invalid(message) if message.contains("conversion webhook"))
    }

    /// Returns whether a retry may succeed.
    const fn is_transient(&self) -> bool {
        matches!(self, Self::OutOfReach(_) | Self::Failed(_))
    }
}

/// The start of every message about a missing RBAC permission.
pub(crate) const NO_PERMISSION: &str = "no permission to ";
/// Timeout message for the API server or an aggregated API server behind it.
const TIMEOUT_MESSAGE: &str = "timed out after 60 s";
const THROTTLED_MESSAGE: &str = "it is throttling requests (429)";
/// Server-side apply errors for objects that the server otherwise accepts: a list has a duplicate
/// key, or a field is not in the schema and would normally be dropped.
const APPLY_ERROR_MESSAGES: [&str; 2] =
    ["duplicate entries for key", "field not declared in schema"];

fn is_apply_error(message: &str) -> bool {
    APPLY_ERROR_MESSAGES.iter().any(|of_apply| message.contains(of_apply))
}

/// The verb and resource of a request, for permission errors.
#[derive(Debug, Clone)]
pub(crate) struct RequestDescription {
    pub(crate) verb: &'static str,
    pub(crate) resource: String,
}

/// A client for one Kubernetes API server.
#[derive(Clone)]
pub struct KubeApi {
    client: ::kube::Client,
    /// The cluster's name in the kubeconfig.
    name: String,
    /// The kubeconfig context in use.
    context: Option<String>,
    /// The API server's address.
    server: http::Uri,
    ca_fingerprint: Option<String>,
    /// Maximum number of retries.
    tries_max: usize,
    /// The log of the restore that writes through this client.
    pub(crate) write_log: Option<backup::restore::WriteLog>,
    /// The concurrency limit that the clones of a restore's client share.
    throttle: Option<Arc<RequestThrottle>>,
}

struct AttemptFailure {
    failure: ApiFailure,
    /// The `Retry-After` delay from a throttling server.
    after: Option<Duration>,
}

impl KubeApi {
    /// Creates a client from the first available of the given kubeconfig, the kubeconfig in the home
    /// directory and the pod's ServiceAccount. Sends no request.
    ///
    /// # Errors
    /// Returns [`ApiFailure::Config`] if the configuration is unusable.
    #[proto::boxed]
    pub async fn connect(connection: &KubeConnection) -> Result<Self, ApiFailure> {
        Self::connect_as(connection, true).await
    }

    /// Creates a client for an agent, which does not use the home directory's kubeconfig.
    #[proto::boxed]
    pub async fn connect_agent(connection: &KubeConnection) -> Result<Self, ApiFailure> {
        Self::connect_as(connection, false).await
    }

    /// Calls [`Self::connect`] for a user (`by_hand`), and [`Self::connect_agent`] otherwise.
    #[proto::boxed]
    pub async fn connect_as(
        connection: &KubeConnection,
        by_hand: bool,
    ) -> Result<Self, ApiFailure> {
        Self::create(connection, by_hand, None).await
    }

    /// Creates a client for an agent that sends every request as another user.
    pub(crate) async fn impersonate(
        connection: &KubeConnection,
        user: &str,
    ) -> Result<Self, ApiFailure> {
        Self::create(connection, false, Some(user)).await
    }

    async fn create(
        connection: &KubeConnection,
        by_hand: bool,
        user: Option<&str>,
    ) -> Result<Self, ApiFailure> {
        let variable = |name: &str| std::env::var(name).ok();
        let config = |what: &str, problem| ApiFailure::Config { what: what.to_owned(), problem };
        let mut context_name = None;
        let (mut config, name, proxy, what) = match kubeconfig::find(connection, by_hand, variable)?
        {
            KubeconfigLocation::Files(files) => {
                let (mut file, what) = kubeconfig::read(&files)?;
                let is_asked = by_hand && std::io::stdin().is_terminal();
                let context = connection.context.as_deref();
                let settled = kubeconfig::prepare(&mut file, context, is_asked);
                settled.map_err(|problem| config(&what, problem))?;
                context_name = context.map(str::to_owned).or_else(|| file.current_context.clone());
                let selected =
                    file.contexts.iter().find(|it| Some(&it.name) == context_name.as_ref());
                if selected.and_then(|it| it.context.as_ref()?.user.as_deref()) == Some(BACKUP_USER)
                {
                    let problem = "it points to a backup, not a cluster. Run this command outside `strongroom open`";
                    return Err(config(&what, problem.to_owned()));
                }
                let name = cluster_name(&file, connection.context.as_deref());
                let cluster = file.clusters.iter().find(|cluster| cluster.name == name);
                let named = cluster.and_then(|found| found.cluster.as_ref()?.proxy_url.clone());
                let options =
                    KubeConfigOptions { context: connection.context.clone(), ..Default::default() };
                let read = ::kube::Config::from_custom_kubeconfig(file, &options).await;
                let read = read.map_err(|error| {
                    config(&what, error_messages::describe_kubeconfig_error(&error))
                })?;
                let proxy =
                    proto::env::proxy::select(&read.cluster_url, named.as_deref(), variable);
                (read, name, proxy.map_err(|problem| config(&what, problem))?, what)
            }
            KubeconfigLocation::Pod => {
                let what = "the pod's ServiceAccount (no kubeconfig is set)".to_owned();
                let read = ::kube::Config::incluster();
                let read = read.map_err(|error| config(&what, error_chain(&error)))?;
                (read, "in-cluster".to_owned(), None, what)
            }
        };
        if let Some(user) = user {
            config.auth_info.impersonate = Some(user.to_owned());
            config.auth_info.impersonate_groups = None;
        }
        let server = config.cluster_url.clone();
        let ca = config.root_cert.as_ref().and_then(|certificates| certificates.first());
        let ca_fingerprint = ca.map(|der| hex::encode(proto_types::Sha256::digest(der)));
        let client =
            transport::client(config, proxy.as_ref(), CONNECT_TIMEOUT).map_err(|error| {
                ApiFailure::Config { what, problem: error_messages::describe_client_error(&error) }
            })?;
        Ok(Self {
            client,
            name,
            context: context_name,
            server,
            ca_fingerprint,
            tries_max: TRIES_MAX,
            write_log: None,
            throttle: None,
        })
    }

    /// Returns a client that slows down when the server throttles it, instead of giving up.
    pub(crate) fn adaptive(self) -> Self {
        Self { throttle: Some(Arc::default()), ..self }
    }

    /// Returns the SHA-256 of the API server's CA certificate, in hexadecimal. It identifies the
    /// cluster to a pod that has no permission to read the `kube-system` UID.
    pub fn ca_fingerprint(&self) -> Option<&str> {
        self.ca_fingerprint.as_deref()
    }

    /// Returns the API server's address.
    pub(crate) fn server(&self) -> &http::Uri {
        &self.server
    }

    /// Returns the cluster's name in the kubeconfig, or `in-cluster` without one.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the kubeconfig context in use, or `None` for a pod's ServiceAccount.
    pub(crate) fn context(&self) -> Option<&str> {
        self.context.as_deref()
    }

    /// Returns the underlying `kube` client, for discovery.
    pub(crate) const fn client(&self) -> &::kube::Client {
        &self.client
    }

    /// Sends a request, retries transient failures and parses the response.
    pub(crate) async fn request(
        &self,
        operation: &RequestDescription,
        request: impl Fn() -> Result<http::Request<Vec<u8>>, ::kube::core::request::Error>,
    ) -> Result<Value, ApiFailure> {
        let bytes = self.request_bytes(operation, request).await?;
        backup::json::parse(&bytes).map_err(|error| invalid_response(&error))
    }

    /// Sends a request with retries and returns the raw body.
    pub(crate) async fn request_bytes(
        &self,
        operation: &RequestDescription,
        request: impl Fn() -> Result<http::Request<Vec<u8>>, ::kube::core::request::Error>,
    ) -> Result<Vec<u8>, ApiFailure> {
        let request = &request;
        let once = || async {
            let request = request().map_err(|error| AttemptFailure {
                failure: ApiFailure::Invalid(error.to_string()),
                after: None,
            })?;
            let Some(throttle) = &self.throttle else {
                return self.attempt(operation, request).await;
            };
            let send = || self.attempt(operation, request.clone());
            let delay = |response: &Result<Vec<u8>, AttemptFailure>| {
                let error = response.as_ref().err().filter(|it| it.failure.is_throttled())?;
                Some(error.after.unwrap_or(DELAY_MIN).min(RETRY_AFTER_MAX))
            };
            throttle.run(send, delay).await
        };
        let delays = ExponentialBuilder::default()
            .with_min_delay(DELAY_MIN)
            .with_max_delay(DELAY_MAX)
            .with_jitter()
            .with_max_times(self.tries_max);
        let mut slow = 0;
        once.retry(delays)
            .when(|error| {
                // Give up after the second timeout, because further attempts are unlikely to
                // succeed.
                slow += usize::from(
                    matches!(&error.failure, ApiFailure::Failed(w) if w == TIMEOUT_MESSAGE),
                );
                let has_waited = self.throttle.is_some() && error.failure.is_throttled();
                error.failure.is_transient() && slow < 2 && !has_waited
            })
            .adjust(|error, delay| match (delay, error.after) {
                (Some(delay), Some(after)) => Some(delay.max(after.min(RETRY_AFTER_MAX))),
                (delay, _) => delay,
            })
            .await
            .map_err(|error| error.failure)
    }

    async fn attempt(
        &self,
        operation: &RequestDescription,
        request: http::Request<Vec<u8>>,
    ) -> Result<Vec<u8>, AttemptFailure> {
        let answer = transport::request_bytes(&self.client, request);
        match tokio::time::timeout(READ_TIMEOUT, answer).await {
            Ok(answer) => answer.map_err(|error| failure(error, operation)),
            Err(_) => Err(AttemptFailure {
                failure: ApiFailure::Failed(TIMEOUT_MESSAGE.to_owned()),
                after: None,
            }),
        }
    }

    /// Checks quickly whether the server responds, so that a long-silent cluster does not delay
    /// other sources.
    pub(crate) async fn check_reachable(&self) -> Result<(), ApiFailure> {
        match self.with_short_timeout(async |api| api.cluster_uid().await).await {
            Err(failure) if failure.is_connection_failure() || failure.is_failed() => Err(failure),
            // Any other response shows that the server is reachable.
            _ => Ok(()),
        }
    }

    /// Returns whether the API server itself is down, as opposed to an aggregated API server behind
    /// it.
    pub(crate) async fn is_down(&self, failure: &ApiFailure) -> bool {
        failure.is_connection_failure()
            || failure.is_failed() && self.check_reachable().await.is_err()
    }

    /// Runs a request with a short timeout and few retries.
    pub(crate) async fn with_short_timeout<T>(
        &self,
        ask: impl AsyncFnOnce(&Self) -> Result<T, ApiFailure>,
    ) -> Result<T, ApiFailure> {
        // Allow a few retries for brief throttling or an etcd leader change.
        let soon = Self { tries_max: QUICK_TRIES_MAX, throttle: None, ..self.clone() };
        let answer = tokio::time::timeout(QUICK_TIMEOUT, ask(&soon)).await;
        answer.map_err(|_| ApiFailure::OutOfReach("timed out after 10 s".to_owned()))?
    }

    /// Gets one namespaced object, or `None` if it does not exist. `version` has the `apiVersion`
    /// format.
    pub async fn object<T: DeserializeOwned>(
        &self,
        version: &str,
        plural: &str,
        [namespace, name]: [&str; 2],
    ) -> Result<Option<T>, ApiFailure> {
        let operation =
            RequestDescription { verb: "get", resource: format!("{plural} ({namespace}/{name})") };
        let root = if version.contains('/') { "apis" } else { "api" };
        let url = format!("/{root}/{version}/namespaces/{namespace}/{plural}");
        match self.with_short_timeout(async |api| api.get(&operation, &url, name).await).await {
            Err(ApiFailure::NotFound) => Ok(None),
            found => typed(found?),
        }
    }

    /// Gets one object of the collection at `url`. Without permission to `get` it, lists it by name:
    /// a role for all kinds omits `get`, which would include subresources such as `nodes/proxy`.
    pub(crate) async fn get(
        &self,
        operation: &RequestDescription,
        url: &str,
        name: &str,
    ) -> Result<Value, ApiFailure> {
        let get = || Request::new(url).get(name, &GetParams::default());
        let forbidden = match self.request(operation, get).await {
            Err(forbidden @ ApiFailure::Forbidden { .. }) => forbidden,
            result => return result,
        };
        let by_name = ListParams::default().fields(&name_selector(name));
        match self.request(operation, || Request::new(url).list(&by_name)).await {
            Ok(list) => item_named(list, name).ok_or(ApiFailure::NotFound),
            // Some aggregated APIs do not support field selectors.
            Err(ApiFailure::Invalid(_)) => Err(forbidden),
            Err(failure) => Err(failure),
        }
    }

    /// Returns the time on the API server's clock, rounded down to a second.
    pub(crate) async fn server_time(&self) -> Result<jiff::Timestamp, ApiFailure> {
        let operation = RequestDescription { verb: "get", resource: "/version".to_owned() };
        let mut request = http::Request::new(::kube::client::Body::from(Vec::<u8>::new()));
        *request.uri_mut() = http::Uri::from_static("/version");
        let response = tokio::time::timeout(READ_TIMEOUT, self.client.send(request)).await;
        let response = response.map_err(|_| ApiFailure::Failed(TIMEOUT_MESSAGE.to_owned()))?;
        let response = response.map_err(|error| failure_of(error, &operation))?;
        // An error may come from a proxy, which has its own clock.
        let date = response.headers().get("date").filter(|_| response.status().is_success());
        let parser = jiff::fmt::rfc2822::DateTimeParser::new();
        date.and_then(|date| parser.parse_timestamp(date.as_bytes()).ok())
            .ok_or_else(|| ApiFailure::Answer("/version returned no date".to_owned()))
    }

    /// Returns the cluster's identity, which is the UID of its `kube-system` namespace.
    #[proto::boxed]
    pub async fn cluster_uid(&self) -> Result<String, ApiFailure> {
        let operation =
            RequestDescription { verb: "get", resource: "namespaces (kube-system)".to_owned() };
        let found = self.get(&operation, "/api/v1/namespaces", "kube-system").await?;
        let uid = found["metadata"]["uid"].as_str().filter(|uid| !uid.is_empty());
        uid.map(str::to_owned)
            .ok_or_else(|| ApiFailure::Answer("the kube-system namespace has no UID".to_owned()))
    }
}

fn typed<T: DeserializeOwned>(object: Value) -> Result<T, ApiFailure> {
    serde_json::from_value(object).map_err(|error| invalid_response(&error))
}

/// Returns the field selector for one name. The names of RBAC objects may contain its operators.
fn name_selector(name: &str) -> String {
    let escaped = name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
    format!("metadata.name={escaped}")
}

/// Extracts an object from a list, and adds the type fields that list items omit.
fn item_named(mut list: Value, name: &str) -> Option<Value> {
    let items = list.get_mut("items")?.as_array_mut()?;
    let mut item = items.iter_mut().find(|item| item["metadata"]["name"] == name)?.take();
    if item["kind"].is_null() {
        item["kind"] = list["kind"].as_str().and_then(|kind| kind.strip_suffix("List")).into();
        item["apiVersion"] = list["apiVersion"].take();
    }
    Some(item)
}

fn cluster_name(file: &Kubeconfig, context: Option<&str>) -> String {
    let wanted = context.or(file.current_context.as_deref()).unwrap_or_default();
    let named = file.contexts.iter().find(|named| named.name == wanted);
    let context = named.and_then(|named| named.context.as_ref());
    context.map(|context| context.cluster.clone()).unwrap_or_default()
}

fn invalid_response(error: &serde_json::Error) -> ApiFailure {
    // Report only the position, because the message may quote the response.
    ApiFailure::Answer(format!("line {}, column {}", error.line(), error.column()))
}

/// Converts a `kube` error.
pub(crate) fn failure_of(error: ::kube::Error, operation: &RequestDescription) -> ApiFailure {
    failure(error, operation).failure
}

fn failure(error: ::kube::Error, operation: &RequestDescription) -> AttemptFailure {
    match error {
        ::kube::Error::Api(status) => {
            let after = status.details.as_ref().map_or(0, |details| details.retry_after_seconds);
            AttemptFailure {
                failure: refusal(&status, operation),
                after: (after > 0).then(|| Duration::from_secs(after.into())),
            }
        }
        error @ ::kube::Error::Auth(_) => {
            let message = error_messages::describe_client_error(&error);
            AttemptFailure { failure: ApiFailure::Unauthenticated(message), after: None }
        }
        other => AttemptFailure {
            failure: ApiFailure::OutOfReach(error_messages::describe_client_error(&other)),
            after: None,
        },
    }
}

/// Classifies an error status from the API server.
pub(crate) fn refusal(status: &Status, operation: &RequestDescription) -> ApiFailure {
    let message = status.message.clone();
    match status.code {
        401 => ApiFailure::Unauthenticated(message),
        // Admission webhooks also deny with 403, using their own messages. RBAC denials have the
        // form `User "x" cannot list resource "secrets"`.
        403 if message.contains("\" cannot ")
            && [" resource \"", " path \""].iter().any(|phrase| message.contains(phrase)) =>
        {
            // Applying an object that does not exist also needs the `create` verb.
            let verb =
                if message.contains("\" cannot create ") { "create" } else { operation.verb };
            ApiFailure::Forbidden { verb, resource: operation.resource.clone() }
        }
        404 => ApiFailure::NotFound,
        409 => ApiFailure::Conflict(message),
        410 => ApiFailure::Gone,
        429 => ApiFailure::Failed(format!("{THROTTLED_MESSAGE}: {message}")),
        400 | 403 | 405 | 406 | 413 | 415 | 422 => ApiFailure::Invalid(message),
        // An unreachable webhook or etcd's request size limit is not transient.
        500 if ["webhook", "too large"].iter().any(|phrase| message.contains(phrase))
            || is_apply_error(&message) =>
        {
            ApiFailure::Invalid(message)
        }
        _ => ApiFailure::Failed(if message.is_empty() { status.reason.clone() } else { message }),
    }
}

/// Formats an error with its chain of causes.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    let clock =
        source.and_then(|cause| certificate_time::explain(cause, "the server's certificate"));
    if let Some(message) = clock {
        return message;
    }
    while let Some(cause) = source {
        let detail = cause.to_string();
        if !text.contains(&detail) {
            text.push_str(": ");
            text.push_str(&detail);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn refused(code: u16, message: &str, after: u32) -> AttemptFailure {
        let status: Status = serde_json::from_value(json!({
            "status": "Failure", "code": code, "message": message, "reason": "R",
            "details": {"retryAfterSeconds": after},
        }))
        .unwrap();
        let operation = RequestDescription { verb: "list", resource: "secrets".to_owned() };
        failure(::kube::Error::Api(Box::new(status)), &operation)
    }

    #[test]
    fn kubernetes_list_by_name_yields_the_same_object_as_get() {
        assert_eq!(name_selector(r"cn=a,ou=b\c"), r"metadata.name=cn\=a\,ou\=b\\c");
        let items = json!([{"metadata": {"name": "a"}}, {"metadata": {"name": "b"}}]);
        let list = json!({"apiVersion": "v1", "kind": "SecretList", "items": items});
        let expected = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "b"}});
        assert_eq!(item_named(list.clone(), "b"), Some(expected));
        assert_eq!(item_named(list, "c"), None);
    }

    #[test]
    fn kubernetes_refusals_are_classified_and_only_transient_ones_retried() {
        let missing = "secrets is forbidden: User \"a\" cannot list resource \"secrets\"";
        let ending = "configmaps \"x\" is forbidden: unable to create new content in namespace n \
                      because it is being terminated";
        for (code, message, again, expected) in [
            (401, "Unauthorized", false, Code::Unauthenticated),
            (403, missing, false, Code::PermissionDenied),
            (403, ending, false, Code::InvalidArgument),
            (
                403,
                "admission webhook \"w\" denied: replicas cannot shrink",
                false,
                Code::InvalidArgument,
            ),
            (404, "", false, Code::NothingMatches),
            (409, "the object has been modified", false, Code::Conflict),
            (410, "The provided continue parameter is too old", false, Code::Unavailable),
            (413, "Request entity too large", false, Code::InvalidArgument),
            (422, "field is immutable", false, Code::InvalidArgument),
            (429, "too many requests", true, Code::Unavailable),
            (500, "failed calling webhook \"w\"", false, Code::InvalidArgument),
            (500, "conversion webhook for e/v1 failed", false, Code::InvalidArgument),
            (500, "etcdserver: request is too large", false, Code::InvalidArgument),
            (500, ".env: duplicate entries for key [name=\"A\"]", false, Code::InvalidArgument),
            (500, "etcdserver: leader changed", true, Code::Unavailable),
            (503, "apiserver is shutting down", true, Code::Unavailable),
            (504, "timed out", true, Code::Unavailable),
        ] {
            let failure = refused(code, message, 0).failure;
            assert_eq!(
                (failure.is_transient(), failure.code()),
                (again, expected),
                "{code} {message}"
            );
        }
        let forbidden = refused(403, missing, 0).failure;
        assert!(
            matches!(&forbidden, ApiFailure::Forbidden { verb: "list", resource } if resource == "secrets"),
            "{forbidden}"
        );
        let missing = missing.replace("list", "create");
        let forbidden = refused(403, &missing, 0).failure;
        assert!(
            matches!(&forbidden, ApiFailure::Forbidden { verb: "create", resource } if resource == "secrets"),
            "{forbidden}"
        );
        assert_eq!(refused(429, "", 7).after, Some(Duration::from_secs(7)));
        assert_eq!(refused(429, "", 0).after, None);
    }
}
