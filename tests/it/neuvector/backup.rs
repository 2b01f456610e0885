//! Tests the NeuVector source against a real API server: backup contents, backup status and
//! findings.

use std::collections::BTreeMap;
use std::time::Duration;

use neuvector_mock::{EXAMPLE_BIND_PASSWORD, Fault, Identity, InitialState};
use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::servers::neuvector::{NeuVector, RULES, SECRETS, STORE_SECRET, rule, secret};
use tests::{Agent, Cli, SharedFleet, text, until};

use crate::kubernetes::backup::{account_with_permissions, newest};
use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, failing_backup, item, restore,
    run_with_kek, show,
};

/// The `include` patterns that `docs/neuvector.md` gives for the Kubernetes source.
pub(crate) const OBJECTS: &str = "include = [\"neuvector.com/**\", \"CustomResourceDefinition\", \"core/Secret/neuvector/**\", \
                       \"core/ConfigMap/neuvector/**\"]\n";

/// Returns the `[[sources]]` table for NeuVector, with new reader and admin API keys.
pub(crate) async fn table(neuvector: &NeuVector) -> String {
    let (reader, admin) =
        (neuvector.key_file("reader", "reader").await, neuvector.key_file("admin", "admin").await);
    format!(
        "[[sources]]\nkind = \"neuvector\"\napi_key_file = {reader:?}\nadmin_key_file = {admin:?}\n"
    )
}

/// Installs NeuVector with the example configuration, and enrolls an agent that backs it up.
pub(crate) async fn start_neuvector(test: &str) -> Option<(NeuVector, SharedFleet, Agent)> {
    let neuvector = NeuVector::install(test, InitialState::Example).await?;
    let (fleet, agent) = enroll_with(&neuvector, "").await;
    Some((neuvector, fleet, agent))
}

/// Enrolls an agent that backs up NeuVector and its Kubernetes objects, with only the permissions
/// that `agent rbac` prints.
pub(crate) async fn enroll_with(neuvector: &NeuVector, more: &str) -> (SharedFleet, Agent) {
    enroll_selecting(neuvector, "", more).await
}

/// Like [`enroll_with`], with more `settings` for the Kubernetes source.
pub(crate) async fn enroll_selecting(
    neuvector: &NeuVector,
    settings: &str,
    more: &str,
) -> (SharedFleet, Agent) {
    let tables = format!("{OBJECTS}{settings}{}{more}", table(neuvector).await);
    let (_, tables) =
        account_with_permissions(&neuvector.server, &Cli::without_user(), "agent", &tables, &[])
            .await;
    let (fleet, agent) = enroll_agent(&tables).await;
    // The watcher starts a backup of its own, which must not fall between the steps of a test.
    until("the watcher's first backup", async || (newest(&agent).await > 0).then_some(())).await;
    until("the rights count", async || {
        (agent.try_backup().await.exit == 0 && back_up(&agent).await.1 == "proved").then_some(())
    })
    .await;
    (fleet, agent)
}

/// Runs `restore --to-neuvector` as the cluster admin.
pub(crate) async fn restore_to_neuvector(
    neuvector: &NeuVector,
    agent: &Agent,
    backup: u64,
    more: &[&str],
) -> CliOutput {
    restore(
        agent,
        backup,
        &[&["--to-neuvector", "--kubeconfig", text(&neuvector.admin())], more].concat(),
    )
    .await
}

/// Returns the value of every configuration key, without the fields that imports and logins change.
pub(crate) async fn state(neuvector: &NeuVector) -> BTreeMap<String, Value> {
    let value = |(key, text): (String, String)| {
        let mut value: Value = serde_json::from_str(&text).expect("JSON");
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|name, _| {
                !["pwd_reset_time", "last_login_at", "login_count"].contains(&name.as_str())
            });
        }
        (key.trim_start_matches("object/config/").to_owned(), value)
    };
    neuvector.controller().await.pairs().into_iter().map(value).collect()
}

/// Changes a key directly in the controller's store, bypassing the REST API. Setting it to `Null`
/// removes the key.
pub(crate) async fn change(neuvector: &NeuVector, key: &str, change: impl FnOnce(&mut Value)) {
    let (controller, key) = (neuvector.controller().await, format!("object/config/{key}"));
    let mut value = controller
        .pairs()
        .get(&key)
        .map_or(Value::Null, |text| serde_json::from_str(text).expect("JSON"));
    change(&mut value);
    match value {
        Value::Null => controller.remove(&key),
        value => controller.put(&key, &value.to_string()),
    }
}

