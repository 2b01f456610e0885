//! The `[sso]` section: the OIDC provider, and the roles of its groups.

use std::path::{Path, PathBuf};

use coordinator_core::{ClusterLimit, PolicySelectorTerm, UserRole};
use jiff::SignedDuration;
use proto::label_selector::LabelSelector;
pub use proto::web_client::is_secure_url;
use serde::Deserialize;

const LIFETIME_MIN_MS: u64 = 10_000;
const LIFETIME_MAX_MS: u64 = coordinator_core::limits::SSO_LIFETIME_MS_MAX;

/// The validated `[sso]` section. It must be the same on every coordinator.
#[derive(Debug, Clone)]
pub struct SsoConfig {
    /// The provider's issuer URL, exactly as its ID tokens state it.
    pub issuer: String,
    /// The ID of the public OIDC client, which is the audience of the ID tokens.
    pub client_id: String,
    /// A secret that some providers require even for desktop clients. Anyone can read it.
    pub client_secret: Option<String>,
    /// A PEM file with the CAs of the provider's TLS certificate, instead of the system's CAs.
    pub ca: Option<PathBuf>,
    /// The scopes that clients request, including `openid`.
    pub scopes: Vec<String>,
    /// The claim that lists a user's groups.
    pub groups_claim: String,
    /// The loopback port of the redirect URI, or 0 for any free port.
    pub redirect_port: u16,
    /// Whether ID tokens without a nonce are accepted.
    pub device_flow: bool,
    /// The lifetime of a certificate.
    pub lifetime_ms: u64,
    /// The groups that may log in. The first entry that matches applies.
    pub groups: Vec<SsoGroup>,
}

/// The permissions of a group's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SsoGroup {
    /// The value in the groups claim.
    pub group: String,
    /// The members' role.
    pub role: UserRole,
    /// The members' cluster limit.
    pub limit: Option<ClusterLimit>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SsoFile {
    issuer: String,
    client_id: String,
    client_secret: Option<String>,
    ca: Option<PathBuf>,
    scopes: Option<Vec<String>>,
    groups_claim: Option<String>,
    #[serde(default)]
    redirect_port: u16,
    device_flow: Option<bool>,
    lifetime: Option<String>,
    #[serde(default)]
    groups: Vec<SsoGroupFile>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SsoGroupFile {
    group: String,
    role: String,
    clusters: Option<String>,
}

impl SsoFile {
    /// Validates the section. The result is usable only if no problem was added.
    pub(super) fn check(self, directory: &Path, problems: &mut Vec<String>) -> SsoConfig {
        if !is_secure_url(&self.issuer) || self.issuer.contains(['?', '#', '@']) {
            problems.push(
                "sso.issuer: expected an https:// URL without credentials or a query; http:// is \
                 allowed only on loopback"
                    .to_owned(),
            );
        }
        if self.client_id.is_empty() {
            problems.push("sso.client_id: must not be empty".to_owned());
        }
        if self.groups.is_empty() {
            problems
                .push("sso.groups: no user could log in; add an [[sso.groups]] entry".to_owned());
        }
        let lifetime = self.lifetime.as_deref().unwrap_or("12h").parse::<SignedDuration>().ok();
        let lifetime_ms = lifetime.and_then(|it| u64::try_from(it.as_millis()).ok()).unwrap_or(0);
        if !(LIFETIME_MIN_MS..=LIFETIME_MAX_MS).contains(&lifetime_ms) {
            problems.push("sso.lifetime: expected a duration from \"10s\" to \"24h\"".to_owned());
        }
        let mut scopes = self.scopes.unwrap_or_else(|| vec!["profile".into(), "email".into()]);
        if !scopes.iter().any(|scope| scope == "openid") {
            scopes.insert(0, "openid".to_owned());
        }
        let groups = self.groups.into_iter().filter_map(|entry| {
            let group = entry.group.clone();
            let report = |problem| problems.push(format!("sso.groups, group {group:?}: {problem}"));
            entry.check().map_err(report).ok()
        });
        SsoConfig {
            groups: groups.collect(),
            issuer: self.issuer,
            client_id: self.client_id,
            client_secret: self.client_secret,
            ca: self.ca.map(|path| directory.join(path)),
            scopes,
            groups_claim: self.groups_claim.unwrap_or_else(|| "groups".to_owned()),
            redirect_port: self.redirect_port,
            device_flow: self.device_flow.unwrap_or(true),
            lifetime_ms,
        }
    }
}

impl SsoGroupFile {
    fn check(self) -> Result<SsoGroup, String> {
        if self.group.is_empty() {
            return Err("the name must not be empty".to_owned());
        }
        let role = [UserRole::Viewer, UserRole::Operator, UserRole::Admin]
            .into_iter()
            .find(|role| role.as_str() == self.role)
            .ok_or("role must be viewer, operator or admin")?;
        let limit = self.clusters.as_deref().map(parse_limit).transpose()?;
        Ok(SsoGroup { group: self.group, role, limit })
    }
}

fn parse_limit(text: &str) -> Result<ClusterLimit, String> {
    let selector = text.parse::<LabelSelector>().map_err(|error| format!("clusters: {error}"))?;
    let terms = selector.terms().iter().map(|term| {
        let values = term.values.iter().cloned().collect();
        (term.key.clone(), PolicySelectorTerm { values, is_negated: term.negated })
    });
    let limit = ClusterLimit(terms.collect());
    match limit.is_valid() {
        true => Ok(limit),
        false => Err(format!("clusters: {}", coordinator_core::Field::ClusterLimit.rule())),
    }
}
