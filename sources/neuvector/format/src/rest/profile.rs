//! REST calls that restore a group's profiles: processes, monitored files, and DLP and WAF sensors.
//!
//! The API cannot create profiles. The controller creates them together with the group.

use serde_json::{Value, json};

use super::group::{NODES, service};
use super::{
    CUSTOM_RESOURCE, FEDERATED, LEARNED, Refusal, RestCallPlan, RestObject, USER_MADE, flag, list,
    origin, text, with_texts,
};

const EXTERNALLY_MANAGED: Refusal =
    "some entries are managed by a custom resource or by the federation";
const MODE: &str = "the mode follows the group's current mode";

/// Returns whether the API can add or remove an entry of a process profile.
pub(super) fn is_writable(entry: &Value) -> bool {
    !matches!(origin(entry), CUSTOM_RESOURCE | FEDERATED)
}

/// Converts a process profile entry to the API format. The API preserves no other fields.
pub(super) fn process(entry: &Value) -> Value {
    let updates = json!({"allow_update": flag(entry, "allow_update")});
    with_texts(updates, entry, &["name", "path", "action"])
}

/// Returns whether the API accepts a path. NeuVector learns some paths that it rejects from users.
fn is_path_accepted(path: &str) -> bool {
    matches!(path, "" | "*")
        || (path.starts_with('/')
            && !path.ends_with('/')
            && !path.contains(['<', '>'])
            && path.matches('*').count() <= 1)
}

pub(super) fn processes(object: &RestObject<'_>, group: &str) -> Result<RestCallPlan, Refusal> {
    let (wanted, live) = (object.wanted, object.live.unwrap_or(&Value::Null));
    let [(ours, fixed), (existing, live_fixed)] = [wanted, live].map(|profile| {
        list(profile, "process").iter().partition::<Vec<_>, _>(|entry| is_writable(entry))
    });
    if !fixed.into_iter().map(process).eq(live_fixed.into_iter().map(process)) {
        return Err(EXTERNALLY_MANAGED);
    }
    let is_alike = |a: &Value, b: &Value| a["name"] == b["name"] && a["path"] == b["path"];
    let exists = |entry: &Value| {
        existing.iter().any(|other| {
            is_alike(entry, other)
                && process(entry) == process(other)
                && (origin(entry) != USER_MADE || origin(other) == USER_MADE)
        })
    };
    let change: Vec<_> = ours.iter().copied().filter(|entry| !exists(entry)).collect();
    let delete: Vec<_> = existing
        .iter()
        .filter(|other| !ours.iter().any(|entry| is_alike(entry, other)))
        .map(|other| process(other))
        .collect();
    if !change.iter().all(|entry| is_path_accepted(text(entry, "path"))) {
        return Err("the REST API rejects the path of one of its processes");
    }

    let mut way = RestCallPlan::default();
    if change.iter().any(|entry| origin(entry) != USER_MADE) {
        way.differs.push("learned processes are restored as user-created");
    }
    if object.live.is_some() && text(wanted, "mode") != text(live, "mode") {
        way.differs.push(MODE);
    }
    let switches = ["alert_disabled", "hash_enabled"];
    // Setting a group's modes also sets the baseline, so the live value may be stale.
    let has_baseline = service(group).is_some() && !text(wanted, "baseline").is_empty();
    if change.is_empty()
        && delete.is_empty()
        && !has_baseline
        && switches.iter().all(|switch| flag(wanted, switch) == flag(live, switch))
    {
        return Ok(way);
    }
    let mut config = json!({
        "group": group,
        "process_change_list": change.into_iter().map(process).collect::<Vec<_>>(),
        "process_delete_list": delete,
    });
    for switch in switches {
        config[switch] = flag(wanted, switch).into();
    }
    if has_baseline {
        config["baseline"] = text(wanted, "baseline").into();
    }
    way.send(
        "PATCH",
        format!("/v1/process_profile/{group}"),
        json!({"process_profile_config": config}),
    );
    Ok(way)
}

/// Returns the fields of a file filter that the API preserves, except for its applications.
pub(super) fn filter(entry: &Value) -> Value {
    with_texts(json!({"recursive": flag(entry, "recursive")}), entry, &["filter", "behavior"])
}

/// Returns whether a file filter, or its `file_rule` entry, is one that NeuVector predefines for
/// learned groups.
pub(super) fn is_preset(entry: &Value) -> bool {
    !flag(entry, "customer_add")
}

/// Plans one call that deletes and re-adds all user-created filters. Their applications are stored
/// under `file_rule`, whose live value is unknown here.
pub(super) fn files(object: &RestObject<'_>, group: &str) -> Result<RestCallPlan, Refusal> {
    let (wanted, live) = (object.wanted, object.live.unwrap_or(&Value::Null));
    let fixed = |profile| list(profile, "filters_crd").iter().map(filter);
    if !fixed(wanted).eq(fixed(live)) {
        return Err(EXTERNALLY_MANAGED);
    }
    let gets_presets = object.live.is_none() && origin(wanted) == LEARNED;
    let has = |profile: &Value, entry: &Value| {
        list(profile, "filters")
            .iter()
            .any(|other| is_preset(other) && filter(other) == filter(entry))
    };
    let mut way = RestCallPlan::default();
    let mut add = Vec::new();
    for entry in list(wanted, "filters") {
        let mut config = filter(entry);
        if !is_preset(entry) {
            let index = format!("{}/{}", text(entry, "path"), text(entry, "regex"));
            let rule = object.file_rule.and_then(|rules| rules["filters"].get(&index));
            let rule = rule.ok_or("the backup is missing the file rule for one of its filters")?;
            config["applications"] = list(rule, "apps").into();
        } else if gets_presets || has(live, entry) {
            continue;
        } else if way.differs.is_empty() {
            way.differs.push("deleted predefined filters are restored as user-created");
        }
        add.push(config);
    }
    let unwanted =
        list(live, "filters").iter().filter(|other| !is_preset(other) || !has(wanted, other));
    let mut delete: Vec<_> =
        unwanted.chain(&add).map(|entry| json!({"filter": entry["filter"]})).collect();
    delete.sort_by_cached_key(Value::to_string);
    delete.dedup();

    if gets_presets {
        way.differs.push("the profile gets the predefined filters of a new group");
    }
    if object.live.is_some() && text(wanted, "Mode") != text(live, "Mode") {
        way.differs.push(MODE);
    }
    if delete.is_empty() {
        return Ok(way);
    }
    if group == NODES || group.starts_with("nv.ip.") {
        return Err("the REST API can set file filters only for container groups");
    }
    let config = json!({"delete_filters": delete, "add_filters": add});
    way.send("PATCH", format!("/v1/file_monitor/{group}"), json!({"config": config}));
    Ok(way)
}

pub(super) fn sensors(object: &RestObject<'_>, family: &str, group: &str) -> RestCallPlan {
    let (status, sensors) = (flag(object.wanted, "status"), list(object.wanted, "sensors"));
    let mut way = RestCallPlan::default();
    let is_as_new = status && sensors.is_empty();
    if object.live.is_some() || !is_as_new {
        let config = json!({"name": group, "status": status, "replace": sensors});
        way.send("PATCH", format!("/v1/{family}/group/{group}"), json!({"config": config}));
    }
    way
}
