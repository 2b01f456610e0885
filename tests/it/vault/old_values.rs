//! Tests `vault get` and `vault list` on backups.

use proto_types::Code;
use serde_json::json;
use tests::{Cli, text};

use crate::vault::backup::{back_up_complete, reveals, run_with_kek, start_vault};

#[tests::second_tier]
async fn vault_get_reads_a_backup_and_is_audited() {
    let test = "vault_get_reads_a_backup_and_is_audited";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    vault.put("secret/db", json!({"password": "old"})).await;
    let old = format!("{}@{}", agent.cluster, back_up_complete(&agent).await);
    vault.put("secret/db", json!({"password": "new"})).await;
    back_up_complete(&agent).await;

    let listed = run_with_kek(&agent, &["vault", "list", &old, "secret/db"]).await.success().json();
    assert!(listed["backup"] == *old && listed["read"].is_string(), "{listed}");
    assert_eq!(listed["secrets"][0]["current_version"], 1);
    let absent = run_with_kek(&agent, &["vault", "get", &old, "secret/absent"]).await;
    let parts = ["secret/absent", "strongroom vault list", &old];
    absent.assert_refused("an absent secret", Code::NothingMatches, &parts);
    let other = run_with_kek(&agent, &["vault", "list", &old, "--source", "other"]).await;
    other.assert_refused("an absent source", Code::NothingMatches, &["no Vault snapshot"]);
    assert_eq!(reveals(&agent).await, 0);

    let (directory, kek) = (tempfile::tempdir().expect("a directory can be made"), agent.kek());
    let get = async |name: &str| {
        let mut command = agent.cli.table_command(&["vault", "get", name, "secret/db"]);
        command.args(["--field", "password", "--kek", text(&kek)]).current_dir(directory.path());
        // A temporary file could not be created.
        command.env("TMPDIR", directory.path().join("missing"));
        Cli::finish(command).await
    };
    // A directory is not a snapshot.
    std::fs::create_dir(directory.path().join(&agent.cluster)).expect("a directory can be made");
    for (name, value) in [(&old, "old"), (&agent.cluster, "new")] {
        let printed = get(name).await.success();
        assert_eq!(printed.stdout, value);
        assert!(printed.stderr.contains("vault last read "), "{}", printed.stderr);
    }
    assert_eq!(reveals(&agent).await, 2);

    std::fs::write(directory.path().join(&old), "").expect("a file can be made");
    let file = get(&old).await;
    assert!(file.exit != 0 && file.stderr.contains("names a file"), "{}", file.stderr);
}
