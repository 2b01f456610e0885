//! Tests `restore --from` with the files that NeuVector writes itself, without a fleet.

use std::path::{Path, PathBuf};

use neuvector_mock::{EXAMPLE_PASSWORD, InitialState};
use proto_types::Code;
use serde_json::Value;
use tests::cli::CliOutput;
use tests::servers::neuvector::{NeuVector, STORE_SECRET};
use tests::{Cli, text};

use crate::neuvector::backup::{change, state};
use crate::neuvector::restore::{ORDER, OVERWRITE, ids};

async fn restore(neuvector: &NeuVector, file: &Path, parts: &[&[&str]]) -> CliOutput {
    let (admin, safety) = (neuvector.admin(), neuvector.directory().join("safety"));
    let target = ["--to-neuvector", "--kubeconfig", text(&admin), "--safety-dir", text(&safety)];
    let words = [&["restore", "--from", text(file)][..], &target, &parts.concat()].concat();
    Cli::without_user().run(&words).await
}

#[tests::second_tier]
async fn neuvector_volume_is_restored_with_the_usual_checks_and_undo() {
    let test = "neuvector_volume_is_restored_with_the_usual_checks_and_undo";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let [files, secret, password] =
        ["volume", "secret.json", "password"].map(|name| neuvector.directory().join(name));
    neuvector.controller().await.write_volume(&files);
    std::fs::write(&secret, neuvector.server.get(STORE_SECRET).await.to_string()).expect("a file");
    std::fs::write(&password, EXAMPLE_PASSWORD).expect("a file");
    change(&neuvector, "server/ldap1", |server| *server = Value::Null).await;

    let login = ["--neuvector-password-file", text(&password)];
    let done = restore(&neuvector, &files, &[&login]).await;
    done.assert_refused("no Secret", Code::KeyMissing, &["--neuvector-secret"]);
    let access = [&login[..], &["--neuvector-secret", text(&secret)]].concat();
    restore(&neuvector, &files, &[&access, &["--include", "server/ldap1"]]).await.success();
    assert!(state(&neuvector).await.contains_key("server/ldap1"));

    change(&neuvector, "group/quay-web", |group| *group = Value::Null).await;
    change(&neuvector, "server/ldap1", |server| {
        server["enable"] = (server["enable"] != true).into()
    })
    .await;
    restore(&neuvector, &files, &[&access]).await.assert_refused("live data", Code::Conflict, &[]);
    restore(&neuvector, &files, &[&access, &["--on-conflict", "overwrite"]]).await.success();
    assert!(state(&neuvector).await.contains_key("group/quay-web"));
    let undo = [&["undo", "--yes", "--on-conflict", "overwrite"][..], &login].concat();
    Cli::without_user().run(&undo).await.success();
    assert!(!state(&neuvector).await.contains_key("group/quay-web"));
}

#[tests::second_tier]
async fn neuvector_exports_of_a_real_controller_are_restored_into_empty_controllers() {
    let test = "neuvector_exports_of_a_real_controller_are_restored_into_empty_controllers";
    let data = tests::skip::data("neuvector").inspect_err(|reason| tests::skip::skip(test, reason));
    let Ok(data) = data else { return };
    let Some(neuvector) = NeuVector::install(test, InitialState::Empty).await else { return };
    let (file, password) =
        (data.join("small/full.conf.gz"), neuvector.directory().join("password"));
    std::fs::write(&password, "Quiet-Harbour-26").expect("a file");
    let [secret, other] = ["small", "wrapped"].map(|set| data.join(set).join("store-secret.json"));
    let (login, named) =
        (["--neuvector-password-file", text(&password)], ["--into-cluster", "test"]);
    let done =
        restore(&neuvector, &file, &[&login, &named, &["--neuvector-secret", text(&other)]]).await;
    done.assert_refused("another Secret", Code::WrongKey, &["--neuvector-secret"]);
    let access = [&login[..], &["--neuvector-secret", text(&secret)]].concat();
    let done = restore(&neuvector, &file, &[&access]).await;
    done.assert_refused("an unknown cluster", Code::WrongCluster, &["--into-cluster test"]);

    let report = restore(&neuvector, &file, &[&access, &named]).await.success().json();
    assert!(report["report"]["compared"].as_u64() > Some(20), "{report}");
    assert!(neuvector.admission_survives_restart().await);
    // The Secret now identifies the cluster. The API's form of the export has the same content.
    let plan =
        restore(&neuvector, &data.join("small/full.multipart"), &[&access, &["--diff"]]).await;
    let totals = plan.success().json()["totals"].take();
    assert_eq!([&totals["create"], &totals["conflict"]], [0, 0], "{totals}");
}

/// Installs NeuVector with the live state of a case in the real data, and returns its directory.
async fn install_case(test: &str, case: &str) -> Option<(NeuVector, PathBuf)> {
    let data = tests::skip::data("neuvector-restores");
    let data = data.inspect_err(|reason| tests::skip::skip(test, reason)).ok()?.join(case);
    let read = |name: &str| std::fs::read(data.join(name)).expect("a file");
    let neuvector = NeuVector::install(test, InitialState::Export(read("live.conf.gz"))).await?;
    let secret = serde_json::from_slice(&read("store-secret.json")).expect("JSON");
    neuvector.server.request("PUT", STORE_SECRET, Some(&secret)).await.expect("it is a Secret");
    neuvector.put_keys(&neuvector.keys().await).await;
    Some((neuvector, data))
}

