//! The HTTP client for S3. It follows the region that the store names, and sends the requests that
//! `object_store` lacks.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::signer::{Method, Signer};
use object_store::{ClientOptions, Result};
use proto_types::lock;

use super::open::{RETRIES_MAX, RETRY_DEADLINE};

pub(super) type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone)]
pub(super) struct S3Client {
    /// Supplies the credentials and the URLs.
    pub(super) store: AmazonS3,
    http: HttpClient,
    configured_region: String,
    region: Arc<Mutex<String>>,
    is_requester_paying: bool,
}

/// Returns whether a Boolean option is on.
pub(super) fn is_enabled(builder: &AmazonS3Builder, key: AmazonS3ConfigKey) -> bool {
    let value = builder.get_config_value(&key).unwrap_or_default().to_ascii_lowercase();
    ["1", "true", "on", "yes", "y", "requester"].contains(&value.as_str())
}

impl S3Client {
    pub(super) fn new(builder: &AmazonS3Builder, http: HttpClient) -> Result<Self> {
        let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        Ok(Self {
            store: builder.clone().build()?,
            http,
            region: Arc::new(Mutex::new(region.clone())),
            configured_region: region,
            is_requester_paying: is_enabled(builder, AmazonS3ConfigKey::RequestPayer),
        })
    }

    /// Addresses a request to `region`, and signs it, unless that is already done.
    async fn sign(&self, mut request: HttpRequest, region: &str) -> Result<HttpRequest, AnyError> {
        if region == self.configured_region && request.headers().contains_key("authorization") {
            return Ok(request);
        }
        let [from, to] = [&self.configured_region, region].map(|it| format!(".{it}.amazonaws.com"));
        *request.uri_mut() = request.uri().to_string().replacen(&from, &to, 1).parse()?;
        request.headers_mut().remove("authorization");
        let digest = request.headers().get("x-amz-content-sha256").map(hex::decode);
        let credential = self.store.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", region)
            .with_request_payer(self.is_requester_paying)
            .with_sign_payload(!matches!(digest, Some(Err(_))))
            .try_authorize(&mut request, digest.and_then(Result::ok).as_deref())?;
        Ok(request)
    }

    async fn send_in(&self, request: HttpRequest, region: &str) -> Result<HttpResponse, HttpError> {
        self.http.execute(self.sign(request, region).await.map_err(final_error)?).await
    }

    /// Sends a GET, or a PUT if there is a body, and returns the response's body. An empty path
    /// addresses the bucket.
    pub(super) async fn request(
        &self,
        path: &Path,
        query: &[(&str, &str)],
        body: Option<String>,
    ) -> Result<String, AnyError> {
        // The presigned query has the session token, so it is discarded, and a header is signed.
        let mut url = self.store.signed_url(Method::GET, path, RETRY_DEADLINE).await?;
        url.query_pairs_mut().clear().extend_pairs(query);
        let mut request = HttpRequest::new(body.clone().unwrap_or_default().into());
        *request.uri_mut() = url.as_str().parse()?;
        if let Some(body) = body {
            *request.method_mut() = Method::PUT;
            let checksum = BASE64_STANDARD.encode(Md5::digest(&body));
            request.headers_mut().insert("content-md5", checksum.parse()?);
            request.headers_mut().insert("content-length", body.len().into());
        }
        let (started, mut retries) = (Instant::now(), 0);
        loop {
            let (is_transient, error): (bool, AnyError) = match self.call(request.clone()).await {
                Ok(response) => {
                    let (status, body) = (response.status(), response.into_body().bytes().await?);
                    let body = String::from_utf8_lossy(&body).into_owned();
                    if status.is_success() {
                        return Ok(body);
                    }
                    (
                        matches!(status.as_u16(), 408 | 429 | 500..),
                        format!("{status}: {body}").into(),
                    )
                }
                Err(error) => (error.kind() != HttpErrorKind::Unknown, error.into()),
            };
            if !is_transient || retries == RETRIES_MAX || started.elapsed() > RETRY_DEADLINE {
                return Err(error);
            }
            tokio::time::sleep(Duration::from_millis(100 << retries)).await;
            retries += 1;
        }
    }
}

/// Returns an error of the kind that is not retried.
pub(super) fn final_error(cause: impl Into<AnyError>) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(cause))
}

/// Returns the region in a response that may have refused the request's region.
fn named_region(response: &HttpResponse) -> Option<String> {
    let region = response.headers().get("x-amz-bucket-region")?.to_str().ok()?;
    // It becomes part of a host name.
    let is_name = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    (is_name && !region.is_empty() && matches!(response.status().as_u16(), 301 | 400))
        .then(|| region.to_owned())
}

#[async_trait]
impl HttpService for S3Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let used = lock(&self.region).clone();
        let mut response = self.send_in(request.clone(), &used).await?;
        if let Some(region) = named_region(&response).filter(|region| *region != used) {
            response = self.send_in(request, &region).await?;
            if named_region(&response).is_none() {
                *lock(&self.region) = region;
            }
        }
        match named_region(&response) {
            Some(region) if response.status().is_redirection() => Err(final_error(format!(
                "the bucket is in region {region}: use the endpoint of that region"
            ))),
            _ => Ok(response),
        }
    }
}

impl HttpConnector for S3Client {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
