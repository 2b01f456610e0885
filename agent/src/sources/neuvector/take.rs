//! An export that is not known to lack anything. A controller that misses a lock leaves out the endpoint, answers 200,
//! and logs a success.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use agent_neuvector::{Export, endpoint};
use serde_json::Value;

use super::api::{Controller, Credential};
use crate::archives::Miss;

/// So long a controller waits for a lock before it goes on without.
pub(super) const LOCK_WAIT: Duration = Duration::from_secs(20);
const AGAIN_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_millis(400);

/// Endpoints that may be empty: how their keys begin, the REST list that shows the same, and its field with the rest
/// of a key.
const LISTS: [[&str; 3]; 7] = [
    ["user_role/", "/v1/user_role", "name"],
    ["apikey/", "/v1/api_key", "apikey_name"],
    ["server/", "/v1/server", "server_name"],
    ["sigstore_roots_of_trust/", "/v1/scan/sigstore/root_of_trust", "name"],
    ["registry/", "/v1/scan/registry", "name"],
    ["policy/default/rule/", "/v1/policy/rule", "id"],
    ["script/", "/v1/custom_check", "group"],
];

/// Why an export may lack something.
#[derive(Debug, Default)]
pub(super) struct Doubt {
    /// Endpoints that always have a key, and have none.
    pub(super) lacking: Vec<&'static str>,
    /// Others, which lack keys that the controller has.
    pub(super) lost: Vec<&'static str>,
    /// How long it took, if that was long enough for a missed lock.
    pub(super) took: Option<Duration>,
}

impl Doubt {
    /// In words; none where there is no doubt.
    pub(super) fn words(&self) -> Option<String> {
        let missing = [&self.lacking[..], &self.lost].concat().join(", ");
        match (missing.is_empty(), self.took) {
            (false, _) => Some(format!("keys are missing from {missing}")),
            (true, Some(took)) => {
                Some(format!("the export took {} s, which suggests a lock timeout", took.as_secs()))
            }
            (true, None) => None,
        }
    }
}

/// How exports are taken.
pub(super) struct Taking<'a> {
    pub(super) controller: &'a Controller,
    pub(super) by: &'a Credential,
    pub(super) is_policy_only: bool,
    /// Keys that were there before.
    pub(super) known: &'a BTreeSet<String>,
    pub(super) slow: Duration,
}

impl Taking<'_> {
    /// The first of which there is no doubt, or the last.
    pub(super) async fn export(&self) -> Result<(Export, Doubt), Miss> {
        let mut again = 0;
        loop {
            let began = Instant::now();
            let export = self.controller.export(self.by, self.is_policy_only).await?;
            let took = Some(began.elapsed()).filter(|took| *took >= self.slow);
            let doubt = Doubt { lacking: export.lacking(), lost: self.lost(&export).await?, took };
            let Some(why) = doubt.words().filter(|_| again < AGAIN_MAX) else {
                return Ok((export, doubt));
            };
            again += 1;
            tracing::warn!(why, "retrying the NeuVector export");
            tokio::time::sleep(PAUSE * again).await;
        }
    }

    async fn lost(&self, export: &Export) -> Result<Vec<&'static str>, Miss> {
        let mut lost = Vec::new();
        let own = match self.by {
            Credential::Key(key) => Some(key.key()),
            Credential::Session(_) => None,
        };
        for [start, path, field] in LISTS {
            let Some(of) = endpoint::of_key(start).filter(|of| export.header.has(of.section))
            else {
                continue;
            };
            let is_gone =
                |key: &&String| key.starts_with(start) && !export.pairs.contains_key(*key);
            let gone: BTreeSet<&str> =
                self.known.iter().filter(is_gone).map(|key| &key[start.len()..]).collect();
            // The key that it was taken with is surely there.
            if own.iter().any(|key| is_gone(&key))
                || !gone.is_empty()
                    && self.listed(path, field).await?.iter().any(|name| gone.contains(&**name))
            {
                lost.push(of.name);
            }
        }
        Ok(lost)
    }

    /// Nothing, where the role may not see the list or the version has none.
    async fn listed(&self, path: &str, field: &str) -> Result<Vec<String>, Miss> {
        let answer = self.controller.call(http::Method::GET, path, self.by).send().await?;
        if answer.status == http::StatusCode::FORBIDDEN || answer.is_not_found() {
            return Ok(Vec::new());
        }
        let list: Value = answer.json()?;
        let lists = list.as_object().into_iter().flat_map(|fields| fields.values());
        let name =
            |one: &Value| one[field].as_str().map_or_else(|| one[field].to_string(), str::to_owned);
        Ok(lists.filter_map(Value::as_array).flatten().map(name).collect())
    }
}
