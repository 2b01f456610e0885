//! Lists and clears findings: the problems and notices that the coordinators report to users.

use std::collections::BTreeSet;

use coordinator_messages::{clear_command, completed_remedy};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use proto_types::shared_finding_kinds::KEY_LINEAGE_BEGUN;
use serde::Serialize;

use crate::datetime::format_millis;
use crate::{Client, Error, Result};

/// A problem or notice reported by the coordinators.
#[derive(Debug, Clone, Serialize)]
pub struct FindingView {
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// Stable identifier of the finding's type.
    pub kind: String,
    /// The affected cluster, if any.
    pub cluster: Option<String>,
    /// The affected node, if any.
    pub node_id: Option<u64>,
    /// Distinguishes multiple open findings of the same kind.
    pub subject: String,
    /// Time at which the finding was opened, RFC 3339.
    pub since: String,
    /// `since` in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Description of the problem.
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
    /// The numbers of the cluster's backups that are held while the finding is open.
    pub held_points: Vec<u64>,
    /// Set if the finding is the record of one loss.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<LossView>,
}

/// One loss of data.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct LossView {
    /// The value for `restore --loss` and `finding clear --loss`.
    pub id: u64,
    /// The number of the last backup from before the loss.
    pub last_good_point: u64,
    /// The number of the first backup that shows the whole loss, unless the loss is a lasting condition.
    pub end_point: Option<u64>,
    /// The number of lost items.
    pub items: u64,
    /// Whether the items were short-lived, or in a temporary namespace.
    pub routine: bool,
    /// Time at which the record and its holds end, RFC 3339. Without one, only a user ends them.
    pub expires: Option<String>,
    /// The IDs of later losses whose holds this record took over.
    pub merged: Vec<u64>,
}

impl From<&v1::Finding> for FindingView {
    fn from(finding: &v1::Finding) -> Self {
        Self {
            severity: match finding.severity() {
                v1::Severity::Critical => "critical",
                v1::Severity::Warning => "warning",
                v1::Severity::Info | v1::Severity::Unspecified => "info",
            },
            kind: finding.kind.clone(),
            cluster: Some(finding.cluster_name.clone()).filter(|name| !name.is_empty()),
            node_id: Some(finding.node_id).filter(|id| *id != 0),
            subject: finding.subject.clone(),
            since: format_millis(finding.since_ms),
            since_ms: finding.since_ms,
            message: finding.message.clone(),
            remedy: completed_remedy(finding),
            held_points: finding.held_points.clone(),
            loss: finding.loss.as_ref().map(|loss| LossView {
                id: loss.id,
                last_good_point: loss.last_good_point,
                end_point: Some(loss.end_point).filter(|end| *end > 0),
                items: loss.items,
                routine: loss.routine,
                expires: (loss.expires_ms > 0).then(|| format_millis(loss.expires_ms)),
                merged: loss.merged.clone(),
            }),
        }
    }
}

impl FindingView {
    /// Returns whether the finding reports missing data, and holds the last backup that has it.
    pub fn is_data_loss(&self) -> bool {
        !self.held_points.is_empty()
            && self.severity != "info"
            && self.kind != KEY_LINEAGE_BEGUN.name
    }

    /// Returns the number of the last backup from before the finding's loss. An older agent's finding
    /// can have several losses, and this precedes all of them.
    pub fn last_good_backup(&self) -> Option<u64> {
        let recorded = self.loss.as_ref().map(|loss| loss.last_good_point);
        recorded.or_else(|| self.held_points.iter().min().copied())
    }

    /// Returns the finding's scope: a cluster, a node or the fleet.
    pub fn scope(&self) -> String {
        match (&self.cluster, self.node_id) {
            (Some(cluster), _) => format!("cluster {cluster}"),
            (None, Some(node)) => format!("node {node}"),
            (None, None) => "the fleet".to_owned(),
        }
    }

