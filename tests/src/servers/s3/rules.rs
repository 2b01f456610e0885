//! Emulates provider behavior that `s3s-fs` lacks: account policies, Object Lock, limits, and
//! one-off request failures. Status codes and error codes follow the S3 API reference.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use s3s::service::S3Service;
use s3s::{Body, HttpError};
use serde_json::Value;

/// The S3 operation of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3Operation {
    /// `HeadObject`.
    Look,
    /// `GetObject`.
    Read,
    /// `ListObjectsV2`.
    List,
    /// `PutObject`.
    Put,
    /// `CopyObject`.
    Copy,
    /// `CreateMultipartUpload`.
    Begin,
    /// `UploadPart`.
    Part,
    /// `CompleteMultipartUpload`.
    Join,
    /// `AbortMultipartUpload`.
    Abort,
    /// `DeleteObject` and `DeleteObjects`.
    Delete,
}

/// A fault that affects one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3RequestFault {
    /// The request is not executed and gets no response.
    Silent,
    /// The request is executed but gets no response.
    Unanswered,
    /// The response headers arrive, but the body never does.
    Stalled,
    /// The request is executed after this delay.
    Slow(Duration),
    /// The request is not executed and fails with 409, as if it had raced with another request for
    /// the same key.
    Conflict,
}

/// The server's current emulation settings and its request log.
#[derive(Debug, Default)]
pub struct S3EmulationRules {
    /// Rejects writes without a checksum, as Object Lock with a default retention does.
    pub wants_checksums: bool,
    /// Rejects checksum headers, as some S3-compatible stores do.
    pub knows_no_checksums: bool,
    /// Rejects `DeleteObjects`, as Alibaba OSS and Google's S3 interface do.
    pub lacks_bulk_delete: bool,
    /// Maximum size of an object for a server-side copy.
    pub copy_bytes_max: Option<u64>,
    /// Highest allowed part number.
    pub parts_max: Option<u64>,
    /// Rejects writes to keys that contain this string, as if a quota were exceeded.
    pub full_disk_for: Option<&'static str>,
    /// Keys of the objects that a lifecycle rule has archived. They are listed, but cannot be read.
    pub archived: Vec<String>,
    /// One-off faults. Each applies to the next request for its operation.
    pub once: Vec<(S3Operation, S3RequestFault)>,
    /// All requests received so far.
    pub asked: Vec<S3Operation>,
    /// Account policies by access key. An account without a policy has full access.
    pub(super) policies: BTreeMap<String, Value>,
}

type S3ErrorResponse = (StatusCode, &'static str, &'static str);

const DENIED: S3ErrorResponse = (StatusCode::FORBIDDEN, "AccessDenied", "Access Denied");

/// The `s3s-fs` service wrapped in the emulated rules.
#[derive(Clone)]
pub(super) struct EmulatedS3Service {
    pub(super) service: S3Service,
    pub(super) root: PathBuf,
    pub(super) rules: Arc<Mutex<S3EmulationRules>>,
}

pub(super) fn lock(rules: &Mutex<S3EmulationRules>) -> MutexGuard<'_, S3EmulationRules> {
    rules.lock().unwrap_or_else(PoisonError::into_inner)
}

fn header<'a>(request: &'a Request<Incoming>, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

fn parameter<'a>(request: &'a Request<Incoming>, name: &str) -> Option<&'a str> {
    let pairs = request.uri().query()?.split('&');
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).find(|p| p.0 == name).map(|p| p.1)
}

impl S3Operation {
    fn from_request(request: &Request<Incoming>) -> Self {
        let has = |name| parameter(request, name).is_some();
        match *request.method() {
            Method::HEAD => Self::Look,
            Method::GET if has("list-type") => Self::List,
            Method::GET => Self::Read,
            Method::PUT if header(request, "x-amz-copy-source").is_some() => Self::Copy,
            Method::PUT if has("uploadId") => Self::Part,
            Method::PUT => Self::Put,
            Method::POST if has("uploads") => Self::Begin,
            Method::POST if has("uploadId") => Self::Join,
            _ if has("uploadId") => Self::Abort,
            _ => Self::Delete,
        }
    }

    const fn policy_action(self) -> &'static str {
        match self {
            Self::Look | Self::Read => "s3:GetObject",
            Self::List => "s3:ListBucket",
            Self::Put | Self::Copy | Self::Begin | Self::Part | Self::Join => "s3:PutObject",
            Self::Abort => "s3:AbortMultipartUpload",
            Self::Delete => "s3:DeleteObject",
        }
    }
}

