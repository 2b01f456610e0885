//! The Kubernetes Lease that an agent holds during an automatic restore (invariant E1).
//!
//! Only one agent restores at a time, and an agent with an older epoch never starts. The epoch is
//! also checked with the coordinators before each phase. The Lease covers the case in which two
//! agents cannot both reach the coordinators.

use std::time::Duration;

use ::kube::api::{GetParams, PostParams, Request};
use proto::env::Env;
use proto_types::Epoch;
use serde_json::{Value, json};

use crate::api::{ApiFailure, KubeApi, RequestDescription};

/// Name of the Lease, which is in the agent's own namespace.
pub const NAME: &str = "strongroom-restore";
/// Lease duration. A holder that does not renew within this time loses the Lease.
pub(super) const LEASE_SECONDS: u64 = 15;
const EPOCH_ANNOTATION: &str = "strongroom-epoch";
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum wait for another holder. The caller then retries later.
const WAIT_MAX_MILLIS: u64 = 60_000;

/// The reason why an agent may not start or continue an automatic restore.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaseError {
    #[error(transparent)]
    Api(#[from] ApiFailure),
    #[error("cannot restore automatically: another agent of this cluster is running a restore")]
    Held,
    #[error(
        "this agent did not run the automatic restore: a newer agent of this cluster holds the \
         Kubernetes Lease for it (agent instance {theirs}; this is instance {ours}). Stop this \
         older agent"
    )]
    Newer {
        /// This agent's epoch.
        ours: Epoch,
        /// The epoch recorded in the Lease.
        theirs: u64,
    },
}

/// The state of a Lease from the perspective of an agent that wants it.
#[derive(Debug, PartialEq, Eq)]
enum LeaseState {
    /// Unheld, or held by this agent.
    Free,
    /// Held by another agent, which may have died.
    Held,
    /// Last written by an agent with a newer epoch.
    Newer(u64),
}

fn lease_state(lease: &Value, holder: &str, epoch: Epoch) -> LeaseState {
    let theirs = lease["metadata"]["annotations"][EPOCH_ANNOTATION]
        .as_str()
        .and_then(|text| text.parse().ok());
    let theirs: u64 = theirs.unwrap_or(0);
    let held_by = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
    if theirs > epoch.get() {
        LeaseState::Newer(theirs)
    } else if held_by.is_empty() || held_by == holder {
        LeaseState::Free
    } else {
        LeaseState::Held
    }
}

