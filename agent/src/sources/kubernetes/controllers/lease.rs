//! The Lease that an agent holds while it changes its cluster by itself (invariant E1): of two
//! agents only one does, and the one whose epoch is older never begins. The epoch is asked of the
//! fleet besides, before each phase; the Lease is what two agents see that cannot both reach it.

use std::time::Duration;

use ::kube::api::{GetParams, PostParams, Request};
use proto::env::Env;
use proto_types::Epoch;
use serde_json::{Value, json};

use crate::kubernetes::api::{Api, ApiFailure, Asked};

/// The Lease, in the agent's own namespace.
pub(crate) const NAME: &str = "strongroom-restore";
/// Who did not renew it for so long has lost it.
const SECONDS: u64 = 15;
const EPOCH: &str = "strongroom-epoch";
const PAUSE: Duration = Duration::from_secs(1);
/// Somebody who restores for longer is let go on; the caller tries again later.
const WAIT_MAX_MILLIS: u64 = 60_000;

/// Why an agent may not, or not any more, change its cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaseError {
    /// The API server.
    #[error(transparent)]
    Api(#[from] ApiFailure),
    /// Another agent is at it.
    #[error("another agent of this cluster is running a restore")]
    Held,
    /// A newer agent took it.
    #[error(
        "a newer agent of this cluster holds the Lease (its epoch is {theirs}, this agent's is {ours})"
    )]
    Newer {
        /// Ours.
        ours: Epoch,
        /// In the Lease.
        theirs: u64,
    },
}

/// What a Lease says to somebody who wants it. Pure.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// Nobody's, or ours.
    Free,
    /// Somebody's, who may have died.
    Held,
    /// A newer agent's.
    Newer(u64),
}

fn standing(lease: &Value, holder: &str, epoch: Epoch) -> Standing {
    let theirs =
        lease["metadata"]["annotations"][EPOCH].as_str().and_then(|text| text.parse().ok());
    let theirs: u64 = theirs.unwrap_or(0);
    let held_by = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
    if theirs > epoch.get() {
        Standing::Newer(theirs)
    } else if held_by.is_empty() || held_by == holder {
        Standing::Free
    } else {
        Standing::Held
    }
}

/// A Lease that is held.
pub(crate) struct Lease {
    api: Api,
    env: Env,
    url: String,
    holder: String,
    epoch: Epoch,
    /// Changes with everybody's write: ours goes through only where nobody wrote since.
    version: String,
}

impl Lease {
    /// Waits for it, at most a minute.
    pub(crate) async fn take(
        api: &Api,
        holder: String,
        epoch: Epoch,
        env: &Env,
    ) -> Result<Self, LeaseError> {
        let namespace = api.client().default_namespace();
        let url = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        let (api, env) = (api.clone(), env.clone());
        let mut lease = Self { api, env, url, holder, epoch, version: String::new() };
        let begun = lease.env.clock.elapsed_millis();
        // The version that its holder wrote last, and since when it is known here: no clock of
        // another machine is believed.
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
            let is_free = match standing(&found, &lease.holder, epoch) {
                Standing::Newer(theirs) => return Err(LeaseError::Newer { ours: epoch, theirs }),
                Standing::Free => true,
                Standing::Held => now.saturating_sub(since) > SECONDS * 1000,
            };
            if is_free {
                version.clone_into(&mut lease.version);
                match lease.renew().await {
                    Ok(()) => return Ok(lease),
                    // Somebody was faster.
                    Err(LeaseError::Held) => continue,
                    Err(error) => return Err(error),
                }
            }
            if now.saturating_sub(begun) > WAIT_MAX_MILLIS {
                return Err(LeaseError::Held);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Says that it is still needed. Fails where anybody else wrote it since.
    pub(crate) async fn renew(&mut self) -> Result<(), LeaseError> {
        let holder = self.holder.clone();
        self.write(&holder).await
    }

    /// Gives it back; who cannot is waited out by the next.
    pub(crate) async fn end(mut self) {
        if let Err(error) = self.write("").await {
            tracing::warn!(%error, "cannot release the restore Lease");
        }
    }

    fn asked(verb: &'static str) -> Asked {
        Asked { verb, resource: "leases.coordination.k8s.io".to_owned() }
    }

    async fn read(&self) -> Result<Value, ApiFailure> {
        let get = || Request::new(self.url.clone()).get(NAME, &GetParams::default());
        self.api.ask(&Self::asked("get"), get).await
    }

    fn object(&self, holder: &str) -> Value {
        // For people who look: agents do not believe each other's clocks.
        let now = i64::try_from(self.env.clock.now().as_millis()).unwrap_or(i64::MAX);
        let now = jiff::Timestamp::from_millisecond(now).unwrap_or(jiff::Timestamp::MAX);
        let now = now.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string();
        let mut object = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": NAME, "annotations": {EPOCH: self.epoch.get().to_string()}},
            "spec": {"leaseDurationSeconds": SECONDS, "renewTime": now},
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
        let made: Value = self.api.ask(&Self::asked("create"), create).await?;
        self.note(&made);
        Ok(())
    }

    async fn write(&mut self, holder: &str) -> Result<(), LeaseError> {
        let body = self.object(holder).to_string().into_bytes();
        let replace =
            || Request::new(self.url.clone()).replace(NAME, &PostParams::default(), body.clone());
        match self.api.ask::<Value>(&Self::asked("update"), replace).await {
            Ok(made) => {
                self.note(&made);
                Ok(())
            }
            Err(ApiFailure::Conflict(_) | ApiFailure::NotFound) => Err(LeaseError::Held),
            Err(failure) => Err(failure.into()),
        }
    }

    fn note(&mut self, written: &Value) {
        let version = written["metadata"]["resourceVersion"].as_str();
        version.unwrap_or_default().clone_into(&mut self.version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invariant_e1_a_lease_is_free_held_or_of_a_newer_agent() {
        let lease = |holder: &str, epoch: &str| json!({"metadata": {"annotations": {EPOCH: epoch}}, "spec": {"holderIdentity": holder}});
        for (lease, expected) in [
            (json!({}), Standing::Free),
            (lease("", "3"), Standing::Free),
            (lease("me", "3"), Standing::Free),
            (lease("other", "3"), Standing::Held),
            (lease("other", "2"), Standing::Held),
            (lease("other", "no number"), Standing::Held),
            // Whoever held it last: an older agent does not begin any more.
            (lease("other", "4"), Standing::Newer(4)),
            (lease("", "4"), Standing::Newer(4)),
        ] {
            assert_eq!(standing(&lease, "me", Epoch::new(3)), expected, "{lease}");
        }
    }
}
