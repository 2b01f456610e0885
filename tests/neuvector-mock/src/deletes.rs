//! The fake NeuVector controller's REST handlers that delete objects, with their side effects.

use serde_json::Value;

use crate::kv::{DENY, EXCEPTION, Kv, NETWORK, RESPONSE, ROOT, RuleKeys, items};
use crate::wire::{Reply, refuse, require, require_object};

/// Handles a `DELETE` request. `path` follows `/v1`.
pub(crate) fn delete(kv: &mut Kv, path: &[&str]) -> Result<(), Reply> {
    match path {
        ["policy", "rule", id] => rule(kv, &[NETWORK], id),
        ["response", "rule", id] => rule(kv, &[RESPONSE], id),
        ["admission", "rule", id] => rule(kv, &[DENY, EXCEPTION], id),
        ["group", name] => group(kv, name),
        ["user", "admin"] => Err(refuse(403, 4, "")),
        ["user", name] => remove(kv, &format!("user/{name}")).map(drop),
        ["api_key", name] => remove(kv, &format!("apikey/{name}")).map(drop),
        ["scan", "registry", name] => remove(kv, &format!("registry/{name}")).map(drop),
        ["user_role", name] => role(kv, name),
        ["server", name] => server(kv, name),
        [family @ ("dlp" | "waf"), "sensor", name] => sensor(kv, family, name),
        ["scan", "sigstore", "root_of_trust", root, "verifier", name] => {
            remove(kv, &format!("sigstore_roots_of_trust/{root}/{name}")).map(drop)
        }
        ["scan", "sigstore", "root_of_trust", root] => {
            let key = format!("sigstore_roots_of_trust/{root}");
            remove(kv, &key)?;
            kv.0.retain(|other, _| !other.starts_with(&format!("{ROOT}{key}/")));
            Ok(())
        }
        _ => Err(refuse(404, 1, "")),
    }
}

fn remove(kv: &mut Kv, key: &str) -> Result<Value, Reply> {
    let old = require_object(kv.get(key))?;
    kv.0.remove(&format!("{ROOT}{key}"));
    Ok(old)
}

fn rule(kv: &mut Kv, lists: &[RuleKeys], id: &str) -> Result<(), Reply> {
    let id: u64 = id.parse().map_err(|_| refuse(400, 6, ""))?;
    let list = lists.iter().find(|list| kv.heads(**list).iter().any(|head| head["id"] == id));
    let list = *list.ok_or_else(|| refuse(404, 7, ""))?;
    let stored = kv.get(&list.key(id));
    require(stored["cfg_type"] != 3 && stored["critical"] != true, "the rule is protected")?;
    kv.delete(list, |rule| rule["id"] == id);
    Ok(())
}

/// Deletes a group with its profiles, and with every rule that names it.
fn group(kv: &mut Kv, name: &str) -> Result<(), Reply> {
    let stored = require_object(kv.get(&format!("group/{name}")))?;
    require(stored["reserved"] != true && stored["cfg_type"] != 3, "the group is protected")?;
    // There are no workloads, so a learned group in Protect mode represents one with members.
    require(
        stored["cfg_type"] != 1 || stored["policy_mode"] != "Protect",
        "the group has members",
    )?;
    kv.delete(NETWORK, |rule| rule["from"] == name || rule["to"] == name);
    kv.delete(RESPONSE, |rule| rule["group"] == name);
    for endpoint in [
        "group",
        "process_profile",
        "file_monitor",
        "file_rule",
        "dlp_group",
        "waf_group",
        "script",
    ] {
        kv.0.remove(&format!("{ROOT}{endpoint}/{name}"));
    }
    Ok(())
}

fn role(kv: &mut Kv, name: &str) -> Result<(), Reply> {
    let has = |holder: &Value, field: &str| {
        holder[field] == name || holder["role_domains"][name].is_array()
    };
    let is_held = kv.below("user/").chain(kv.below("apikey/")).any(|(_, it)| has(&it, "role"));
    let is_mapped = kv.below("server/").any(|(_, server)| {
        ["ldap", "saml", "oidc"].iter().any(|kind| {
            let mut mappings = items(&server[kind]["group_mapped_roles"]).iter();
            server[kind]["default_role"] == name || mappings.any(|it| has(it, "global_role"))
        })
    });
    require(!is_held && !is_mapped, "the role is in use")?;
    remove(kv, &format!("user_role/{name}")).map(drop)
}

/// Deletes a server with the users who logged in through it.
fn server(kv: &mut Kv, name: &str) -> Result<(), Reply> {
    if items(&kv.get("system")["auth_order"]).iter().any(|server| server == name) {
        return Err(refuse(409, 6, "the authentication order has the server"));
    }
    remove(kv, &format!("server/{name}"))?;
    let users = kv.below("user/").filter(|(_, user)| user["server"] == name);
    for key in Vec::from_iter(users.map(|(user, _)| format!("user/{user}"))) {
        remove(kv, &key)?;
    }
    Ok(())
}

/// Deletes a sensor and its rules, which the default sensor holds.
fn sensor(kv: &mut Kv, family: &str, name: &str) -> Result<(), Reply> {
    let names = remove(kv, &format!("{family}_rule/{name}"))?["rule_list_names"].take();
    let key = format!("{family}_rule/sensor.{family}dfltnv");
    let mut holder = kv.get(&key);
    if let Some(rules) = holder.get_mut("rule_list").and_then(Value::as_object_mut) {
        rules.retain(|rule, _| names[rule].is_null());
        kv.set(&key, &holder);
    }
    Ok(())
}
