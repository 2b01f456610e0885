//! How long a store may be silent before a request is sent again. The library has one deadline for all
//! requests, and repeats only those that change nothing; every request that a [`Bucket`](super::Bucket)
//! makes may be repeated.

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

/// The patience of each try, in silences: the last is for a store that is only slow.
const TRIES: [u32; 3] = [1, 1, 3];
/// Silences that a part may take on its way besides; nobody sees how far it is.
const PER_PART: f64 = 3.0;
/// Silences for joining the parts of an upload, which takes minutes. No try gets more: a signature is
/// good for a quarter of an hour.
const LONGEST: u32 = 20;
/// An answer that trickles is given up after so many times the patience.
const WHOLE: u32 = 4;
/// No answer is longer than a part, or a page of a list.
const ANSWER_BYTES_MAX: usize = 8 * PART_BYTES;

/// Makes clients that wait for so long a silence.
#[derive(Debug)]
pub(super) struct Patience(pub(super) Duration);

impl HttpConnector for Patience {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Patient { client, silence: self.0 }))
    }
}

#[derive(Debug)]
struct Patient {
    client: HttpClient,
    silence: Duration,
}

impl Patient {
    /// The whole answer; `None` where the store was silent for so long, before it or within it.
    async fn ask(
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
            if bytes.len() + piece.len() > ANSWER_BYTES_MAX {
                let error = io::Error::other("the response is much longer than requested");
                return Err(HttpError::new(HttpErrorKind::Unknown, error));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(None)
    }
}

#[async_trait]
impl HttpService for Patient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let longest = self.silence * LONGEST;
        let parts = request.body().content_length() as f64 / PART_BYTES as f64;
        let usual = if joins_parts(&request) {
            longest
        } else {
            self.silence.mul_f64(1.0 + parts * PER_PART)
        };
        for times in TRIES {
            let patience = (usual * times).min(longest);
            match timeout(patience * WHOLE, self.ask(request.clone(), patience)).await {
                Ok(Ok(Some(answer))) => return Ok(answer),
                Ok(Err(error)) => return Err(broken(error)),
                Ok(Ok(None)) | Err(_) => {
                    tracing::debug!(?patience, "object store request timed out")
                }
            }
        }
        let text = format!("the object store timed out on all {} attempts", TRIES.len());
        // Of a kind that the library does not try again.
        Err(HttpError::new(HttpErrorKind::Unknown, io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}

/// A connection that broke, also within the answer, as the kind that the library tries again after a pause.
fn broken(error: HttpError) -> HttpError {
    match error.kind() {
        HttpErrorKind::Timeout | HttpErrorKind::Interrupted | HttpErrorKind::Decode => {
            HttpError::new(HttpErrorKind::Request, error)
        }
        _ => error,
    }
}

/// Whether this ends an upload in parts: at S3 and Google, or at Azure.
fn joins_parts(request: &HttpRequest) -> bool {
    let mut query = request.uri().query().unwrap_or_default().split('&');
    let is_post = request.method() == "POST";
    query.any(|pair| (is_post && pair.starts_with("uploadId=")) || pair == "comp=blocklist")
}
