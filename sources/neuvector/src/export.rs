//! Takes a NeuVector export, and retries while it looks incomplete. A controller that fails to get
//! a lock omits the endpoint, but still returns 200 and logs a success.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use neuvector_format::{Export, endpoint};
use serde_json::Value;
use source_http::SnapshotAttemptError;

use super::api::{Controller, Credential};

/// How long a controller waits for a lock before it skips the endpoint.
pub(super) const LOCK_WAIT: Duration = Duration::from_secs(20);
const RETRIES_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_millis(400);

/// Endpoints that may be empty. Each entry has the key prefix, the path of the matching REST list,
/// and the list field that holds the rest of the key.
const LISTS: [[&str; 3]; 7] = [
    ["user_role/", "/v1/user_role", "name"],
    ["apikey/", "/v1/api_key", "apikey_name"],
    ["server/", "/v1/server", "server_name"],
    ["sigstore_roots_of_trust/", "/v1/scan/sigstore/root_of_trust", "name"],
    ["registry/", "/v1/scan/registry", "name"],
    ["policy/default/rule/", "/v1/policy/rule", "id"],
    ["script/", "/v1/custom_check", "group"],
];

/// Signs that an export may be incomplete.
#[derive(Debug, Default)]
pub(super) struct ExportGaps {
    /// Endpoints that must have keys but have none.
    pub(super) lacking: Vec<&'static str>,
    /// Other endpoints that are missing keys which the controller has.
    pub(super) lost: Vec<&'static str>,
    /// Duration of the export, if it was long enough to suggest a lock timeout.
    pub(super) took: Option<Duration>,
}

impl ExportGaps {
    /// Describes the problem, or returns `None` if the export looks complete.
    pub(super) fn describe(&self) -> Option<String> {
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

/// Parameters for taking an export.
pub(super) struct NeuVectorExporter<'a> {
    pub(super) controller: &'a Controller,
    pub(super) by: &'a Credential,
    pub(super) is_policy_only: bool,
    /// Keys that are known to have existed before.
    pub(super) known: &'a BTreeSet<String>,
    pub(super) slow: Duration,
}

impl NeuVectorExporter<'_> {
    /// Returns the first export that looks complete, or the last attempt.
    pub(super) async fn export(&self) -> Result<(Export, ExportGaps), SnapshotAttemptError> {
        let mut again = 0;
        loop {
            let began = Instant::now();
            let export = self.controller.export(self.by, self.is_policy_only).await?;
            let took = Some(began.elapsed()).filter(|took| *took >= self.slow);
            let export_gaps = ExportGaps {
                lacking: export.missing_endpoints(),
                lost: self.endpoints_missing_keys(&export).await?,
                took,
            };
            let Some(why) = export_gaps.describe().filter(|_| again < RETRIES_MAX) else {
                return Ok((export, export_gaps));
            };
            again += 1;
            tracing::warn!(why, "retrying the NeuVector export");
            tokio::time::sleep(PAUSE * again).await;
        }
    }

    async fn endpoints_missing_keys(
        &self,
        export: &Export,
    ) -> Result<Vec<&'static str>, SnapshotAttemptError> {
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
            // The API key that authenticated the export must exist.
            if own.iter().any(|key| is_gone(&key))
                || !gone.is_empty()
                    && self.listed(path, field).await?.iter().any(|name| gone.contains(&**name))
            {
                lost.push(of.name);
            }
        }
        Ok(lost)
    }

    /// Returns the names in a REST list. The result is empty if the role cannot read the list or
    /// this version does not have it.
    async fn listed(&self, path: &str, field: &str) -> Result<Vec<String>, SnapshotAttemptError> {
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