    /// Returns a name that uniquely identifies the finding.
    pub fn name(&self) -> String {
        let loss = self.loss.as_ref().map(|it| format!(", loss {}", it.id)).unwrap_or_default();
        match self.subject.as_str() {
            "" => format!("{} of {}{loss}", self.kind, self.scope()),
            subject => format!("{} ({subject}) of {}{loss}", self.kind, self.scope()),
        }
    }
}

/// Identifies one finding. Without a cluster and a node, it is a fleet-wide finding.
#[derive(Debug, Clone, Default)]
pub struct FindingKey {
    pub kind: String,
    /// Name of the cluster.
    pub cluster: Option<String>,
    /// Name or ID of the coordinator.
    pub node: Option<String>,
    /// The subject, or empty.
    pub subject: String,
}

/// Returns the finding that `key` identifies, or an error that lists the alternatives.
fn select_finding<'s>(
    status: &'s v1::GetStatusResponse,
    key: &FindingKey,
) -> Result<&'s v1::Finding> {
    let (cluster_id, node_id) = scope(status, key)?;
    let of_kind: Vec<&v1::Finding> = status
        .findings
        .iter()
        .filter(|finding| finding.cluster_id == cluster_id && finding.node_id == node_id)
        .filter(|finding| finding.kind == key.kind)
        .collect();
    // The subject of a fleet's finding, such as a generation, matters only if there are several.
    let is_any_subject =
        key.subject.is_empty() && key.cluster.is_none() && key.node.is_none() && of_kind.len() == 1;
    if let Some(found) = of_kind.iter().find(|it| is_any_subject || it.subject == key.subject) {
        return Ok(found);
    }
    let of = match (&key.cluster, &key.node) {
        (Some(cluster), _) => format!("cluster {cluster}"),
        (None, Some(node)) => format!("node {node}"),
        (None, None) => "the fleet".to_owned(),
    };
    let about = match key.subject.as_str() {
        "" => "without a subject".to_owned(),
        subject => format!("with subject {subject:?}"),
    };
    let kind = &key.kind;
    let message = match of_kind.is_empty() {
        true => format!("nothing was cleared: {of} has no finding {kind:?}"),
        false => format!("nothing was cleared: {of} has no finding {kind:?} {about}"),
    };
    let subjects: Vec<String> =
        of_kind.iter().map(|finding| format!("{:?}", finding.subject)).collect();
    let elsewhere = status.findings.iter().filter(|finding| finding.kind == key.kind);
    let commands: Vec<String> = elsewhere.take(3).map(clear_command).collect();
    Err(Error::new(Code::NothingMatches, message).with_remedy(match subjects.is_empty() {
        true if !commands.is_empty() => {
            format!("to clear another finding of this kind, run {}", commands.join(" or "))
        }
        true => "run `strongroom finding list` to see the active findings".to_owned(),
        false => format!("pass --subject {}", subjects.join(" or ")),
    }))
}

/// Resolves `key` to the cluster ID and node ID that a finding belongs to.
fn scope(status: &v1::GetStatusResponse, key: &FindingKey) -> Result<(bytes::Bytes, u64)> {
    if let Some(wanted) = &key.cluster {
        let clusters = status.clusters.iter().filter_map(|status| status.cluster.as_ref());
        let mut named = clusters.filter(|cluster| cluster.name == *wanted);
        return named.next().map(|cluster| (cluster.cluster_id.clone(), 0)).ok_or_else(|| {
            Error::new(Code::ClusterNotFound, format!("cluster {wanted:?} not found"))
        });
    }
    let Some(wanted) = &key.node else { return Ok((bytes::Bytes::new(), 0)) };
    let mut named = status.nodes.iter().filter(|node| node.name == *wanted);
    if let Some(node) = named.next() {
        return Ok((bytes::Bytes::new(), node.node_id));
    }
    // Accept the ID of a removed node, because its findings may outlive it.
    match wanted.parse::<u64>() {
        Ok(node_id) if node_id != 0 => Ok((bytes::Bytes::new(), node_id)),
        _ => {
            let names: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
            Err(Error::usage(format!("coordinator {wanted:?} not found"))
                .with_remedy(format!("the coordinators are {}", names.join(", "))))
        }
    }
}

