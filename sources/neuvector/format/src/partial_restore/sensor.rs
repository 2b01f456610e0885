//! Restores DLP and WAF sensors. A sensor lists only rule names, and one additional sensor holds
//! the rules of all others.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{Export, endpoint};

/// Returns the key that holds a sensor's rules, or `None` if `key` is not a sensor.
pub(crate) fn holder_of(key: &str) -> Option<&'static str> {
    match endpoint::split(key).0 {
        "dlp_rule" => Some("dlp_rule/sensor.dlpdfltnv"),
        "waf_rule" => Some("waf_rule/sensor.wafdfltnv"),
        _ => None,
    }
}

/// Copies a sensor's backed-up rules into `holder`, and returns whether it changed. Existing rules
/// keep their current IDs, and a rule whose ID was reused gets the next free one.
pub(crate) fn put_rules(holder: &mut Value, backup: &Export, sensor: &str) -> bool {
    let before = backup.value(holder_of(sensor).unwrap_or_default());
    let (names, mut is_changed) = (backup.value(sensor)["rule_list_names"].take(), false);
    for name in names.as_object().into_iter().flat_map(|names| names.keys()) {
        let mut rule = before["rule_list"][name].clone();
        if !rule.is_object() || !holder.is_object() {
            continue;
        }
        if !holder["rule_list"].is_object() {
            holder["rule_list"] = Value::Object(serde_json::Map::new());
        }
        let Some(rules) = holder["rule_list"].as_object_mut() else { continue };
        let ids: BTreeSet<u64> = rules.values().filter_map(|rule| rule["id"].as_u64()).collect();
        let mut from = rule["id"].as_u64().unwrap_or(0)..u64::MAX;
        let free = || from.find(|id| !ids.contains(id));
        rule["id"] = rules.get(name).and_then(|now| now["id"].as_u64()).or_else(free).into();
        is_changed |= rules.insert(name.clone(), rule.clone()) != Some(rule);
    }
    is_changed
}
