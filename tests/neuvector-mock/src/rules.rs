//! The fake NeuVector controller's REST write handlers for network, response and admission rules.

use serde_json::{Value, json};

use crate::kv::{DENY, EXCEPTION, Kv, NEVER, RuleKeys, fill, items, now, text};
use crate::views::{CONTAINERS, applications};
use crate::wire::{Reply, refuse, require, require_object};

/// Builds a stored rule from its previous value, which may be null, and the request.
pub(crate) type RuleBuilder = fn(&Kv, &Value, &Value) -> Result<Value, Reply>;

fn require_group(kv: &Kv, name: &Value) -> Result<(), Reply> {
    let name = text(name);
    require(kv.get(&format!("group/{name}")).is_object(), &format!("there is no group {name}"))
}

pub(crate) fn network(kv: &Kv, old: &Value, given: &Value) -> Result<Value, Reply> {
    let shape = json!({"id": 0, "comment": "", "from": "", "to": "", "from_host": "", "to_host": "",
        "ports": "any", "applications": [], "action": "", "learned": false, "Disable": false,
        "created_at": now(), "last_modified_at": "", "cfg_type": 2, "priority": 0,
        "match_cntr": 0, "last_match_at": NEVER});
    let mut rule = fill(fill(shape, old, &[]), given, &[["disable", "Disable"]]);
    rule["last_modified_at"] = json!(now());
    if let Some(names) = given["applications"].as_array() {
        let number = |name: &Value| {
            let known = applications().find(|(_, known)| known.eq_ignore_ascii_case(text(name)));
            known.map(|(number, _)| number)
        };
        require(names.iter().all(Value::is_string), "applications go by name")?;
        rule["applications"] = names.iter().filter_map(number).collect();
    }
    require(["allow", "deny"].contains(&text(&rule["action"])), "no such action")?;
    require_group(kv, &rule["from"])?;
    require_group(kv, &rule["to"])?;
    Ok(rule)
}

pub(crate) fn response(kv: &Kv, old: &Value, given: &Value) -> Result<Value, Reply> {
    let shape = json!({"id": 0, "event": "", "comment": "", "group": "", "conditions": [],
        "actions": [], "webhooks": null, "disable": false, "cfg_type": 2});
    let mut rule = fill(fill(shape, old, &[]), given, &[]);
    require(rule["event"] != "", "a response rule needs an event")?;
    if rule["group"] != "" {
        require_group(kv, &rule["group"])?;
    }
    if items(&rule["actions"]).contains(&json!("webhook")) {
        let system = kv.get("system");
        let exists = |name: &Value| items(&system["webhooks"]).iter().any(|it| it["name"] == *name);
        require(items(&rule["webhooks"]).iter().all(exists), "there is no such webhook")?;
    }
    let empty = [json!(""), json!([]), json!(false)];
    let fields = rule.as_object_mut().expect("an object");
    fields.retain(|name, field| name == "webhooks" || !empty.contains(field));
    Ok(rule)
}

/// Resolves `after` to a position: 0 means first, an ID means after that rule, a negative ID means
/// before it, and no value means last.
fn place(heads: &[Value], after: &Value) -> Result<usize, Reply> {
    match after.as_i64() {
        None => Ok(heads.len()),
        Some(0) => Ok(0),
        Some(id) => {
            let index = heads.iter().position(|head| head["id"] == id.unsigned_abs());
            Ok(index.ok_or_else(|| refuse(404, 7, ""))? + usize::from(id > 0))
        }
    }
}

/// Moves one rule or inserts new ones. A new rule keeps its ID unless that is 0.
pub(crate) fn arrange(
    kv: &mut Kv,
    rules: RuleKeys,
    build: RuleBuilder,
    body: &Value,
) -> Result<(), Reply> {
    let (mut heads, moved, insert) = (kv.heads(rules), &body["move"], &body["insert"]);
    if moved.is_object() {
        let index = heads.iter().position(|head| head["id"] == moved["id"]);
        let head = heads.remove(index.ok_or_else(|| refuse(404, 7, ""))?);
        if moved["after"] != moved["id"] {
            heads.insert(place(&heads, &moved["after"])?, head);
            kv.set_heads(rules, heads);
        }
        return Ok(());
    }
    require(insert.is_object(), "")?;
    let (first, mut next) = (place(&heads, &insert["after"])?, kv.next_id(&[rules], 1));
    let mut new = Vec::new();
    for given in items(&insert["rules"]) {
        let mut rule = build(kv, &Value::Null, given)?;
        let id = rule["id"].as_u64().filter(|id| *id > 0).unwrap_or(next);
        require(heads.iter().chain(&new).all(|other| other["id"] != id), "Duplicate rule ID")?;
        (rule["id"], next) = (json!(id), next.max(id + 1));
        new.push(rule);
    }
    (first..).zip(&new).for_each(|(place, rule)| kv.insert(rules, Some(place), rule));
    Ok(())
}

/// Updates the fields of a rule that are present in the request.
pub(crate) fn change(
    kv: &mut Kv,
    key: &str,
    build: RuleBuilder,
    given: &Value,
) -> Result<(), Reply> {
    let old = require_object(kv.get(key))?;
    require(given["id"] == old["id"], "the ids of path and body differ")?;
    kv.set(key, &build(kv, &old, given)?);
    Ok(())
}

/// Updates an admission rule, or creates one if `new` is set. A new rule is appended, and the ID in
/// the request is ignored.
pub(crate) fn admission(kv: &mut Kv, new: bool, given: &Value) -> Result<Value, Reply> {
    require(["deny", "exception"].contains(&text(&given["rule_type"])), "no such rule type")?;
    let list = if given["rule_type"] == "deny" { DENY } else { EXCEPTION };
    let shape = json!({"id": 0, "category": "Kubernetes", "comment": "", "criteria": [],
        "disable": false, "critical": false, "cfg_type": 2, "rule_type": "", "rule_mode": "",
        "use_as_risky_role_tag": false, "containers": 1});
    let old = if new { shape } else { require_object(kv.get(&list.key(&given["id"])))? };
    let mut rule = fill(old, given, &[]);
    require(!items(&rule["criteria"]).is_empty(), "an admission rule needs criteria")?;
    let criterion =
        |given| fill(json!({"name": "", "op": "", "value": "", "value_slice": null}), given, &[]);
    rule["criteria"] = items(&rule["criteria"]).iter().map(criterion).collect();
    if let Some(kinds) = given["containers"].as_array() {
        let bit = |kind: &Value| CONTAINERS.iter().position(|known| kind == known);
        let bits = kinds.iter().filter_map(bit).fold(0, |bits, bit| bits | 1 << bit);
        rule["containers"] = json!(u8::max(bits, 1));
    }
    if new {
        rule["id"] = json!(kv.next_id(&[DENY, EXCEPTION], 1000));
        kv.insert(list, None, &rule);
    } else {
        kv.set(&list.key(&rule["id"]), &rule);
    }
    Ok(rule)
}
