//! The fake NeuVector controller's key-value store of JSON lines, including the lists that order
//! rules.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

/// The prefix of all keys. The methods of [`Kv`] take keys without it.
pub(crate) const ROOT: &str = "object/config/";
/// The value of an unset timestamp.
pub(crate) const NEVER: &str = "0001-01-01T00:00:00Z";

/// Maps full keys to their value lines.
#[derive(Default)]
pub(crate) struct Kv(pub(crate) BTreeMap<String, String>);

/// The storage keys for one kind of rule.
#[derive(Clone, Copy)]
pub(crate) struct RuleKeys {
    /// The key of a rule, without its ID.
    prefix: &'static str,
    /// The key of the ordered list of active rules.
    order: &'static str,
}

pub(crate) const NETWORK: RuleKeys =
    RuleKeys { prefix: "policy/default/rule/", order: "policy/default/ziprules" };
pub(crate) const RESPONSE: RuleKeys =
    RuleKeys { prefix: "response_rule/default/rule/", order: "response_rule/default/rules" };
pub(crate) const DENY: RuleKeys = RuleKeys {
    prefix: "admission_control/default/rule/validate/deny/",
    order: "admission_control/default/rules/validate/deny",
};
pub(crate) const EXCEPTION: RuleKeys = RuleKeys {
    prefix: "admission_control/default/rule/validate/exception/",
    order: "admission_control/default/rules/validate/exception",
};

impl RuleKeys {
    pub(crate) fn key(self, id: impl std::fmt::Display) -> String {
        format!("{}{id}", self.prefix)
    }
}

impl Kv {
    /// Returns the value of a key, or null.
    pub(crate) fn get(&self, key: &str) -> Value {
        let line = self.0.get(&format!("{ROOT}{key}"));
        line.and_then(|line| serde_json::from_str(line).ok()).unwrap_or_default()
    }

    pub(crate) fn set(&mut self, key: &str, value: &Value) {
        self.0.insert(format!("{ROOT}{key}"), value.to_string());
    }

    /// Updates some fields of a value, preserving the other bytes of its line.
    pub(crate) fn amend(&mut self, key: &str, fields: &Value) {
        let old = self.get(key);
        let Some(line) = self.0.get_mut(&format!("{ROOT}{key}")) else { return };
        for (name, new) in fields.as_object().into_iter().flatten() {
            let before = format!("\"{name}\":{}", old[name]);
            *line = line.replacen(&before, &format!("\"{name}\":{new}"), 1);
        }
    }

    /// Returns the names and values directly under `prefix`, which must end in a slash.
    pub(crate) fn below(&self, prefix: &str) -> impl Iterator<Item = (&str, Value)> + use<'_> {
        let prefix = format!("{ROOT}{prefix}");
        let pairs = self.0.range(prefix.clone()..);
        pairs
            .map_while(move |(key, line)| Some((key.strip_prefix(&prefix)?, line)))
            .filter(|(name, _)| !name.contains('/'))
            .filter_map(|(name, line)| Some((name, serde_json::from_str(line).ok()?)))
    }

    /// Returns the federation role: empty, `master` or `joint`.
    pub(crate) fn fed_role(&self) -> String {
        text(&self.get("federation/membership")["fed_role"]).to_owned()
    }

    pub(crate) fn heads(&self, rules: RuleKeys) -> Vec<Value> {
        items(&self.get(rules.order)).to_vec()
    }

    pub(crate) fn set_heads(&mut self, rules: RuleKeys, heads: Vec<Value>) {
        self.set(rules.order, &heads.into());
    }

    /// Returns the active rules in order.
    pub(crate) fn rules(&self, rules: RuleKeys) -> Vec<Value> {
        let heads = self.heads(rules).into_iter();
        heads.map(|head| self.get(&rules.key(&head["id"]))).filter(Value::is_object).collect()
    }

    /// Returns the highest user-created rule ID plus one, and at least `first`.
    pub(crate) fn next_id(&self, lists: &[RuleKeys], first: u64) -> u64 {
        let heads = lists.iter().flat_map(|rules| self.heads(*rules));
        let ids = heads.filter_map(|head| head["id"].as_u64()).filter(|id| *id < 10_000);
        ids.map(|id| id + 1).fold(first, u64::max)
    }

    /// Stores a rule and activates it at position `place`, or at the end.
    pub(crate) fn insert(&mut self, rules: RuleKeys, place: Option<usize>, rule: &Value) {
        let mut heads = self.heads(rules);
        let head = json!({"id": rule["id"], "priority": 0, "learned": false, "cfg_type": 2});
        heads.insert(place.unwrap_or(heads.len()), head);
        self.set(&rules.key(&rule["id"]), rule);
        self.set_heads(rules, heads);
    }

    pub(crate) fn delete(&mut self, rules: RuleKeys, unwanted: impl Fn(&Value) -> bool) {
        let mut heads = self.heads(rules);
        for rule in self.rules(rules).into_iter().filter(unwanted) {
            self.0.remove(&format!("{ROOT}{}", rules.key(&rule["id"])));
            heads.retain(|head| head["id"] != rule["id"]);
        }
        self.set_heads(rules, heads);
    }
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn now() -> String {
    Timestamp::now().to_string()
}

/// Converts a stored time to Unix seconds. An unset time is 0.
pub(crate) fn seconds(time: &Value) -> i64 {
    text(time).parse().map_or(0, |time: Timestamp| time.as_second().max(0))
}

/// Copies each field of `shape` from `from`, if the types match. `twins` lists the fields whose
/// names differ between the store and the REST API.
pub(crate) fn fill(mut shape: Value, from: &Value, twins: &[[&str; 2]]) -> Value {
    for (name, field) in shape.as_object_mut().into_iter().flatten() {
        let twin = twins.iter().find(|twin| twin.contains(&name.as_str()));
        let found = &from[twin.map_or(name.as_str(), |twin| twin[usize::from(twin[0] == name)])];
        if field.is_null() || std::mem::discriminant(field) == std::mem::discriminant(found) {
            *field = if found.is_null() { field.take() } else { found.clone() };
        }
    }
    shape
}
