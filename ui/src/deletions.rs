//! Looks up the namespaces behind data loss findings, with the user's key and in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::source::source_finding_kinds::{EMPTIED, KEYS_GONE, MASS_DELETION, PART_EMPTIED};
use client::Result;
use client::backup::DeletedNamespace;
use client::fleet::findings::FindingView;

use crate::activity::Activity;
use crate::request::PageRequest;

/// Maximum number of clusters whose backups are decrypted for one page.
const CLUSTERS_MAX: usize = 10;
/// Each lookup is audited, so it is repeated rarely unless the findings change.
const LIFETIME: Duration = Duration::from_secs(600);
const WAIT: Duration = Duration::from_millis(300);
/// A finding that coordinators of earlier releases may have stored.
const CLUSTER_MASS_DELETION: &str = "cluster-mass-deletion";

type LookupResult = Option<Result<Arc<Vec<DeletedNamespace>>>>;

/// The lookups for the findings of one page, by cluster. `None` is a lookup in progress.
#[derive(Default)]
pub(crate) struct Deletions(BTreeMap<String, LookupResult>);

/// Returns the cluster of a finding that the deletion of a namespace can cause.
fn deletion_cluster(finding: &FindingView) -> Option<&str> {
    let kinds = [
        MASS_DELETION.name,
        PART_EMPTIED.name,
        EMPTIED.name,
        KEYS_GONE.name,
        CLUSTER_MASS_DELETION,
    ];
    finding.cluster.as_deref().filter(|_| finding.is_data_loss() && kinds.contains(&&*finding.kind))
}

impl Deletions {
    /// Looks up the clusters with the newest deletions. Without a key, it looks up none.
    pub(crate) async fn look_up(request: &PageRequest, findings: &[FindingView]) -> Self {
        if request.keys().is_err() {
            return Self::default();
        }
        let mut by_cluster = BTreeMap::<&str, Vec<&FindingView>>::new();
        for finding in findings {
            if let Some(cluster) = deletion_cluster(finding) {
                by_cluster.entry(cluster).or_default().push(finding);
            }
        }
        let mut clusters = Vec::from_iter(by_cluster);
        clusters.sort_by_key(|(_, own)| own.iter().map(|it| it.since_ms).max());
        let mut lookups = Vec::new();
        for (cluster, own) in clusters.into_iter().rev().take(CLUSTERS_MAX) {
            let held: BTreeSet<u64> = own.iter().flat_map(|it| &it.held_points).copied().collect();
            let versions = Vec::from_iter(own.iter().map(|it| (it.since_ms, &it.message)));
            let version = format!("{held:?} {versions:?}");
            let client = Activity::default().observe(&request.client);
            let (state, name) = (request.state.clone(), cluster.to_owned());
            let load =
                async move || client.deleted_namespaces(&name, &held, &state.options.keys).await;
            lookups.push((cluster, request.state.deletions.get(cluster, version, LIFETIME, load)));
        }
        let (deadline, mut results) = (Instant::now() + WAIT, BTreeMap::new());
        for (cluster, lookup) in lookups {
            results.insert(cluster.to_owned(), lookup.wait_until(deadline).await);
        }
        Self(results)
    }

    /// Returns whether any lookup has no result yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.0.values().any(Option::is_none)
    }

    /// Returns the lookup for a finding, if there is one.
    pub(crate) fn lookup(&self, finding: &FindingView) -> Option<&LookupResult> {
        self.0.get(deletion_cluster(finding)?)
    }

    /// Returns the namespaces that a finding is about, each with its latest deletion, newest first.
    pub(crate) fn of(&self, finding: &FindingView) -> Vec<&DeletedNamespace> {
        let Some(Some(Ok(all))) = self.lookup(finding) else { return Vec::new() };
        let mut own = Vec::from_iter(all.iter().filter(|it| {
            finding.held_points.contains(&it.held)
                && finding.loss.as_ref().is_none_or(|loss| !it.other_losses.contains(&loss.id))
                && finding
                    .loss
                    .as_ref()
                    .and_then(|it| it.end_point)
                    .is_none_or(|end| it.last_backup < end)
                && (finding.subject.is_empty() || finding.subject == it.source)
        }));
        own.sort_by_key(|it| (it.is_recreated, std::cmp::Reverse(it.deleted)));
        let mut seen = BTreeSet::new();
        own.retain(|it| seen.insert((it.source.clone(), it.name.clone())));
        own
    }
}
