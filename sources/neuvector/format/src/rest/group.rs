//! REST calls that restore user-defined groups and the settings of groups that NeuVector manages.

use serde_json::{Value, json};

use super::{
    LEARNED, OTHER_CREATOR_DOMAINS, Refusal, RestCallPlan, RestObject, USER_CREATED, flag,
    has_other_creator_domains, list, number, origin, text, with_texts,
};

/// The built-in group of all nodes.
pub(super) const NODES: &str = "nodes";

const MODES: [&str; 3] = ["policy_mode", "profile_mode", "baseline_profile"];

/// Returns the service name under which the API sets a group's modes, or `None` if the group has no
/// modes.
pub(super) fn service(group: &str) -> Option<&str> {
    if group == NODES {
        return Some(group);
    }
    group.strip_prefix("nv.").filter(|service| !service.starts_with("ip."))
}

pub(super) fn plan_group(object: &RestObject<'_>, name: &str) -> Result<RestCallPlan, Refusal> {
    let wanted = object.wanted;
    if has_other_creator_domains(object) {
        return Err(OTHER_CREATOR_DOMAINS);
    }
    if object.live.is_some_and(|live| origin(live) != origin(wanted)) {
        return Err("a group with a different origin has the same name");
    }
    if origin(wanted) == LEARNED || flag(wanted, "reserved") || name.starts_with("nv.") {
        return plan_managed_group(object, name);
    }
    let mut config = common_settings(wanted, name);
    config["criteria"] = list(wanted, "criteria").into();
    let mut way = RestCallPlan::default();
    way.put(object, "/v1/group", name, config);
    Ok(way)
}

/// Returns the settings that can be changed on any group.
fn common_settings(group: &Value, name: &str) -> Value {
    json!({
        "name": name,
        "cfg_type": USER_CREATED,
        "comment": text(group, "comment"),
        "monitor_metric": flag(group, "monitor_metric"),
        "group_sess_cur": number(group, "group_sess_cur"),
        "group_sess_rate": number(group, "group_sess_rate"),
        "group_band_width": number(group, "group_band_width"),
    })
}

fn modes(group: &Value) -> Value {
    let set: Vec<_> = MODES.into_iter().filter(|mode| !text(group, mode).is_empty()).collect();
    with_texts(json!({"not_scored": flag(group, "not_scored")}), group, &set)
}

/// Plans the calls for a group whose members NeuVector determines. A service's group can be created
/// before its workloads exist.
fn plan_managed_group(object: &RestObject<'_>, name: &str) -> Result<RestCallPlan, Refusal> {
    let wanted = object.wanted;
    let service = service(name).filter(|_| origin(wanted) == LEARNED);
    let mut way = RestCallPlan::default();
    let mut config = modes(wanted);
    let made = json!({"comment": text(wanted, "comment")});
    match object.live {
        None => {
            let service = service.filter(|service| *service != NODES);
            let service = service.ok_or("only NeuVector can create this group")?;
            let domain = text(wanted, "domain");
            config["name"] = service.strip_suffix(&format!(".{domain}")).unwrap_or(service).into();
            let config = with_texts(config, wanted, &["domain", "comment"]);
            way.send("POST", "/v1/service", json!({"config": config}));
        }
        Some(live) if list(live, "criteria") != list(wanted, "criteria") => {
            return Err("only NeuVector can set the criteria of this group");
        }
        Some(live) if modes(live) != config => {
            config["services"] = json!([service.ok_or("the modes of this group cannot be set")?]);
            way.send("PATCH", "/v1/service/config", json!({"config": config}));
        }
        Some(_) => {}
    }
    let config = common_settings(wanted, name);
    if config != common_settings(object.live.unwrap_or(&made), name) {
        way.send("PATCH", format!("/v1/group/{name}"), json!({"config": config}));
    }
    Ok(way)
}
