//! Sample NeuVector states: a fresh installation, and a small one that is in use.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::crypto::hash;
use crate::kv::{DENY, EXCEPTION, Kv, NETWORK, NEVER, RESPONSE, fill, now, text};
use crate::store::ControllerState;
use crate::wire::Reply;
use crate::{export_format, rules, writes};

/// The password of `admin` in [`crate::InitialState::Example`].
pub const EXAMPLE_PASSWORD: &str = "Quay-Lantern-47";
/// The decrypted `bind_password` of the example's `ldap1` server.
pub const EXAMPLE_BIND_PASSWORD: &str = "quay-bind-tide-table";
/// The decrypted `password` of the example's `quay-hub` registry.
pub const EXAMPLE_REGISTRY_PASSWORD: &str = "quay-pull-mooring-line";

/// Fills each empty endpoint with the defaults of a fresh installation, and creates `admin` if it
/// is missing.
pub(crate) fn install(store: &mut ControllerState, bootstrap_password: &str) {
    let kv = &mut store.kv;
    let present: BTreeSet<_> =
        kv.0.keys().map(|key| export_format::endpoint(key).to_owned()).collect();
    kv.0.extend(
        defaults().0.into_iter().filter(|(key, _)| !present.contains(export_format::endpoint(key))),
    );
    if kv.get("user/admin").is_null() {
        let admin = json!({"fullname": "admin", "username": "admin", "role": "admin",
            "password_hash": hash(bootstrap_password), "pwd_reset_time": now(),
            "pwd_hash_history": null, "domain": "", "server": "", "email": "", "timeout": 300,
            "locale": "en", "role_domains": {}, "last_login_at": NEVER, "login_count": 0,
            "failed_login_count": 0, "block_login_since": NEVER,
            "reset_password_in_next_login": true, "use_bootstrap_password": true});
        kv.set("user/admin", &admin);
    }
}

fn defaults() -> Kv {
    let mut kv = Kv::default();
    let nowhere = json!({"port": 0, "server": ""});
    let proxy = json!({"enable": false, "url": "", "username": "", "password": ""});
    let webhook = |enable: bool| {
        json!({"enable": enable, "mode": "monitor", "default_action": "allow", "cfg_type": 2,
            "adm_client_mode": "service", "failure_policy": "ignore", "timeout_seconds": 30})
    };
    let sensor = |name: &str| json!({"name": name, "rule_list_names": {}, "cfg_type": 5});
    let pairs = json!({
        "federation/clusters_list": {},
        "federation/membership": {"fed_role": "", "local_rest_info": nowhere, "use_proxy": "",
            "master_cluster": {"id": "", "secret": "", "ca_cert": "", "rest_info": nowhere},
            "joint_cluster": {"id": "", "secret": "", "client_key": "", "client_cert": "",
                "rest_info": nowhere}},
        "pwd_profile/": {"name": "default"},
        "pwd_profile/default": {"name": "default", "min_len": 8, "min_uppercase_count": 1,
            "min_lowercase_count": 1, "min_digit_count": 1, "min_special_count": 0},
        "system": {"cluster_name": "cluster.local", "new_service_policy_mode": "Discover",
            "auth_order": [], "webhooks": [], "remote_repositories": null,
            "registry_http_proxy": proxy, "registry_https_proxy": proxy},
        "admission_control/default/state": webhook(false),
        "crd/default/state": webhook(true),
        "dlp_rule/sensor.dlpdfltnv": sensor("sensor.dlpdfltnv"),
        "waf_rule/sensor.wafdfltnv": sensor("sensor.wafdfltnv"),
        "compliance/profile/default": {"name": "default", "entries": {}, "cfg_type": 2},
        "vulnerability/profile/default": {"name": "default", "entries": [], "cfg_type": 2},
        "domain/_images": {"name": "_images", "dummy": true, "tags": [], "labels": {}},
        "domain/default": {"name": "default", "dummy": false, "tags": null, "labels": {}},
    });
    pairs.as_object().into_iter().flatten().for_each(|(key, value)| kv.set(key, value));
    for own in [
        json!({"name": "containers", "criteria": [{"key": "container", "op": "=", "value": "*"}]}),
        json!({"name": "external", "kind": "external", "learned": true, "cfg_type": 1}),
        json!({"name": "nodes", "kind": "node", "learned": true, "cfg_type": 1,
            "baseline_profile": "basic"}),
    ] {
        let mut group = fill(writes::new_group(), &own, &[]);
        group["reserved"] = json!(true);
        if group["name"] == "nodes" {
            (group["policy_mode"], group["profile_mode"]) = (json!("Discover"), json!("Discover"));
        }
        kv.set(&format!("group/{}", text(&own["name"])), &group);
        writes::add_profiles(&mut kv, &group);
    }
    kv.set_heads(DENY, Vec::new());
    let exception = json!({"id": 1, "category": "Kubernetes", "comment": "the cluster's own pods",
        "criteria": [{"name": "namespace", "op": "containsAny", "value": "kube-system"}],
        "disable": false, "critical": true, "cfg_type": 2, "rule_type": "exception",
        "rule_mode": "", "containers": 0});
    kv.insert(EXCEPTION, None, &exception);
    let response = json!({"id": 1, "event": "event", "actions": ["suppress-log"], "webhooks": null,
        "disable": true, "cfg_type": 2});
    kv.insert(RESPONSE, None, &response);
    kv
}

