//! Tests how Consul backups and restores treat ACL tokens and auth methods.

use std::sync::{Arc, Mutex};

use proto_types::Code;
use serde_json::json;
use tests::host::ports::Port;
use tests::servers::consul::Consul;
use tests::servers::http_helpers;
use tests::{Agent, SharedFleet, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, restore, run_with_kek, undo,
};

const OVERWRITE: [&str; 3] = ["--to-consul", "--on-conflict", "overwrite"];

/// Enrolls an agent with the documented policy. Also returns its token.
async fn enroll(consul: &Consul) -> (SharedFleet, Agent, String) {
    let token = consul.token("backup", "acl = \"write\"\nkeyring = \"read\"").await;
    let (fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"consul\"\naddress = {:?}\ntoken_file = {:?}\n",
        consul.address(),
        consul.file("token", &token)
    ))
    .await;
    (fleet, agent, token)
}

#[tests::second_tier]
async fn consul_backed_up_tokens_go_only_to_the_backed_up_cluster() {
    let test = "consul_backed_up_tokens_go_only_to_the_backed_up_cluster";
    let Some(consul) = Consul::start(test, true).await else { return };
    let (_fleet, agent, token) = enroll(&consul).await;
    let backup = back_up_complete(&agent).await;
    let guarded = Consul::start(test, true).await.expect("it started once");
    let open = Consul::start(test, false).await.expect("it started once");
    for (target, is_own) in [(&guarded, false), (&open, false), (&consul, true)] {
        let (port, client, upstream) =
            (Port::reserve(), http_helpers::client(None), target.address());
        let received = Arc::new(Mutex::new(String::new()));
        let record = received.clone();
        let _proxy = http_helpers::serve(&port, move |request| {
            let (head, body) = request.into_parts();
            let values = head.headers.values().map(|it| String::from_utf8_lossy(it.as_bytes()));
            record.lock().expect("whole").extend(values);
            let url = format!("{upstream}{}", head.uri);
            let request = client.request(head.method, url).headers(head.headers).body(body);
            async move {
                let response = request.send().await.ok()?;
                let (status, headers) = (response.status().as_u16(), response.headers().clone());
                let mut answer =
                    http_helpers::complete_response(status, response.bytes().await.ok()?);
                *answer.headers_mut() = headers;
                Some(answer)
            }
        })
        .await;
        let address = format!("http://{}", port.address());
        for more in
            [&["--dry-run"][..], &["--diff", "--into-other-consul"], &["--include", "kv/first"]]
        {
            let flags = [&OVERWRITE[..], &["--consul-address", &address], more].concat();
            let done = restore(&agent, backup, &flags).await;
            assert!(!is_own || done.exit == 0, "{done:?}");
        }
        let received = received.lock().expect("whole");
        assert_eq!(received.contains(&consul.root) || received.contains(&token), is_own);
    }
}

#[tests::second_tier]
async fn consul_full_restore_keeps_auth_methods_and_warns_of_deleted_tokens() {
    let test = "consul_full_restore_keeps_auth_methods_and_warns_of_deleted_tokens";
    let Some(consul) = Consul::start(test, true).await else { return };
    let ca = rcgen::generate_simple_self_signed([]).expect("a certificate").cert.pem();
    let jwt = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJ4In0.c2ln";
    let config = json!({"Host": "https://127.0.0.1:1", "CACert": ca, "ServiceAccountJWT": jwt});
    for name in ["east", "west"] {
        let method = json!({"Name": name, "Type": "kubernetes", "Config": config});
        consul.call("PUT", "acl/auth-method", method.to_string()).await;
        let rule = json!({"AuthMethod": name, "BindType": "service", "BindName": "web"});
        consul.call("PUT", "acl/binding-rule", rule.to_string()).await;
    }
    let leaked = consul.call("PUT", "acl/token", "{}").await["AccessorID"].take();
    let (fleet, agent, _) = enroll(&consul).await;
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &["consul-auth-methods"]).await;
    let dry_run = [&OVERWRITE[..], &["--dry-run"]].concat();
    assert_eq!(restore(&agent, backup, &dry_run).await.success().json()["totals"]["unchanged"], 1);
    let one = restore(&agent, backup, &["--to-consul", "--include", "acl/policy/backup"]).await;
    one.assert_refused("a policy", Code::Partial, &["only a full restore", "docs/consul.md"]);
    let get = run_with_kek(&agent, &["consul", "get", &agent.cluster, "acl/policy/backup"]).await;
    get.assert_refused("printing a policy", Code::NothingMatches, &["only KV keys"]);

    let methods =
        async || consul.call("GET", "acl/auth-methods", "").await.as_array().map(Vec::len);
    consul.call("DELETE", &format!("acl/token/{}", leaked.as_str().expect("an ID")), "").await;
    let warnings = restore(&agent, backup, &dry_run).await.success().json()["warnings"].to_string();
    assert!(warnings.contains("become valid again") && !warnings.contains("west"), "{warnings}");
    let report = restore(&agent, backup, &OVERWRITE).await.success().json();
    assert_eq!(methods().await, Some(2));
    // The printed undo command can name a token that the restore has deleted.
    let deleted = consul.file("deleted", "0b0e6d3e-5c1f-4a53-9d57-1f2f3a4b5c6d");
    let flags = [&OVERWRITE[1..], &["--consul-token-file", text(&deleted)]].concat();
    undo(&agent, &report, &flags).await.success();
    assert_eq!(methods().await, Some(2));
    assert_eq!(consul.call("GET", "acl/auth-method/west", "").await["Config"], config);

    // Consul's own snapshot has only one of them.
    let out = fleet.scratch("out");
    restore(&agent, backup, &["--to", text(&out)]).await.success();
    let (file, address) = (out.join("consul.snap"), consul.address());
    let from_file = ["restore", "--from", text(&file), "--consul-address", &address];
    let plan = agent.cli.json(&[&from_file[..], &dry_run].concat()).await;
    assert!(plan["warnings"].to_string().contains("auth method west"), "{plan}");
}

