//! Saves and restores an API server's data through etcd's JSON gateway.
//!
//! This bypasses finalizers and admission, and the API server's caches follow through their
//! watches.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

/// The kinds that affect other requests through a cache that no API exposes, so that a test cannot
/// wait until they are gone.
const ADMISSION_PREFIXES: [&str; 2] = ["/registry/validating", "/registry/mutating"];
/// The Lease that the API server renews for itself.
const OWN_LEASE_PREFIX: &str = "/registry/leases/kube-system/apiserver-";
/// etcd's default limit of operations in a transaction.
const OPERATIONS_MAX: usize = 128;

/// A client of one etcd.
pub(super) struct Etcd {
    client: reqwest::Client,
    url: String,
}

/// The saved values, in base64, by key.
pub(super) struct EtcdContents {
    values: BTreeMap<String, Value>,
    /// The revision at which etcd last had these values.
    revision: u64,
}

/// Parses a 64-bit number, which the gateway sends as a string.
fn number(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).expect("a number")
}

impl Etcd {
    pub(super) fn at(address: &str) -> Self {
        proto::tls::install_crypto_provider();
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build();
        Self {
            client: client.expect("a client can be made"),
            url: format!("http://{address}/v3/kv"),
        }
    }

    async fn call(&self, method: &str, request: Value) -> Value {
        let request = self.client.post(format!("{}/{method}", self.url)).body(request.to_string());
        let response = request.send().await.and_then(reqwest::Response::error_for_status);
        let body = response.expect("etcd accepts the request").bytes().await.expect("a body");
        serde_json::from_slice(&body).expect("JSON")
    }

    /// Returns the current revision, and the entries of all Kubernetes objects by key.
    async fn list(&self, keys_only: bool) -> (u64, BTreeMap<String, Value>) {
        let [first, end] = ["/registry/", "/registry0"].map(|key| BASE64_STANDARD.encode(key));
        let request = json!({"key": first, "range_end": end, "keys_only": keys_only});
        let found = self.call("range", request).await;
        let entries = found["kvs"].as_array().expect("entries").iter().map(|entry| {
            let key = BASE64_STANDARD.decode(entry["key"].as_str().expect("a key"));
            (String::from_utf8(key.expect("base64")).expect("UTF-8"), entry.clone())
        });
        let entries = entries.filter(|(key, _)| !key.starts_with(OWN_LEASE_PREFIX));
        (number(&found["header"]["revision"]), entries.collect())
    }

    pub(super) async fn save(&self) -> EtcdContents {
        let (revision, entries) = self.list(false).await;
        let values = entries.into_iter().map(|(key, mut entry)| (key, entry["value"].take()));
        EtcdContents { values: values.collect(), revision }
    }

    /// Undoes all changes since `saved`. Changes nothing and returns false if the cluster has
    /// admission webhooks or policies.
    pub(super) async fn restore(&self, saved: &mut EtcdContents) -> bool {
        let (_, current) = self.list(true).await;
        if current.keys().any(|key| ADMISSION_PREFIXES.iter().any(|it| key.starts_with(it))) {
            return false;
        }
        let added = current.iter().filter(|(key, _)| !saved.values.contains_key(*key));
        let mut operations: Vec<Value> = added
            .map(|(_, entry)| json!({"request_delete_range": {"key": entry["key"]}}))
            .collect();
        for (key, value) in &saved.values {
            if current.get(key).is_none_or(|it| number(&it["mod_revision"]) > saved.revision) {
                let key = BASE64_STANDARD.encode(key);
                operations.push(json!({"request_put": {"key": key, "value": value}}));
            }
        }
        for some in operations.chunks(OPERATIONS_MAX) {
            let done = self.call("txn", json!({"success": some})).await;
            saved.revision = number(&done["header"]["revision"]);
        }
        true
    }

    pub(super) async fn delete(&self, key: &str) {
        self.call("deleterange", json!({"key": BASE64_STANDARD.encode(key)})).await;
    }
}
