//! Tests of `restore --deleted` for each kind of source. In each, no single backup has the last
//! versions of all deleted items.

use std::path::Path;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::servers::consul::Consul;
use tests::{Agent, SharedFleet, text};

use crate::kubernetes::shell::{KubeShell, assert_mentions};
use crate::vault::backup::{back_up_complete, enroll_agent, start_vault, undo};

const WINDOW: [&str; 3] = ["--deleted", "--since", "1h"];

fn read(directory: &Path, name: &str) -> Option<String> {
    std::fs::read_to_string(directory.join(name)).ok()
}

#[tests::second_tier]
async fn deleted_files_return_in_their_last_versions() {
    let fleet = SharedFleet::fleet().await;
    let (source, to) = (fleet.scratch("files"), fleet.scratch("to"));
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &["*.key"]).await;
    let write = |name: &str, content: &str| std::fs::write(source.join(name), content).unwrap();
    std::fs::create_dir(source.join("old")).unwrap();
    for name in ["old/a", "old/tls.key", "edited", "back", "other", "kept"] {
        write(name, name);
    }
    agent.backup().await;
    agent.restore(&WINDOW, &to).await.assert_refused(
        "no deletion",
        Code::NothingMatches,
        &["directory last read"],
    );

    std::fs::remove_dir_all(source.join("old")).unwrap();
    write("edited", "last");
    write("new.key", "new");
    agent.backup().await;
    for name in ["edited", "back", "other"] {
        std::fs::remove_file(source.join(name)).unwrap();
    }
    agent.backup().await;
    write("back", "back");
    write("other", "recreated");
    agent.backup().await;

    let report = agent.restore(&WINDOW, &to).await.success().json();
    assert_eq!(report["deleted"]["points"].as_array().unwrap().len(), 2, "{report}");
    let found = ["old/a", "old/tls.key", "edited", "other", "back", "kept"]
        .map(|it| read(&to, it).unwrap_or_default());
    assert_eq!(found, ["old/a", "old/tls.key", "last", "other", "", ""]);

    // In place, the recreated file is a conflict.
    let conflict = agent.restore(&WINDOW, &source).await;
    conflict.assert_refused(
        "a recreated file",
        Code::Conflict,
        &["--deleted --since 2", "--on-conflict skip"],
    );
    let report = agent
        .restore(&[&WINDOW[..], &["--on-conflict", "skip"]].concat(), &source)
        .await
        .success()
        .json();
    assert_eq!(
        [read(&source, "old/a"), read(&source, "other")].map(Option::unwrap),
        ["old/a", "recreated"]
    );
    undo(&agent, &report, &[]).await.success();
    assert_eq!((read(&source, "edited"), source.join("old").exists()), (None, false));

    for flags in [&["--prune"][..], &["--at", "1h ago"], &["--loss", "1"], &["--until", "2h ago"]] {
        assert_eq!(agent.restore(&[&WINDOW, flags].concat(), &to).await.exit, 2, "{flags:?}");
    }
    assert_eq!(agent.restore(&["--since", "1h"], &to).await.exit, 2);
}

#[tests::second_tier]
async fn deleted_objects_return_as_they_were_before_their_owner_terminated() {
    let test = "deleted_objects_return_as_they_were_before_their_owner_terminated";
    let Some(shell) = KubeShell::start(test, &[]).await else { return };
    shell
        .run(
            r#"kubectl create cm owner; kubectl create cm part --from-literal state=running; kubectl create cm retired
            kubectl patch cm owner -p '{"metadata": {"finalizers": ["example.com/cleanup"]}}'
            owner=$(kubectl get cm owner -o json | jq -c '{apiVersion, kind, name: .metadata.name, uid: .metadata.uid}')
            kubectl patch cm part -p "{\"metadata\": {\"ownerReferences\": [$owner]}}"
            kubectl label cm owner part app=db"#,
        )
        .await;
    for step in [
        "true",
        r#"kubectl delete cm owner retired --wait=false; kubectl patch cm part -p '{"data": {"state": "stopped"}}'"#,
        "kubectl delete cm part; kubectl create secret generic late; kubectl label secret late app=db",
        r#"kubectl patch cm owner --type merge -p '{"metadata": {"finalizers": null}}'; kubectl delete secret late"#,
    ] {
        shell.run(step).await;
        shell.agent.backup().await;
    }
    shell.restore("--deleted --since 1h -l app=db").await.success();
    let (part, owner) = (shell.get("cm part").await, shell.get("cm owner").await);
    assert_eq!(
        (&part["data"]["state"], &part["metadata"]["ownerReferences"][0]["uid"]),
        (&json!("running"), &owner["metadata"]["uid"])
    );
    let listed = shell.run("kubectl get cm,secret -o name").await;
    assert_mentions(&listed, &["secret/late"]);
    assert!(!listed.contains("retired"), "{listed}");
    shell.restore("--deleted --since 1h -n shop cm/retired").await.success();
    shell.get("cm retired").await;
}