/// Returns the open finding of the given kind, if there is one.
pub(crate) async fn find_finding(agent: &Agent, kind: &str) -> Option<Value> {
    agent.findings().await.as_array()?.iter().find(|finding| finding["kind"] == kind).cloned()
}

pub(crate) fn missed_locks(endpoints: &[&str], times: u32) -> Fault {
    Fault::MissedLocks {
        endpoints: endpoints.iter().map(|name| (*name).to_owned()).collect(),
        times,
        wait: Duration::ZERO,
    }
}

async fn export_count(neuvector: &NeuVector) -> usize {
    neuvector
        .controller()
        .await
        .requests()
        .iter()
        .filter(|request| request.starts_with("GET /v1/file/config"))
        .count()
}

#[tests::second_tier]
async fn neuvector_backups_complete_with_reader_key_and_export_retries() {
    let Some(neuvector) = NeuVector::install(
        "neuvector_backups_complete_with_reader_key_and_export_retries",
        InitialState::Example,
    )
    .await
    else {
        return;
    };
    neuvector.server.create(RULES, &rule("edge", 443)).await;
    let (fleet, agent) = enroll_with(&neuvector, "slow_seconds = 8\n").await;
    let backup = back_up_complete(&agent).await;
    let advice = ["neuvector-secret-alert", "neuvector-no-resources"];
    assert_findings(&agent, &advice).await;
    for weak in ["controller-no-volume", "controller-not-spread", "controller-no-init-config"] {
        let weak_finding =
            until("the vendor's advice is told", async || find_finding(&agent, weak).await).await;
        assert_eq!(weak_finding["subject"], "neuvector/controller");
    }
    let shown = show(&agent, backup).await;
    for (path, is_key) in [
        ("store-secret.json", true),
        ("admin-key", true),
        ("core/Secret/neuvector/neuvector-store-secret", true),
        ("neuvector.com/NvClusterSecurityRule/edge", false),
        ("object/config/server/ldap1", false),
        ("object/config/pwd_profile/%", false),
    ] {
        assert_eq!(item(&shown, path)["secret"], is_key, "{path}");
    }
    // An unchanged export adds only a manifest, with the time at which it was read.
    let again = show(&agent, back_up_complete(&agent).await).await;
    assert!(again["added_bytes"].as_u64().unwrap() < 4096, "{}", again["added_bytes"]);
    let files = fleet.scratch("files");
    restore(&agent, backup, &["--source", "neuvector", "--to", text(&files)]).await.success();
    let server =
        Cli::without_user().json(&["neuvector", "get", text(&files), "server/ldap1"]).await;
    assert_eq!(server["ldap"]["bind_password"], EXAMPLE_BIND_PASSWORD);
    assert_eq!(neuvector.controller().await.sessions(), 0);

    let slow = Fault::MissedLocks { endpoints: Vec::new(), times: 4, wait: Duration::from_secs(8) };
    for (fault, taken, status, finding) in [
        (missed_locks(&["group", "admission_control"], 3), 4, "proved", None),
        (missed_locks(&["registry"], 1), 2, "proved", None),
        (
            missed_locks(&["group"], 4),
            4,
            "unproved the export is missing required endpoints",
            Some("neuvector-short"),
        ),
        (
            missed_locks(&["registry", "policy"], 4),
            4,
            "unproved the export is missing keys that the REST",
            Some("neuvector-lost"),
        ),
        (slow, 4, "unproved the export was slow", Some("neuvector-slow")),
    ] {
        let before = export_count(&neuvector).await;
        neuvector.controller().await.fault(fault.clone());
        let (backup, backup_status) = back_up(&agent).await;
        assert!(backup_status.starts_with(status), "{fault:?}: {backup_status}");
        assert_eq!(export_count(&neuvector).await - before, taken, "{fault:?}");
        assert_findings(&agent, &[&advice[..], finding.as_slice()].concat()).await;
        // Keys that are missing from an incomplete export are not treated as deleted.
        let shown = show(&agent, backup).await;
        for path in ["group/quay-web", "registry/quay-hub", "policy/default/rule/3"] {
            assert!(!item(&shown, &format!("object/config/{path}")).is_null(), "{fault:?}: {path}");
        }
    }
    change(&neuvector, "registry/quay-hub", |registry| *registry = Value::Null).await;
    assert!(
        item(
            &show(&agent, back_up_complete(&agent).await).await,
            "object/config/registry/quay-hub"
        )
        .is_null()
    );
    let history = run_with_kek(
        &agent,
        &["history", "object/config/registry/quay-hub", "--cluster", &agent.cluster],
    )
    .await;
    assert!(history.success().stdout.contains("--to-neuvector"));

    // The API key is not sent to a server whose certificate differs from the pinned one.
    let other = Identity::new().certificate;
    let pinned =
        secret("neuvector-controller-secret", [("ssl-cert.pem".to_owned(), other.as_bytes())]);
    neuvector.server.apply(&format!("{SECRETS}/neuvector-controller-secret"), &pinned).await;
    let (_fleet, alone) = enroll_agent(&format!(
        "{}kubeconfig = {:?}\nwait_seconds = 0\n",
        table(&neuvector).await,
        neuvector.admin()
    ))
    .await;
    let before = neuvector.controller().await.requests().len();
    failing_backup(&alone).await.assert_refused(
        "not pinned",
        Code::Unavailable,
        &["certificate", "Secret"],
    );
    assert_eq!(neuvector.controller().await.requests().len(), before);
}

