//! The fake NeuVector controller's REST write handlers for named objects: groups and their
//! profiles, servers and registries.

use serde_json::{Value, json};

use crate::crypto::{FieldCipher, random};
use crate::kv::{Kv, fill, items, now, text};
use crate::views::REGISTRY;
use crate::wire::{Reply, refuse, require, require_object};

/// Returns the key and stored value of the object that a request writes. If `path` has a name, the
/// object must exist. Otherwise it must not exist, and the value is null.
pub(crate) fn target(
    kv: &Kv,
    endpoint: &str,
    path: &[&str],
    given: &Value,
) -> Result<(String, Value), Reply> {
    let name = text(&given["name"]);
    require(!name.is_empty() && path.iter().all(|named| *named == name), "the name is wrong")?;
    let key = format!("{endpoint}/{name}");
    match kv.get(&key) {
        old if !path.is_empty() => Ok((key, require_object(old)?)),
        Value::Null => Ok((key, Value::Null)),
        _ => Err(refuse(400, 13, "")),
    }
}

pub(crate) fn group(kv: &mut Kv, path: &[&str], given: &Value) -> Result<(), Reply> {
    let (key, old) = target(kv, "group", path, given)?;
    let mut group = fill(if old.is_null() { new_group() } else { old.clone() }, given, &[]);
    let criteria = items(&group["criteria"]);
    require(!criteria.is_empty(), "a group needs criteria")?;
    if criteria.iter().any(|criterion| criterion["key"] == "address") {
        group["kind"] = json!("address");
    }
    kv.set(&key, &group);
    if old.is_null() {
        add_profiles(kv, &group);
    }
    Ok(())
}

pub(crate) fn new_group() -> Value {
    json!({"name": "", "comment": "", "learned": false, "reserved": false, "criteria": [],
        "domain": "", "creater_domains": null, "kind": "container", "platform_role": "",
        "cap_intcp": false, "cfg_type": 2, "baseline_profile": ""})
}

/// Adds any missing profiles to a group. Only container groups have sensors.
pub(crate) fn add_profiles(kv: &mut Kv, group: &Value) {
    let (name, maker) = (text(&group["name"]), &group["cfg_type"]);
    let sensors = json!({"name": name, "status": true, "sensors": [], "cfg_type": maker});
    let processes = json!({"group": name, "alert_disabled": false, "hash_enabled": false,
        "mode": "", "baseline": "", "process": null, "cfg_type": maker});
    let files =
        json!({"Group": name, "Mode": "", "cfg_type": maker, "filters": null, "filters_crd": null});
    let profiles = [
        ("process_profile", processes),
        ("file_monitor", files),
        ("file_rule", json!({"Group": name, "filters": {}, "filters_crd": {}})),
        ("dlp_group", sensors.clone()),
        ("waf_group", sensors),
    ];
    for (endpoint, profile) in &profiles[..if group["kind"] == "container" { 5 } else { 3 }] {
        let key = format!("{endpoint}/{name}");
        if kv.get(&key).is_null() {
            kv.set(&key, profile);
        }
    }
}

pub(crate) fn processes(kv: &mut Kv, group: &str, given: &Value) -> Result<(), Reply> {
    let key = format!("process_profile/{group}");
    let mut profile = fill(require_object(kv.get(&key))?, given, &[]);
    let (changed, mut list) =
        (items(&given["process_change_list"]), items(&profile["process"]).to_vec());
    for gone in items(&given["process_delete_list"]).iter().chain(changed) {
        list.retain(|entry| entry["name"] != gone["name"] || entry["path"] != gone["path"]);
    }
    for entry in changed {
        let shape = json!({"name": "", "path": "", "user": "", "uid": 0, "hash": null,
            "action": "", "cfg_type": 2, "created_at": now(), "updated_at": now(), "dgroup": "",
            "uuid": hex::encode(random::<16>()), "allow_update": false, "probe_cmds": null});
        list.push(fill(shape, entry, &[]));
    }
    profile["process"] = list.into();
    kv.set(&key, &profile);
    Ok(())
}