#[tests::second_tier]
async fn deleted_release_returns_deployed_and_without_its_hook() {
    let Some(shell) =
        KubeShell::start("deleted_release_returns_deployed_and_without_its_hook", &[]).await
    else {
        return;
    };
    let mut backups = Vec::new();
    for step in [
        "helm4 create web; helm4 install web web -n shop; kubectl create secret generic db --from-literal password=leaked",
        "kubectl delete secret db",
        "kubectl create secret generic db --from-literal password=rotated",
        r#"kubectl label secret sh.helm.release.v1.web.v1 status=uninstalling --overwrite; kubectl create job hook --image hook
        kubectl patch secret db -p '{"data": {"password": ""}}'"#,
        "helm4 uninstall web -n shop; kubectl delete job/hook secret/db",
    ] {
        shell.run(step).await;
        backups.push(shell.agent.backup().await);
    }
    let (blanked, report) = (
        backups[3],
        shell.restore("--deleted --since 1h --on-conflict overwrite").await.success().json(),
    );
    assert_mentions(&report["deleted"]["caveats"], &["Job/shop/hook", "may-have-finished"]);
    shell.agent.backup().await;
    assert_eq!(shell.restore("--deleted --since 1h --on-conflict overwrite").await.exit, 5);
    let state = "helm4 upgrade web web -n shop >/dev/null; kubectl get jobs -o name; kubectl get secret db -o jsonpath={.data.password} | base64 -d";
    assert_eq!(shell.run(state).await, "rotated");

    // Helm's own pruning is not an accident, and a blanked version is not restored silently.
    shell.agent.backup().await;
    shell.run("helm4 upgrade web web -n shop --history-max 2").await;
    shell.agent.backup().await;
    assert_eq!(shell.restore("--deleted --since 1h").await.exit, 5);
    let blank = shell
        .restore(&format!("--backup {blanked} secret/db -n shop --on-conflict overwrite --dry-run"))
        .await;
    assert_mentions(blank.success().stdout, &["Secrets are empty"]);
}

#[tests::second_tier]
async fn deleted_objects_of_an_earlier_owner_are_omitted() {
    let Some(shell) =
        KubeShell::start("deleted_objects_of_an_earlier_owner_are_omitted", &[]).await
    else {
        return;
    };
    let give = "kubectl annotate namespace shop --overwrite strongroom.internal/restore-owner";
    for step in [
        &format!(
            "{give}=a; kubectl create secret generic of-a; kubectl create secret generic inherited"
        ),
        "kubectl delete secret of-a",
        &format!("{give}=b; kubectl create secret generic of-b"),
        "kubectl delete secret of-b inherited",
    ] {
        shell.run(step).await;
        shell.agent.backup().await;
    }
    let report = shell.restore("--deleted --since 1h -n shop").await.success().json();
    assert_mentions(&report["deleted"]["caveats"], &["of-a", "earlier-owner"]);
    assert_eq!(
        shell.run("kubectl get secrets -o name").await.trim(),
        "secret/inherited\nsecret/of-b"
    );

    // The namespace itself is deleted before it gets its next owner.
    for step in [
        "kubectl delete secret --all; kubectl delete namespace shop --wait=false
        kubectl get namespace shop -o json | jq '.spec.finalizers = []' | kubectl replace --raw /api/v1/namespaces/shop/finalize -f -",
        &format!("kubectl create namespace shop; {give}=c; kubectl create secret generic of-c"),
        "kubectl delete secret of-c",
    ] {
        shell.run(step).await;
        shell.agent.backup().await;
    }
    let _ = shell.restore("--deleted --since 1h -n shop").await.success();
    assert_eq!(shell.run("kubectl get secrets -o name").await.trim(), "secret/of-c");
}

#[tests::second_tier]
async fn deleted_files_return_although_a_file_became_a_directory() {
    let fleet = SharedFleet::fleet().await;
    let (source, to) = (fleet.scratch("files"), fleet.scratch("to"));
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    for step in [
        "echo 1 >early; echo 2 >log; echo 3 >kept",
        "rm early log; mkdir log; echo 4 >log/new; echo 5 >late",
        "rm late",
    ] {
        let status =
            std::process::Command::new("sh").args(["-c", step]).current_dir(&source).status();
        assert!(status.unwrap().success());
        agent.backup().await;
    }
    let _ = agent.restore(&WINDOW, &to).await.success();
    assert_eq!(["early", "late"].map(|it| read(&to, it).unwrap()), ["1\n", "5\n"]);
}

