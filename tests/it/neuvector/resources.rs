//! Tests how NeuVector restores treat custom resources, counters and the two copies of the store
//! Secret, against a real API server.

use std::time::Duration;

use neuvector_mock::{Fault, InitialState};
use proto_types::Code;
use serde_json::{Value, json};
use tests::servers::neuvector::{NeuVector, RULES, STORE_SECRET, rule};
use tests::wait::{until_true, until_with_timeout};
use tests::{Agent, text, until};

use crate::kubernetes::backup::{self as kubernetes, items};
use crate::neuvector::backup::{
    change, enroll_selecting, enroll_with, find_finding, restore_to_neuvector, start_neuvector,
    state,
};
use crate::vault::backup::{back_up_complete, outcome, restore, run_with_kek, undo};

const GROUP: &str = "group/nv.pay";
const RULE: &str = "policy/default/rule/110001";
const RECORD: &str = "crd/NvSecurityRule/NvClusterSecurityRule-default-pay";
const STATISTICS: &str = "admission_control/default/statistics";
const OVERWRITE: [&str; 2] = ["--on-conflict", "overwrite"];

async fn port_of(neuvector: &NeuVector, name: &str) -> Value {
    neuvector.server.get(&format!("{RULES}/{name}")).await["spec"]["ingress"][0]["ports"].clone()
}

fn resource_mode(mode: &str) -> Fault {
    Fault::ResourceMode { group: "nv.pay".to_owned(), mode: mode.to_owned() }
}

/// Creates a resource that puts a group into Protect mode. NeuVector's record of it is outdated.
async fn add_resource(neuvector: &NeuVector) {
    neuvector.server.create(RULES, &rule("pay", 8443)).await;
    for (key, value) in [
        (GROUP, json!({"name": "nv.pay", "cfg_type": 3, "policy_mode": "Protect"})),
        (RULE, json!({"id": 110_001, "cfg_type": 3, "ports": "tcp/8443"})),
        (RECORD, json!({"profile_name": "nv.pay", "policy_mode": "Discover"})),
    ] {
        change(neuvector, key, |new| *new = value).await;
    }
}

/// Builds a custom resource with a response rule that uses the webhook `pager`.
fn paging_rule(name: &str) -> Value {
    let mut resource = rule(name, 22);
    resource["spec"]["response"] = json!([{"actions": ["webhook"], "webhooks": ["pager"]}]);
    resource
}

/// Returns the sequence number and the status of the newest backup.
async fn newest(agent: &Agent) -> (u64, String) {
    let number = kubernetes::newest(agent).await;
    let shown = agent.cli.json(&["backup", "show", &format!("{}@{number}", agent.cluster)]).await;
    let status = shown["proofs"].as_array().and_then(|all| all.last()).expect("a status");
    (number, status["state"].as_str().unwrap_or_default().to_owned())
}

