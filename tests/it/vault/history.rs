//! Tests which version of a Vault secret the history shows, and which one the restore of a deletion writes.

use proto_types::Code;
use serde_json::{Value, json};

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
        assert_eq!(vault.get("secret/app/db?version=2").await["is"], "last", "{report}");
        assert!(vault.get("secret/app/db?version=3").await.is_null(), "{report}");
        assert!(report["warnings"].to_string().contains("destroyed: secret/app/key"), "{report}");
        // The second form has only the backups to go by.
        for path in ["secret/metadata/app/db", "secret/metadata/app/key"] {
            vault.call("DELETE", path, Value::Null).await;
        }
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
    vault.keys_file();
    back_up_complete(&agent).await;
    vault.call("DELETE", "secret/metadata/later", Value::Null).await;
    back_up_complete(&agent).await;
    let [before_id, undecrypted_id] = [before, undecrypted].map(|it| format!("{cluster}@{it}"));
    let cause = format!("could not decrypt source vault in {undecrypted_id}");

    let changes_of = async |path: &str| {
        let output = run_with_kek(&agent, &["history", path, "--cluster", cluster]).await.success();
        assert!(output.stdout.contains(&cause), "{output:#?}");
        assert!(output.stdout.contains(&format!("vault list {undecrypted_id}")), "{output:#?}");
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

    // No command passes the last decrypted value off as the last one.
    for command in ["history", "find"] {
        let words = [command, "secret/app/db", "--cluster", cluster];
        let printed = run_with_kek(&agent, &words).await.success().stdout;
        assert!(!printed.contains(r#""command""#), "{printed}");
        assert!(printed.contains(&format!("--backup {undecrypted_id}")), "{printed}");
    }

    let words = ["restore", cluster, "--to-vault"];
    let last = [&words[..], &["--at", "before-deletion", "--include"]].concat();
    for (path, code) in [("secret/app/db", Code::Partial), ("secret/brief", Code::NothingMatches)] {
        let refused = run_with_kek(&agent, &[&last[..], &[path]].concat()).await;
        refused.assert_refused(path, code, &[&cause, &format!("--backup {undecrypted_id}")]);
    }
    let window = [&words[..], &["--deleted", "--since", "1h"]].concat();
    let partial = run_with_kek(&agent, &window).await;
    partial.assert_refused("a window", Code::Partial, &[&cause, "no search covers"]);
    assert_eq!(vault.get("secret/later").await["is"], "old");
    assert_eq!(vault.get("secret/soft").await["is"], "last");
    assert_eq!(vault.get("secret/app/db").await, Value::Null);

    for path in ["secret/app/db", "secret/brief"] {
        // The keys and the root token come from the next backup.
        restore(&agent, undecrypted, &["--to-vault", "--include", path]).await.success();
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
    vault.keys_file();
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

    let item = ["--to-vault", "--include", &paths[29]];
    let previous = format!("--backup {}@{rotated}", agent.cluster);
    restore(&agent, undecrypted, &item).await.assert_refused(
        name,
        Code::NothingMatches,
        &[&previous],
    );

    // With the keys of a later backup, an undecrypted backup is as good as any other.
    let whole = ["--to-vault", "--on-conflict", "overwrite"];
    let restored = restore(&agent, rotated, &whole).await.success();
    assert!(!restored.stdout.contains("lost data before"), "{restored:#?}");
    assert_eq!(vault.get(&paths[29]).await["is"], "rotated");
}
