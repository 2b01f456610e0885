//! Selects clusters by label.

use std::fmt;
use std::ops::Deref;

use backup::label_selector::LabelSelector;
use proto::v1;
use proto_types::Code;

use crate::error::{Error, Result};

/// Returns the error for an unknown cluster name.
pub fn unknown_cluster(name: &str) -> Error {
    Error::new(Code::ClusterNotFound, format!("cluster {name:?} not found"))
}

/// A label selector for clusters. The default matches all clusters.
#[derive(Debug, Clone, Default)]
pub struct Selector(LabelSelector);

impl Selector {
    /// Parses all values of `flag`. A repeated flag adds requirements.
    pub fn parse(flag: &str, values: &[String]) -> Result<Self> {
        if values.is_empty() {
            return Ok(Self::default());
        }
        let selector: LabelSelector = values.join(",").parse().map_err(|error| {
            Error::usage(format!("{flag}: {error}")).with_flags_in(flag).with_remedy(
                "use KEY=VALUE, KEY!=VALUE, 'KEY in (A,B)', 'KEY notin (A,B)', KEY or '!KEY', separated by commas",
            )
        })?;
        // `env=a,env=b` is valid in Kubernetes, but is always a mistake for `env in (a,b)`.
        let equal = selector.terms().iter().filter(|term| !term.negated && term.values.len() == 1);
        for one in equal.clone() {
            if let Some(other) = equal.clone().find(|term| term.key == one.key && *term != one) {
                let (key, one, other) = (&one.key, &one.values[0], &other.values[0]);
                return Err(Error::usage(format!(
                    "{flag}: label {key} cannot be both {one:?} and {other:?}"
                ))
                .with_flags_in(flag)
                .with_remedy(format!("to match either value, use '{key} in ({one},{other})'")));
            }
        }
        Ok(Self(selector))
    }

    /// Keeps the matching clusters. It is an error if a selector matches none.
    pub fn select(&self, mut clusters: Vec<v1::Cluster>) -> Result<Vec<v1::Cluster>> {
        clusters.retain(|cluster| self.matches(|key| cluster.labels.get(key)));
        if clusters.is_empty() && !self.is_empty() {
            let message = format!("no cluster matches the selector {self}");
            return Err(Error::new(Code::NothingMatches, message)
                .with_remedy("run `strongroom cluster list` to see the labels"));
        }
        Ok(clusters)
    }
}

impl Deref for Selector {
    type Target = LabelSelector;

    fn deref(&self) -> &LabelSelector {
        &self.0
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
