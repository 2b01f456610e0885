//! Filtering, sorting and pagination for lists of clusters and findings.

use std::collections::BTreeMap;

use coordinator_core::finding_kinds::{AGENT_OFFLINE, BACKUPS_INSIDE_CLUSTER};
use coordinator_core::{Cluster, Finding, FindingHandle, FindingKey, FindingScope, State};
use proto::{ApiError, v1};
use proto_types::verdict::StatusOnlyFacts;
use proto_types::{ClusterId, LogTime};

use crate::bundle_manager::BucketListingResult;
use crate::service::request::convert;
use crate::service::request::pagination::{Page, PageSortKey, Paginator};
use crate::service::request::selection::ClusterFilter;

/// Parses an enum field. An unknown value from a newer schema is an error and must not be treated
/// as unset.
fn parse_enum<E: TryFrom<i32>>(value: i32, field: &str) -> Result<E, ApiError> {
    E::try_from(value).map_err(|_| convert::invalid(format!("{field}: unknown value {value}")))
}

/// Returns the encrypted bytes stored per cluster, counting one replica.
pub(crate) fn stored_bytes_by_cluster(state: &State) -> BTreeMap<ClusterId, u64> {
    let mut stored = BTreeMap::new();
    for (_, row) in state.bundles() {
        *stored.entry(row.facts.cluster).or_default() += row.facts.bytes;
    }
    stored
}

/// Returns the commit time of the cluster's newest complete backup, or 0 if there is none.
fn last_complete_backup_ms(state: &State, cluster: &Cluster) -> u64 {
    state.newest_complete_backup(&cluster.id).map_or(0, |backup| backup.committed.as_millis())
}

fn cluster_sort_key(
    state: &State,
    cluster: &Cluster,
    order: v1::ClusterOrder,
    stored: &BTreeMap<ClusterId, u64>,
) -> PageSortKey {
    let place = PageSortKey::default();
    let place = match order {
        v1::ClusterOrder::Unspecified => return place.id(cluster.id.as_bytes()),
        v1::ClusterOrder::Name => place,
        v1::ClusterOrder::OldestProved => place.number(last_complete_backup_ms(state, cluster)),
        v1::ClusterOrder::Largest => {
            place.number(u64::MAX - stored.get(&cluster.id).copied().unwrap_or(0))
        }
    };
    place.text(&cluster.name)
}

pub(crate) fn clusters(
    state: &State,
    request: &v1::ListClustersRequest,
) -> Result<Page<v1::Cluster>, ApiError> {
    let wanted = Paginator::or_all(request)?;
    let choice = ClusterFilter::of(state, &request.cluster, &request.selector)?;
    let order = parse_enum(request.order, "order")?;
    let stored = if order == v1::ClusterOrder::Largest {
        stored_bytes_by_cluster(state)
    } else {
        BTreeMap::new()
    };
    let rows =
        choice.clusters(state).map(|row| (cluster_sort_key(state, row, order, &stored), row));
    Ok(wanted.paginate(rows, |row| convert::cluster(state, row)))
}

/// The inputs of a cluster's status that a user's view of the state lacks.
pub(crate) struct StatusInputs {
    pub(crate) look: BucketListingResult,
    /// The kinds of the fleet's critical findings. They count even if a cluster limit hides them.
    pub(crate) fleet_findings: Vec<String>,
    /// The state in which ages are measured from `now`.
    pub(crate) aged: State,
    pub(crate) now: LogTime,
    pub(crate) agents: BTreeMap<ClusterId, v1::AgentStatus>,
}

pub(crate) fn statuses(
    state: &State,
    inputs: &StatusInputs,
    request: &v1::ListClusterStatusesRequest,
) -> Result<Page<v1::ClusterStatus>, ApiError> {
    let wanted = Paginator::of(request)?;
    let choice = ClusterFilter::of(state, &request.cluster, &request.selector)?;
    let order = parse_enum(request.order, "order")?;
    let stored = stored_bytes_by_cluster(state);
    let since = request.not_proved_since_ms;
    let rows = choice
        .clusters(state)
        .filter(|row| since == 0 || last_complete_backup_ms(state, row) < since);
    let rows = rows.map(|row| (cluster_sort_key(state, row, order, &stored), row));
    Ok(wanted.paginate(rows, |row| status(state, row, &stored, inputs)))
}

