//! Browses and restores Vault, Consul and NeuVector items and files through the web UI.

use std::os::unix::ffi::OsStrExt;

use serde_json::json;
use tests::servers::consul::Consul;
use tests::ui::UiSession;
use tests::{Agent, SharedFleet, text};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::restore as restore_objects;
use crate::neuvector::backup::{change, start_neuvector};
use crate::vault::backup::{back_up_complete, enroll_agent, start_vault};

/// Takes a backup, and returns a UI with the cluster's key and the path of the backup's page.
async fn browse(agent: &Agent, flags: &[&str]) -> (UiSession, String) {
    let backup = format!("/backups/{}@{}", agent.cluster, back_up_complete(agent).await);
    let kek = agent.kek();
    (
        UiSession::start(&agent.cli, agent.directory(), &[flags, &["--kek", text(&kek)]].concat())
            .await,
        backup,
    )
}

/// Asserts that `secret` appears only when the item is revealed.
async fn assert_hidden(ui: &UiSession, backup: &str, item: &str, secret: &str) {
    let page = format!("{backup}?item={item}");
    assert!(!ui.page(&page).await.contains(secret), "{item}");
    assert!(ui.page(&format!("{backup}?q={secret}&contents=on")).await.contains(">0 results"));
    let (_, revealed) = ui.post(&page, "").await;
    assert!(revealed.contains(secret), "{revealed}");
}

/// Follows the restore button of an item or a folder, and confirms the restore.
async fn restore(ui: &UiSession, path: &str) {
    let result = restore_after(ui, path, async {}).await;
    assert!(result.contains("Restore complete"), "{result}");
}

/// Asserts that the restore stops if `edit` runs between its preview and its confirmation.
async fn assert_edit_stops_restore(ui: &UiSession, path: &str, edit: impl Future<Output = ()>) {
    let result = restore_after(ui, path, edit).await;
    assert!(result.contains("has changed since the preview"), "{result}");
}

async fn restore_after(ui: &UiSession, path: &str, edit: impl Future<Output = ()>) -> String {
    let after = |page: &str, start: &str| {
        page.rsplit_once(start)
            .expect(page)
            .1
            .split(['"', '<'])
            .next()
            .unwrap()
            .replace("&#38;", "&")
    };
    let form = after(&ui.page(path).await, "href=\"/restores?") + "&to=restored";
    let (job, preview) = ui.preview(&form).await;
    assert!(!preview.contains("hunter"), "{preview}");
    edit.await;
    assert_eq!(ui.post(&job, &format!("confirm={}", after(&preview, "name: <code>"))).await.0, 200);
    ui.finished(&job).await
}

#[tests::second_tier]
async fn helm_records_in_config_maps_are_hidden_like_secrets() {
    let test = "helm_records_in_config_maps_are_hidden_like_secrets";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let (maps, name) = ("/api/v1/namespaces/default/configmaps", "sh.helm.release.v1.web.v1");
    let record = |release: &str| json!({"metadata": {"name": name}, "data": {"release": release}});
    server.create(maps, &record("hunter1")).await;
    let first = format!("{}@{}", agent.cluster, agent.backup().await);
    let out = agent.directory().join("objects");
    let _ = agent.restore(&["-n", "default"], &out).await.success();
    server.request("PUT", &format!("{maps}/{name}"), Some(&record("hunter2"))).await.unwrap();
    let (ui, backup) = browse(&agent, &[]).await;
    let item = format!("kubernetes/core/ConfigMap/default/{name}");
    assert_hidden(&ui, &backup, &item, "hunter2").await;

    let (kek, second) = (agent.kek(), backup.trim_start_matches("/backups/"));
    for output in [
        agent.cli.run(&["backup", "diff", &first, second, "--kek", text(&kek)]).await,
        agent.restore(&["-n", "default", "--diff"], &out).await,
        restore_objects(&agent, &server, &["-n", "default", "--diff", "--backup", &first]).await,
    ] {
        let printed = output.success().stdout;
        assert!(printed.contains(name) && !printed.contains("hunter"), "{printed}");
    }
}

#[tests::second_tier]
async fn ui_hides_and_restores_vault_secrets() {
    let test = "ui_hides_and_restores_vault_secrets";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    let put = async |value| {
        for path in ["secret/shop/db", "secret/shop/db/replica"] {
            vault.put(path, json!({"password": value})).await;
        }
    };
    put("hunter1").await;
    let (ui, backup) = browse(&agent, &[]).await;
    assert!(
        ui.page(&format!("{backup}?folder=vault/secret/shop"))
            .await
            .contains("item=vault/secret/shop/db")
    );
    assert_hidden(&ui, &backup, "vault/secret/shop/db", "hunter1").await;
    assert_hidden(&ui, &backup, "vault/keys.json", &vault.root).await;
    put("hunter3").await;
    let secret = format!("{backup}?item=vault/secret/shop/db");
    assert_edit_stops_restore(&ui, &secret, put("hunter2")).await;
    assert_eq!(vault.get("secret/shop/db").await["password"], "hunter2");
    restore(&ui, &secret).await;
    assert_eq!(vault.get("secret/shop/db").await["password"], "hunter1");
    assert_eq!(vault.get("secret/shop/db/replica").await["password"], "hunter2");
}

