//! Converts the fake NeuVector controller's stored objects to their REST representations.

use serde_json::{Value, json};

use crate::auth::permissions;
use crate::crypto::masked;
use crate::kv::{Kv, NETWORK, RESPONSE, fill, items, seconds};

/// The container kinds that an admission rule can apply to, indexed by bit position.
pub(crate) const CONTAINERS: [&str; 3] = ["containers", "init_containers", "ephemeral_containers"];
/// Registry fields whose names differ between the REST API and the store.
pub(crate) const REGISTRY: &[[&str; 2]] = &[
    ["registry_type", "type"],
    ["rescan_after_db_update", "rescan_image"],
    ["gitlab_external_url", "gitlab_api_url"],
    ["ibm_cloud_account", "ibmcloud_account"],
    ["ibm_cloud_token_url", "ibmcloud_token_url"],
];

/// Returns the applications of network rules as `(number, name)`. The store uses numbers, and the
/// REST API uses names.
pub(crate) fn applications() -> impl Iterator<Item = (u64, &'static str)> {
    let protocols = "HTTP SSL SSH DNS DHCP NTP TFTP Echo RTSP SIP";
    let servers = "MySQL Redis ZooKeeper Cassandra MongoDB PostgreSQL Kafka Couchbase Wordpress \
        ActiveMQ CouchDB ElasticSearch Memcached RabbitMQ Radius VoltDB Consul Syslog etcd Spark \
        Apache nginx Jetty";
    let runs = [(1001, protocols), (2001, servers), (2026, "Oracle MSSQL GRPC")];
    runs.into_iter().flat_map(|(first, names)| (first..).zip(names.split(' ')))
}

/// Like [`fill`], but also converts the numeric `cfg_type` to its name.
pub(crate) fn view(shape: Value, stored: &Value, twins: &[[&str; 2]]) -> Value {
    let mut shown = fill(shape, stored, twins);
    shown["cfg_type"] = json!(match stored["cfg_type"].as_u64() {
        Some(1) => "learned",
        Some(3) => "ground",
        Some(4) => "federal",
        Some(5) => "system_defined",
        _ => "user_created",
    });
    shown
}

pub(crate) fn api_key(stored: &Value) -> Value {
    let shape = json!({"apikey_name": stored["name"], "apikey_secret": "", "description": "",
        "role": "", "role_domains": {}, "expiration_type": "", "expiration_hours": 0,
        "expiration_timestamp": 0, "created_timestamp": 0, "created_by_entity": ""});
    fill(shape, stored, &[])
}

/// Returns the assignable roles. The global list includes the empty role.
pub(crate) fn role_names(kv: &Kv, global: bool) -> Vec<&str> {
    let mut names = vec!["admin", "reader", "ciops"];
    if global && kv.fed_role() == "master" {
        names.splice(..0, ["fedAdmin", "fedReader"]);
    }
    names.extend(global.then_some(""));
    names.extend(kv.below("user_role/").map(|(name, _)| name));
    names
}

pub(crate) fn roles(kv: &Kv) -> Vec<Value> {
    let role = |name: &str| {
        let shape = json!({"name": name, "comment": "", "reserved": true,
            "permissions": permissions(kv, name)});
        fill(shape, &kv.get(&format!("user_role/{name}")), &[])
    };
    role_names(kv, true).into_iter().filter(|name| !name.is_empty()).map(role).collect()
}

pub(crate) fn server(stored: &Value) -> Value {
    let kind = ["saml", "oidc"].into_iter().find(|kind| stored[kind].is_object()).unwrap_or("ldap");
    let mut settings = masked(stored[kind].clone());
    if let Some(fields) = settings.as_object_mut() {
        fields.insert("enable".to_owned(), stored["enable"].clone());
        let directory = fields.remove("type");
        fields.extend(directory.map(|directory| ("directory".to_owned(), directory)));
        fields.retain(|_, field| !field.is_null());
    }
    json!({"server_name": stored["name"], "server_type": kind, kind: settings})
}

pub(crate) fn registry(stored: &Value) -> Value {
    let shape = json!({
        "name": "", "registry_type": "", "registry": "", "filters": [], "domains": null,
        "username": "", "password": "", "auth_token": "", "auth_with_token": false,
        "gitlab_external_url": "", "gitlab_private_token": "", "ibm_cloud_account": "",
        "ibm_cloud_token_url": "", "jfrog_aql": false, "jfrog_mode": "", "ignore_proxy": false,
        "repo_limit": 0, "tag_limit": 0, "rescan_after_db_update": false, "scan_layers": false,
        "schedule": {"schedule": stored["schedule"], "interval": stored["poll_period"]},
        "status": "idle", "started_at": "", "error_message": "", "error_detail": "", "failed": 0,
        "scanned": 0, "scanning": 0, "scheduled": 0, "cvedb_version": "", "cvedb_create_time": "",
    });
    masked(view(shape, stored, REGISTRY))
}

