//! Tests restoring Vault's full state into the same Vault, a different one, and an uninitialized
//! node.

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::servers::vault::{SAMPLE_POLICY, VERSIONS, Vault, VaultClusterOptions};
use tests::{Agent, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, failing_backup, outcome, policy,
    restore, restore_safety, start_vault, table, undo,
};

pub(super) async fn overwrite(agent: &Agent, backup: u64, more: &[&str]) -> CliOutput {
    restore(agent, backup, &[&["--to-vault", "--on-conflict", "overwrite"], more].concat()).await
}

/// Returns the Vault flags of the undo command that a restore printed.
fn vault_flags(report: &Value) -> Vec<&str> {
    let words = report["undo"]["command"].as_str().expect("a command").split(' ');
    words.skip_while(|it| !it.starts_with("--vault") && *it != "--keys-to").collect()
}

fn write_requests(vault: &Vault) -> Vec<String> {
    vault.tap.calls().into_iter().filter(|call| !call.starts_with("GET")).collect()
}

#[tests::second_tier]
async fn vault_state_restore_forces_only_for_older_keys() {
    let test = "vault_state_restore_forces_only_for_older_keys";
    let Some((mut vault, _fleet, agent)) = start_vault(test).await else { return };
    let backup = back_up_complete(&agent).await;
    vault.put("secret/first", json!({"is": "newer"})).await;
    vault.put("legacy/later", json!({"is": "there"})).await;

    restore(&agent, backup, &["--to-vault"]).await.assert_refused(
        "not told to overwrite",
        Code::Conflict,
        &["vault.snap"],
    );
    let diff = overwrite(&agent, backup, &["--diff"]).await.success().json();
    assert_eq!(
        diff["diff"][0]["changes"].as_array().expect("changes")[1..],
        ["legacy/later: not in the backup", "secret/first: differs"]
    );
    let weak = vault.file("weak", &vault.token("sample", SAMPLE_POLICY).await);
    overwrite(&agent, backup, &["--vault-token-file", text(&weak)]).await.assert_refused(
        "the sample policy",
        Code::PermissionDenied,
        &["`update`"],
    );
    assert_eq!(write_requests(&vault), [""; 0]);

    // Restore with the token that took the backup.
    let report = overwrite(&agent, backup, &["--vault-token-file", text(&vault.path("token"))])
        .await
        .success()
        .json();
    assert_eq!(
        (outcome(&report, "vault.snap"), &report["report"]["forced"]),
        ("overwritten", &json!(false))
    );
    assert_eq!(write_requests(&vault), ["POST snapshot"]);
    // The state is visible immediately, because the restore waits for it.
    let (status, _) = vault
        .request(0, "GET", "legacy/later", &vault.root, &Value::Null)
        .await
        .expect("it serves");
    assert_eq!(status, 404);
    let safety = report["report"]["safety_file"].as_str().expect("a safety file");
    let directory = agent.directory().join("safety");
    restore_safety(&agent, safety, "--to-vault", &directory).await;
    assert_eq!(vault.get("legacy/later").await["is"], "there");

    let older = vault.rekey().await;
    let _ = write_requests(&vault);
    overwrite(&agent, backup, &[]).await.assert_refused(
        "keys that go nowhere",
        Code::KeyMissing,
        &["next restart", "--keys-to"],
    );
    let taken = overwrite(&agent, backup, &["--keys-to", text(&vault.keys_file())]).await;
    taken.assert_refused("over the newer keys", Code::AlreadyExists, &["init.json"]);
    let file = vault.path("older.json");
    let report = overwrite(&agent, backup, &["--keys-to", text(&file)]).await.success().json();
    assert_eq!(report["report"]["forced"], true);
    assert_eq!(vault_flags(&report), ["--vault-keys", "UNSEAL_KEYS_FILE", "--keys-to", "NEW_FILE"]);
    assert_eq!(write_requests(&vault), ["POST snapshot-force"]);
    let written: Value =
        serde_json::from_slice(&std::fs::read(&file).expect("keys")).expect("JSON");
    assert_eq!(written["unseal_keys_hex"], json!(older));

    // A sealed Vault is unsealed first, so that its contents can be saved to a safety file.
    vault.kill(0);
    vault.start_node(0).await;
    let report = overwrite(&agent, backup, &[]).await.success().json();
    assert!(report["report"]["safety_file"].is_string());
    assert_eq!(vault.get("secret/first").await["is"], "there");

    // After a wipe, no finding blames the token or a rekey.
    vault.wipe().await;
    vault.initialize(5, 3).await;
    failing_backup(&agent).await;
    assert_findings(&agent, &["vault-replaced"]).await;
    vault.file("token", &vault.token("backup", &policy()).await);
    for _ in 0..2 {
        assert_eq!(back_up(&agent).await.1, "failed the unseal keys do not decrypt the snapshot");
    }
    assert_findings(&agent, &["other-cluster", "vault-replaced"]).await;

    // The undo needs the new Vault's keys until a backup has them, and never its token.
    let root = vault.file("root", &vault.root);
    let meant = ["--into-other-vault", "--vault-token-file", text(&root)];
    for expected in [&["--vault-keys", "UNSEAL_KEYS_FILE"][..], &[]] {
        let report = overwrite(&agent, backup, &meant).await.success().json();
        assert!(report.to_string().contains("keys that were valid in the backup"), "{report}");
        let (printed, keys) = (vault_flags(&report), vault.keys_file());
        assert_eq!(printed, expected);
        let filled =
            Vec::from_iter(printed.iter().map(|it| it.replace("UNSEAL_KEYS_FILE", text(&keys))));
        let mut flags = vec!["--on-conflict", "overwrite"];
        flags.extend(filled.iter().map(String::as_str));
        undo(&agent, &report, &flags).await.success();
        assert!(vault.get("secret/first").await.is_null());
        back_up_complete(&agent).await;
    }
}

