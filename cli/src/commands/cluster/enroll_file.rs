//! `strongroom cluster enroll --file`: issues tokens for the clusters in a list that are not
//! registered yet. A rerun skips registered clusters and keeps tokens that are still valid.

use std::collections::BTreeSet;
use std::path::Path;

use backup::text::escape;
use client::access::tokens::bulk::{ClusterListEntry, enroll_clusters};
use client::access::tokens::issuer::EnrollTokenIssuer;
use client::{Error, Result};
use proto::input_file::InputLimit;
use proto_types::{Code, check_cluster_name};
use serde::Deserialize;

use crate::context::Context;
use crate::output::TextTable;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterListFile {
    clusters: Vec<ClusterListEntry>,
}

fn read(path: &Path) -> Result<Vec<ClusterListEntry>> {
    let text = InputLimit::CLUSTER_LIST
        .read_text(path)
        .map_err(|error| Error::io("read", path, &error))?;
    parse(path, &text)
}

/// Parses the content of the file at `path`.
pub(crate) fn parse(path: &Path, text: &str) -> Result<Vec<ClusterListEntry>> {
    let wrong = |reason: String| {
        Error::new(Code::InvalidConfig, format!("{}: {reason}", escape::path(path))).with_remedy(
            "the file must contain a `clusters:` list; each entry has a `name:` and optional \
             `labels:` with string values",
        )
    };
    // Omit the source snippet, because a file passed by mistake may contain secrets.
    let file: ClusterListFile =
        serde_saphyr::from_str(text).map_err(|error| wrong(error.without_snippet().to_string()))?;
    let mut names = BTreeSet::new();
    for entry in &file.clusters {
        check_cluster_name(&entry.name).map_err(|error| wrong(error.to_string()))?;
        if !names.insert(&entry.name) {
            return Err(wrong(format!("cluster {} is listed twice", entry.name)));
        }
    }
    Ok(file.clusters)
}

pub(super) async fn enroll(
    file: &Path,
    out: Option<&Path>,
    ttl_ms: u64,
    recovery_key: Option<&Path>,
    context: &Context,
) -> Result<()> {
    let entries = read(file)?;
    let maker = EnrollTokenIssuer::connect(&context.session, recovery_key).await?;
    let views = enroll_clusters(&maker, entries, out, ttl_ms).await?;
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
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn lists_of_clusters_are_parsed_and_validated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("clusters.yaml");
        let parse_list = |text: &str| {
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
        assert_eq!(parse_list(good).unwrap(), expected);
        for (text, part) in [
            ("clusters:\n  - name: No!\n", "No!"),
            ("clusters:\n  - name: a\n  - name: a\n", "twice"),
            ("clusters:\n  - name: a\n    label: {}\n", "label"),
            ("clusters: [", "clusters.yaml"),
        ] {
            let error = parse_list(text).unwrap_err();
            assert_eq!(error.code(), Code::InvalidConfig, "{text:?}");
            assert!(error.to_string().contains(part), "{text:?}: {error}");
        }
    }
}
