//! An HTTP connector that resends object store requests after an idle timeout.
//!
//! `object_store` has a single timeout for all requests and retries only those that it considers
//! idempotent. Every request that a [`Bucket`](super::Bucket) makes is safe to retry.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use tokio::time::timeout;

use super::PART_BYTES;
use super::error::CONDITIONAL_WRITE;
use super::s3_client::final_error;

/// Timeout multiplier for each attempt. The last one allows for a store that is merely slow.
const ATTEMPT_FACTORS: [u32; 3] = [1, 1, 3];
/// Additional multiples of the idle timeout per uploaded part, because upload progress is not
/// observable.
const PER_PART_FACTOR: f64 = 3.0;
/// Timeout multiplier for completing a multipart upload, which can take minutes. No attempt gets
/// more, because a request signature is valid for 15 minutes.
const TIMEOUT_FACTOR_MAX: u32 = 20;
/// Limit on an attempt's total time as a multiple of its timeout, for responses that arrive very
/// slowly.
const TOTAL_TIME_FACTOR: u32 = 4;
/// Maximum response size. No valid response is larger than a part or a page of a listing.
const RESPONSE_BYTES_MAX: usize = 8 * PART_BYTES;

/// Creates HTTP clients with the given idle timeout.
#[derive(Debug)]
pub(super) struct IdleTimeoutConnector(pub(super) Duration);

impl HttpConnector for IdleTimeoutConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(IdleTimeoutClient { client, silence: self.0 }))
    }
}

#[derive(Debug)]
struct IdleTimeoutClient {
    client: HttpClient,
    silence: Duration,
}

impl IdleTimeoutClient {
    /// Sends a request and reads the whole response. Returns `None` if the store is idle for
    /// `patience` before or during the response.
    async fn send_once(
        &self,
        request: HttpRequest,
        patience: Duration,
    ) -> Result<Option<HttpResponse>, HttpError> {
        let Ok(answer) = timeout(patience, self.client.execute(request)).await else {
            return Ok(None);
        };
        let (head, body) = answer?.into_parts();
        let (mut pieces, mut bytes) = (body.bytes_stream(), Vec::new());
        while let Ok(piece) = timeout(patience, pieces.try_next()).await {
            let Some(piece) = piece? else {
                return Ok(Some(HttpResponse::from_parts(head, bytes.into())));
            };
            if bytes.len() + piece.len() > RESPONSE_BYTES_MAX {
                let error =
                    io::Error::other("the object store's response is much larger than requested");
                return Err(HttpError::new(HttpErrorKind::Unknown, error));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(None)
    }
}

#[async_trait]
impl HttpService for IdleTimeoutClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let longest = self.silence * TIMEOUT_FACTOR_MAX;
        let parts = request.body().content_length() as f64 / PART_BYTES as f64;
        let usual = if completes_multipart(&request) {
            longest
        } else {
            self.silence.mul_f64(1.0 + parts * PER_PART_FACTOR)
        };
        for times in ATTEMPT_FACTORS {
            let patience = (usual * times).min(longest);
            match timeout(patience * TOTAL_TIME_FACTOR, self.send_once(request.clone(), patience))
                .await
            {
                // `object_store` would retry this like any other server error.
                Ok(Ok(Some(answer))) if answer.status() == 501 => {
                    let is_conditional = request.headers().contains_key("if-none-match");
                    let what = if is_conditional { CONDITIONAL_WRITE } else { "the request" };
                    let body = answer.into_body().bytes().await?;
                    let body = String::from_utf8_lossy(&body);
                    return Err(final_error(format!("501 Not Implemented for {what}: {body}")));
                }
                Ok(Ok(Some(answer))) => return Ok(answer),
                Ok(Err(error)) => return Err(make_retryable(error)),
                Ok(Ok(None)) | Err(_) => {
                    tracing::debug!(?patience, "object store request timed out")
                }
            }
        }
        let text = format!("the object store timed out on all {} attempts", ATTEMPT_FACTORS.len());
        // Use an error kind that `object_store` does not retry.
        Err(HttpError::new(HttpErrorKind::Unknown, io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}

/// Maps a broken connection, including one during the response, to the error kind that
/// `object_store` retries with backoff.
fn make_retryable(error: HttpError) -> HttpError {
    match error.kind() {
        HttpErrorKind::Timeout | HttpErrorKind::Interrupted | HttpErrorKind::Decode => {
            HttpError::new(HttpErrorKind::Request, error)
        }
        _ => error,
    }
}

/// Returns `true` if the request completes a multipart upload on S3, Google or Azure.
fn completes_multipart(request: &HttpRequest) -> bool {
    let mut query = request.uri().query().unwrap_or_default().split('&');
    let is_post = request.method() == "POST";
    query.any(|pair| (is_post && pair.starts_with("uploadId=")) || pair == "comp=blocklist")
}
