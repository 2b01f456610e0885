//! Cluster limits, which restrict a user to the clusters that a label selector matches.

use std::fmt;

use crate::limits::{CLUSTER_LIMIT_BYTES_MAX, CLUSTER_LIMIT_TERMS_MAX};
use crate::model::policy::{Labels, PolicySelectorTerm};

/// The lowest certificate generation of a user who enrolled under a cluster limit.
///
/// The certificate does not contain the limit. This range marks it instead, so that a state that
/// lacks the enrollment, such as an older snapshot, does not treat the user as unlimited.
pub(crate) const LIMITED_GENERATION_MIN: u32 = 1 << 30;

/// Label keys with their requirements. A cluster must meet all of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterLimit(pub Vec<(String, PolicySelectorTerm)>);

impl ClusterLimit {
    /// Returns whether a cluster with these labels is within the limit.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|(key, term)| term.matches(labels.get(key)))
    }

    /// Returns whether the selector has terms, is printable and is within the size limits.
    pub fn is_valid(&self) -> bool {
        let text = self.to_string();
        (1..=CLUSTER_LIMIT_TERMS_MAX).contains(&self.0.len())
            && self.0.iter().all(|(key, _)| !key.is_empty())
            && text.len() <= CLUSTER_LIMIT_BYTES_MAX
            && !text.chars().any(char::is_control)
    }
}

/// Formats the selector in the Kubernetes syntax. The audit log stores this text, so it must not
/// change.
impl fmt::Display for ClusterLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (key, term)) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { "," })?;
            let (bang, not) = if term.is_negated { ("!", "not") } else { ("", "") };
            let values: Vec<&str> = term.values.iter().map(String::as_str).collect();
            match values.as_slice() {
                [] => write!(f, "{bang}{key}")?,
                [value] => write!(f, "{key}{bang}={value}")?,
                values => write!(f, "{key} {not}in ({})", values.join(","))?,
            }
        }
        Ok(())
    }
}
