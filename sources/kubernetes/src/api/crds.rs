//! Tracks the kinds that a cluster's CRDs define.
//!
//! An API server that has just started, or has just accepted a CRD, may omit those kinds from
//! discovery. Trusting discovery alone would treat them as having no objects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use serde_json::Value;

use super::kinds::ServedKinds;
use crate::objects::name::KindName;

/// The reason reported for a kind that has a CRD but is not served.
pub(crate) const NOT_SERVED: &str = "its CRD is established, but the API server does not serve it";

/// The kinds that current and deleted CRDs define.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CrdTracker {
    /// Kinds of established CRDs, by CRD name.
    promised: BTreeMap<String, KindName>,
    /// Kinds whose CRDs have been deleted.
    withdrawn: BTreeSet<KindName>,
}

impl CrdTracker {
    /// Records a CRD as returned by the server.
    pub(crate) fn put(&mut self, definition: &Value) {
        let Some(name) = definition["metadata"]["name"].as_str() else { return };
        match established_kind(definition) {
            Some(kind) => {
                self.withdrawn.remove(&kind);
                self.promised.insert(name.to_owned(), kind);
            }
            None => self.withdraw(name),
        }
    }

    /// Records the deletion of a CRD.
    pub(crate) fn remove(&mut self, definition: &Value) {
        self.withdraw(definition["metadata"]["name"].as_str().unwrap_or_default());
    }

    fn withdraw(&mut self, name: &str) {
        self.withdrawn.extend(self.promised.remove(name));
    }

    /// Merges in an earlier state, marking kinds that are no longer defined as deleted.
    pub(crate) fn after(mut self, before: Self) -> Self {
        let Self { promised, withdrawn } = before;
        self.withdrawn.extend(promised.into_values().chain(withdrawn));
        self.withdrawn.retain(|kind| !self.promised.values().any(|promised| promised == kind));
        self
    }

    /// Returns the defined kinds that are missing from discovery.
    pub(crate) fn unserved<'a>(
        &'a self,
        kinds: &'a ServedKinds,
    ) -> impl Iterator<Item = &'a KindName> {
        self.promised.values().filter(|kind| is_missing(kinds, kind))
    }

    /// Returns whether an established CRD defines the kind.
    pub(crate) fn defines(&self, kind: &KindName) -> bool {
        self.promised.values().any(|promised| promised == kind)
    }

    /// Returns whether the kind's CRD is known to have been deleted.
    pub(crate) fn was_deleted(&self, kind: &KindName) -> bool {
        self.withdrawn.contains(kind)
    }
}

/// Returns whether discovery omits a kind although its API group is available.
pub(crate) fn is_missing(kinds: &ServedKinds, kind: &KindName) -> bool {
    kinds.get(kind).is_none() && !kinds.is_unavailable(&kind.group)
}

/// Returns the backoff for waiting until a defined kind is served, about eight seconds in total.
pub(crate) fn discovery_backoff() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(250))
        .with_max_times(5)
        .build()
}

/// Returns the kind that a CRD defines, if it is established. Its objects remain in etcd even if no
/// version is served.
fn established_kind(definition: &Value) -> Option<KindName> {
    let mut conditions = definition["status"]["conditions"].as_array()?.iter();
    conditions.find(|found| found["type"] == "Established" && found["status"] == "True")?;
    let kind = definition["status"]["acceptedNames"]["kind"].as_str()?;
    Some(KindName::new(definition["spec"]["group"].as_str()?, kind))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(established: &str, served: bool) -> Value {
        json!({
            "metadata": {"name": "boats.example.com"},
            "spec": {"group": "example.com", "versions": [{"name": "v1", "served": served}]},
            "status": {
                "acceptedNames": {"kind": "Boat"},
                "conditions": [{"type": "Established", "status": established}],
            },
        })
    }

    #[test]
    fn kubernetes_established_crds_are_expected_in_discovery() {
        let unserved = |definitions: &CrdTracker| -> Vec<String> {
            definitions.unserved(&ServedKinds::default()).map(ToString::to_string).collect()
        };
        let mut definitions = CrdTracker::default();
        definitions.put(&definition("False", true));
        assert!(unserved(&definitions).is_empty());
        definitions.put(&definition("True", true));
        assert_eq!(unserved(&definitions), ["example.com/Boat"]);
        let boat = KindName::new("example.com", "Boat");
        // The version is no longer served, but its objects still exist.
        definitions.put(&definition("True", false));
        assert_eq!(unserved(&definitions), ["example.com/Boat"]);
        assert!(!definitions.was_deleted(&boat));
        let relisted = CrdTracker::default().after(definitions.clone());
        definitions.remove(&definition("True", true));
        assert!(unserved(&definitions).is_empty());
        assert!(definitions.was_deleted(&boat) && relisted.was_deleted(&boat));
        definitions.put(&definition("True", true));
        assert!(!definitions.was_deleted(&boat));
    }
}