#[tests::second_tier]
async fn kept_history_of_a_release_does_not_move_before_deletion() {
    let Some(shell) =
        KubeShell::start("kept_history_of_a_release_does_not_move_before_deletion", &[]).await
    else {
        return;
    };
    for step in [
        "helm4 create web; helm4 install web web -n shop; for n in $(seq 9); do kubectl create secret generic key-$n; done",
        "helm4 uninstall web -n shop --keep-history",
        "kubectl create secret generic later",
        "kubectl delete secrets --all",
    ] {
        shell.run(step).await;
        shell.agent.backup().await;
    }
    shell.restore("-n shop --kind secret --at before-deletion").await.success();
    shell.get("secret later").await;
}

async fn restore_into(agent: &Agent, target: &[&str]) -> CliOutput {
    let (kek, safety) = (agent.kek(), agent.directory().join("safety"));
    let local = ["restore", &agent.cluster, "--kek", text(&kek), "--safety-dir", text(&safety)];
    agent.cli.run(&[&local[..], &WINDOW, target].concat()).await
}

#[tests::second_tier]
async fn deleted_vault_secrets_have_one_plan_and_one_undo() {
    let test = "deleted_vault_secrets_have_one_plan_and_one_undo";
    let Some((vault, fleet, agent)) = start_vault(test).await else { return };
    for name in ["first", "second", "kept"] {
        vault.put(&format!("secret/{name}"), json!({"is": "old"})).await;
    }
    back_up_complete(&agent).await;
    vault.call("DELETE", "secret/metadata/first", Value::Null).await;
    vault.put("secret/second", json!({"is": "last"})).await;
    back_up_complete(&agent).await;
    vault.call("DELETE", "secret/data/second", Value::Null).await;
    vault.put("secret/kept", json!({"is": "new"})).await;
    back_up_complete(&agent).await;

    let directory = restore_into(&agent, &["--to", text(&fleet.scratch("to"))]).await;
    assert!(directory.exit == 5 && directory.stderr.contains("--to-vault"), "{directory:?}");
    let policy =
        r#"path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }"#;
    let token = vault.file("restorer", &vault.token("restorer", policy).await);
    let access = ["--vault-token-file", text(&token)];
    let report =
        restore_into(&agent, &[&["--to-vault"], &access[..]].concat()).await.success().json();
    for (name, value) in [("first", "old"), ("second", "last"), ("kept", "new")] {
        assert_eq!(vault.get(&format!("secret/{name}")).await["is"], value, "{report}");
    }
    // The restored secrets have new versions, and still count as restored.
    back_up_complete(&agent).await;
    assert_eq!(restore_into(&agent, &[&["--to-vault"], &access[..]].concat()).await.exit, 5);
    let undone = undo(&agent, &report, &access).await.success().json();
    assert_eq!(undone["targets"].as_array().unwrap().len(), 1, "{undone}");
    for name in ["first", "second"] {
        let metadata =
            vault.call("GET", &format!("secret/metadata/{name}"), Value::Null).await["data"]
                .clone();
        assert_ne!(
            metadata["versions"][metadata["current_version"].to_string()]["deletion_time"],
            "",
            "{metadata}"
        );
    }
}

#[tests::second_tier]
async fn deleted_consul_keys_have_one_plan_and_one_undo() {
    let test = "deleted_consul_keys_have_one_plan_and_one_undo";
    let Some(consul) = Consul::start(test, false).await else { return };
    let (_fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"consul\"\naddress = {:?}\n",
        consul.address()
    ))
    .await;
    let steps: [&[(&str, &str, &str)]; 3] = [
        &[("PUT", "app", "a"), ("PUT", "app/kept", "a"), ("PUT", "db", "a")],
        &[("DELETE", "app", ""), ("PUT", "db", "b")],
        &[("DELETE", "db", ""), ("PUT", "app/kept", "c")],
    ];
    for step in steps {
        for (method, key, value) in step {
            consul.call(method, &format!("kv/{key}"), value).await;
        }
        agent.backup().await;
    }
    let report = restore_into(&agent, &["--to-consul"]).await.success().json();
    for (key, value) in [("app", "YQ=="), ("db", "Yg=="), ("app/kept", "Yw==")] {
        assert_eq!(consul.get(key).await.0, value, "{report}");
    }
    undo(&agent, &report, &[]).await.success();
    assert_eq!(consul.call("GET", "kv/?keys", "").await, json!(["app/kept", "first"]));
}
