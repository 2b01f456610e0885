//! What a cluster's definitions of kinds promise. A server that has just started, or just took a
//! definition, may not name all of them among what it serves; whoever believed it would take kinds
//! that it will serve in a moment for kinds that have no objects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use serde_json::Value;

use super::kinds::Kinds;
use super::name::KindName;

/// Why a kind is not read that a definition promises.
pub(crate) const NOT_SERVED: &str = "its CRD is established, but the API server does not serve it";

/// What definitions say of kinds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Definitions {
    /// Kinds that established ones promise, by the definition's name.
    promised: BTreeMap<String, KindName>,
    /// Kinds whose definitions were there and are gone.
    withdrawn: BTreeSet<KindName>,
}

impl Definitions {
    /// Whether a kind's objects are definitions.
    pub(crate) fn are(kind: &KindName) -> bool {
        kind.is("apiextensions.k8s.io", "CustomResourceDefinition")
    }

    /// A definition as the server gave it.
    pub(crate) fn put(&mut self, definition: &Value) {
        let Some(name) = definition["metadata"]["name"].as_str() else { return };
        match promised(definition) {
            Some(kind) => {
                self.withdrawn.remove(&kind);
                self.promised.insert(name.to_owned(), kind);
            }
            None => self.withdraw(name),
        }
    }

    /// A definition that is gone.
    pub(crate) fn remove(&mut self, definition: &Value) {
        self.withdraw(definition["metadata"]["name"].as_str().unwrap_or_default());
    }

    fn withdraw(&mut self, name: &str) {
        self.withdrawn.extend(self.promised.remove(name));
    }

    /// What is said now, after what was said before.
    pub(crate) fn after(mut self, before: Self) -> Self {
        let Self { promised, withdrawn } = before;
        self.withdrawn.extend(promised.into_values().chain(withdrawn));
        self.withdrawn.retain(|kind| !self.promised.values().any(|promised| promised == kind));
        self
    }

    /// What is promised and not among what the server names.
    pub(crate) fn unserved<'a>(&'a self, kinds: &'a Kinds) -> impl Iterator<Item = &'a KindName> {
        self.promised.values().filter(|kind| is_missing(kinds, kind))
    }

    /// Whether a kind is promised.
    pub(crate) fn promise(&self, kind: &KindName) -> bool {
        self.promised.values().any(|promised| promised == kind)
    }

    /// Whether it is known why a kind is not served any more.
    pub(crate) fn withdrew(&self, kind: &KindName) -> bool {
        self.withdrawn.contains(kind)
    }
}

/// Whether a server does not name a kind, though all that serve its group answer.
pub(crate) fn is_missing(kinds: &Kinds, kind: &KindName) -> bool {
    kinds.get(kind).is_none() && !kinds.is_silent(&kind.group)
}

/// How long to wait, look after look, for a server to serve what is promised: some eight seconds.
pub(crate) fn looks() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(250))
        .with_max_times(5)
        .build()
}

/// The kind that a definition promises, if it is established. Where no version is served, its objects are in the
/// store all the same, and nobody deleted them.
fn promised(definition: &Value) -> Option<KindName> {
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
    fn kubernetes_established_definitions_promise_kinds_that_the_server_has_to_serve() {
        let unserved = |definitions: &Definitions| -> Vec<String> {
            definitions.unserved(&Kinds::default()).map(ToString::to_string).collect()
        };
        let mut definitions = Definitions::default();
        definitions.put(&definition("False", true));
        assert!(unserved(&definitions).is_empty());
        definitions.put(&definition("True", true));
        assert_eq!(unserved(&definitions), ["example.com/Boat"]);
        let boat = KindName::new("example.com", "Boat");
        // Switched off: its objects are where they were.
        definitions.put(&definition("True", false));
        assert_eq!(unserved(&definitions), ["example.com/Boat"]);
        assert!(!definitions.withdrew(&boat));
        let listed_anew = Definitions::default().after(definitions.clone());
        definitions.remove(&definition("True", true));
        assert!(unserved(&definitions).is_empty());
        assert!(definitions.withdrew(&boat) && listed_anew.withdrew(&boat));
        definitions.put(&definition("True", true));
        assert!(!definitions.withdrew(&boat));
    }
}
