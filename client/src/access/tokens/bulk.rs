//! Issues enrollment tokens for a list of clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proto::input_file::InputLimit;
use proto::v1;
use serde::{Deserialize, Serialize};

use crate::access::tokens::enroll::EnrollToken;
use crate::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
use crate::datetime::format_millis;
use crate::files::private;
use crate::{Error, Result};

/// A cluster to enroll.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterListEntry {
    pub name: String,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

/// The enrollment state of one cluster.
#[derive(Debug, Serialize)]
pub struct BulkEnrollView {
    pub cluster: String,
    /// `enrolled` (already registered), `open` (an earlier token is still valid) or `new` (just
    /// issued).
    pub state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    pub expires: Option<String>,
}

/// Issues a token for each cluster that is not registered. With `out`, writes each to
/// NAME.token in that directory, and keeps tokens there that are still valid.
#[proto::boxed]
pub async fn enroll_clusters(
    issuer: &EnrollTokenIssuer,
    entries: Vec<ClusterListEntry>,
    out: Option<&Path>,
    ttl_ms: u64,
) -> Result<Vec<BulkEnrollView>> {
    let clusters = issuer.client().clusters(false).await?;
    let known: BTreeSet<&str> = clusters.iter().map(|c| c.name.as_str()).collect();
    let open = issuer.client().enrollments(false).await?.tokens;
    if let Some(out) = out {
        backup::files::git_ignore::create_directory(out)?;
        private::make_directory(out)?;
    }
    let mut views = Vec::new();
    for entry in entries {
        let mut view = BulkEnrollView {
            cluster: entry.name.clone(),
            state: "enrolled",
            token: None,
            file: out.map(|out| out.join(format!("{}.token", entry.name))),
            expires: None,
        };
        if known.contains(entry.name.as_str()) {
            view.file = None;
            views.push(view);
            continue;
        }
        if let Some(path) = &view.file {
            view.expires = valid_token_expiry(path, &open);
            if view.expires.is_some() {
                view.state = "open";
                views.push(view);
                continue;
            }
            // Remove the expired or replaced token.
            if path.exists() {
                std::fs::remove_file(path).map_err(|error| Error::io("remove", path, &error))?;
            }
        }
        let wanted = EnrollTokenSpec {
            cluster: entry.name,
            labels: entry.labels,
            count: 1,
            ttl_ms,
            ..EnrollTokenSpec::default()
        };
        let made = issuer.issue(&wanted).await?;
        view.state = "new";
        view.expires = Some(made.expires);
        match &view.file {
            Some(path) => {
                backup::files::git_ignore::ignore(path)?;
                private::create(path, made.token.as_bytes())?;
            }
            None => view.token = Some(made.token),
        }
        views.push(view);
    }
    Ok(views)
}

/// Returns the expiry time of the token at `path`, if the fleet would still accept it.
fn valid_token_expiry(path: &Path, open: &[v1::OpenToken]) -> Option<String> {
    let text = InputLimit::CREDENTIAL.read_text(path).ok()?;
    let hash = EnrollToken::from_text(&text).ok()?.hash();
    let token = open.iter().find(|token| token.token_hash[..] == hash[..8])?;
    Some(format_millis(token.expires_ms))
}