#[tests::second_tier]
async fn neuvector_real_rules_return_below_a_newer_deny_rule() {
    let test = "neuvector_real_rules_return_below_a_newer_deny_rule";
    let Some((neuvector, data)) = install_case(test, "rule-order").await else { return };
    let (key, secret) = (neuvector.key_file("own", "admin").await, data.join("store-secret.json"));
    let access = ["--neuvector-key-file", text(&key), "--neuvector-secret", text(&secret)];
    let (before, file) = (state(&neuvector).await, data.join("backup.conf.gz"));
    let done = restore(&neuvector, &file, &[&access, &["--include", "group/quay-web"]]).await;
    let report = done.success().json();
    assert_eq!(ids(&neuvector, ORDER).await, [110_001, 9, 1, 3, 4, 7, 5, 6, 8]);
    assert!(report["warnings"][1].to_string().contains("may have no effect"), "{report}");
    // The webhook of the group's response rule is missing, and nothing else is.
    assert!(report["warnings"][2].to_string().contains("webhook"), "{report}");
    assert!(report["warnings"][3].is_null(), "{report}");
    Cli::without_user().run(&["undo", "--yes"]).await.success();
    assert_eq!(state(&neuvector).await, before);
}

#[tests::second_tier]
async fn neuvector_export_older_than_the_password_has_working_advice() {
    let test = "neuvector_export_older_than_the_password_has_working_advice";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let [files, secret, old, current] =
        ["volume", "secret.json", "old", "current"].map(|name| neuvector.directory().join(name));
    neuvector.controller().await.write_volume(&files);
    std::fs::write(&secret, neuvector.server.get(STORE_SECRET).await.to_string()).expect("a file");
    std::fs::write(&old, EXAMPLE_PASSWORD).expect("a file");
    std::fs::write(&current, "Changed-Later-9").expect("a file");
    let then = state(&neuvector).await;
    neuvector.controller().await.set_password("admin", "Changed-Later-9");

    let common = [&["--neuvector-secret", text(&secret)][..], &OVERWRITE].concat();
    let advice = ["create a new API key", "--neuvector-key-file, together with"];
    for (password, code) in [(&current, Code::KeyMissing), (&old, Code::PermissionDenied)] {
        let login = ["--neuvector-password-file", text(password)];
        restore(&neuvector, &files, &[&common, &login])
            .await
            .assert_refused("alone", code, &advice);
    }
    let users = ["--include", "user", "--neuvector-password-file", text(&current)];
    let refused = restore(&neuvector, &files, &[&common, &users]).await;
    refused.assert_refused("a partial restore", Code::KeyMissing, &advice);
    let key = neuvector.key_file("temporary", "admin").await;
    let both = ["--neuvector-key-file", text(&key), "--neuvector-password-file", text(&old)];
    restore(&neuvector, &files, &[&common, &both]).await.success();
    assert_eq!(state(&neuvector).await, then);
}

#[tests::second_tier]
async fn neuvector_policy_export_is_matched_by_its_store_secret() {
    let test = "neuvector_policy_export_is_matched_by_its_store_secret";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let [file, secret] =
        ["policy.conf", "secret.json"].map(|name| neuvector.directory().join(name));
    let header = r#"{"version":"v5.6.0","kv_version":"1","sections":["policy"]}"#;
    let group = &state(&neuvector).await["group/quay-web"];
    std::fs::write(&file, format!("{header}\nobject/config/group/quay-web\n{group}\n"))
        .expect("a file");
    std::fs::write(&secret, neuvector.server.get(STORE_SECRET).await.to_string()).expect("a file");
    let key = neuvector.key_file("own", "admin").await;
    let common = ["--neuvector-key-file", text(&key), "--include", "group"];
    let done = restore(&neuvector, &file, &[&common]).await;
    done.assert_refused("unknown", Code::WrongCluster, &["--neuvector-secret"]);
    restore(&neuvector, &file, &[&common, &["--neuvector-secret", text(&secret)]]).await.success();
}

#[tests::second_tier]
async fn neuvector_plans_name_the_learned_rules_that_stay() {
    let test = "neuvector_plans_name_the_learned_rules_that_stay";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let [files, secret] = ["volume", "secret.json"].map(|name| neuvector.directory().join(name));
    let key = neuvector.key_file("own", "admin").await;
    neuvector.controller().await.write_volume(&files);
    std::fs::write(&secret, neuvector.server.get(STORE_SECRET).await.to_string()).expect("a file");
    let rule =
        serde_json::json!({"id": 10_001, "cfg_type": 1, "from": "external", "to": "quay-web"});
    change(&neuvector, "policy/default/rule/10001", |value| value.clone_from(&rule)).await;
    change(&neuvector, ORDER, |heads| heads.as_array_mut().expect("a list").push(rule.clone()))
        .await;
    let common =
        ["--neuvector-key-file", text(&key), "--neuvector-secret", text(&secret), "--diff"];
    for (selection, is_named) in
        [(&[][..], true), (&["--include", "group/quay-web"], true), (&["--include", "user"], false)]
    {
        let plan = restore(&neuvector, &files, &[&common, selection]).await.success().json();
        assert_eq!(plan["warnings"].to_string().contains("10001"), is_named, "{plan}");
    }
}
