//! Describes the effects of a restore that its plan lines do not show: the order of rules, missing
//! dependencies and revived credentials. Performs no I/O.

use std::collections::BTreeSet;

use neuvector_format::{
    Export, ExportPair, RuleOrder, dangling_references, endpoint, revives_credential, summarize_key,
};
use proto_types::count;

use super::resources::first_names;

/// Number of rules that are shown on each side of a restored rule.
const NEIGHBORS_MAX: usize = 15;

fn rule_kind(list: &str) -> String {
    match endpoint::split(list).0 {
        "policy" => "network".to_owned(),
        "response_rule" => "response".to_owned(),
        _ => format!("admission {}", list.rsplit('/').next().unwrap_or_default()),
    }
}

/// Describes the order of a list of rules after the restore.
pub(super) fn resulting_order(RuleOrder { list, ids, .. }: &RuleOrder) -> String {
    let word = |(at, (id, is_restored)): (usize, &(u64, bool))| {
        let near = &ids[at.saturating_sub(NEIGHBORS_MAX)..ids.len().min(at + NEIGHBORS_MAX + 1)];
        match is_restored {
            true => format!("[{id}]"),
            false if near.iter().any(|(_, is_restored)| *is_restored) => id.to_string(),
            false => "...".to_owned(),
        }
    };
    let mut words: Vec<String> = ids.iter().enumerate().map(word).collect();
    words.dedup();
    format!("resulting order of {} rules, [restored]: {}", rule_kind(list), words.join(" "))
}

/// Warns about the rules that a restored rule overtakes.
pub(super) fn overtaken_rules(order: &RuleOrder, live: &Export) -> Option<String> {
    let describe = |key: &String| {
        let id = key.rsplit('/').next().unwrap_or_default();
        format!("rule {id} ({})", summarize_key(live, key, Some(1)))
    };
    let learned =
        (order.overtaken_learned > 0).then(|| count(order.overtaken_learned, "learned rule"));
    let names = Vec::from_iter(order.overtaken.iter().map(describe).chain(learned));
    (!names.is_empty()).then(|| {
        format!(
            "restored {} rules come before rules that were added, edited or moved after the \
             backup, and can override them: {}",
            rule_kind(&order.list),
            names.join(", ")
        )
    })
}

/// Describes each item that the result refers to but lacks. The exports are the backup, and the
/// live configuration before and after the restore.
pub(super) fn missing_dependencies(
    exports: [&Export; 3],
    selected: &BTreeSet<&String>,
) -> Vec<String> {
    let describe = |(target, keys): (String, Vec<String>)| {
        let (kind, name) = endpoint::split(&target);
        format!(
            "{kind} {name:?} is missing after the restore, but is used by {}; create it in the \
             NeuVector console",
            first_names(&keys)
        )
    };
    dangling_references(exports, selected).into_iter().map(describe).collect()
}

/// Warns about the users and API keys among `keys` that can log in again.
pub(super) fn revived_credentials<'k>(
    side: ExportPair<'_>,
    keys: impl Iterator<Item = &'k String>,
) -> Option<String> {
    let describe = |key: &String| match side.wanted.value(key)["role"].as_str() {
        None | Some("") => key.clone(),
        Some(role) => format!("{key} (role {role})"),
    };
    let names = Vec::from_iter(keys.filter(|key| revives_credential(side, key)).map(describe));
    (!names.is_empty()).then(|| {
        format!(
            "these users and API keys were deleted or changed after the backup, and their \
             backed-up credentials and roles will work again: {}",
            names.join(", ")
        )
    })
}