#[tests::second_tier]
async fn vault_state_restore_checks_the_version_of_every_node() {
    let test = "vault_state_restore_checks_the_version_of_every_node";
    let Some((_vault, _fleet, agent)) = crate::vault::backup::start_vault(test).await else {
        return;
    };
    let backup = back_up_complete(&agent).await;
    let plan = VaultClusterOptions { version: Some(VERSIONS[2]), ..VaultClusterOptions::default() };
    let Some(newer) = Vault::empty(test, VaultClusterOptions::default()).await else { return };
    let Some(older) = Vault::empty(test, plan).await else { return };
    let addresses = format!("{},{}", newer.address(0), older.address(0));
    let refused = overwrite(&agent, backup, &["--vault-address", &addresses]).await;
    refused.assert_refused("an older node", Code::InvalidArgument, &["older version 1.19.0"]);
}

#[tests::second_tier]
async fn vault_state_restore_needs_flag_only_for_other_vault() {
    let test = "vault_state_restore_needs_flag_only_for_other_vault";
    let Some(mut lost) = Vault::start(
        test,
        VaultClusterOptions { version: Some(VERSIONS[2]), ..VaultClusterOptions::default() },
    )
    .await
    else {
        return;
    };
    let (_fleet, agent) = enroll_agent(&table(&lost).await).await;
    let (backup, root) = (back_up_complete(&agent).await, lost.root.clone());
    // Its ports stay reserved, so that no other node gets its Raft address.
    lost.kill(0);
    overwrite(&agent, backup, &[]).await.assert_refused(
        "nobody is there",
        Code::Unavailable,
        &["--vault-address"],
    );

    for (shares, threshold) in [(1, 1), (5, 3)] {
        let mut other =
            Vault::empty(test, VaultClusterOptions::default()).await.expect("it started once");
        other.initialize(shares, threshold).await;
        let (address, keys) = (other.address(0), other.keys_file());
        let there = ["--vault-address", &address, "--vault-keys", text(&keys)];
        for more in [&[][..], &["--include", "secret/first"]] {
            let done = overwrite(&agent, backup, &[&there[..], more].concat()).await;
            done.assert_refused("another Vault", Code::WrongCluster, &["--into-other-vault"]);
        }
        let meant = [&there[..], &["--into-other-vault"]].concat();
        if shares == 1 {
            overwrite(&agent, backup, &meant).await.assert_refused(
                "other counts",
                Code::Conflict,
                &["1 of 1"],
            );
            overwrite(&agent, backup, &[&meant[..], &["--include", "secret/first"]].concat())
                .await
                .success();
        } else {
            // The undo returns the spare to its own state, which the backup's token cannot open.
            let report = overwrite(&agent, backup, &meant).await.success().json();
            undo(&agent, &report, &["--on-conflict", "overwrite"]).await.success();
            assert!(other.get("secret/first").await.is_null());
            overwrite(&agent, backup, &meant).await.success();
            other.root.clone_from(&root);
        }
        assert_eq!(other.get("secret/first").await["is"], "there");
    }

    // These nodes do not join each other automatically.
    let mut fresh =
        Vault::empty(test, VaultClusterOptions { nodes: 2, ..VaultClusterOptions::default() })
            .await
            .expect("it started once");
    let there = ["--to-vault", "--vault-address", &fresh.addresses().join(",")];
    restore(&agent, backup, &[&there[..], &["--dry-run"]].concat()).await.success();
    assert_eq!(fresh.seal_status(0).await.expect("it answers")["initialized"], false);
    fresh.tap.refuse_restores(true);
    restore(&agent, backup, &there).await.assert_refused(
        "too slow",
        Code::Unavailable,
        &["http_read_timeout"],
    );
    // The second node has not joined a Vault whose keys are about to change.
    assert_eq!(fresh.seal_status(1).await.expect("it answers")["initialized"], false);
    // The first node is now initialized, and the restart seals it again.
    fresh.tap.refuse_restores(false);
    fresh.kill(0);
    fresh.start_node(0).await;
    assert_eq!(
        outcome(&restore(&agent, backup, &there).await.success().json(), "vault.snap"),
        "created"
    );
    assert_eq!(fresh.seal_status(1).await.expect("it answers")["sealed"], false);
    fresh.root = root;
    assert_eq!(fresh.get("secret/first").await["is"], "there");
    // The copy has the original's cluster ID.
    for (more, part) in [(&[][..], "remove themselves"), (&["--include", "secret/first"][..], "")] {
        let plan = overwrite(&agent, backup, &[&there[1..], more, &["--dry-run"]].concat()).await;
        let warnings = plan.success().json()["warnings"].to_string();
        assert!(warnings.contains("restored copy") && warnings.contains(part), "{warnings}");
    }
    let left = std::fs::read_dir(agent.directory().join("safety")).expect("listed").flatten();
    assert!(
        left.into_iter().all(|file| file.path().extension().is_some_and(|end| end == "strongroom"))
    );
}

#[tests::second_tier]
async fn vault_full_restore_checks_its_mounts_despite_a_rate_limit() {
    let test = "vault_full_restore_checks_its_mounts_despite_a_rate_limit";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(test).await else {
        return;
    };
    for number in 0..60 {
        let policy = json!({"policy": "path \"a\" { capabilities = [\"read\"] }"});
        vault.call("POST", &format!("sys/policies/acl/p{number}"), policy).await;
    }
    vault.call("POST", "sys/quotas/rate-limit/all", json!({"rate": 30})).await;
    let backup = back_up_complete(&agent).await;
    let report = restore(&agent, backup, &["--to-vault"]).await.success().json();
    assert_eq!(report["report"]["working_mounts"], json!(["legacy/", "secret/"]), "{report}");
}
