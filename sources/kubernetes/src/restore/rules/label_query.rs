//! Converts a structured Kubernetes label selector to query syntax.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct StructuredSelector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<LabelRequirement>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct LabelRequirement {
    key: String,
    operator: LabelOperator,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Debug, Deserialize)]
enum LabelOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl StructuredSelector {
    pub(crate) fn to_query(&self) -> String {
        let labels = self.match_labels.iter().map(|(key, value)| format!("{key}={value}"));
        let expressions =
            self.match_expressions.iter().map(|LabelRequirement { key, operator, values }| {
                match operator {
                    LabelOperator::In => format!("{key} in ({})", values.join(",")),
                    LabelOperator::NotIn => format!("{key} notin ({})", values.join(",")),
                    LabelOperator::Exists => key.clone(),
                    LabelOperator::DoesNotExist => format!("!{key}"),
                }
            });
        labels.chain(expressions).collect::<Vec<_>>().join(",")
    }
}