impl Client {
    /// Lists all findings, or those of the clusters in `names`.
    #[proto::boxed]
    pub async fn list_findings(
        &self,
        names: Option<&BTreeSet<String>>,
        stale: bool,
    ) -> Result<Vec<FindingView>> {
        let mut status = self.full_status(stale).await?;
        if let Some(names) = names {
            status.findings.retain(|finding| names.contains(&finding.cluster_name));
        }
        Ok(status.findings.iter().map(FindingView::from).collect())
    }

    /// Clears a finding and returns it. It is raised again if its cause persists. If the key matches
    /// several losses, all of them are cleared.
    #[proto::boxed]
    pub async fn clear_finding(&self, key: &FindingKey) -> Result<FindingView> {
        // The clear request succeeds even if there is no such finding. Do a linearizable read first to
        // catch a mistyped kind.
        let status = self.full_status(false).await?;
        let found = select_finding(&status, key)?;
        self.send_clear(found, 0).await?;
        let is_alike = |it: &&v1::Finding| {
            (&it.cluster_id, &it.kind, &it.subject)
                == (&found.cluster_id, &found.kind, &found.subject)
        };
        for other in status.findings.iter().filter(is_alike).filter(|it| it.loss != found.loss) {
            self.session()
                .observer()
                .note(&format!("also cleared {}", FindingView::from(other).name()));
        }
        Ok(FindingView::from(found))
    }

    /// Clears the record of one loss, which releases its backups, and returns it.
    #[proto::boxed]
    pub async fn clear_loss(&self, cluster: &str, id: u64) -> Result<FindingView> {
        let status = self.full_status(false).await?;
        let key = FindingKey { cluster: Some(cluster.to_owned()), ..FindingKey::default() };
        let (cluster_id, _) = scope(&status, &key)?;
        let mut own = status.findings.iter().filter(|it| it.cluster_id == cluster_id);
        let found = own.find(|it| it.loss.as_ref().is_some_and(|loss| loss.id == id));
        let found = found.ok_or_else(|| {
            Error::new(
                Code::NothingMatches,
                format!("nothing was cleared: {cluster} has no loss {id}"),
            )
            .with_remedy("run `strongroom finding list` to see the active findings")
        })?;
        self.send_clear(found, id).await?;
        Ok(FindingView::from(found))
    }