pub(crate) fn root_of_trust(stored: &Value) -> Value {
    view(stored.clone(), stored, &[])
}

pub(crate) fn custom_checks(kv: &Kv) -> Vec<Value> {
    let script =
        |stored| fill(json!({"name": "", "script": "", "configurable": false}), stored, &[]);
    let checks: Vec<_> = kv.below("script/").collect();
    let checks = checks.iter().map(|(group, stored)| {
        let scripts: Value = items(&stored["scripts"]).iter().map(script).collect();
        json!({"group": group, "enabled": false, "writable": false, "scripts": scripts})
    });
    checks.collect()
}

fn group(stored: &Value) -> Value {
    let shape = json!({"name": "", "comment": "", "criteria": [], "kind": "", "domain": "",
        "creater_domains": null, "learned": false, "reserved": false, "not_scored": false,
        "platform_role": "", "baseline_profile": "", "monitor_metric": false, "members": [],
        "group_band_width": 0, "group_sess_cur": 0, "group_sess_rate": 0});
    let mut shown = view(shape, stored, &[]);
    for mode in ["policy_mode", "profile_mode"].into_iter().filter(|mode| stored[mode].is_string())
    {
        shown[mode] = stored[mode].clone();
    }
    shown
}

/// Returns whether a network or response rule refers to `group`.
pub(crate) fn refers_to_group(rule: &Value, group: &Value) -> bool {
    ["from", "to", "group"].iter().any(|field| rule[field] == *group)
}

/// Returns all groups with the IDs of their rules.
pub(crate) fn groups(kv: &Kv) -> Vec<Value> {
    let lists = [("policy_rules", kv.rules(NETWORK)), ("response_rules", kv.rules(RESPONSE))];
    let groups = kv.below("group/").map(|(_, stored)| {
        let mut shown = group(&stored);
        for (field, rules) in &lists {
            let own = rules.iter().filter(|rule| refers_to_group(rule, &stored["name"]));
            shown[field] = own.map(|rule| rule["id"].clone()).collect();
        }
        shown
    });
    groups.collect()
}

/// Returns one group with its full rules.
pub(crate) fn group_in_full(kv: &Kv, stored: &Value) -> Value {
    let own =
        |rules| kv.rules(rules).into_iter().filter(|rule| refers_to_group(rule, &stored["name"]));
    let mut shown = group(stored);
    shown["policy_rules"] = own(NETWORK).map(|rule| network_rule(&rule)).collect();
    shown["response_rules"] = own(RESPONSE).map(|rule| response_rule(&rule)).collect();
    shown
}

pub(crate) fn network_rule(stored: &Value) -> Value {
    let shape = json!({"id": 0, "comment": "", "from": "", "to": "", "ports": "", "action": "",
        "disable": stored["Disable"] == true, "learned": false, "priority": 0,
        "created_timestamp": seconds(&stored["created_at"]),
        "last_modified_timestamp": seconds(&stored["last_modified_at"]),
        "match_counter": 0, "last_match_timestamp": 0});
    let mut shown = view(shape, stored, &[]);
    let name = |id: &Value| applications().find(|(known, _)| id == known).map(|(_, name)| name);
    let names: Vec<_> = items(&stored["applications"]).iter().filter_map(name).collect();
    shown["applications"] = if names.is_empty() { json!(["any"]) } else { json!(names) };
    shown
}

pub(crate) fn response_rule(stored: &Value) -> Value {
    let shape = json!({"id": 0, "event": "", "comment": "", "group": "", "conditions": [],
        "actions": [], "webhooks": [], "disable": false});
    view(shape, stored, &[])
}

pub(crate) fn admission_rule(stored: &Value) -> Value {
    let shape = json!({"id": 0, "category": "", "comment": "", "critical": false, "disable": false,
        "rule_type": "", "rule_mode": ""});
    let mut shown = view(shape, stored, &[]);
    let bits = stored["containers"].as_u64().unwrap_or(0).max(1);
    let kinds = CONTAINERS.into_iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
    shown["containers"] = kinds.map(|(_, kind)| kind).collect();
    let criterion = |stored| fill(json!({"name": "", "op": "", "value": ""}), stored, &[]);
    shown["criteria"] = items(&stored["criteria"]).iter().map(criterion).collect();
    shown
}
