//! YAML export and import of groups and admission rules in the fake NeuVector controller. It loses
//! data as the real controller does.

use serde_json::{Value, json};

use crate::import::ImportWork;
use crate::kv::{DENY, EXCEPTION, Kv, NETWORK, RESPONSE, fill, items, text};
use crate::wire::{HandlerResult, Reply, Request, refuse, require_object};
use crate::{export_format, rules, views, writes};

fn attachment(name: &str, document: &Value) -> HandlerResult {
    let headers = vec![
        ("content-disposition", format!("Attachment; filename={name}")),
        ("content-encoding", "gzip".to_owned()),
    ];
    let body = export_format::gzip(&serde_saphyr::to_string(document).expect("JSON is YAML"));
    Ok(Reply { status: 200, headers, body, ..Reply::default() })
}

/// Maps each object in `list` onto `shape`.
fn fill_each(list: &Value, shape: &Value) -> Value {
    items(list).iter().map(|item| fill(shape.clone(), item, &[])).collect()
}

fn selector(group: &Value) -> Value {
    let mut selector = json!({"name": group["name"], "comment": "", "original_name": ""});
    if !items(&group["criteria"]).is_empty() {
        selector["criteria"] = group["criteria"].clone();
    }
    selector
}

fn security_rule(kv: &Kv, name: &Value) -> Result<Value, Reply> {
    let of = |endpoint: &str, name: &Value| kv.get(&format!("{endpoint}/{}", text(name)));
    let group = views::group_in_full(kv, &require_object(of("group", name))?);
    let direction = |direction: &str, own: &str, other: &str| -> Value {
        let rules = items(&group["policy_rules"]).iter().filter(|rule| rule[own] == *name);
        let rules = rules.enumerate().map(|(index, rule)| {
            json!({"name": format!("{}-{direction}-{index}", text(&rule["to"])), "priority": 0,
                "action": rule["action"], "applications": rule["applications"],
                "ports": rule["ports"], "selector": selector(&of("group", &rule[other]))})
        });
        rules.collect()
    };
    let sensors =
        |endpoint| json!({"settings": [], "status": of(endpoint, name)["status"] == true});
    let mut target = fill(selector(&group), &group, &[]);
    for limit in ["grp_band_width", "grp_sess_cur", "grp_sess_rate"] {
        target[limit] = json!(0);
    }
    target["mon_metric"] = json!(false);
    let domain = items(&group["criteria"]).iter().find(|criterion| criterion["key"] == "domain");
    let namespace = domain.map_or("", |criterion| text(&criterion["value"]));
    let kind = if domain.is_some() { "NvSecurityRule" } else { "NvClusterSecurityRule" };
    Ok(json!({
        "apiVersion": "neuvector.com/v1", "kind": kind,
        "metadata": {"name": name, "namespace": namespace},
        "spec": {
            "target": {"policymode": "N/A", "selector": target},
            "ingress": direction("ingress", "to", "from"),
            "egress": direction("egress", "from", "to"),
            "dlp": sensors("dlp_group"), "waf": sensors("waf_group"),
            "process": fill_each(&of("process_profile", name)["process"],
                &json!({"name": "", "path": "", "action": "", "allow_update": false})),
            "file": fill_each(&of("file_monitor", name)["filters"],
                &json!({"filter": "", "behavior": "", "recursive": false, "app": []})),
            "response": fill_each(&group["response_rules"], &json!({"policy_name": "default",
                "event": "", "comment": "", "conditions": [], "actions": [], "webhooks": []})),
        },
    }))
}

pub(crate) fn export_groups(kv: &Kv, asked: &Value) -> HandlerResult {
    let list = items(&asked["groups"]).iter().map(|name| security_rule(kv, name));
    let list = list.collect::<Result<Value, _>>()?;
    let document = json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": list});
    attachment("cfgGroupsExport.yaml", &document)
}

