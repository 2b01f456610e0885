//! Resolves the clusters and coordinators that a request selects by name, ID or label selector.

use coordinator_core::{Cluster, Labels, PolicySelectorTerm, State};
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, NodeId};

use super::convert;
use crate::service::{ServiceContext, members};

/// Looks up a cluster by name or hexadecimal ID.
pub(crate) fn cluster<'a>(state: &'a State, text: &str) -> Result<&'a Cluster, ApiError> {
    let by_id = text.parse::<ClusterId>().ok().and_then(|id| state.cluster(&id));
    match (state.cluster_named(text), by_id) {
        (Some(named), Some(other)) if named.id != other.id => Err(convert::invalid(format!(
            "{text} is the name of one cluster and the ID of another; use {} or {}",
            named.id, other.name
        ))),
        (Some(row), _) | (None, Some(row)) => Ok(row),
        (None, None) => Err(unknown_cluster(text)),
    }
}

/// Returns the error for a cluster that does not exist or is outside the user's cluster limit.
pub(crate) fn unknown_cluster(text: &str) -> ApiError {
    let list = Code::LIST_CLUSTERS;
    let message = format!("there is no cluster {text:?}; run {list} to list the clusters");
    ApiError::new(Code::ClusterNotFound, message)
}

/// Converts a selector's term to its label key and requirement.
pub(crate) fn term(term: &v1::LabelTerm) -> (String, PolicySelectorTerm) {
    let values = term.values.iter().cloned().collect();
    (term.key.clone(), PolicySelectorTerm { values, is_negated: term.negated })
}

/// Selects the clusters that a list or watch request covers.
#[derive(Debug, Clone)]
pub(crate) struct ClusterFilter {
    one: Option<ClusterId>,
    selector: Vec<v1::LabelTerm>,
}

impl ClusterFilter {
    /// Creates a filter. `named` is a cluster name, a cluster ID, or empty for any cluster.
    pub(crate) fn of(
        state: &State,
        named: &str,
        selector: &[v1::LabelTerm],
    ) -> Result<Self, ApiError> {
        let one = (!named.is_empty()).then(|| cluster(state, named)).transpose()?;
        Self::new(one.map(|row| row.id), selector)
    }

    pub(crate) fn new(
        one: Option<ClusterId>,
        selector: &[v1::LabelTerm],
    ) -> Result<Self, ApiError> {
        /// Maximum number of selector terms: twice the limit on a cluster's labels. Every term is
        /// evaluated for every row.
        const TERMS_MAX: usize = 64;
        if selector.iter().any(|term| term.key.is_empty()) {
            return Err(convert::invalid("selector: a term has no key"));
        }
        if selector.len() > TERMS_MAX {
            return Err(convert::invalid(format!(
                "selector: at most {TERMS_MAX} terms are allowed"
            )));
        }
        let mut selector = selector.to_vec();
        selector.iter_mut().for_each(|term| term.values.sort_unstable());
        Ok(Self { one, selector })
    }

    /// Returns `true` if the filter excludes nothing. Rows that belong to no cluster then match
    /// too.
    pub(crate) const fn is_all(&self) -> bool {
        self.one.is_none() && self.selector.is_empty()
    }

    pub(crate) fn matches(&self, cluster: &Cluster) -> bool {
        self.one.is_none_or(|one| one == cluster.id) && self.matches_labels(&cluster.labels)
    }

    fn matches_labels(&self, labels: &Labels) -> bool {
        self.selector.iter().all(|term| {
            let fits = |value| term.values.is_empty() || term.values.binary_search(value).is_ok();
            labels.get(&term.key).is_some_and(fits) != term.negated
        })
    }

    /// Returns the matching clusters, ordered by ID.
    pub(crate) fn clusters<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Cluster> {
        // Every agent looks up its own cluster after each backup, so this must not scan the fleet.
        let one = self.one.and_then(|id| state.cluster(&id));
        let all = self.one.is_none().then(|| state.clusters()).into_iter().flatten();
        one.into_iter().chain(all).filter(|cluster| self.matches_labels(&cluster.labels))
    }
}

impl ServiceContext {
    /// Resolves the coordinator that a request specifies by ID or name. Returns ID 0 if neither is
    /// set.
    pub(crate) async fn resolve_node(&self, id: u64, name: &str) -> Result<NodeId, ApiError> {
        if name.is_empty() {
            return Ok(NodeId::new(id));
        }
        if id != 0 {
            return Err(convert::invalid("specify exactly one of node_id and node_name"));
        }
        let known = members::all_coordinators(&self.view(false).await?);
        let found = known.into_iter().find(|(_, member)| member.name == name);
        found.map(|(id, _)| id).ok_or_else(|| {
            convert::invalid(format!(
                "there is no coordinator {name:?}; run `strongroom status` to list the coordinators"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_follows_kubernetes_semantics() {
        let labels = Labels::from([("env".to_owned(), "prod".to_owned())]);
        for (key, values, negated, is_taken) in [
            ("env", &["test", "prod"][..], false, true),
            ("env", &["test"], false, false),
            ("env", &["prod"], true, false),
            ("tier", &["gold"], true, true),
            ("env", &[], false, true),
            ("tier", &[], false, false),
            ("env", &[], true, false),
            ("tier", &[], true, true),
        ] {
            let values = values.iter().map(ToString::to_string).collect();
            let term = v1::LabelTerm { key: key.to_owned(), values, negated };
            let choice = ClusterFilter::new(None, std::slice::from_ref(&term)).unwrap();
            assert_eq!(choice.matches_labels(&labels), is_taken, "{term:?}");
        }
        assert!(ClusterFilter::new(None, &[v1::LabelTerm::default()]).is_err());
    }
}
