//! Ordering and one-line summaries of configuration keys for listings. Summaries contain no
//! secrets.

use std::collections::HashMap;

use proto_types::count;
use serde_json::Value;

use crate::export::{CRD_DEFINED, FEDERATED, LEARNED, cfg_type_of, order};
use crate::{Export, endpoint};

/// Returns all keys in export order, except that rules are in evaluation order, each with its
/// 1-based position. A rule without a position is inactive.
pub fn ordered_keys(export: &Export) -> Vec<(&str, Option<usize>)> {
    let mut places = HashMap::new();
    for list in export.pairs.keys().filter(|key| order::is_list(key)) {
        let heads = order::heads(export, list).into_iter().zip(1..);
        places.extend(heads.map(|(head, place)| ((list.clone(), head.id), place)));
    }
    let placed = |key: &str| places.get(&order::list_of(key)?).copied();
    let mut keys: Vec<(&str, Option<usize>)> =
        export.pairs.keys().map(|key| (key.as_str(), placed(key))).collect();
    keys.sort_by_cached_key(|(key, place)| {
        let list = order::list_of(key).map(|(list, _)| list);
        (endpoint::export_position(key), list.is_none(), list, place.unwrap_or(usize::MAX))
    });
    keys
}

/// Returns a one-line summary of a key. `place` is the position from [`ordered_keys`].
pub fn summarize_key(export: &Export, key: &str, place: Option<usize>) -> String {
    let value = export.value(key);
    let text = |name: &str| value[name].as_str().unwrap_or_default();
    let length = |list: &Value| list.as_array().map_or(0, Vec::len) as u64;
    let is_rule = order::list_of(key).is_some();
    let what = match endpoint::split(key).0 {
        _ if value.is_null() => "not set".to_owned(),
        _ if order::is_list(key) => format!("order of {}", count(length(&value), "rule")),
        "policy" => {
            format!("{} {} -> {} {}", text("action"), text("from"), text("to"), text("ports"))
        }
        "admission_control" if is_rule => {
            let criteria = value["criteria"].as_array().into_iter().flatten();
            let names: Vec<&str> = criteria.filter_map(|one| one["name"].as_str()).collect();
            format!("{} by {}", text("rule_type"), names.join(", "))
        }
        "admission_control" if value["enable"] == true => format!("on, {}", text("mode")),
        "admission_control" => "off".to_owned(),
        "response_rule" => format!("on {} {}", text("event"), text("group")),
        "group" => format!("{} {}", text("kind"), text("policy_mode")),
        "process_profile" => count(length(&value["process"]), "rule"),
        "file_monitor" => count(length(&value["filters"]), "filter"),
        "dlp_group" | "waf_group" => count(length(&value["sensors"]), "sensor"),
        "user" | "apikey" => text("role").to_owned(),
        "registry" => text("type").to_owned(),
        "server" => {
            let kind = ["ldap", "saml", "oidc"].into_iter().find(|kind| value[kind].is_object());
            kind.unwrap_or_default().to_uppercase()
        }
        "system" => text("cluster_name").to_owned(),
        _ => String::new(),
    };
    let is_off = value["Disable"] == true || is_rule && value["disable"] == true;
    let marks = [
        (is_off || key.starts_with("server/") && value["enable"] == false, "disabled"),
        (is_rule && place.is_none(), "inactive"),
        (cfg_type_of(&value) == LEARNED && value["reserved"] != true, "learned"),
        (cfg_type_of(&value) == CRD_DEFINED, "managed by a custom resource"),
        (cfg_type_of(&value) == FEDERATED, "federated"),
    ];
    let marks = marks.into_iter().filter(|(is, _)| *is).map(|(_, mark)| mark);
    let parts = [what.trim()].into_iter().chain(marks).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(", ")
}