pub(crate) fn export_admission(kv: &Kv, asked: &Value) -> HandlerResult {
    let stored = [kv.rules(EXCEPTION), kv.rules(DENY)].concat();
    let wanted = stored.iter().filter(|rule| items(&asked["ids"]).contains(&rule["id"]));
    let rules = wanted.map(views::admission_rule).map(|rule| {
        json!({"action": if rule["rule_type"] == "deny" { "deny" } else { "allow" },
            "comment": rule["comment"], "containers": rule["containers"],
            "conversion_id_ref": rule["id"], "criteria": rule["criteria"],
            "disabled": rule["disable"], "rule_mode": rule["rule_mode"]})
    });
    let mut spec = json!({"rules": rules.collect::<Value>()});
    if asked["export_config"] == true {
        let state = kv.get("admission_control/default/state");
        spec["config"] = json!({"client_mode": state["adm_client_mode"],
            "enable": state["enable"], "mode": state["mode"]});
    }
    let document = json!({"apiVersion": "neuvector.com/v1",
        "kind": "NvAdmissionControlSecurityRule", "metadata": {"name": "local"}, "spec": spec});
    attachment("cfgAdmissionRulesExport.yaml", &document)
}

/// Parses the body of a `group` or `admission` import.
pub(crate) fn read(kind: &str, request: &Request) -> Result<ImportWork, Reply> {
    let document = serde_saphyr::from_str(&String::from_utf8_lossy(&request.body));
    let apply = if kind == "group" { import_groups } else { import_admission };
    Ok(ImportWork::Yaml(apply, document.map_err(|_| refuse(400, 6, ""))?))
}

/// Imports groups. Their rules get new IDs and positions, and network rules lose their comments.
/// Process and file profiles are unchanged.
fn import_groups(kv: &mut Kv, document: &Value) -> Result<(), Reply> {
    for spec in items(&document["items"]).iter().map(|item| &item["spec"]) {
        let mut target = spec["target"]["selector"].clone();
        if let Some(criteria) = target.get_mut("criteria").and_then(Value::as_array_mut) {
            criteria.sort_by_key(|criterion| text(&criterion["key"]).to_owned());
        }
        let name = &target["name"];
        let exists = kv.get(&format!("group/{}", text(name))).is_object();
        writes::group(kv, exists.then_some(text(name)).as_slice(), &target)?;
        kv.delete(NETWORK, |rule| views::refers_to_group(rule, name));
        kv.delete(RESPONSE, |rule| views::refers_to_group(rule, name));
        let mut network = Vec::new();
        for (direction, own, other) in [("ingress", "to", "from"), ("egress", "from", "to")] {
            network.extend(items(&spec[direction]).iter().map(|rule| {
                json!({own: name, other: rule["selector"]["name"], "comment": "imported policy",
                    "action": rule["action"], "applications": rule["applications"],
                    "ports": rule["ports"]})
            }));
        }
        let insert = json!({"insert": {"after": 0, "rules": network}});
        rules::arrange(kv, NETWORK, rules::network, &insert)?;
        let shape = json!({"group": name, "event": "", "comment": "", "conditions": [],
            "actions": [], "webhooks": []});
        let insert = json!({"insert": {"rules": fill_each(&spec["response"], &shape)}});
        rules::arrange(kv, RESPONSE, rules::response, &insert)?;
    }
    Ok(())
}

/// Imports admission rules. All rules that are not built in are deleted first, whether or not the
/// file has them.
fn import_admission(kv: &mut Kv, document: &Value) -> Result<(), Reply> {
    for list in [DENY, EXCEPTION] {
        kv.delete(list, |rule| rule["critical"] != true);
    }
    for rule in items(&document["spec"]["rules"]) {
        let shape = json!({"rule_type": if rule["action"] == "deny" { "deny" } else { "exception" },
            "comment": "", "containers": [], "criteria": [], "disable": false, "rule_mode": ""});
        rules::admission(kv, true, &fill(shape, rule, &[["disable", "disabled"]]))?;
    }
    Ok(())
}
