//! Tests which version of a Vault secret the history shows, and which one the restore of a deletion writes.

use proto_types::Code;
use serde_json::{Value, json};
use tests::text;

use crate::vault::backup::{back_up, back_up_complete, restore, run_with_kek, start_vault};

#[tests::second_tier]
async fn vault_soft_deleted_secret_gets_its_last_value() {
    let name = "vault_soft_deleted_secret_gets_its_last_value";
    let Some((vault, _fleet, agent)) = start_vault(name).await else {
        return;
    };
    let put = async |value: &str| {
        for path in ["secret/app/db", "secret/app/key"] {
            vault.put(path, json!({"is": value})).await;
        }
    };
    put("old").await;
    back_up_complete(&agent).await;
    put("last").await;
    vault.call("DELETE", "secret/data/app/db", Value::Null).await;
    vault.call("POST", "secret/destroy/app/key", json!({"versions": [2]})).await;
    back_up_complete(&agent).await;

    let found =
        run_with_kek(&agent, &["find", "secret/app/db", "--deleted", "--cluster", &agent.cluster])
            .await;
    assert!(found.stdout.contains(" --deleted --since "), "{found:#?}");

    let words = ["restore", agent.cluster.as_str(), "--to-vault", "--include", "secret/app"];
    for form in [&["--at", "before-deletion"][..], &["--deleted", "--since", "1h"]] {
        let report = run_with_kek(&agent, &[&words[..], form].concat()).await.success().json();
        assert_eq!(vault.get("secret/app/db").await["is"], "last", "{report}");
        assert_eq!(vault.get("secret/app/key").await["is"], "old", "{report}");
        assert!(report["warnings"].to_string().contains("destroyed: secret/app/key"), "{report}");
        // The second form has only the backups to go by.
        for path in ["secret/metadata/app/db", "secret/metadata/app/key"] {
            vault.call("DELETE", path, Value::Null).await;
        }
    }
}

#[tests::second_tier]
async fn vault_removed_secret_never_gets_the_value_of_its_successor() {
    let name = "vault_removed_secret_never_gets_the_value_of_its_successor";
    let Some((vault, _fleet, agent)) = start_vault(name).await else {
        return;
    };
    for name in ["db", "gap", "key", "same"] {
        vault.put(&format!("secret/app/{name}"), json!({"is": "old"})).await;
    }
    back_up_complete(&agent).await;
    vault.call("DELETE", "secret/metadata/app/gap", Value::Null).await;
    back_up_complete(&agent).await;
    for name in ["db", "gap", "key"] {
        vault.call("DELETE", &format!("secret/metadata/app/{name}"), Value::Null).await;
        vault.put(&format!("secret/app/{name}"), json!({"is": "last"})).await;
        vault.call("DELETE", &format!("secret/data/app/{name}"), Value::Null).await;
    }
    for path in ["secret/destroy/app/key", "secret/destroy/app/same"] {
        vault.call("POST", path, json!({"versions": [1]})).await;
    }
    back_up_complete(&agent).await;

    let words = ["restore", agent.cluster.as_str(), "--deleted", "--since", "1h", "--to-vault"];
    let output = run_with_kek(&agent, &words).await.success();
    let report = output.json();
    for name in ["db", "gap", "key", "same"] {
        assert_eq!(vault.get(&format!("secret/app/{name}")).await["is"], "old", "{report}");
    }
    assert_eq!(output.stdout.matches("a later secret at").count(), 2, "{output:#?}");
    for path in ["secret/app/db", "secret/app/gap"] {
        let (_, warning) =
            output.stdout.split_once(&format!("secret at {path} ")).expect("a warning");
        let mut words = vec!["restore", "--safety-dir", text(agent.directory())];
        words.extend(warning.split('`').nth(1).expect("flags").split(' '));
        run_with_kek(&agent, &words).await.success();
        assert_eq!(vault.get(path).await["is"], "last");
    }
}