#[tests::second_tier]
async fn consul_secondary_datacenter_is_backed_up_and_restored() {
    let test = "consul_secondary_datacenter_is_backed_up_and_restored";
    let wan = [(); 2].map(|()| Port::reserve());
    let with_wan = |config: &mut serde_json::Value| {
        config["ports"]["serf_wan"] = wan[0].number().into();
        config["connect"] = json!({"enabled": true});
    };
    let Some(primary) = Consul::start_with(test, true, with_wan).await else { return };
    let token = primary
        .token(
            "backup",
            "acl = \"write\"\nkeyring = \"read\"\nkey_prefix \"\" { policy = \"write\" }",
        )
        .await;
    let mut secondary = primary.start_secondary(&wan).await;
    let (_fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"consul\"\naddress = {:?}\ntoken_file = {:?}\n",
        secondary.address(),
        secondary.file("token", &token)
    ))
    .await;
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
    for selection in [&["--include", "kv/first"][..], &[]] {
        secondary.call("PUT", "kv/first", "newer").await;
        let report =
            restore(&agent, backup, &[&OVERWRITE[..], selection].concat()).await.success().json();
        assert_eq!(secondary.get("first").await.0, "dGhlcmU=");
        undo(&agent, &report, &OVERWRITE[1..]).await.success();
        assert_eq!(secondary.get("first").await.0, "bmV3ZXI=");
    }

    // A primary without keys or services is not a replacement for the secondary.
    primary.call("DELETE", "kv/first", "").await;
    let (address, root) = (primary.address(), primary.file("root", &primary.root));
    let flags = ["--consul-address", address.as_str(), "--consul-token-file", text(&root)];
    let done = restore(&agent, backup, &[&OVERWRITE[..], &flags].concat()).await;
    done.assert_refused("the primary", Code::WrongCluster, &["dc1 instead of dc2"]);

    // A policy that the primary has changed is rolled back only in the secondary.
    let policies = primary.call("GET", "acl/policies", "").await;
    let policy = policies.as_array().expect("a list").iter().find(|it| it["Name"] == "backup");
    let path = format!("acl/policy/{}", policy.and_then(|it| it["ID"].as_str()).expect("an ID"));
    let mut policy = primary.call("GET", &path, "").await;
    policy["Description"] = "changed".into();
    primary.call("PUT", &path, policy.to_string()).await;
    let is_current =
        async |consul: &Consul| consul.call("GET", &path, "").await["Description"] == "changed";
    tests::wait::until_true("the policy is replicated", async || is_current(&secondary).await)
        .await;
    let done = restore(&agent, backup, &OVERWRITE).await;
    done.assert_refused("a restore", Code::NotEqual, &["acl/policy/backup", "restart the servers"]);
    secondary.restart();
    tests::wait::until_true("the policy is replicated again", async || {
        is_current(&secondary).await
    })
    .await;

    secondary.call("PUT", "kv/first", "newer").await;
    // The secondary caches the token, which only the primary can resolve.
    let token = secondary.file("root", &secondary.root);
    drop(primary);
    let flags = [&OVERWRITE[..], &["--consul-token-file", text(&token)]].concat();
    let done = restore(&agent, backup, &flags).await;
    done.assert_refused("without the primary", Code::Unavailable, &["restore the primary first"]);
}