#[tests::second_tier]
async fn neuvector_restores_custom_resources_and_fails_on_weaker_modes() {
    let test = "neuvector_restores_custom_resources_and_fails_on_weaker_modes";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    add_resource(&neuvector).await;
    change(&neuvector, STATISTICS, |all| *all = json!({"k8s_denied_requests": 1})).await;
    let (_fleet, agent) = enroll_with(&neuvector, "").await;
    let backup = back_up_complete(&agent).await;
    let full = async |more: &[&str]| restore_to_neuvector(&neuvector, &agent, backup, more).await;

    // A counter is no conflict, and causes no import.
    change(&neuvector, STATISTICS, |all| all["k8s_denied_requests"] = 9.into()).await;
    full(&[]).await.success();
    assert!(neuvector.controller().await.imports().is_empty());

    neuvector.server.apply(&format!("{RULES}/pay"), &rule("pay", 1)).await;
    change(&neuvector, RULE, |rule| rule["ports"] = "tcp/1".into()).await;
    let mode = |system: &mut Value| system["new_service_policy_mode"] = "Protect".into();
    change(&neuvector, "system", mode).await;
    back_up_complete(&agent).await;
    for (name, expected) in [("rules/110001", "tcp/8443"), ("system", "Protect")] {
        let history = ["history", name, "--cluster", &agent.cluster];
        let history = run_with_kek(&agent, &history).await.success().stdout;
        assert!(history.contains(expected), "{history}");
    }
    let diff = full(&["--diff"]).await.stdout;
    assert!(diff.contains("NvClusterSecurityRule/pay") && diff.contains(RULE), "{diff}");
    assert_eq!(full(&[]).await.error().0, Code::Conflict.as_str());

    // The outdated record weakens the group after the import, and a reload corrects that.
    neuvector.controller().await.fault(resource_mode("Protect"));
    let report = full(&OVERWRITE).await.success().json();
    assert_eq!(outcome(&report, "neuvector.com/NvClusterSecurityRule/pay"), "overwritten");
    assert_eq!(port_of(&neuvector, "pay").await, "tcp/8443");
    let now = state(&neuvector).await;
    assert_eq!([&now[GROUP]["policy_mode"], &now[RULE]["ports"]], ["Protect", "tcp/8443"]);
    assert_eq!(neuvector.controller().await.imports().len(), 2);

    // An undo names the resources that it leaves, even if the restore changed nothing else.
    neuvector.server.apply(&format!("{RULES}/pay"), &rule("pay", 2)).await;
    let report = full(&OVERWRITE).await.success().json();
    let kept = undo(&agent, &report, &OVERWRITE).await;
    assert_eq!(kept.error().0, Code::Partial.as_str(), "{kept:?}");
    let plan = undo(&agent, &report, &["--dry-run"]).await.stdout;
    let command = plan.split('`').find_map(|it| it.strip_prefix("strongroom ")).expect("a command");
    let admin = neuvector.admin();
    let local = ["--kubeconfig", text(&admin), "--safety-dir", text(agent.directory())];
    run_with_kek(&agent, &Vec::from_iter(command.split(' ').chain(local))).await.success();
    assert_eq!(port_of(&neuvector, "pay").await, "tcp/2");
    neuvector.server.apply(&format!("{RULES}/pay"), &rule("pay", 8443)).await;

    // The plan lists the settings of a newer group only if an import will remove them.
    let (newer, sensors) = ("group/nv.shop", "waf_group/nv.shop");
    change(&neuvector, newer, |new| *new = json!({"cfg_type": 1, "policy_mode": "Protect"})).await;
    let attached =
        json!({"cfg_type": 1, "status": true, "sensors": [{"name": "sensor.log4shell"}]});
    change(&neuvector, sensors, |new| *new = attached).await;
    let preview = [&OVERWRITE[..], &["--diff"]].concat();
    assert!(!full(&preview).await.stdout.contains(sensors));
    change(&neuvector, "system", mode).await;
    let diff = full(&preview).await.stdout;
    assert!(diff.contains(sensors), "{diff}");

    // A newer resource that weakens a group is found in the plan, and causes no import.
    let protected = back_up_complete(&agent).await;
    let weaken = |group: &mut Value| *group = json!({"cfg_type": 3, "policy_mode": "Discover"});
    change(&neuvector, newer, weaken).await;
    let dry_run = [&OVERWRITE[..], &["--dry-run"]].concat();
    let plan = restore_to_neuvector(&neuvector, &agent, protected, &dry_run).await.json();
    assert!(plan["warnings"].to_string().contains(newer), "{plan}");
    let failed = restore_to_neuvector(&neuvector, &agent, protected, &OVERWRITE).await;
    assert_eq!(failed.error().0, Code::NotEqual.as_str(), "{}", failed.stdout);
    assert_eq!(neuvector.controller().await.imports().len(), 2);

    // A mode that stays weaker is a failure.
    neuvector.controller().await.fault(resource_mode("Monitor"));
    change(&neuvector, GROUP, |group| group["policy_mode"] = "Monitor".into()).await;
    let failed = full(&OVERWRITE).await;
    assert_eq!(failed.error().0, Code::NotEqual.as_str(), "{}", failed.stdout);
}