#[tests::second_tier]
async fn ui_hides_and_restores_consul_values() {
    let Some(consul) = Consul::start("ui_hides_and_restores_consul_values", false).await else {
        return;
    };
    let (_fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"consul\"\naddress = {:?}\n",
        consul.address()
    ))
    .await;
    consul.call("PUT", "kv/app/password", "hunter-1").await;
    let (ui, backup) = browse(&agent, &[]).await;
    assert_hidden(&ui, &backup, "consul/kv/app/password", "hunter-1").await;
    consul.call("PUT", "kv/app/password", "hunter-2").await;
    let edit = async {
        consul.call("PUT", "kv/app/password", "hunter-3").await;
    };
    assert_edit_stops_restore(&ui, &format!("{backup}?item=consul/kv/app/password"), edit).await;
    consul.call("DELETE", "kv/app/password", "").await;
    restore(&ui, &format!("{backup}?folder=consul/kv/app")).await;
    assert_eq!(consul.get("app/password").await.0, "aHVudGVyLTE=");
}

#[tests::second_tier]
async fn ui_shows_neuvector_rules_and_hides_credentials() {
    let test = "ui_shows_neuvector_rules_and_hides_credentials";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    change(&neuvector, "policy/default/rule/3", |rule| rule["comment"] = "checkout".into()).await;
    change(&neuvector, "registry/quay-hub", |registry| registry["username"] = "hunter".into())
        .await;
    let (ui, backup) = browse(&agent, &["--kubeconfig", text(&neuvector.admin())]).await;
    let rule = format!("{backup}?item=neuvector/object/config/policy/default/rule/3");
    assert!(ui.page(&rule).await.contains("checkout"));
    assert_hidden(&ui, &backup, "neuvector/object/config/registry/quay-hub", "hunter").await;
    change(&neuvector, "policy/default/rule/3", |rule| rule["comment"] = "changed".into()).await;
    let edit = |field: &'static str, value: serde_json::Value| {
        change(&neuvector, "policy/default/rule/3", move |rule| rule[field] = value.clone())
    };
    assert_edit_stops_restore(&ui, &rule, edit("comment", "changed again".into())).await;
    // The match counter is volatile.
    let result = restore_after(&ui, &rule, edit("match_cntr", 7.into())).await;
    assert!(result.contains("Restore complete"), "{result}");
}

#[tests::second_tier]
async fn ui_restores_exactly_the_chosen_files() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    let names = [&b"a*/b/\xff\n %41"[..], b"a*/c", b"ab/c"].map(std::ffi::OsStr::from_bytes);
    for path in names.map(|name| source.join(name)) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "text").unwrap();
    }
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    let other = Agent::enroll(&fleet, &format!("{}-other", fleet.cluster()), &source, &[]).await;
    let (ui, backup) = browse(&agent, &["--kek", text(&other.kek())]).await;
    let restored = || names.map(|name| agent.directory().join("restored").join(name).exists());
    restore(&ui, &format!("{backup}?item=directory/a*/b/%25FF%250A%2520%252541")).await;
    assert_eq!(restored(), [true, false, false]);
    restore(&ui, &format!("{backup}?folder=directory/a*")).await;
    assert_eq!(restored(), [true, true, false]);

    // The form suggests a directory that does not exist yet.
    let taken = format!("restored/{}", agent.cluster);
    std::fs::create_dir(agent.directory().join(&taken)).unwrap();
    let form = ui.page(&format!("/restores?cluster={}", agent.cluster)).await;
    assert!(form.contains("value=\"to\" checked"), "{form}");
    assert!(form.contains(&format!("value=\"{taken}-2\"")), "{form}");
}

#[tests::second_tier]
async fn ui_hides_older_versions_of_a_key() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("db.env"), "hunter").unwrap();
    let mut agent = Agent::enroll(&fleet, fleet.cluster(), &source, &["*.none"]).await;
    let older = format!("/backups/{}@{}", agent.cluster, agent.backup().await);
    agent.stop().await;
    let config = std::fs::read_to_string(agent.config()).unwrap();
    std::fs::write(agent.config(), config.replace("*.none", "*.env")).unwrap();
    agent.start().await;
    assert_hidden(&browse(&agent, &[]).await.0, &older, "directory/db.env", "hunter").await;
}

#[tests::second_tier]
async fn list_of_deleted_items_restores_those_of_a_period() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("files");
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    for (deleted, written) in [("none", "first"), ("first", "second"), ("second", "kept")] {
        let _ = std::fs::remove_file(source.join(deleted));
        std::fs::write(source.join(written), written).unwrap();
        agent.backup().await;
    }
    let (ui, _) = browse(&agent, &[]).await;
    let list = ui.finished(&format!("/search?deleted=on&cluster={}", agent.cluster)).await;
    let form = format!("cluster={}&deleted=on", agent.cluster);
    assert!(list.contains(&format!("/restores?{}", form.replace('&', "&#38;"))), "{list}");
    let (_, choices) = ui.preview(&format!("{form}&target=to&to=back")).await;
    assert!(choices.contains("name=\"choice\"") && !choices.contains(", run:"), "{choices}");
    let (job, _) = ui.preview(&format!("{form}&since=1h&target=to&to=back")).await;
    assert_eq!(ui.post(&job, "confirm=back").await.0, 200);
    let result = ui.finished(&job).await;
    let exists = |name: &str| agent.directory().join("back").join(name).exists();
    assert_eq!(["first", "second", "kept"].map(exists), [true, true, false], "{result}");
}