#[tests::second_tier]
async fn neuvector_secret_or_admin_key_errors_raise_findings() {
    let Some(neuvector) = NeuVector::install(
        "neuvector_secret_or_admin_key_errors_raise_findings",
        InitialState::Example,
    )
    .await
    else {
        return;
    };
    let first = neuvector.keys().await;
    neuvector.server.delete(STORE_SECRET).await;
    let tables = format!("{}kubeconfig = {:?}\n", table(&neuvector).await, neuvector.admin());
    let (fleet, agent) = enroll_agent(&tables).await;
    let expect_backup = async |status: &str, findings: &[&str]| {
        let (backup, backup_status) = back_up(&agent).await;
        assert!(backup_status.starts_with(status), "{findings:?}: {backup_status}");
        let all = ["resources-not-kept", "no-resources"].iter().chain(findings);
        let all: Vec<String> = all.map(|kind| format!("neuvector-{kind}")).collect();
        assert_findings(&agent, &all.iter().map(String::as_str).collect::<Vec<_>>()).await;
        backup
    };
    expect_backup("unproved the store Secret does not exist", &["secret-missing"]).await;
    until("it was never kept", async || {
        find_finding(&agent, "controller-key-secret-not-kept").await
    })
    .await;
    neuvector.put_keys(&first).await;
    expect_backup("proved", &[]).await;
    let with =
        |number: u32, key: Vec<u8>| first.clone().into_iter().chain([(number, key)]).collect();
    let rotated = with(2, vec![2; 32]);
    neuvector.put_keys(&rotated).await;
    let field = neuvector.controller().await.encrypt("under two");
    change(&neuvector, "registry/quay-hub", |registry| registry["password"] = field.clone().into())
        .await;
    expect_backup("proved", &["secret-rotated"]).await;
    neuvector
        .put_keys(&rotated.clone().into_iter().chain([(3, b"short".to_vec())]).collect())
        .await;
    expect_backup(
        "unproved the store Secret key is too short",
        &["secret-short", "secret-rotated"],
    )
    .await;
    neuvector.put_keys(&rotated).await;
    expect_backup("proved", &[]).await;

    // The Secret is deleted and recreated. Backups keep the version that decrypts their fields.
    neuvector.server.delete(STORE_SECRET).await;
    expect_backup("unproved the store Secret was deleted", &["secret-deleted"]).await;
    neuvector.put_keys(&with(1, vec![9; 32])).await;
    let backup = expect_backup(
        "failed the store Secret does not decrypt",
        &["secret-replaced", "secret-wrong"],
    )
    .await;
    let files = fleet.scratch("secret");
    restore(&agent, backup, &["--to", text(&files), "--include", "store-secret.json"])
        .await
        .assert_refused("the earlier Secret", Code::Partial, &["may be outdated"]);
    let kept =
        serde_json::from_slice(&std::fs::read(files.join("store-secret.json")).expect("a file"))
            .expect("JSON");
    neuvector.server.request("PUT", STORE_SECRET, Some(&kept)).await.expect("it is a Secret");
    assert_eq!(neuvector.keys().await, rotated);
    neuvector.put_keys(&rotated).await;
    expect_backup("proved", &["secret-replaced"]).await;
    let history = ["history", "store-secret.json", "--cluster", &agent.cluster];
    assert!(run_with_kek(&agent, &history).await.success().stdout.contains("strongroom restore"));

    let twice = neuvector.controller().await.encrypt(&field);
    change(&neuvector, "registry/quay-hub", |registry| registry["password"] = twice.into()).await;
    let backup =
        expect_backup("failed encrypted fields are damaged", &["secret-replaced", "damaged"]).await;
    // The rest of the backup is restored, and the damaged field is named and left empty.
    change(&neuvector, "group/quay-web", |group| *group = Value::Null).await;
    let done =
        restore_to_neuvector(&neuvector, &agent, backup, &["--on-conflict", "overwrite"]).await;
    assert!(done.exit == 6 && done.stdout.contains("/password is damaged"), "{done:?}");
    let restored = state(&neuvector).await;
    assert!(restored.contains_key("group/quay-web"));
    assert_eq!(restored["registry/quay-hub"]["password"], "");
    change(&neuvector, "registry/quay-hub", |registry| registry["password"] = field.into()).await;

    let soon = json!(std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 86_400);
    change(&neuvector, "apikey/admin", |key| {
        (key["expiration_type"], key["expiration_timestamp"]) = ("oneday".into(), soon)
    })
    .await;
    expect_backup("proved", &["secret-replaced", "admin-key-ends"]).await;
    change(&neuvector, "apikey/admin", |key| *key = Value::Null).await;
    let backup = expect_backup("proved", &["secret-replaced", "no-admin-key"]).await;
    assert!(item(&show(&agent, backup).await, "admin-key").is_null());
}