/// Updates a group's file filters. Each is stored twice: the watched path in `file_monitor`, and
/// the allowed applications in `file_rule`.
pub(crate) fn files(kv: &mut Kv, group: &str, given: &Value) -> Result<(), Reply> {
    let keys = ["file_monitor", "file_rule"].map(|endpoint| format!("{endpoint}/{group}"));
    let (mut monitor, mut rules) =
        (require_object(kv.get(&keys[0]))?, require_object(kv.get(&keys[1]))?);
    let mut filters = items(&monitor["filters"]).to_vec();
    let mut access = rules["filters"].as_object().cloned().unwrap_or_default();
    for action in ["delete_filters", "add_filters", "update_filters"] {
        for entry in items(&given[action]) {
            let filter = text(&entry["filter"]);
            let (path, regex) = match filter.rsplit_once('/') {
                Some((dir, name)) if name.contains('*') => (pattern(dir), pattern(name)),
                _ => (pattern(filter), String::new()),
            };
            let index = format!("{path}/{regex}");
            require(action != "add_filters" || !access.contains_key(&index), "it exists")?;
            filters.retain(|old| old["filter"] != filter);
            access.remove(&index);
            if action != "delete_filters" {
                filters.push(json!({"filter": filter, "path": path, "regex": regex,
                    "recursive": entry["recursive"] == true, "customer_add": true,
                    "behavior": entry["behavior"]}));
                let rule = json!({"apps": items(&entry["applications"]), "customer_add": true,
                    "behavior": entry["behavior"], "created_at": now(), "updated_at": now()});
                access.insert(index, rule);
            }
        }
    }
    (monitor["filters"], rules["filters"]) = (filters.into(), access.into());
    kv.set(&keys[0], &monitor);
    kv.set(&keys[1], &rules);
    Ok(())
}

/// Converts a glob to a regular expression.
fn pattern(glob: &str) -> String {
    glob.replace('.', "\\.").replace('*', ".*")
}

pub(crate) fn server(
    kv: &mut Kv,
    cipher: &FieldCipher,
    path: &[&str],
    given: &Value,
) -> Result<(), Reply> {
    let (key, old) = target(kv, "server", path, given)?;
    let shape = json!({"type": "OpenLDAP", "hostname": "", "port": 389, "ssl": false,
        "base_dn": "", "group_dn": "", "bind_dn": "", "bind_password": "", "default_role": "",
        "group_member_attr": "", "username_attr": "", "groups": null, "group_mapped_roles": []});
    let ldap = fill(shape, &cipher.decrypt_fields(old["ldap"].clone()), &[]);
    let ldap = fill(ldap, &given["ldap"], &[["directory", "type"]]);
    require(ldap["hostname"] != "", "only LDAP servers with a host name can be written")?;
    let enable = given["ldap"]["enable"].as_bool().unwrap_or(old["enable"] == true);
    kv.set(
        &key,
        &json!({"name": given["name"], "enable": enable, "ldap": cipher.encrypt_fields(ldap)}),
    );
    Ok(())
}

pub(crate) fn registry(
    kv: &mut Kv,
    cipher: &FieldCipher,
    path: &[&str],
    given: &Value,
) -> Result<(), Reply> {
    let (key, old) = target(kv, "registry", path, given)?;
    let shape = json!({
        "name": "", "type": "", "registry": "", "filters": [], "parsed_filters": [], "cfg_type": 2,
        "domains": null, "creater_domains": null, "username": "", "password": "", "auth_token": "",
        "auth_with_token": false, "aws_key": null, "gcr_key": null, "gitlab_api_url": "",
        "gitlab_private_token": "", "ibmcloud_account": "", "ibmcloud_token_url": "",
        "jfrog_aql": false, "jfrog_mode": "", "ignore_proxy": false, "disable_files": false,
        "repo_limit": 200, "tag_limit": 20, "rescan_image": false, "scan_layers": false,
        "schedule": "manual", "poll_period": 0,
    });
    let mut registry = fill(shape, &cipher.decrypt_fields(old), &[]);
    // Version 2 of the API has the same fields, split into three groups.
    for part in [given, &given["auth"], &given["scan"], &given["integrations"]] {
        registry = fill(registry, part, REGISTRY);
        registry = fill(registry, &part["schedule"], &[["interval", "poll_period"]]);
    }
    require(registry["type"] != "", "a registry needs a type")?;
    let parse = |filter: &Value| {
        let (image, tag) = text(filter).split_once(':').unwrap_or((text(filter), "*"));
        let (owner, name) = image.split_once('/').unwrap_or(("", image));
        json!({"organization": owner, "repository": pattern(name), "tag": pattern(tag)})
    };
    registry["parsed_filters"] = items(&registry["filters"]).iter().map(parse).collect();
    kv.set(&key, &cipher.encrypt_fields(registry));
    Ok(())
}