#[tests::second_tier]
async fn neuvector_auto_restore_with_a_weaker_mode_is_critical() {
    let test = "neuvector_auto_restore_with_a_weaker_mode_is_critical";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    add_resource(&neuvector).await;
    let (_fleet, agent) = enroll_with(&neuvector, "auto_restore = \"on_empty\"\n").await;
    back_up_complete(&agent).await;
    until("the guard is running", async || find_finding(&agent, "controller-not-spread").await)
        .await;
    // A resource that is deleted from healthy controllers just before the loss stays deleted.
    let retired = format!("{RULES}/retired");
    neuvector.server.create(RULES, &rule("retired", 23)).await;
    let has_retired =
        async || items(&agent).await.iter().any(|(path, _)| path.ends_with("/retired"));
    until_true("a backup has the resource", async || has_retired().await).await;
    back_up_complete(&agent).await;
    neuvector.server.delete(&retired).await;
    until_true("a backup has the deletion", async || !has_retired().await).await;
    back_up_complete(&agent).await;
    neuvector.configure_next_start(|next| next.faults = vec![resource_mode("Discover")]);
    neuvector.kill().await;
    let finding = until_with_timeout(Duration::from_secs(180), "it is restored", async || {
        find_finding(&agent, "controller-restored").await
    })
    .await;
    assert_eq!(finding["severity"], "critical", "{finding}");
    assert!(!neuvector.server.has(&retired).await, "{finding}");
}

#[tests::second_tier]
async fn neuvector_restores_neither_add_nor_lose_custom_resources() {
    let test = "neuvector_restores_neither_add_nor_lose_custom_resources";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let (server, admin) = (&neuvector.server, neuvector.admin());
    let (edge, late) = (format!("{RULES}/edge"), format!("{RULES}/late"));
    server.create(RULES, &rule("edge", 80)).await;
    let (_fleet, agent) = enroll_with(&neuvector, "").await;
    let run = async |backup: u64, more: &[&str]| {
        restore_to_neuvector(&neuvector, &agent, backup, more).await
    };
    let lacks =
        async |name: &str| !items(&agent).await.iter().any(|(path, _)| path.ends_with(name));
    let backup = back_up_complete(&agent).await;
    server.apply(&edge, &rule("edge", 443)).await;
    server.create(RULES, &rule("late", 22)).await;
    back_up_complete(&agent).await;
    server.delete(RULES).await;
    until_true("a backup has the loss", async || lacks("/edge").await && lacks("/late").await)
        .await;

    // Later resources are only named, with a command that applies them.
    let warnings = run(backup, &[]).await.success().json()["warnings"].to_string();
    assert_eq!(port_of(&neuvector, "edge").await, "tcp/80");
    assert!(!server.has(&late).await && warnings.contains("Rule/late"), "{warnings}");
    let command = warnings.split('`').find_map(|it| it.strip_prefix("strongroom "));
    let words = command.expect("a command").split(' ').map(|word| word.trim_matches('\''));
    let local = ["--kubeconfig", text(&admin), "--safety-dir", text(agent.directory())];
    let mut words = Vec::from_iter(words.chain(local));
    let diff = run_with_kek(&agent, &words).await.stdout;
    assert!(!server.has(&late).await && diff.contains("Rule/late"), "{diff}");
    words.retain(|word| *word != "--diff");
    run_with_kek(&agent, &words).await.success();
    assert_eq!(port_of(&neuvector, "edge").await, "tcp/443");
    assert_eq!(port_of(&neuvector, "late").await, "tcp/22");

    // NeuVector would delete a resource whose webhook the restore removes.
    let record = "crd/NvSecurityRule/NvClusterSecurityRule-default-late";
    let response =
        json!({"id": 110_001, "cfg_type": 3, "actions": ["webhook"], "webhooks": ["pager"]});
    let ids = json!({"response_rule": {"policy_name": "default", "ids": [110_001]}});
    change(&neuvector, "system", |system| system["webhooks"] = json!([{"name": "pager"}])).await;
    change(&neuvector, "response_rule/default/rule/110001", |new| *new = response).await;
    change(&neuvector, record, |new| *new = ids).await;
    server.apply(&late, &paging_rule("late")).await;
    for selection in [&[][..], &["--include", "system"]] {
        let refused = run(backup, &[selection, &OVERWRITE].concat()).await;
        refused.assert_refused("a newer webhook", Code::Conflict, &["late (webhook pager)"]);
    }
    run(backup, &["--exclude", "system", "--on-conflict", "overwrite"]).await.success();
    assert_eq!(state(&neuvector).await["system"]["webhooks"][0]["name"], "pager");

    // NeuVector keeps the response rule of a resource that no longer has it.
    let dry_run = [&OVERWRITE[..], &["--dry-run"]].concat();
    server.delete(&late).await;
    run(backup, &dry_run).await.success();
    server.create(RULES, &rule("late", 22)).await;
    run(backup, &dry_run).await.success();
    until_true("a backup has the resource", async || !lacks("/late").await).await;

    // A restore fails if NeuVector ends up without a resource that is in the export.
    let with_webhook = back_up_complete(&agent).await;
    change(&neuvector, record, |old| *old = Value::Null).await;
    let failed = run(with_webhook, &["--on-conflict", "skip"]).await;
    assert_eq!(failed.error().0, Code::NotEqual.as_str(), "{}", failed.stdout);

    // Controllers that restart empty lose the agent's API key, and delete that resource.
    change(&neuvector, "apikey/reader", |old| *old = Value::Null).await;
    server.delete(&late).await;
    until_true("a backup has the deletion", async || lacks("/late").await).await;
    assert_ne!(newest(&agent).await.1, "proved");
}