/// Returns the `renewTime` to write. It is informational only: holders do not trust each other's
/// clocks.
pub(super) fn renew_time(env: &Env) -> String {
    let now = i64::try_from(env.clock.now().as_millis()).unwrap_or(i64::MAX);
    let now = jiff::Timestamp::from_millisecond(now).unwrap_or(jiff::Timestamp::MAX);
    now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

/// An acquired Lease.
pub(crate) struct RestoreLease {
    api: KubeApi,
    env: Env,
    url: String,
    holder: String,
    epoch: Epoch,
    /// The last known `resourceVersion`. A write succeeds only if no other write has happened
    /// since.
    version: String,
}

impl RestoreLease {
    /// Acquires the Lease, waiting at most one minute.
    pub(crate) async fn acquire(
        api: &KubeApi,
        holder: String,
        epoch: Epoch,
        env: &Env,
    ) -> Result<Self, LeaseError> {
        let namespace = api.client().default_namespace();
        let url = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        let (api, env) = (api.clone(), env.clone());
        let mut lease = Self { api, env, url, holder, epoch, version: String::new() };
        let begun = lease.env.clock.elapsed_millis();
        // The holder's latest version and the local time at which it was first seen. Clocks of
        // other machines are not trusted.
        let mut silent: Option<(String, u64)> = None;
        loop {
            let now = lease.env.clock.elapsed_millis();
            let found = match lease.read().await {
                Ok(found) => found,
                Err(ApiFailure::NotFound) => match lease.create().await {
                    Ok(()) => return Ok(lease),
                    Err(ApiFailure::Conflict(_)) => continue,
                    Err(failure) => return Err(failure.into()),
                },
                Err(failure) => return Err(failure.into()),
            };
            let version = found["metadata"]["resourceVersion"].as_str().unwrap_or_default();
            let since = match &silent {
                Some((known, since)) if known == version => *since,
                Some(_) | None => {
                    silent = Some((version.to_owned(), now));
                    now
                }
            };
            let is_free = match lease_state(&found, &lease.holder, epoch) {
                LeaseState::Newer(theirs) => return Err(LeaseError::Newer { ours: epoch, theirs }),
                LeaseState::Free => true,
                LeaseState::Held => now.saturating_sub(since) > LEASE_SECONDS * 1000,
            };
            if is_free {
                version.clone_into(&mut lease.version);
                match lease.renew().await {
                    Ok(()) => return Ok(lease),
                    // Another agent won the race.
                    Err(LeaseError::Held) => continue,
                    Err(error) => return Err(error),
                }
            }
            if now.saturating_sub(begun) > WAIT_MAX_MILLIS {
                return Err(LeaseError::Held);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Renews the Lease. Fails if another writer has modified it.
    pub(crate) async fn renew(&mut self) -> Result<(), LeaseError> {
        let holder = self.holder.clone();
        self.write(&holder).await
    }

    /// Releases the Lease. If that fails, the next agent waits for it to expire.
    pub(crate) async fn release(mut self) {
        if let Err(error) = self.write("").await {
            tracing::warn!(%error, "cannot release the restore Lease");
        }
    }

    fn describe_request(verb: &'static str) -> RequestDescription {
        RequestDescription { verb, resource: "leases.coordination.k8s.io".to_owned() }
    }

    async fn read(&self) -> Result<Value, ApiFailure> {
        let get = || Request::new(self.url.clone()).get(NAME, &GetParams::default());
        self.api.request(&Self::describe_request("get"), get).await
    }

    fn object(&self, holder: &str) -> Value {
        let now = renew_time(&self.env);
        let mut object = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": NAME, "annotations": {EPOCH_ANNOTATION: self.epoch.get().to_string()}},
            "spec": {"leaseDurationSeconds": LEASE_SECONDS, "renewTime": now},
        });
        if !holder.is_empty() {
            object["spec"]["holderIdentity"] = holder.into();
        }
        if !self.version.is_empty() {
            object["metadata"]["resourceVersion"] = self.version.clone().into();
        }
        object
    }

    async fn create(&mut self) -> Result<(), ApiFailure> {
        let body = self.object(&self.holder).to_string().into_bytes();
        let create = || Request::new(self.url.clone()).create(&PostParams::default(), body.clone());
        let made: Value = self.api.request(&Self::describe_request("create"), create).await?;
        self.record_version(&made);
        Ok(())
    }

    async fn write(&mut self, holder: &str) -> Result<(), LeaseError> {
        let body = self.object(holder).to_string().into_bytes();
        let replace =
            || Request::new(self.url.clone()).replace(NAME, &PostParams::default(), body.clone());
        match self.api.request(&Self::describe_request("update"), replace).await {
            Ok(made) => {
                self.record_version(&made);
                Ok(())
            }
            Err(ApiFailure::Conflict(_) | ApiFailure::NotFound) => Err(LeaseError::Held),
            Err(failure) => Err(failure.into()),
        }
    }

    fn record_version(&mut self, written: &Value) {
        let version = written["metadata"]["resourceVersion"].as_str();
        version.unwrap_or_default().clone_into(&mut self.version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invariant_e1_lease_is_free_held_or_superseded() {
        let lease = |holder: &str, epoch: &str| json!({"metadata": {"annotations": {EPOCH_ANNOTATION: epoch}}, "spec": {"holderIdentity": holder}});
        for (lease, expected) in [
            (json!({}), LeaseState::Free),
            (lease("", "3"), LeaseState::Free),
            (lease("me", "3"), LeaseState::Free),
            (lease("other", "3"), LeaseState::Held),
            (lease("other", "2"), LeaseState::Held),
            (lease("other", "no number"), LeaseState::Held),
            // An older agent never starts, even if the Lease has been released.
            (lease("other", "4"), LeaseState::Newer(4)),
            (lease("", "4"), LeaseState::Newer(4)),
        ] {
            assert_eq!(lease_state(&lease, "me", Epoch::new(3)), expected, "{lease}");
        }
    }
}