#[tests::second_tier]
async fn neuvector_under_the_fixed_key_needs_newer_restore_target() {
    let Some(neuvector) = NeuVector::install(
        "neuvector_under_the_fixed_key_needs_newer_restore_target",
        InitialState::Empty,
    )
    .await
    else {
        return;
    };
    neuvector.server.create(RULES, &rule("edge", 443)).await;
    neuvector.scale(0).await;
    neuvector.configure_next_start(|next| {
        (next.state, next.version) = (Some(InitialState::Example), "v5.4.6".to_owned())
    });
    neuvector.scale(3).await;
    neuvector.server.delete(STORE_SECRET).await;
    let (_fleet, agent) = enroll_with(&neuvector, "").await;
    let old = back_up_complete(&agent).await;
    assert_findings(&agent, &["fixed-key", "neuvector-old", "neuvector-no-resources"]).await;
    // Both findings depend on the backup's contents, and this version has no store Secret.
    until("the backup is evaluated", async || {
        find_finding(&agent, "controller-no-init-config").await
    })
    .await;
    assert!(find_finding(&agent, "controller-key-secret-not-kept").await.is_none());
    let shown = show(&agent, old).await;
    let is_key = |path: &str| item(&shown, &format!("object/config/{path}"))["secret"].clone();
    assert_eq!(["server/ldap1", "group/quay-web"].map(is_key), [true, false]);
    let advisory = ["5.4.7", "GHSA-h773-7gf7-9m2x"];
    restore_to_neuvector(&neuvector, &agent, old, &[]).await.assert_refused(
        "into 5.4.6",
        Code::UnsupportedVersion,
        &advisory,
    );

    neuvector.configure_next_start(|next| next.version = "v5.6.0".to_owned());
    neuvector.kill().await;
    neuvector.await_start(3).await;
    restore_to_neuvector(&neuvector, &agent, old, &[]).await.success();
    let encrypted = state(&neuvector).await["server/ldap1"]["ldap"]["bind_password"].to_string();
    assert!(encrypted.starts_with("\"a-1-"), "{encrypted}");
    let new = back_up_complete(&agent).await;
    neuvector.configure_next_start(|next| next.version = "v5.5.0".to_owned());
    neuvector.kill().await;
    neuvector.await_start(4).await;
    let expected = ["5.5.0", "5.6.0", advisory[1]];
    restore_to_neuvector(&neuvector, &agent, new, &[]).await.assert_refused(
        "into an older one",
        Code::UnsupportedVersion,
        &expected,
    );
    assert!(neuvector.controller().await.imports().is_empty());
}
