//! The Kubernetes Lease that excludes concurrent restores into one workload, by users or agents.
//!
//! It is in the workload's namespace, where every restore can find it. A restore observes the Lease
//! before it plans, and acquires it only if it has not changed since. The plan therefore never
//! describes a state that another restore has replaced.

use std::time::{Duration, Instant};

use ::kube::api::{PostParams, Request};
use proto::env::Env;
use proto_types::SessionId;
use serde_json::{Value, json};

use super::lease::{LEASE_SECONDS, NAME, POLL_INTERVAL};
use crate::api::{ApiFailure, KubeApi, RequestDescription};

/// The reason why a restore does not have the Lease.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadLeaseError {
    #[error(transparent)]
    Api(#[from] ApiFailure),
    /// Another restore holds the Lease, or has held it since it was observed.
    #[error("another restore, by a user or by the agent's auto_restore, has taken the Lease {0}")]
    Taken(String),
}

/// A Lease that was free when it was observed.
pub struct WorkloadLease {
    api: KubeApi,
    env: Env,
    namespace: String,
    holder: String,
    /// The observed `resourceVersion`, or null if the Lease did not exist.
    observed: Value,
    was_abandoned: bool,
}

impl WorkloadLease {
    /// Returns whether this is the Lease that an agent with this connection already holds during
    /// an automatic restore.
    pub fn is_agent_lease(api: &KubeApi, namespace: &str) -> bool {
        api.client().default_namespace() == namespace
    }

    /// Waits until the Lease is free or has expired, without writing it. Fails if its holder is
    /// still active after `wait`.
    #[proto::boxed]
    pub async fn observe(
        api: &KubeApi,
        namespace: &str,
        wait: Duration,
        env: &Env,
    ) -> Result<Self, WorkloadLeaseError> {
        let mut lease = Self {
            api: api.clone(),
            env: env.clone(),
            namespace: namespace.to_owned(),
            holder: SessionId::random(&*env.random).to_string(),
            observed: Value::Null,
            was_abandoned: false,
        };
        // Expiry is measured locally, because the clocks of other machines are not trusted.
        let (began, mut renewed) = (Instant::now(), Instant::now());
        loop {
            let found = lease.read().await?;
            let version = &found["metadata"]["resourceVersion"];
            if *version != lease.observed {
                if !lease.observed.is_null() && began.elapsed() > wait {
                    return Err(lease.taken());
                }
                (lease.observed, renewed) = (version.clone(), Instant::now());
            }
            lease.was_abandoned = !holder_of(&found).is_empty();
            if !lease.was_abandoned || renewed.elapsed().as_secs() > LEASE_SECONDS {
                return Ok(lease);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Accepts that the Lease has been used since it was observed. Fails if it is still in use.
    #[proto::boxed]
    pub async fn observe_again(&mut self) -> Result<(), WorkloadLeaseError> {
        *self = Self::observe(&self.api, &self.namespace, Duration::ZERO, &self.env).await?;
        Ok(())
    }

    /// Returns whether the previous restore was interrupted before it released the Lease.
    pub const fn was_abandoned(&self) -> bool {
        self.was_abandoned
    }

    /// Acquires or renews the Lease. Does nothing while the namespace does not exist.
    #[proto::boxed]
    pub async fn hold(&self) -> Result<(), WorkloadLeaseError> {
        let found = self.read().await?;
        let is_untouched = found["metadata"]["resourceVersion"] == self.observed;
        if !is_untouched && holder_of(&found) != self.holder {
            return Err(self.taken());
        }
        match self.write(found, Some(&self.holder)).await {
            Ok(()) | Err(ApiFailure::NotFound) => Ok(()),
            // The conflict may be with this restore's own earlier request.
            Err(ApiFailure::Conflict(_)) if holder_of(&self.read().await?) == self.holder => Ok(()),
            Err(ApiFailure::Conflict(_)) => Err(self.taken()),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Releases the Lease if this restore holds it. If that fails, the Lease expires.
    #[proto::boxed]
    pub async fn release(&self) {
        for _ in 0..2 {
            let Ok(found) = self.read().await else { return };
            if holder_of(&found) != self.holder || self.write(found, None).await.is_ok() {
                return;
            }
        }
    }

    fn taken(&self) -> WorkloadLeaseError {
        WorkloadLeaseError::Taken(format!("{}/{NAME}", self.namespace))
    }

    /// Returns the Lease, or null if it does not exist.
    async fn read(&self) -> Result<Value, ApiFailure> {
        let found = self.api.object("coordination.k8s.io/v1", "leases", [&self.namespace, NAME]);
        Ok(found.await?.unwrap_or_default())
    }

    /// Replaces `lease` unless it has changed. Its annotations, such as an agent's epoch, are kept.
    async fn write(&self, mut lease: Value, holder: Option<&str>) -> Result<(), ApiFailure> {
        let is_new = lease.is_null();
        if is_new {
            lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": NAME}});
        }
        lease["spec"] = json!({
            "holderIdentity": holder,
            "leaseDurationSeconds": LEASE_SECONDS,
            "renewTime": super::lease::renew_time(&self.env),
        });
        let (namespace, body) = (&self.namespace, lease.to_string().into_bytes());
        let request = || {
            let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
            match is_new {
                true => Request::new(leases).create(&PostParams::default(), body.clone()),
                false => Request::new(leases).replace(NAME, &PostParams::default(), body.clone()),
            }
        };
        let operation = RequestDescription {
            verb: if is_new { "create" } else { "update" },
            resource: format!("leases ({namespace}/{NAME})"),
        };
        self.api.request(&operation, request).await.map(drop)
    }
}

fn holder_of(lease: &Value) -> &str {
    lease["spec"]["holderIdentity"].as_str().unwrap_or_default()
}