#[tests::second_tier]
async fn neuvector_restore_expects_no_resource_that_was_deleted_before_the_backup() {
    let test = "neuvector_restore_expects_no_resource_that_was_deleted_before_the_backup";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    add_resource(&neuvector).await;
    let (_fleet, agent) = enroll_with(&neuvector, "").await;
    neuvector.server.delete(&format!("{RULES}/pay")).await;
    until_true("a backup has the deletion", async || {
        !items(&agent).await.iter().any(|(path, _)| path.ends_with("Rule/pay"))
    })
    .await;
    // NeuVector removes the resource's policy only after the export.
    let backup = back_up_complete(&agent).await;
    for key in [GROUP, RULE, RECORD] {
        change(&neuvector, key, |old| *old = Value::Null).await;
    }
    let skip = ["--on-conflict", "skip"];
    let report = restore_to_neuvector(&neuvector, &agent, backup, &skip).await.success().stdout;
    assert!(report.contains("deleted before the backup"), "{report}");
}

#[tests::second_tier]
async fn neuvector_restore_fails_if_an_excluded_resource_is_lost() {
    let test = "neuvector_restore_fails_if_an_excluded_resource_is_lost";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    add_resource(&neuvector).await;
    let (_fleet, agent) =
        enroll_selecting(&neuvector, "exclude = [\"neuvector.com/*/pay\"]\n", "").await;
    let backup = back_up_complete(&agent).await;
    assert!(!items(&agent).await.iter().any(|(path, _)| path.ends_with("Rule/pay")));
    neuvector.server.delete(&format!("{RULES}/pay")).await;
    for key in [GROUP, RULE, RECORD] {
        change(&neuvector, key, |old| *old = Value::Null).await;
    }
    let failed = restore_to_neuvector(&neuvector, &agent, backup, &["--on-conflict", "skip"]).await;
    failed.assert_refused(test, Code::NotEqual, &[]);
}

