//! The fake NeuVector controller's REST endpoints that report controller and cluster status.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::crypto::masked;
use crate::kv::{Kv, NETWORK, fill, items};
use crate::store::ControllerState;
use crate::views::view;
use crate::wire::{HandlerResult, ok, refuse};

/// The name of the controller's pod.
pub(crate) const POD: &str = "neuvector-controller-pod-0";

/// Handles `GET /v1/eula`. The response includes the bootstrap password command until the license
/// is accepted or `admin` changes the initial password.
pub(crate) fn eula(store: &ControllerState) -> HandlerResult {
    if store.eula_broken {
        return Err(refuse(500, 9, ""));
    }
    let (accepted, admin) =
        (store.kv.get("eula_oss")["accepted"] == true, store.kv.get("user/admin"));
    let new =
        admin["reset_password_in_next_login"] == true && admin["use_bootstrap_password"] == true;
    let command = "kubectl get secret --namespace neuvector neuvector-bootstrap-secret \
        -o go-template='{{ .data.bootstrapPassword|base64decode}}{{ \"\\n\" }}'";
    let command = if new && !accepted { command } else { "" };
    ok(json!({"eula": {"accepted": accepted}, "bootstrap_password_command": command}))
}

pub(crate) fn controllers(store: &ControllerState) -> Value {
    let (app, uid) = ("neuvector-controller-pod", &store.id[..32]);
    let time = format!("{:.0}", store.started);
    json!({"controllers": [{
        "id": store.id, "name": format!("k8s_{app}_{POD}_neuvector_{uid}_0"), "display_name": POD,
        "version": store.version, "leader": true, "cluster_ip": store.ip.to_string(),
        "domain": "neuvector", "host_id": "node-1:", "host_name": "node-1",
        "created_at": time, "started_at": time, "joined_at": time, "disconnected_at": "",
        "connection_state": "connected", "orch_conn_status": "connected",
        "orch_conn_last_error": "", "cpus": "", "memory_limit": 0, "read_prime_config": false,
        "labels": {"app": app, "name": "controller", "neuvector.role": "controller",
            "io.kubernetes.container.name": app, "io.kubernetes.pod.name": POD,
            "io.kubernetes.pod.namespace": "neuvector", "io.kubernetes.pod.uid": uid,
            "release": "", "vendor": "NeuVector Inc.", "version": ""},
    }]})
}

pub(crate) fn summary(store: &ControllerState) -> Value {
    let domains = store.kv.below("domain/").filter(|(_, domain)| domain["dummy"] != true).count();
    json!({"summary": {
        "component_versions": [store.version], "controllers": 1, "domains": domains,
        "policy_rules": store.kv.heads(NETWORK).len(), "kube_version": "1.34.3",
        "platform": "", "openshift_version": "", "cvedb_version": "", "cvedb_create_time": "",
        "hosts": 0, "enforcers": 0, "disconnected_enforcers": 0, "scanners": 0, "services": 0,
        "workloads": 0, "running_workloads": 0, "running_pods": 0,
    }})
}

pub(crate) fn alerts() -> Value {
    let message = "Keep a copy of the Secret neuvector-store-secret";
    let alert = json!({"id": hex::encode(Sha256::digest(message)), "message": message});
    json!({"acceptable_alerts": {"other_alerts": {"type": "Others", "data": [alert]}},
        "neuvector_upgrade_info": null})
}

pub(crate) fn federation(kv: &Kv) -> Value {
    let membership = masked(kv.get("federation/membership"));
    let shape = json!({"fed_role": "", "local_rest_info": {"port": 0, "server": ""},
        "use_proxy": "", "joint_clusters": null,
        "deploy_repo_scan_data": kv.get("federation/settings")["deploy_repo_scan_data"] == true});
    let mut member = fill(shape, &membership, &[]);
    let cluster = |stored: &Value| {
        let shape = json!({"id": "", "name": "", "secret": "", "user": "", "disabled": false,
            "status": "active", "rest_version": "", "rest_info": {}});
        fill(shape, stored, &[])
    };
    if member["fed_role"] != "" {
        let managed = kv.below("federation/clusters/").map(|(_, stored)| masked(stored));
        let own = (member["fed_role"] == "joint").then(|| membership["joint_cluster"].clone());
        member["joint_clusters"] = managed.chain(own).map(|stored| cluster(&stored)).collect();
        member["master_cluster"] = cluster(&membership["master_cluster"]);
    }
    member
}

/// Splits the single stored settings object into the groups of `/v2/system/config`.
pub(crate) fn settings(kv: &Kv) -> Value {
    let system = masked(kv.get("system"));
    let twins = [["monitor_service_mesh", "tap_proxymesh"], ["syslog_status", "syslog_enable"]];
    let part = |shape| fill(shape, &system, &twins);
    let or = |stored: &Value, default: u64| stored.as_u64().filter(|n| *n > 0).unwrap_or(default);
    let mut proxies = json!({});
    for name in ["registry_http_proxy", "registry_https_proxy"] {
        proxies[name] =
            fill(json!({"url": "", "username": "", "password": ""}), &system[name], &[]);
        proxies[format!("{name}_cfg")] = proxies[name].clone();
        proxies[format!("{name}_status")] = json!(system[name]["enable"] == true);
    }
    let scale = &system["scanner_autoscale"];
    let webhooks = items(&system["webhooks"]).iter().map(|hook| view(hook.clone(), hook, &[]));
    json!({"fed_config": null, "config": {
        "auth": part(json!({"auth_by_platform": false, "auth_order": [], "rancher_ep": ""})),
        "ibmsa": {"ibmsa_ep_connected_at": "", "ibmsa_ep_dashboard_url": "",
            "ibmsa_ep_enabled": false, "ibmsa_ep_start": 0},
        "misc": part(json!({"allow_ns_user_export_net_policy": false, "cluster_name": "",
            "controller_debug": [], "csp_type": "none", "monitor_service_mesh": false,
            "no_telemetry_report": false, "unused_group_aging": 0, "xff_enabled": false})),
        "mode_auto": {
            "mode_auto_d2m": system["mode_auto_d2m"] == true,
            "mode_auto_d2m_duration": or(&system["mode_auto_d2m_duration"], 3600),
            "mode_auto_m2p": system["mode_auto_m2p"] == true,
            "mode_auto_m2p_duration": or(&system["mode_auto_m2p_duration"], 3600)},
        "net_svc": part(json!({"detect_unmanaged_wl": false, "disable_net_policy": false,
            "net_service_policy_mode": "", "net_service_status": false,
            "strict_group_mode": false})),
        "new_svc": part(json!({"new_service_policy_mode": "", "new_service_profile_mode": "",
            "new_service_profile_baseline": ""})),
        "proxy": proxies,
        "remote_repositories": items(&system["remote_repositories"]),
        "scanner_autoscale": {"strategy": scale["strategy"],
            "disabled_by_others": scale["disabled_by_others"] == true,
            "min_pods": or(&scale["min_pods"], 1), "max_pods": or(&scale["max_pods"], 1)},
        "syslog": part(json!({"output_event_to_logs": false, "single_cve_per_syslog": false,
            "syslog_categories": [], "syslog_cve_in_layers": false, "syslog_in_json": false,
            "syslog_ip": "", "syslog_ip_proto": 0, "syslog_level": "", "syslog_port": 0,
            "syslog_server_cert": "", "syslog_status": false})),
        "tls_cfg": part(json!({"cacerts": null, "enable_tls_verification": false})),
        "webhooks": webhooks.collect::<Value>(),
    }})
}
