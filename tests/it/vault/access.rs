//! Tests how Vault is reached: login methods, token expiry, load balancers and TLS certificates.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use proto::env::{BoxFuture, Connection, Listener, Net};
use serde_json::{Value, json};
use source_http::{ServerClient, ServerEndpoint, ServerError, SnapshotRetryPolicy};
use tests::host::ports::Port;
use tests::servers::http_helpers;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_util::task::AbortOnDropHandle;

use crate::vault::backup::{
    assert_findings, back_up_complete, enroll_agent, failing_backup, item, policy, restore, show,
    table,
};

/// Enables Kubernetes auth with a stub API server that accepts every token. Returns the server and
/// a ServiceAccount token for the role `backup`.
async fn enable_kubernetes_auth(vault: &Vault, port: &Port) -> (AbortOnDropHandle<()>, String) {
    let user = "system:serviceaccount:strongroom:agent";
    let status = json!({"authenticated": true, "audiences": ["vault"], "user": {"username": user, "uid": "1"}});
    let review = json!({ "status": status }).to_string();
    let serving = http_helpers::serve(port, move |_| {
        std::future::ready(Some(http_helpers::complete_response(201, review.clone())))
    });
    let ca = rcgen::generate_simple_self_signed([]).expect("a certificate").cert.pem();
    let config = json!({"kubernetes_host": format!("http://{}", port.address()),
        "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true});
    let role = json!({"bound_service_account_names": "agent", "audience": "vault",
        "bound_service_account_namespaces": "strongroom", "token_policies": "backup"});
    vault.call("POST", "sys/auth/harbour", json!({"type": "kubernetes"})).await;
    vault.call("POST", "auth/harbour/config", config).await;
    vault.call("POST", "auth/harbour/role/backup", role).await;
    let claims = json!({"sub": user, "aud": ["vault"], "iat": 1_700_000_000, "exp": 4_000_000_000_u64,
        "kubernetes.io": {"namespace": "strongroom", "serviceaccount": {"name": "agent", "uid": "1"}}});
    let parts = [json!({"alg": "RS256"}), claims, json!("signature")];
    (serving.await, parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join("."))
}

#[tests::second_tier]
async fn vault_agent_logs_in_and_warns_of_token_expiry() {
    let test = "vault_agent_logs_in_and_warns_of_token_expiry";
    let Some(vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let periodic = vault.token("backup", &policy()).await;
    let port = Port::reserve();
    let (_api_server, jwt) = enable_kubernetes_auth(&vault, &port).await;
    vault.call("POST", "sys/auth/approle", json!({"type": "approle"})).await;
    let role = json!({"role_id": "the-role", "token_policies": "backup"});
    vault.call("POST", "auth/approle/role/backup", role).await;
    let secret = vault.call("POST", "auth/approle/role/backup/secret-id", json!({})).await;
    let short = json!({"policies": ["backup"], "ttl": "1h"});
    let short = vault.call("POST", "auth/token/create-orphan", short).await;
    let jwt = vault.file("jwt", &jwt);
    let secret = vault.file("secret-id", secret["data"]["secret_id"].as_str().expect("an ID"));
    let token = vault.file("token", short["auth"]["client_token"].as_str().expect("a token"));
    let (address, keys) = (vault.address(0), vault.keys_file());
    let sources = [
        (
            "approle",
            format!(
                r#"auth = {{ method = "approle", role_id = "the-role", secret_id_file = {secret:?} }}"#
            ),
        ),
        (
            "pod",
            format!(
                r#"auth = {{ method = "kubernetes", mount = "harbour", role = "backup", jwt_file = {jwt:?} }}"#
            ),
        ),
        ("static", format!("token_file = {token:?}")),
    ];
    let sources = sources.map(|(name, credentials)| {
        format!("[[sources]]\nkind = \"vault\"\nname = {name:?}\naddress = {address:?}\nkeys_file = {keys:?}\n{credentials}\n")
    });
    let (_fleet, agent) = enroll_agent(&sources.concat()).await;

    let shown = show(&agent, back_up_complete(&agent).await).await;
    let states = shown["proofs"].as_array().expect("a list").iter().map(|status| &status["state"]);
    assert_eq!(states.collect::<Vec<_>>(), ["proved"; 3], "{}", agent.log().tail());
    let contents = shown["contents"].as_array().expect("a list");
    assert_eq!(contents.iter().filter(|item| item["path"] == "token").count(), 1);
    assert_findings(&agent, &["vault-token-expiring"]).await;
    let tokens = vault.call("LIST", "auth/token/accessors", Value::Null).await;
    let tokens = tokens["data"]["keys"].as_array().expect("a list").len();
    assert_eq!(tokens, 3, "only the root token and the two static tokens remain");

    vault.file("token", &periodic);
    vault.file("secret-id", "revoked");
    assert_eq!(failing_backup(&agent).await.error().0, "PARTIAL");
    assert_findings(&agent, &["out-of-reach", "token-refused"]).await;

    // Five failed logins would lock the role, and Vault would then reject the valid secret ID.
    for _ in 0..5 {
        assert_eq!(failing_backup(&agent).await.error().0, "PARTIAL");
    }
    assert!(agent.log().text().contains("sys/locked-users"));
    let valid = vault.call("POST", "auth/approle/role/backup/secret-id", json!({})).await;
    vault.file("secret-id", valid["data"]["secret_id"].as_str().expect("an ID"));
    back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
}

/// Starts a load balancer that routes two of every three requests for a path to the standby node.
/// It hides the nodes' own addresses, and its standby rejects check-and-set updates as a lagging
/// OpenBao standby does.
async fn balance(vault: &Vault, port: &Port, hidden: &Port) -> AbortOnDropHandle<()> {
    let leader = vault.leader().await;
    let nodes = [vault.address(leader), vault.address(1 - leader)];
    let (counts, hidden) = (Mutex::new(BTreeMap::new()), format!("http://{}", hidden.address()));
    let route = move |request: http::Request<Bytes>| {
        let (head, body) = request.into_parts();
        let mut counts = counts.lock().expect("not poisoned");
        let count: &mut u32 = counts.entry(format!("{} {}", head.method, head.uri)).or_default();
        *count += 1;
        let is_standby = !count.is_multiple_of(3);
        let cas =
            serde_json::from_slice::<Value>(&body).unwrap_or_default()["options"]["cas"].as_u64();
        let url = format!("{}{}", nodes[usize::from(is_standby)], head.uri);
        let request =
            http_helpers::client(None).request(head.method, url).headers(head.headers).body(body);
        let (is_leader_status, hidden) = (head.uri.path() == "/v1/sys/leader", hidden.clone());
        async move {
            if is_standby && cas > Some(0) {
                let stale =
                    r#"{"errors":["check-and-set parameter did not match the current version"]}"#;
                return Some(http_helpers::complete_response(400, stale));
            }
            let response = request.send().await.ok()?;
            let (status, mut body) = (response.status().as_u16(), response.bytes().await.ok()?);
            if is_leader_status {
                let mut leader_status: Value = serde_json::from_slice(&body).ok()?;
                leader_status["leader_address"] = hidden.into();
                body = leader_status.to_string().into();
            }
            Some(http_helpers::complete_response(status, body))
        }
    };
    http_helpers::serve(port, route).await
}

#[tests::second_tier]
async fn vault_behind_per_request_balancer_backs_up_and_restores() {
    let test = "vault_behind_per_request_balancer_backs_up_and_restores";
    let plan = VaultClusterOptions { nodes: 2, ..VaultClusterOptions::default() };
    let Some(vault) = Vault::start(test, plan).await else { return };
    for password in ["one", "two", "three"] {
        vault.put("secret/db", json!({ "password": password })).await;
    }
    let (port, hidden) = (Port::reserve(), Port::reserve());
    let _balancer = balance(&vault, &port, &hidden).await;
    let balanced = format!("\"http://{}\"", port.address());
    let source = table(&vault).await.replace(&format!("{:?}", vault.addresses()), &balanced);
    let (_fleet, agent) = enroll_agent(&source).await;
    let backup = back_up_complete(&agent).await;
    assert!(!item(&show(&agent, backup).await, "vault.snap").is_null());

    vault.call("DELETE", "secret/metadata/db", Value::Null).await;
    restore(&agent, backup, &["--to-vault", "--include", "secret/db"]).await.success();
    assert_eq!(vault.get("secret/db").await["password"], "three");

    vault.put("secret/db", json!({"password": "wrong"})).await;
    restore(&agent, backup, &["--to-vault", "--on-conflict", "overwrite"]).await.success();
    assert_eq!(vault.get("secret/db").await["password"], "three");
}

/// Starts a load balancer that routes only every fourth request for a path to `active`. The others
/// get the response of a sealed node, a gateway error, or a closed connection.
async fn balance_with_outages(active: String, port: &Port) -> AbortOnDropHandle<()> {
    let counts = Mutex::new(BTreeMap::new());
    let route = move |request: http::Request<Bytes>| {
        let (head, body) = request.into_parts();
        let mut counts = counts.lock().expect("not poisoned");
        let count: &mut u32 = counts.entry(format!("{} {}", head.method, head.uri)).or_default();
        *count += 1;
        let (turn, is_status) = (*count % 4, head.uri.path() == "/v1/sys/seal-status");
        let url = format!("{active}{}", head.uri);
        let request =
            http_helpers::client(None).request(head.method, url).headers(head.headers).body(body);
        async move {
            let (status, body): (u16, Bytes) = match turn {
                1 if is_status => (200, r#"{"initialized":false,"sealed":true}"#.into()),
                1 => (503, r#"{"errors":["Vault is sealed"]}"#.into()),
                2 => (502, "Bad Gateway".into()),
                3 => return None,
                _ => {
                    let response = request.send().await.ok()?;
                    (response.status().as_u16(), response.bytes().await.ok()?)
                }
            };
            Some(http_helpers::complete_response(status, body))
        }
    };
    http_helpers::serve(port, route).await
}

/// Starts a load balancer that picks a node for each connection, in turn.
pub(crate) async fn balance_connections(nodes: Vec<String>, port: &Port) -> AbortOnDropHandle<()> {
    let listener = tokio::net::TcpListener::bind(port.address()).await.expect("a free port");
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        for turn in 0_usize.. {
            let Ok((mut client, _)) = listener.accept().await else { return };
            let node = nodes[turn % nodes.len()].replace("http://", "").replace("https://", "");
            connections.spawn(async move {
                let mut server = tokio::net::TcpStream::connect(node).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    }))
}

#[tests::second_tier]
async fn vault_backups_continue_when_balancers_pick_unready_nodes() {
    let test = "vault_backups_continue_when_balancers_pick_unready_nodes";
    let Some(vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let Some(empty) = Vault::empty(test, VaultClusterOptions::default()).await else { return };
    vault.token("backup", &policy()).await;
    vault.call("POST", "sys/auth/approle", json!({"type": "approle"})).await;
    let role = json!({"role_id": "the-role", "token_policies": "backup"});
    vault.call("POST", "auth/approle/role/backup", role).await;
    let secret = vault.call("POST", "auth/approle/role/backup/secret-id", json!({})).await;
    let secret = vault.file("secret-id", secret["data"]["secret_id"].as_str().expect("an ID"));
    let [per_request, per_connection, down] = [(); 3].map(|()| Port::reserve());
    let nodes = vec![empty.address(0), down.address(), vault.address(0)];
    let _balancers = [
        balance_with_outages(vault.address(0), &per_request).await,
        balance_connections(nodes, &per_connection).await,
    ];
    let keys = vault.keys_file();
    let sources = [("request", &per_request), ("connection", &per_connection)].map(|(name, port)| {
        format!(
            "[[sources]]\nkind = \"vault\"\nname = {name:?}\naddress = \"http://{}\"\n\
             keys_file = {keys:?}\nwait_seconds = 0\n\
             auth = {{ method = \"approle\", role_id = \"the-role\", secret_id_file = {secret:?} }}\n",
            port.address()
        )
    });
    let (_fleet, agent) = enroll_agent(&sources.concat()).await;

    let shown = show(&agent, back_up_complete(&agent).await).await;
    let states = shown["proofs"].as_array().expect("a list").iter().map(|status| &status["state"]);
    assert_eq!(states.collect::<Vec<_>>(), ["proved"; 2], "{}", agent.log().tail());
    assert!(!agent.log().text().contains("leadership"), "{}", agent.log().tail());
}

/// Leads every connection to one local server, as a port forward does.
struct ForwardingNet(String);

impl Net for ForwardingNet {
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, std::io::Result<Connection>> {
        Box::pin(async move { Connection::of_tcp(tokio::net::TcpStream::connect(&self.0).await?) })
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Listener>>> {
        unreachable!()
    }
}

/// Sends one request to a TLS server with this certificate and key, trusting `ca`. A Service name is
/// reached through a [`ForwardingNet`].
async fn connect(certificate: &str, key: &str, ca: &str, name: &str) -> Result<(), ServerError> {
    proto::tls::install_crypto_provider();
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("PEM")];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
    let config = tokio_rustls::rustls::ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(chain, key).expect("a key pair"));
    let port = Port::reserve();
    let listener = tokio::net::TcpListener::bind(port.address()).await.expect("a free port");
    let _serving = AbortOnDropHandle::new(tokio::spawn(async move {
        let stream = listener.accept().await?.0;
        let mut stream = tokio_rustls::TlsAcceptor::from(config).accept(stream).await?;
        let _ = stream.read(&mut [0; 4096]).await?;
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
        stream.shutdown().await
    }));
    let mut endpoint = ServerEndpoint {
        address: format!("https://{}", port.address()),
        ca: Some(ca.to_owned()),
        server_name: Some(name.to_owned()),
        ..ServerEndpoint::default()
    };
    if name.ends_with(".svc") {
        (endpoint.address, endpoint.server_name) = (format!("https://{name}:8200"), None);
        endpoint.net = Some(Arc::new(ForwardingNet(port.address())));
    }
    // The server accepts one connection, so a retry would end with another kind of error.
    let connected = SnapshotRetryPolicy::retry_briefly(async |_| {
        Ok(ServerClient::new(&endpoint, None).await?.probe("sys/health").await.map(drop)?)
    });
    connected.await.map_err(|error| match error {
        source_http::SnapshotAttemptError::Server(error) => error,
        other => panic!("{other}"),
    })
}

fn assert_rejected(result: &Result<(), ServerError>, reason: &str) {
    let is_explained =
        matches!(result, Err(ServerError::Certificate { why, .. }) if why.contains(reason));
    assert!(is_explained, "{result:?}");
}

#[tests::second_tier]
async fn vault_self_signed_ca_certificate_is_verified() {
    let self_signed = |until: i32| {
        let names = ["vault.test", "vault.demo.svc"].map(str::to_owned);
        let mut params = rcgen::CertificateParams::new(names).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = rcgen::KeyPair::generate().expect("a key");
        (params.self_signed(&key).expect("a certificate").pem(), key.serialize_pem())
    };
    let ((own, key), (other, _), (expired, old_key)) =
        (self_signed(2200), self_signed(2200), self_signed(2001));
    connect(&own, &key, &[&*other, &own].concat(), "vault.test").await.expect("trusted");
    assert_rejected(&connect(&own, &key, &other, "vault.test").await, "CA file");
    assert_rejected(&connect(&own, &key, &own, "other.test").await, "not valid for other.test");
    connect(&own, &key, &own, "vault.demo.svc").await.expect("trusted through a port forward");
    let forwarded = connect(&own, &key, &own, "vault.other.svc").await;
    assert_rejected(&forwarded, "not valid for vault.other.svc");
    assert_rejected(&connect(&expired, &old_key, &expired, "vault.test").await, "expired");
}

#[tests::second_tier]
async fn vault_certificate_from_p521_ca_can_be_trusted() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    for arguments in [
        "ec_paramgen_curve:P-521 -subj /CN=ca -keyout ca.key -out ca.pem",
        "ec_paramgen_curve:P-256 -subj /CN=vault -keyout own.key -out own.pem -CA ca.pem -CAkey ca.key \
         -addext subjectAltName=DNS:vault.test -addext basicConstraints=CA:FALSE",
    ] {
        let arguments = format!("req -x509 -sha512 -nodes -newkey ec -pkeyopt {arguments}");
        let mut openssl = std::process::Command::new("openssl");
        let Ok(output) = openssl.args(arguments.split(' ')).current_dir(&directory).output() else {
            let test = "vault_certificate_from_p521_ca_can_be_trusted";
            return tests::skip::skip(test, "tools: openssl is missing");
        };
        assert!(output.status.success(), "{output:?}");
    }
    let [ca, own, key] = ["ca.pem", "own.pem", "own.key"]
        .map(|name| std::fs::read_to_string(directory.path().join(name)).expect("written"));
    assert_rejected(&connect(&own, &key, &ca, "vault.test").await, "unsupported algorithm");
    connect(&own, &key, &[&*ca, &own].concat(), "vault.test").await.expect("trusted");
}
