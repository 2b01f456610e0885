//! Backs up and recreates Consul's ACL auth methods through the API, because the snapshots of some
//! versions, such as 1.7.3, contain only the first one.

use std::collections::BTreeMap;

use backon::Retryable;
use backup::source::{IssueDetails, SourceIssue};
use http::Method;
use proto_types::Sha256;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use source_http::{ServerClient, ServerError, SnapshotSource, Token};
use vault_format::ContentFingerprint;
use vault_format::consul::ConsulCatalog;

/// Item name of the auth methods in a backup.
pub(super) const FILE: &str = "auth-methods.json";
/// Path prefix of an auth method in a plan.
pub(super) const FOLDER: &str = "acl/auth-method/";

pub(crate) const UNREADABLE: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &super::finding_kinds::ACLS_UNREADABLE,
    "the snapshot is intact, but the agent cannot read the ACL data that it may omit",
    Some("cannot read the ACL data"),
));

/// The auth methods by name, as the API returns them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct AuthMethods(BTreeMap<String, Map<String, Value>>);

/// Returns a method without the Raft indexes, which change when it is recreated.
fn settings(method: &Map<String, Value>) -> Map<String, Value> {
    let mut settings = method.clone();
    settings.retain(|name, _| !["CreateIndex", "ModifyIndex"].contains(&name.as_str()));
    settings
}

impl AuthMethods {
    pub(crate) async fn fetch(
        server: &ServerClient,
        token: Option<&Token>,
    ) -> Result<Self, ServerError> {
        (|| Self::fetch_once(server, token)).retry(crate::api::BRIEF_RETRY).await
    }

    async fn fetch_once(server: &ServerClient, token: Option<&Token>) -> Result<Self, ServerError> {
        let (answer, mut methods) = (server.get("acl/auth-methods", token).await?, BTreeMap::new());
        // ACLs are disabled, this version has no auth methods, or this is a secondary datacenter
        // without token replication, which cannot have any.
        if matches!(answer.status.as_u16(), 401 | 404)
            || answer.is_error_with("Token replication is required")
        {
            return Ok(Self::default());
        }
        for listed in answer.json::<Option<Vec<Value>>>()?.unwrap_or_default() {
            let name = listed["Name"].as_str().unwrap_or_default();
            let answer = server.get(&format!("{FOLDER}{name}"), token).await?;
            if !answer.is_not_found() {
                methods.insert(name.to_owned(), answer.json()?);
            }
        }
        Ok(Self(methods))
    }

    /// Adds the methods to a backup or a safety file, if there are any.
    pub(crate) fn add_to(&self, source: &mut SnapshotSource) {
        if !self.0.is_empty() {
            source.add_key(FILE, serde_json::to_vec_pretty(self).unwrap_or_default().into());
        }
    }

    /// Returns whether a snapshot with this Raft index lacks a method that existed at its time.
    pub(super) fn is_omitted_from(&self, catalog: &ConsulCatalog, index: u64) -> bool {
        self.0.iter().any(|(name, method)| {
            let created = method.get("CreateIndex").and_then(Value::as_u64);
            created <= Some(index) && !catalog.auth_methods.contains(name)
        })
    }

    /// Returns the plan path and the fingerprint of each method.
    pub(super) fn marks(&self) -> impl Iterator<Item = (Vec<u8>, ContentFingerprint)> {
        self.0.iter().map(|(name, method)| {
            let digest = Sha256::digest(Value::from(settings(method)).to_string());
            (format!("{FOLDER}{name}").into_bytes(), std::array::from_fn(|at| digest[at]))
        })
    }

    /// Creates the methods that a restored snapshot lacks. Returns the path and error of each failure.
    pub(super) async fn recreate(
        &self,
        restored: &ConsulCatalog,
        server: &ServerClient,
        token: Option<&Token>,
    ) -> Vec<(String, ServerError)> {
        let mut failures = Vec::new();
        for (name, method) in self.0.iter().filter(|(it, _)| !restored.auth_methods.contains(*it)) {
            let request = server.request(Method::PUT, "acl/auth-method", token);
            let answer = request.json(&settings(method)).send().await.and_then(|it| it.ok());
            failures.extend(answer.err().map(|error| (format!("{FOLDER}{name}"), error)));
        }
        failures
    }
}
