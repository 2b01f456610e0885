//! Text and JSON output for clusters and their agents.

use client::clusters::ClusterView;
use point::escape::plain;

use crate::output::TextTable;

pub(super) const NO_CLUSTERS: &str = "no clusters are enrolled: run `strongroom cluster enroll NAME` to create a token for an agent\n";

/// Returns a warning about revoked clusters, if there are any. Their backups alone do not reveal
/// the revocation.
pub fn revoked_line(names: &[&str]) -> Option<String> {
    let (names, one) = match names {
        [] => return None,
        [one] => (plain(one), plain(one)),
        names => (plain(&names.join(", ")), "NAME".to_owned()),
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
    let mut rows = TextTable::new(&[
        "NAME",
        "LAST BACKUP",
        "AGENT",
        "SEEN",
        "VERSION",
        "EPOCH",
        "LABELS",
        "SIGNING KEY",
        "ID",
    ])
    .wide_only(&["EPOCH", "SIGNING KEY", "ID"]);
    let mut clusters: Vec<&ClusterView> = clusters.iter().collect();
    clusters.sort_by_key(|cluster| &cluster.name);
    for cluster in clusters {
        let labels: Vec<String> = cluster.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        rows.push([
            cluster.name.clone(),
            match cluster.head_sequence {
                0 => "none".to_owned(),
                sequence => format!("{}@{sequence}", cluster.name),
            },
            cluster.state().to_owned(),
            cluster.last_seen(),
            cluster.agent_version(),
            cluster.epoch.to_string(),
            if labels.is_empty() { "-".to_owned() } else { labels.join(",") },
            cluster.signing_key_fingerprint.chars().take(16).collect(),
            cluster.cluster_id.clone(),
        ]);
    }
    rows.render()
}
