//! Text and JSON output for clusters and their agents.

use backup::text::escape::plain;
use client::datetime;
use client::fleet::clusters::ClusterView;
use client::fleet::verdict::verdict_cell;
use client::name_list::first_names;
use proto_types::BackupId;

use crate::output::TextTable;

pub(super) const NO_CLUSTERS: &str = "no clusters are enrolled: run `strongroom cluster enroll NAME` to create a token for an agent\n";

/// Returns a warning about revoked clusters, if there are any. Their backups alone do not reveal
/// the revocation.
pub fn revoked_line(names: &[&str]) -> Option<String> {
    let (names, one) = match names {
        [] => return None,
        [one] => (plain(one), plain(one)),
        names => {
            (first_names(&Vec::from_iter(names.iter().map(|it| plain(it)))), "NAME".to_owned())
        }
    };
    Some(format!(
        "revoked: {names}. No new backups are accepted until you run `strongroom cluster enroll {one} --again`"
    ))
}

/// Renders [`ClusterView`] as text.
pub(crate) trait ClusterText {
    /// The agent's version, for a table.
    fn agent_version(&self) -> String;
}

impl ClusterText for ClusterView {
    fn agent_version(&self) -> String {
        let version = self.agent.as_ref().and_then(|agent| agent.version.clone());
        version.unwrap_or_else(|| if self.epoch == 0 { "-" } else { "unknown" }.to_owned())
    }
}

/// Renders clusters as a table, sorted by name.
pub fn cluster_rows(clusters: &[ClusterView]) -> String {
    if clusters.is_empty() {
        return NO_CLUSTERS.to_owned();
    }
    let mut protections = clusters.iter().filter_map(|cluster| cluster.protection.as_ref());
    let mut wide = vec!["EPOCH", "SIGNING KEY", "ID"];
    if protections.all(|protection| protection.settings.is_empty()) {
        wide.extend(["RPO", "POLICY STATUS"]);
    }
    let mut rows = TextTable::new(&[
        "NAME",
        "LAST BACKUP",
        "PROTECTED",
        "AGENT",
        "SEEN",
        "VERSION",
        "RPO",
        "POLICY STATUS",
        "EPOCH",
        "LABELS",
        "SIGNING KEY",
        "ID",
    ])
    .wide_only(&wide);
    let mut clusters: Vec<&ClusterView> = clusters.iter().collect();
    clusters.sort_by_key(|cluster| &cluster.name);
    for cluster in clusters {
        let labels: Vec<String> = cluster.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let status = cluster.protection.as_ref().and_then(|protection| protection.status);
        rows.push([
            cluster.name.clone(),
            match cluster.head_sequence {
                0 => "none".to_owned(),
                sequence => BackupId::new(&cluster.name, sequence).to_string(),
            },
            cluster.verdict.as_ref().map_or("-".to_owned(), verdict_cell),
            cluster.state().to_owned(),
            cluster.last_seen(),
            cluster.agent_version(),
            cluster.rpo_ms().map_or("-".to_owned(), datetime::duration),
            status.map_or("-", |status| status.as_str()).to_owned(),
            cluster.epoch.to_string(),
            if labels.is_empty() { "-".to_owned() } else { labels.join(",") },
            cluster.signing_key_fingerprint.chars().take(16).collect(),
            cluster.cluster_id.clone(),
        ]);
    }
    rows.render()
}
