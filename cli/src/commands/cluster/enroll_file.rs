//! `strongroom cluster enroll --file`: issues tokens for the clusters in a list that are not
//! registered yet. A rerun skips registered clusters and keeps tokens that are still valid.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent::escape;
use client::enroll_token::EnrollToken;
use client::enroll_token_issuer::EnrollTokenSpec;
use client::{Error, Result, private_file};
use proto::input_file::InputLimit;
use proto::v1;
use proto_types::{Code, check_cluster_name};
use serde::{Deserialize, Serialize};

use super::enroll::token_issuer;
use crate::context::Context;
use crate::output::TextTable;
use crate::views;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterListFile {
    clusters: Vec<ClusterListEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterListEntry {
    name: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct BulkEnrollView {
    cluster: String,
    /// `enrolled` (already registered), `open` (an earlier token is still valid) or `new` (just
    /// issued).
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<PathBuf>,
    expires: Option<String>,
}

fn read(path: &Path) -> Result<Vec<ClusterListEntry>> {
    let text = InputLimit::CLUSTER_LIST
        .read_text(path)
        .map_err(|error| Error::io("read", path, &error))?;
    let wrong = |why: String| {
        Error::new(Code::InvalidConfig, format!("{}: {why}", escape::path(path))).with_remedy(
            "the file must contain a `clusters:` list; each entry has a `name:` and optional \
             `labels:` with string values",
        )
    };
    // Omit the source snippet, because a file passed by mistake may contain secrets.
    let file: ClusterListFile = serde_saphyr::from_str(&text)
        .map_err(|error| wrong(error.without_snippet().to_string()))?;
    let mut names = BTreeSet::new();
    for entry in &file.clusters {
        check_cluster_name(&entry.name).map_err(|error| wrong(error.to_string()))?;
        if !names.insert(&entry.name) {
            return Err(wrong(format!("cluster {} is listed twice", entry.name)));
        }
    }
    Ok(file.clusters)
}

/// Returns the expiry time of the token at `path`, if the fleet would still accept it.
fn valid_token_expiry(path: &Path, open: &[v1::OpenToken]) -> Option<String> {
    let text = InputLimit::CREDENTIAL.read_text(path).ok()?;
    let hash = EnrollToken::from_text(&text).ok()?.hash();
    let token = open.iter().find(|token| token.token_hash[..] == hash[..8])?;
    Some(views::time(token.expires_ms))
}

pub(super) async fn enroll(
    file: &Path,
    out: Option<&Path>,
    ttl_ms: u64,
    recovery_key: Option<&PathBuf>,
    context: &Context,
) -> Result<()> {
    let entries = read(file)?;
    let maker = token_issuer(context, recovery_key).await?;
    let clusters = maker.client().clusters(false).await?;
    let known: BTreeSet<&str> = clusters.iter().map(|c| c.name.as_str()).collect();
    let open = maker.client().enrollments(false).await?.tokens;
    if let Some(out) = out {
        private_file::make_directory(out)?;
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
        let made = maker.issue(&wanted).await?;
        view.state = "new";
        view.expires = Some(made.expires);
        match &view.file {
            Some(path) => private_file::create(path, made.token.as_bytes())?,
            None => view.token = Some(made.token),
        }
        views.push(view);
    }
    context.screen.show(&views, |views| {
        let mut rows = TextTable::new(&["CLUSTER", "STATE", "EXPIRES", "TOKEN"]);
        for view in views {
            let file = view.file.as_deref().map(escape::path);
            rows.push([
                view.cluster.clone(),
                view.state.to_owned(),
                crate::views::local(
                    view.expires.as_deref().unwrap_or("-"),
                    context.now.time_zone(),
                ),
                view.token
                    .clone()
                    .or(file.map(|f| f.to_string()))
                    .unwrap_or_else(|| "-".to_owned()),
            ]);
        }
        format!(
            "{}\nOn each agent's host, run: strongroom agent enroll TOKEN --dir DIR\n",
            rows.render_unbroken()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_clusters_are_parsed_and_validated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("clusters.yaml");
        let said = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read(&path).map(|entries| {
                entries.into_iter().map(|entry| (entry.name, entry.labels)).collect::<Vec<_>>()
            })
        };
        let good =
            "clusters:\n  - name: harbour\n    labels: {env: prod, tier: \"1\"}\n  - name: quay\n";
        let labels: BTreeMap<String, String> =
            [("env".into(), "prod".into()), ("tier".into(), "1".into())].into();
        let expected = vec![("harbour".to_owned(), labels), ("quay".to_owned(), BTreeMap::new())];
        assert_eq!(said(good).unwrap(), expected);
        for (text, part) in [
            ("clusters:\n  - name: No!\n", "No!"),
            ("clusters:\n  - name: a\n  - name: a\n", "listed twice"),
            ("clusters:\n  - name: a\n    label: {}\n", "label"),
            ("clusters: [", "clusters.yaml"),
        ] {
            let error = said(text).unwrap_err();
            assert_eq!(error.code(), Code::InvalidConfig, "{text:?}");
            assert!(error.to_string().contains(part), "{text:?}: {error}");
        }
    }
}
