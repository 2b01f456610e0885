//! An HTTPS admission webhook that denies objects chosen by the test, as a policy engine would.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use rcgen::generate_simple_self_signed;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

/// Starts a webhook that denies objects called `name` with the message `words`, and returns its
/// `clientConfig`. It stops with the test's runtime.
pub async fn start_denying(name: &'static str, message: &'static str) -> Value {
    let made = generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).expect("a key");
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .expect("they belong together");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it listens");
    tokio::spawn(async move {
        loop {
            let Ok((socket, _)) = listener.accept().await else { continue };
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(socket).await else { return };
                let answer =
                    hyper::service::service_fn(move |request| review(request, name, message));
                let builder = Builder::new(TokioExecutor::new());
                // Connection errors are for the client to handle.
                let _ = builder.serve_connection(TokioIo::new(stream), answer).await;
            });
        }
    });
    let bundle = STANDARD.encode(made.cert.pem());
    json!({"url": format!("https://{address}/review"), "caBundle": bundle})
}

async fn review(
    request: Request<Incoming>,
    name: &str,
    message: &str,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    let bytes = request.into_body().collect().await?.to_bytes();
    let asked: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let allowed = asked["request"]["name"] != name;
    let answer = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "response": {"uid": asked["request"]["uid"], "allowed": allowed,
            "status": {"message": message}}});
    Ok(Response::new(Full::new(Bytes::from(answer.to_string()))))
}