    async fn send_clear(&self, finding: &v1::Finding, loss_id: u64) -> Result<()> {
        let request = v1::ClearFindingRequest {
            write_id: Some(self.next_write_id()),
            cluster_id: finding.cluster_id.clone(),
            node_id: finding.node_id,
            kind: finding.kind.clone(),
            subject: finding.subject.clone(),
            loss_id,
            ..Default::default()
        };
        rpc!(self, "clearing the finding", FleetClient::clear_finding, request).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status() -> v1::GetStatusResponse {
        let finding = |kind: &str, cluster: &[u8], node_id, subject: &str| v1::Finding {
            kind: kind.to_owned(),
            cluster_id: bytes::Bytes::copy_from_slice(cluster),
            node_id,
            subject: subject.to_owned(),
            message: "something".to_owned(),
            ..v1::Finding::default()
        };
        let cluster = |name: &str, id: &[u8]| v1::ClusterStatus {
            cluster: Some(v1::Cluster {
                name: name.to_owned(),
                cluster_id: bytes::Bytes::copy_from_slice(id),
                ..v1::Cluster::default()
            }),
            ..v1::ClusterStatus::default()
        };
        let node = |node_id, name: &str| v1::NodeStatus {
            node_id,
            name: name.to_owned(),
            ..v1::NodeStatus::default()
        };
        v1::GetStatusResponse {
            nodes: vec![node(1, "one"), node(2, "two")],
            clusters: vec![cluster("harbour", b"h"), cluster("quay", b"q")],
            findings: vec![
                finding("source-unreadable", b"h", 0, "conf"),
                finding("source-unreadable", b"q", 0, "conf"),
                finding("head-rolled-back", b"h", 0, ""),
                finding("disk-full", b"", 2, ""),
                finding("disk-full", b"", 7, ""),
                finding("clock-jumped", b"", 0, ""),
            ],
            ..v1::GetStatusResponse::default()
        }
    }

    #[test]
    fn commands_in_a_remedy_are_completed() {
        let mut finding = v1::Finding {
            kind: "source-emptied".to_owned(),
            cluster_name: "harbour".to_owned(),
            subject: "-my files".to_owned(),
            remedy: "`strongroom restore --backup ID` `strongroom finding clear`".to_owned(),
            held_points: vec![4],
            ..v1::Finding::default()
        };
        let clear = "`strongroom finding clear --kind source-emptied";
        let of_source = format!("{clear} --cluster harbour --subject='-my files'`");
        let expected = format!(
            "`strongroom restore --backup harbour@4 --source '-my files' --to restored-harbour-4` {of_source}"
        );
        assert_eq!(FindingView::from(&finding).remedy, expected);
        finding.held_points.push(9);
        assert_eq!(FindingView::from(&finding).remedy, expected);
        let of_node = v1::Finding { node_id: 2, cluster_name: String::new(), ..finding };
        let remedy = FindingView::from(&v1::Finding { subject: String::new(), ..of_node }).remedy;
        assert!(remedy.ends_with(&format!("{clear} --node 2`")), "{remedy}");
    }

    #[test]
    fn a_finding_is_chosen_by_kind_scope_and_subject() {
        let status = status();
        let usage = Error::usage("").code();
        for (kind, cluster, node, subject, expected) in [
            ("source-unreadable", Some("harbour"), None, "conf", Ok(0)),
            ("source-unreadable", Some("quay"), None, "conf", Ok(1)),
            ("head-rolled-back", Some("harbour"), None, "", Ok(2)),
            ("disk-full", None, Some("2"), "", Ok(3)),
            ("disk-full", None, Some("two"), "", Ok(3)),
            // A removed node, by ID.
            ("disk-full", None, Some("7"), "", Ok(4)),
            ("clock-jumped", None, None, "", Ok(5)),
            // Cluster and node findings are distinct from fleet findings.
            (
                "disk-full",
                None,
                None,
                "",
                Err((Code::NothingMatches, &["fleet", "--kind disk-full --node 7`"][..])),
            ),
            ("clock-jumped", None, Some("1"), "", Err((Code::NothingMatches, &["node 1"]))),
            (
                "head-rolled-back",
                Some("quay"),
                None,
                "",
                Err((Code::NothingMatches, &["cluster quay"])),
            ),
            (
                "source-unreadable",
                Some("quay"),
                None,
                "",
                Err((Code::NothingMatches, &["--subject \"conf\""])),
            ),
            ("source-unreadable", Some("quay"), None, "x", Err((Code::NothingMatches, &["\"x\""]))),
            ("disk-full", Some("pier"), None, "", Err((Code::ClusterNotFound, &["\"pier\""]))),
            ("disk-full", None, Some("three"), "", Err((usage, &["one, two"]))),
            ("disk-full", None, Some("0"), "", Err((usage, &["\"0\""]))),
        ] {
            let key = FindingKey {
                kind: kind.to_owned(),
                cluster: cluster.map(str::to_owned),
                node: node.map(str::to_owned),
                subject: subject.to_owned(),
            };
            match (select_finding(&status, &key), expected) {
                (Ok(found), Ok(at)) => assert_eq!(*found, status.findings[at], "{key:?}"),
                (Err(error), Err((code, parts))) => {
                    assert_eq!(error.code(), code, "{key:?}");
                    let text = format!(
                        "{} {}",
                        error.cli_message(),
                        error.cli_remedy().unwrap_or_default()
                    );
                    assert!(parts.iter().all(|part| text.contains(part)), "{key:?}: {text}");
                }
                (found, expected) => panic!("{key:?}: {found:?}, not {expected:?}"),
            }
        }
    }
}