/// Builds the example state through the REST write handlers.
pub(crate) fn populate(store: &mut ControllerState) {
    install(store, EXAMPLE_PASSWORD);
    let used = json!({"reset_password_in_next_login": false, "use_bootstrap_password": false,
        "login_count": 1, "last_login_at": now()});
    store.kv.amend("user/admin", &used);
    store.kv.amend("system", &json!({"cluster_name": "quay-1"}));
    assert!(add_objects(store).is_ok(), "the example is valid");
}

fn add_objects(ControllerState { kv, cipher, .. }: &mut ControllerState) -> Result<(), Reply> {
    for (name, comment, key, value) in [
        ("quay-web", "the booking pages", "service", "web.quay"),
        ("quay-db", "berths and bookings", "service", "db.quay"),
        ("quay-partners", "shipping agents", "address", "203.0.113.0/24"),
    ] {
        let criteria = json!([{"key": key, "op": "=", "value": value}]);
        writes::group(kv, &[], &json!({"name": name, "comment": comment, "criteria": criteria}))?;
    }
    let process = json!({"name": "caddy", "path": "/usr/bin/caddy", "action": "allow"});
    writes::processes(kv, "quay-web", &json!({"process_change_list": [process]}))?;
    let filter = json!({"filter": "/etc/caddy/*", "recursive": true, "behavior": "monitor_change"});
    writes::files(kv, "quay-web", &json!({"add_filters": [filter]}))?;
    let insert = |rules: Value| json!({"insert": {"rules": rules}});
    let network = insert(json!([
        {"from": "quay-web", "to": "quay-db", "ports": "tcp/3306", "applications": ["MySQL"],
            "action": "allow", "comment": "pages read bookings"},
        {"from": "external", "to": "quay-web", "ports": "tcp/443", "action": "allow",
            "comment": "skippers book"},
        {"from": "quay-partners", "to": "quay-db", "action": "deny", "comment": "not directly"},
    ]));
    rules::arrange(kv, NETWORK, rules::network, &network)?;
    let response = insert(json!([{"group": "quay-web", "event": "security-event",
        "conditions": [{"type": "level", "value": "Warning"}], "actions": ["quarantine"],
        "comment": "take it off the network"}]));
    rules::arrange(kv, RESPONSE, rules::response, &response)?;
    for (kind, comment, name, op, value) in [
        ("deny", "nothing runs as root", "runAsRoot", "=", "true"),
        ("deny", "no floating tags", "image", "containsAny", "*:latest"),
        ("exception", "the dry dock", "namespace", "containsAny", "dock"),
    ] {
        let criteria = json!([{"name": name, "op": op, "value": value}]);
        let rule = json!({"rule_type": kind, "comment": comment, "criteria": criteria});
        rules::admission(kv, true, &rule)?;
    }
    let server = json!({"name": "ldap1", "ldap": {"enable": true, "hostname": "ldap.quay.example",
        "base_dn": "dc=quay,dc=example", "bind_dn": "cn=lookup,dc=quay,dc=example",
        "bind_password": EXAMPLE_BIND_PASSWORD, "username_attr": "uid"}});
    writes::server(kv, cipher, &[], &server)?;
    let registry = json!({"name": "quay-hub", "registry_type": "Docker Registry",
        "registry": "https://hub.quay.example/", "filters": ["quay/*:*"], "username": "crane",
        "password": EXAMPLE_REGISTRY_PASSWORD});
    writes::registry(kv, cipher, &[], &registry)
}
