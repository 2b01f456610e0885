//! Tests that a restore shows the time of a snapshot that a later backup reused.

use jiff::Timestamp;
use serde_json::{Value, json};
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::wait::until_true;
use tests::{Cli, KubeServer, text};

use crate::kubernetes::backup::{newest, source};
use crate::vault::backup::{back_up_complete, enroll_agent, restore, table};

fn time(value: &Value) -> Timestamp {
    value.as_str().expect("a time").parse().expect("RFC 3339")
}

#[tests::second_tier]
async fn restore_shows_the_time_of_a_reused_snapshot() {
    let test = "restore_shows_the_time_of_a_reused_snapshot";
    let Some(vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let directory = tempfile::tempdir().unwrap();
    let Some(server) = KubeServer::start(test, directory.path()).await else { return };
    let watched = source(&server, "admin", "").replace("on_change = false\n", "");
    vault.put("secret/db", json!({"password": "old"})).await;
    let started = Timestamp::now().as_second();
    let (fleet, mut agent) = enroll_agent(&(table(&vault).await + &watched)).await;
    back_up_complete(&agent).await;
    let read = Timestamp::now().as_second();
    until_true("a second has passed", async || Timestamp::now().as_second() > read).await;
    let before = newest(&agent).await;
    let object = json!({"metadata": {"name": "later"}});
    server.create("/api/v1/namespaces/default/configmaps", &object).await;
    until_true("the change is backed up", async || newest(&agent).await > before).await;
    let backup = newest(&agent).await;
    agent.stop().await;
    vault.call("DELETE", "secret/metadata/db", Value::Null).await;

    let (secret, to) = (["--to-vault", "--include", "secret/db"], fleet.scratch("files"));
    let preview = async |target: &[&str]| {
        restore(&agent, backup, &[target, &["--dry-run"]].concat()).await.success().json()
    };
    let of_vault = |report: &Value| {
        let sources = report["sources"].as_array().expect("a list");
        sources.iter().find(|it| it["source"] == "vault").map(|it| time(&it["read"]))
    };
    let report = preview(&secret).await;
    let taken = of_vault(&report).expect("the source is listed");
    assert!((started..=read).contains(&taken.as_second()), "{report}");
    for target in [&["--to-vault", "--on-conflict", "overwrite"][..], &["--to", text(&to)]] {
        assert_eq!(of_vault(&preview(target).await), Some(taken), "{target:?}");
    }
    let objects = preview(&["--to", text(&to), "--source", "kubernetes"]).await;
    assert!(of_vault(&objects).is_none(), "{objects}");

    let (id, kek) = (format!("{}@{backup}", agent.cluster), agent.kek());
    let mut command = agent.cli.table_command(&["restore", &id, "--kek", text(&kek)]);
    command.args(secret).env("TZ", "UTC");
    let output = Cli::finish(command).await.success().stdout;
    let shown = format!("vault last read {}", taken.strftime("%F %T"));
    let (plan, result) = output.split_once("\nrestored ").expect("a result");
    assert!(plan.contains(&shown) && result.contains(&shown), "{output}");
}