#[tests::second_tier]
async fn vault_undecrypted_backups_show_no_deletion_and_allow_no_guess() {
    let name = "vault_undecrypted_backups_show_no_deletion_and_allow_no_guess";
    let Some((mut vault, _fleet, agent)) = start_vault(name).await else { return };
    let cluster = agent.cluster.as_str();
    for path in ["secret/app/db", "secret/app/kept", "secret/later", "secret/soft"] {
        vault.put(path, json!({"is": "old"})).await;
    }
    let before = back_up_complete(&agent).await;
    vault.rekey().await;
    for path in ["secret/app/db", "secret/app/kept", "secret/brief"] {
        vault.put(path, json!({"is": "last"})).await;
    }
    let (undecrypted, status) = back_up(&agent).await;
    assert_eq!(status, "failed the unseal keys do not decrypt the snapshot");
    for path in ["app/db", "brief"] {
        vault.call("DELETE", &format!("secret/metadata/{path}"), Value::Null).await;
    }
    vault.put("secret/soft", json!({"is": "last"})).await;
    vault.call("DELETE", "secret/data/soft", Value::Null).await;
    let keys = vault.keys_file();
    back_up_complete(&agent).await;
    vault.call("DELETE", "secret/metadata/later", Value::Null).await;
    back_up_complete(&agent).await;
    let [before_id, undecrypted_id] = [before, undecrypted].map(|it| format!("{cluster}@{it}"));
    let cause = format!("could not decrypt source vault in {undecrypted_id}");

    let changes_of = async |path: &str| {
        let output = run_with_kek(&agent, &["history", path, "--cluster", cluster]).await.success();
        assert!(output.stdout.contains(&cause), "{output:#?}");
        let states = output.json()["items"][0]["states"].take();
        Vec::from_iter(states.as_array().expect("a list").iter().map(|it| it["change"].to_string()))
    };
    assert_eq!(changes_of("secret/first").await, [r#""added""#]);
    assert!(!changes_of("secret/app/kept").await.contains(&r#""deleted""#.to_owned()));
    for words in [
        &["changes", cluster, "--since", "1h"][..],
        &["backup", "diff", &before_id, &undecrypted_id],
    ] {
        let printed = run_with_kek(&agent, words).await.success().stdout;
        assert!(printed.contains(&cause) && !printed.contains("secret/first"), "{printed}");
    }

    let words = ["restore", cluster, "--to-vault"];
    let last = [&words[..], &["--at", "before-deletion", "--include"]].concat();
    for (path, code) in [("secret/app/db", Code::Partial), ("secret/brief", Code::NothingMatches)] {
        let refused = run_with_kek(&agent, &[&last[..], &[path]].concat()).await;
        refused.assert_refused(path, code, &[&cause, &format!("--backup {undecrypted_id}")]);
    }
    let window = [&words[..], &["--deleted", "--since", "1h"]].concat();
    run_with_kek(&agent, &window).await.assert_refused("a window", Code::Partial, &[&cause]);
    assert_eq!(vault.get("secret/later").await["is"], "old");
    assert_eq!(vault.get("secret/soft").await["is"], "last");
    assert_eq!(vault.get("secret/app/db").await, Value::Null);

    for path in ["secret/app/db", "secret/brief"] {
        let advised = ["--to-vault", "--include", path, "--vault-keys", text(&keys)];
        restore(&agent, undecrypted, &advised).await.success();
        assert_eq!(vault.get(path).await["is"], "last");
    }
}

#[tests::second_tier]
async fn vault_loss_among_undecrypted_backups_is_reported_afterward() {
    let name = "vault_loss_among_undecrypted_backups_is_reported_afterward";
    let Some((mut vault, _fleet, agent)) = start_vault(name).await else { return };
    let paths = Vec::from_iter((0..30).map(|number| format!("legacy/{}", "x".repeat(number + 1))));
    for path in &paths {
        vault.put(path, json!({"is": path})).await;
    }
    let last_good = back_up_complete(&agent).await;
    vault.rekey().await;
    vault.put(&paths[29], json!({"is": "rotated"})).await;
    let (rotated, _) = back_up(&agent).await;
    for path in &paths {
        vault.call("DELETE", path, Value::Null).await;
    }
    let (undecrypted, _) = back_up(&agent).await;
    let keys = vault.keys_file();
    back_up_complete(&agent).await;

    let finding = tests::until("the loss is reported", async || {
        let findings = agent.findings().await;
        findings.as_array()?.iter().find(|it| it["kind"] == "source-mass-deletion").cloned()
    })
    .await;
    assert_eq!(finding["held_points"], json!([last_good, rotated, undecrypted]), "{finding}");
    let id = finding["loss"]["id"].to_string();
    let output =
        run_with_kek(&agent, &["restore", &agent.cluster, "--loss", &id, "--to-vault"]).await;
    output.assert_refused(name, Code::Partial, &["could not decrypt"]);
    assert_eq!(vault.get(&paths[29]).await, Value::Null);

    let item = ["--to-vault", "--include", &paths[29], "--vault-keys", text(&keys)];
    let previous = format!("--backup {}@{rotated}", agent.cluster);
    restore(&agent, undecrypted, &item).await.assert_refused(
        name,
        Code::NothingMatches,
        &[&previous],
    );

    // With its keys, an undecrypted backup is as good as any other.
    let whole = ["--to-vault", "--on-conflict", "overwrite", "--vault-keys", text(&keys)];
    let restored = restore(&agent, rotated, &whole).await.success();
    assert!(!restored.stdout.contains("lost data before"), "{restored:#?}");
    assert_eq!(vault.get(&paths[29]).await["is"], "rotated");
}