/// Returns the policy statement that allows an operation. Resources are ignored.
fn statement(policy: &Value, ask: S3Operation) -> Option<&Value> {
    let gives = |actions: &Vec<Value>| actions.iter().any(|action| action == ask.policy_action());
    policy["Statement"].as_array()?.iter().find(|one| one["Action"].as_array().is_some_and(gives))
}

impl EmulatedS3Service {
    fn length(&self, path: &str) -> Option<u64> {
        let found = std::fs::metadata(self.root.join(path.trim_start_matches('/'))).ok()?;
        found.is_file().then_some(found.len())
    }

    fn refusal(
        &self,
        rules: &S3EmulationRules,
        ask: S3Operation,
        request: &Request<Incoming>,
    ) -> Option<S3ErrorResponse> {
        let path = request.uri().path();
        let signed = header(request, "authorization").unwrap_or_default();
        let policy = rules.policies.iter().find(|(key, _)| signed.contains(&format!("={key}/")));
        if let Some((_, policy)) = policy {
            // S3 reveals that a key does not exist only to callers with unconditional list
            // permission.
            let lists_all =
                statement(policy, S3Operation::List).is_some_and(|s| s["Condition"].is_null());
            let is_free =
                matches!(ask, S3Operation::Look | S3Operation::Read) && self.length(path).is_none();
            if statement(policy, ask).is_none() || (is_free && !lists_all) {
                return Some(DENIED);
            }
        }
        let names = || request.headers().keys().map(http::HeaderName::as_str);
        let has_checksum = names().any(|name| name.starts_with("x-amz-checksum-"));
        let is_write = ask.policy_action() == "s3:PutObject";
        let is_verified = has_checksum || header(request, "content-md5").is_some();
        let part = parameter(request, "partNumber").and_then(|number| number.parse::<u64>().ok());
        let copied = header(request, "x-amz-copy-source").and_then(|source| self.length(source));
        let exceeds =
            |have: Option<u64>, max: Option<u64>| have.zip(max).is_some_and(|(a, b)| a > b);
        let bad = |code, text| Some((StatusCode::BAD_REQUEST, code, text));
        if rules.wants_checksums
            && matches!(ask, S3Operation::Put | S3Operation::Part)
            && !is_verified
        {
            bad("InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
        } else if rules.knows_no_checksums && is_write && has_checksum {
            bad("InvalidArgument", "Unsupported header 'x-amz-checksum-sha256' received")
        } else if rules.lacks_bulk_delete && parameter(request, "delete").is_some() {
            bad("NotImplemented", "A header or query you provided is not implemented")
        } else if exceeds(part, rules.parts_max) {
            bad("InvalidArgument", "Part number is out of range")
        } else if exceeds(copied, rules.copy_bytes_max) {
            bad("InvalidRequest", "The copy source is larger than the maximum allowable size")
        } else if is_write && rules.full_disk_for.is_some_and(|name| path.contains(name)) {
            bad("QuotaExceeded", "The quota of the bucket is reached")
        } else if ask == S3Operation::Read && rules.archived.iter().any(|key| path.ends_with(key)) {
            Some((StatusCode::FORBIDDEN, "InvalidObjectState", "Not valid for the storage class"))
        } else {
            None
        }
    }

    pub(super) async fn answer(
        self,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, HttpError> {
        let ask = S3Operation::from_request(&request);
        let (mut refusal, fault) = {
            let mut rules = lock(&self.rules);
            rules.asked.push(ask);
            let at = rules.once.iter().position(|(of, _)| *of == ask);
            (self.refusal(&rules, ask, &request), at.map(|at| rules.once.remove(at).1))
        };
        match fault {
            Some(S3RequestFault::Silent) => std::future::pending().await,
            Some(S3RequestFault::Slow(time)) => tokio::time::sleep(time).await,
            Some(S3RequestFault::Conflict) => {
                refusal = Some((StatusCode::CONFLICT, "ConditionalRequestConflict", "Try again"));
            }
            _ => {}
        }
        if let Some((status, code, text)) = refusal {
            // Drain the body. Otherwise the connection would break while the client is still
            // sending.
            let _ = request.into_body().collect().await;
            let text = format!("<Error><Code>{code}</Code><Message>{text}</Message></Error>");
            let mut answer = Response::new(Body::from(text));
            *answer.status_mut() = status;
            return Ok(answer);
        }
        let answer = self.service.call(request.map(Body::from)).await?;
        match fault {
            Some(S3RequestFault::Unanswered) => std::future::pending().await,
            Some(S3RequestFault::Stalled) => {
                let nothing = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
                Ok(answer.map(|_| Body::http_body(StreamBody::new(nothing))))
            }
            _ => Ok(answer),
        }
    }
}