#[tests::second_tier]
async fn neuvector_restore_reports_resources_whose_webhook_the_export_lacks() {
    let test = "neuvector_restore_reports_resources_whose_webhook_the_export_lacks";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let run =
        async |backup: u64| restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE).await;
    let has_it = async || items(&agent).await.iter().any(|(path, _)| path.ends_with("Rule/late"));
    let earlier = back_up_complete(&agent).await;
    neuvector.server.create(RULES, &paging_rule("late")).await;
    until_true("a backup has the resource", async || has_it().await).await;
    let backup = back_up_complete(&agent).await;

    // Editing the resource would not help, because the restore covers it.
    change(&neuvector, "system", |system| system["webhooks"] = json!([{"name": "pager"}])).await;
    let expected = ["late (webhook pager)", "restore a backup whose export has"];
    run(backup).await.assert_refused("the resource exists", Code::Conflict, &expected);

    neuvector.server.delete(&format!("{RULES}/late")).await;
    until_true("a backup has the deletion", async || !has_it().await).await;
    let warnings = run(earlier).await.success().json()["warnings"].to_string();
    assert!(warnings.contains("late (webhook pager)"), "{warnings}");
    let failed = run(backup).await;
    assert_eq!(failed.error().0, Code::NotEqual.as_str(), "{failed:?}");
    assert!(format!("{failed:?}").contains("webhook pager is not defined"), "{failed:?}");
}

#[tests::second_tier]
async fn neuvector_restore_fails_if_a_resource_is_lost_during_the_import() {
    let test = "neuvector_restore_fails_if_a_resource_is_lost_during_the_import";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let backup = back_up_complete(&agent).await;
    let imports = async || neuvector.controller().await.imports().len();
    for selection in [&[][..], &["--include", "system"]] {
        neuvector.server.create(RULES, &rule("late", 22)).await;
        let mode = |system: &mut Value| system["new_service_policy_mode"] = "Protect".into();
        change(&neuvector, "system", mode).await;
        neuvector.controller().await.fault(Fault::NoResponse { polls: 20 });
        let (before, arguments) = (imports().await, [selection, &OVERWRITE].concat());
        let lose = async {
            until_true("the import has started", async || imports().await > before).await;
            neuvector.server.delete(&format!("{RULES}/late")).await;
        };
        let (failed, ()) =
            tokio::join!(restore_to_neuvector(&neuvector, &agent, backup, &arguments), lose);
        assert_eq!(failed.error().0, Code::NotEqual.as_str(), "{failed:?}");
        assert!(format!("{failed:?}").contains("missing after the restore"), "{failed:?}");
    }
}

#[tests::second_tier]
async fn neuvector_store_secret_always_matches_the_configuration() {
    let test = "neuvector_store_secret_always_matches_the_configuration";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let (good, admin) = (neuvector.keys().await, neuvector.admin());
    let await_backup = async |after: u64| {
        until("the change triggers a backup", async || {
            Some(newest(&agent).await).filter(|(number, _)| *number > after)
        })
        .await
    };
    let complete = back_up_complete(&agent).await;
    neuvector.put_keys(&[(1, vec![9; 32])].into_iter().collect()).await;
    let (replaced, status) = await_backup(complete).await;
    assert_eq!(status, "failed");
    neuvector.server.delete(STORE_SECRET).await;
    let (deleted, status) = await_backup(replaced).await;
    assert_ne!(status, "proved");

    // The Kubernetes source has the wrong Secret in one backup, and none in the other.
    neuvector.scale(0).await;
    let secret = "core/Secret/neuvector/neuvector-store-secret";
    let arguments = ["--to-kubernetes", "--kubeconfig", text(&admin), "--include", secret];
    for backup in [replaced, deleted] {
        restore(&agent, backup, &arguments).await.success();
        assert_eq!(neuvector.keys().await, good, "{backup}");
        neuvector.server.delete(STORE_SECRET).await;
    }
}
