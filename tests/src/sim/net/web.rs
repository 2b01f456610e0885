//! Replaces reqwest's transport on the simulated network. It supports only plain HTTP, without a proxy.

use std::pin::pin;

use futures::future::{Either, select};
use http::header::HOST;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use proto::env::Net;
use reqwest::{Body, RequestBuilder, Response};

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Sends a request on its own connection.
pub(super) async fn send(net: &dyn Net, request: RequestBuilder) -> Result<Response, BoxError> {
    let mut request = http::Request::<Body>::try_from(request.build()?)?;
    let url = request.uri().clone();
    let address = format!("{}:{}", url.host().expect("a host"), url.port_u16().unwrap_or(80));
    let connection = TokioIo::new(net.connect(&address).await?);
    assert_eq!(url.scheme_str(), Some("http"), "HTTPS is not simulated");
    *request.uri_mut() = url.path_and_query().expect("a path").clone().into();
    request.headers_mut().insert(HOST, http::HeaderValue::from_str(&address)?);

    let (mut sender, driver) = hyper::client::conn::http1::handshake(connection).await?;
    let response = pin!(async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok::<_, BoxError>(Response::from(http::Response::from_parts(head, body)))
    });
    // The driver is dropped when it ends, so that a request that it has not sent fails.
    let response = match select(response, Box::pin(driver)).await {
        Either::Left((response, _)) => return response,
        Either::Right((_, response)) => response,
    };
    response.await
}