pub(crate) fn status(
    state: &State,
    cluster: &Cluster,
    stored: &BTreeMap<ClusterId, u64>,
    inputs: &StatusInputs,
) -> v1::ClusterStatus {
    let backup = |row| {
        convert::with_bucket_seen_time(
            state,
            row,
            &inputs.look,
            convert::backup(state, row, cluster),
        )
    };
    let newest_complete = state.newest_complete_backup(&cluster.id).map(backup);
    let is_unchecked =
        newest_complete.as_ref().is_some_and(|it| it.bucket_bundles > 0 && it.bucket_seen_ms == 0);
    let is_open = |kind| FindingHandle::of_cluster(kind, cluster.id).open_finding(state).is_some();
    // A coordinator that has just started knows of a stopped agent only from the finding.
    let stopped = inputs.agents.get(&cluster.id).filter(|it| it.stopped || is_open(&AGENT_OFFLINE));
    let facts = StatusOnlyFacts {
        is_unchecked,
        agent_stopped_ms: stopped.map_or(0, |agent| agent.silent_ms),
        lacks_outside_copy: is_open(&BACKUPS_INSIDE_CLUSTER),
    };
    let fleet_findings: Vec<&str> = inputs.fleet_findings.iter().map(String::as_str).collect();
    let evaluation = inputs.aged.evaluate_protection(cluster, &fleet_findings, facts, inputs.now);
    v1::ClusterStatus {
        verdict: Some(evaluation.verdict.into()),
        cluster: Some(convert::cluster(state, cluster)),
        newest: state.newest_backup(&cluster.id).map(backup),
        newest_proved: newest_complete,
        points: state.backups(&cluster.id).count() as u64,
        stored_bytes: stored.get(&cluster.id).copied().unwrap_or_default(),
    }
}

fn cluster_of<'a>(state: &'a State, key: &FindingKey) -> Option<&'a Cluster> {
    match key.scope {
        FindingScope::Cluster(id) => state.cluster(&id),
        FindingScope::Fleet | FindingScope::Node(_) => None,
    }
}

pub(crate) fn finding(state: &State, key: &FindingKey, row: &Finding) -> v1::Finding {
    let held_backups = convert::numbers(&state.held_by(key, row));
    v1::Finding { held_points: held_backups, ..convert::finding(key, row, cluster_of(state, key)) }
}

pub(crate) fn findings(
    state: &State,
    request: &v1::ListFindingsRequest,
) -> Result<Page<v1::Finding>, ApiError> {
    let wanted = Paginator::of(request)?;
    let choice = ClusterFilter::of(state, &request.cluster, &request.selector)?;
    let least: v1::Severity = parse_enum(request.severity_min, "severity_min")?;
    let rows = state.findings().filter(|(key, row)| {
        cluster_of(state, key).map_or(choice.is_all(), |cluster| choice.matches(cluster))
            && v1::Severity::from(row.severity) >= least
            && (request.kind.is_empty() || request.kind == key.kind)
    });
    let place = |key: &FindingKey, row: &Finding| {
        let mut place = PageSortKey::default();
        if request.worst_first {
            let milder = v1::Severity::Critical as u64 - v1::Severity::from(row.severity) as u64;
            place = place.number(milder).number(row.since.as_millis());
        }
        let place = match key.scope {
            FindingScope::Fleet => place.number(0),
            FindingScope::Node(node) => place.number(1).number(node.get()),
            FindingScope::Cluster(id) => place.number(2).id(id.as_bytes()),
        };
        place.text(&key.kind).text(&key.subject).number(key.loss)
    };
    let rows = rows.map(|(key, row)| (place(key, row), (key, row)));
    Ok(wanted.paginate(rows, |(key, row)| finding(state, key, row)))
}