#[tests::second_tier]
async fn consul_primary_datacenter_reports_only_the_objects_that_it_replicates() {
    let test = "consul_primary_datacenter_reports_only_the_objects_that_it_replicates";
    let wan = [(); 2].map(|()| Port::reserve());
    let with_wan = |config: &mut serde_json::Value| {
        config["ports"]["serf_wan"] = wan[0].number().into();
        config["connect"] = json!({"enabled": true});
    };
    let Some(primary) = Consul::start_with(test, true, with_wan).await else { return };
    let _secondary = primary.start_secondary(&wan).await;
    let (_fleet, agent, _) = enroll(&primary).await;
    let backup = back_up_complete(&agent).await;
    primary.call("PUT", "acl/token", json!({"Local": true}).to_string()).await;
    restore(&agent, backup, &OVERWRITE).await.success();

    primary.call("PUT", "acl/policy", json!({"Name": "newer"}).to_string()).await;
    let done = restore(&agent, backup, &OVERWRITE).await;
    done.assert_refused("a policy", Code::NotEqual, &["acl/policy/newer", "each secondary"]);
    assert!(!done.stderr.contains("restore the primary"), "{done:?}");
}

#[tests::second_tier]
async fn consul_secondary_datacenter_without_acls_reports_outdated_config_entries() {
    let test = "consul_secondary_datacenter_without_acls_reports_outdated_config_entries";
    let wan = [(); 2].map(|()| Port::reserve());
    let start = async |index: usize| {
        let federate = |config: &mut serde_json::Value| {
            config["datacenter"] = format!("dc{}", index + 1).into();
            config["primary_datacenter"] = "dc1".into();
            config["ports"]["serf_wan"] = wan[index].number().into();
            config["retry_join_wan"] = json!([wan[0].address()]);
            config["retry_interval_wan"] = "1s".into();
        };
        Consul::start_with(test, false, federate).await
    };
    let Some(primary) = start(0).await else { return };
    let Some(secondary) = start(1).await else { return };
    let (_fleet, agent) = super::safety_checks::enroll(&secondary).await;
    let backup = back_up_complete(&agent).await;
    let entry = json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"});
    primary.call("PUT", "config", entry.to_string()).await;
    tests::wait::until_true("the entry is replicated", async || {
        secondary.call("GET", "config/service-defaults", "").await[0]["Name"] == "web"
    })
    .await;
    let done = restore(&agent, backup, &OVERWRITE).await;
    let parts = ["config/service-defaults/web", "restore the primary"];
    done.assert_refused("a config entry", Code::NotEqual, &parts);
}

#[tests::second_tier]
async fn consul_snapshot_is_kept_if_the_auth_methods_cannot_be_read() {
    let test = "consul_snapshot_is_kept_if_the_auth_methods_cannot_be_read";
    let Some(consul) = Consul::start(test, false).await else { return };
    let (port, client, upstream) = (Port::reserve(), http_helpers::client(None), consul.address());
    let _proxy = http_helpers::serve(&port, move |request| {
        let (head, body) = request.into_parts();
        let is_failing = head.uri.path().contains("auth-method");
        let request = client.request(head.method, format!("{upstream}{}", head.uri)).body(body);
        async move {
            let response = request.send().await.ok()?;
            let status = if is_failing { 500 } else { response.status().as_u16() };
            let headers = response.headers().clone();
            let mut answer = http_helpers::complete_response(status, response.bytes().await.ok()?);
            *answer.headers_mut() = headers;
            Some(answer)
        }
    })
    .await;
    let table =
        format!("[[sources]]\nkind = \"consul\"\naddress = \"http://{}\"\n", port.address());
    let (_fleet, agent) = enroll_agent(&table).await;
    let (backup, status) = back_up(&agent).await;
    assert_eq!(status, "unproved cannot read the ACL data");
    assert_findings(&agent, &["consul-acls-unreadable"]).await;
    consul.call("PUT", "kv/first", "newer").await;
    let done = restore(&agent, backup, &OVERWRITE).await;
    done.assert_refused("an incomplete backup", Code::Partial, &["cannot read the ACL data"]);
    let report = done.json();
    assert!(report["warnings"].to_string().contains("live ACL auth methods"), "{report}");
    assert_eq!(consul.get("first").await.0, "dGhlcmU=");
}
