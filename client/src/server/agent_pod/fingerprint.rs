//! Reads the fingerprint of an agent pod's signing key from its cluster, which does not depend on
//! trusting the coordinators.

use std::time::Duration;

use backup::text::escape::plain;
use bundle::SigningKey;
use proto_types::{Code, KeyFingerprint};
use serde_json::Value;
use source_kubernetes::api::port_forward::is_dns_label;
use source_kubernetes::{AgentSecret, KubeApi, KubeConnection, SecretLocation};

use super::record::EnrollmentRecord;
use crate::{Error, Result, Session};

/// How long a new pod may take to start and to register its key.
const TIMEOUT_MS: u64 = 180_000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the fingerprint of the signing key of a cluster's agent. `agent` is `NAMESPACE/NAME` of
/// its Deployment. Waits for an agent that is still starting.
#[proto::boxed]
pub async fn signing_key_fingerprint(
    session: &Session,
    cluster: &str,
    connection: &KubeConnection,
    agent: &str,
) -> Result<KeyFingerprint> {
    let location = agent.split_once('/').filter(|it| is_dns_label(it.0) && is_dns_label(it.1));
    let (namespace, name) = location.ok_or_else(|| {
        Error::usage(format!("--agent: expected NAMESPACE/NAME, not {agent:?}")).with_flags()
    })?;
    let api = KubeApi::connect(connection).await?;
    let location = SecretLocation {
        connection: connection.clone(),
        namespace: namespace.to_owned(),
        name: format!("{name}-identity"),
    };
    let (secret, clock) = (AgentSecret::at(api.clone(), &location), &session.env().clock);
    let (started, mut is_announced) = (clock.elapsed_millis(), false);
    let select = "select the agent with --context and --agent, or pass --fingerprint";
    loop {
        let data = secret.read().await?;
        let record = data.get("enrollment.json").and_then(|it| serde_json::from_slice(&it.0).ok());
        let record: EnrollmentRecord = record.unwrap_or_default();
        if record.is_enrolled() && record.cluster != cluster {
            let (found, cluster) = (plain(&record.cluster), plain(cluster));
            let message = format!("the agent {agent} backs up cluster {found}, not {cluster}");
            return Err(Error::new(Code::WrongCluster, message).with_remedy(select));
        }
        // A new key gets this name only after the coordinators have registered it.
        if let Some(key) = data.get("signing.key").filter(|_| record.is_enrolled()) {
            let key = SigningKey::from_text(&String::from_utf8_lossy(&key.0)).map_err(|error| {
                Error::new(error.code(), format!("the signing key of the agent {agent}: {error}"))
            })?;
            return Ok(key.public().fingerprint());
        }
        if data.is_empty()
            && api.object::<Value>("apps/v1", "deployments", [namespace, name]).await?.is_none()
        {
            let message = format!("cluster {:?} has no agent {agent}", api.name());
            return Err(Error::new(Code::NothingMatches, message).with_remedy(select));
        }
        if clock.elapsed_millis() - started >= TIMEOUT_MS {
            let message = format!("the agent {agent} has not registered a signing key");
            return Err(Error::new(Code::Unavailable, message).with_remedy(format!(
                "run `kubectl logs -n {namespace} deployment/{name}` for the cause"
            )));
        }
        if !std::mem::replace(&mut is_announced, true) {
            session.observer().note(&format!("waiting for the agent {agent} to enroll"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
