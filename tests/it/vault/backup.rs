//! Tests the Vault source against real servers: backup contents, backup status and findings.

use std::path::Path;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::servers::vault::{SAMPLE_POLICY, VERSIONS, Vault, VaultClusterOptions};
use tests::{Agent, Cli, SharedFleet, text};

/// Returns the Vault policy from `docs/vault.md` that permits taking and restoring snapshots.
pub(crate) fn policy() -> String {
    let page = std::fs::read_to_string(tests::host::binary::workspace().join("docs/vault.md"))
        .expect("a page");
    page.split("```hcl\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("a policy")
        .to_owned()
}

/// Enrolls an agent with these `[[sources]]` tables in the shared fleet.
pub(crate) async fn enroll_agent(tables: &str) -> (SharedFleet, Agent) {
    let fleet = SharedFleet::fleet().await;
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &fleet.scratch("source"), tables).await;
    (fleet, agent)
}

/// Returns the `[[sources]]` table for a Vault, with a token that has the documented policy and a
/// file of unseal keys.
pub(crate) async fn table(vault: &Vault) -> String {
    let token = vault.file("token", &format!("{}\n", vault.token("backup", &policy()).await));
    format!(
        "[[sources]]\nkind = \"vault\"\naddress = {:?}\ntoken_file = {token:?}\nkeys_file = {:?}\n",
        vault.addresses(),
        vault.keys_file()
    )
}

/// Starts a default Vault and an agent that backs it up.
pub(crate) async fn start_vault(test: &str) -> Option<(Vault, SharedFleet, Agent)> {
    let vault = Vault::start(test, VaultClusterOptions::default()).await?;
    let (fleet, agent) = enroll_agent(&table(&vault).await).await;
    Some((vault, fleet, agent))
}

/// Restores a safety file to the target that the flag `to` selects, overwriting conflicts.
pub(crate) async fn restore_safety(agent: &Agent, safety: &str, to: &str, safety_dir: &Path) {
    let flags = ["--on-conflict", "overwrite", "--safety-dir", text(safety_dir)];
    run_with_kek(agent, &[&["restore", "--from", safety, to][..], &flags].concat()).await.success();
}

/// Undoes the restore that printed `report`, in an environment that names other servers.
pub(crate) async fn undo(agent: &Agent, report: &Value, flags: &[&str]) -> CliOutput {
    let mut command = agent.cli.command(&["undo", report["undo"]["id"].as_str().expect("an ID")]);
    command.args(["--yes", "--kek", text(&agent.kek())]).args(flags);
    command.envs(["VAULT_ADDR", "CONSUL_HTTP_ADDR"].map(|name| (name, "http://other.invalid")));
    command.envs(["VAULT_TOKEN", "CONSUL_HTTP_TOKEN"].map(|name| (name, "other")));
    tests::Cli::finish(command).await
}

/// Returns the value of a runbook's `DECRYPT` variable for the agent's cluster key.
pub(crate) fn kek_flag(agent: &Agent) -> String {
    format!("--kek {}", text(&agent.kek()))
}

/// Runs a CLI command with the agent's cluster key.
pub(crate) async fn run_with_kek(agent: &Agent, arguments: &[&str]) -> CliOutput {
    agent.cli.run(&[arguments, &["--kek", text(&agent.kek())]].concat()).await
}

/// Restores one of the agent's backups. Safety files are written to the agent's directory.
pub(crate) async fn restore(agent: &Agent, backup: u64, arguments: &[&str]) -> CliOutput {
    let (backup, safety) =
        (format!("{}@{backup}", agent.cluster), agent.directory().join("safety"));
    std::fs::create_dir_all(&safety).expect("a directory can be made");
    run_with_kek(
        agent,
        &[&["restore", "--backup", &backup, "--safety-dir", text(&safety)], arguments].concat(),
    )
    .await
}

/// Returns the number of times that the audit log says a secret of the agent's cluster was shown.
pub(crate) async fn reveals(agent: &Agent) -> usize {
    let events = agent.cli.json(&["audit", "list", &agent.cluster, "--limit", "0"]).await;
    events.as_array().expect("a list").iter().filter(|it| it["act"] == "reveal-secret").count()
}

/// Returns the JSON output of `backup show`.
pub(crate) async fn show(agent: &Agent, backup: u64) -> Value {
    run_with_kek(agent, &["backup", "show", &format!("{}@{backup}", agent.cluster)])
        .await
        .success()
        .json()
}

/// Returns the item at `path` in the output of `backup show`, or `Null` if there is none.
pub(crate) fn item(shown: &Value, path: &str) -> Value {
    shown["contents"]
        .as_array()
        .expect("contents")
        .iter()
        .find(|item| item["path"] == path)
        .cloned()
        .unwrap_or_default()
}

/// Takes a backup. Returns its sequence number, and the status and reason of its last source.
pub(crate) async fn back_up(agent: &Agent) -> (u64, String) {
    let backup = agent.backup().await;
    let shown = agent.cli.json(&["backup", "show", &format!("{}@{backup}", agent.cluster)]).await;
    let status =
        shown["proofs"].as_array().and_then(|all| all.last()).unwrap_or_else(|| panic!("{shown}"));
    let words = ["state", "reason"].map(|key| status[key].as_str().unwrap_or_default()).join(" ");
    (backup, words.trim().to_owned())
}

/// Takes a backup, asserts that it is complete, and returns its sequence number.
pub(crate) async fn back_up_complete(agent: &Agent) -> u64 {
    let (backup, status) = back_up(agent).await;
    assert_eq!(status, "proved", "{}", agent.log().tail());
    backup
}

/// Runs a backup that is expected to fail, retrying while the agent is busy.
pub(crate) async fn failing_backup(agent: &Agent) -> CliOutput {
    let is_busy = |done: &CliOutput| done.exit != 0 && done.error().0 == "BUSY";
    tests::until("the agent tries a backup", async || {
        Some(agent.try_backup().await).filter(|done| !is_busy(done))
    })
    .await
}

/// Returns whether the agent has logged that it is waiting for a source to become ready.
fn has_waited_for_source(agent: &Agent) -> bool {
    let events = agent.log().events();
    events
        .iter()
        .any(|event| ["source", "why", "seconds"].iter().all(|name| !event.field(name).is_empty()))
}

/// Waits until the agent's `source-*` findings are exactly `expected`.
pub(crate) async fn assert_findings(agent: &Agent, expected: &[&str]) {
    let mut expected: Vec<String> = expected.iter().map(|kind| format!("source-{kind}")).collect();
    expected.sort();
    let (began, patience) = (std::time::Instant::now(), tests::wait::WAIT_TIMEOUT);
    tests::wait::until_true("the findings are told", async || {
        let all = agent.findings().await;
        let kinds =
            all.as_array().expect("a list").iter().filter_map(|finding| finding["kind"].as_str());
        let mut kinds: Vec<&str> = kinds.filter(|kind| kind.starts_with("source-")).collect();
        kinds.sort_unstable();
        assert!(kinds == expected || began.elapsed() < patience, "{kinds:?}, and not {expected:?}");
        kinds == expected
    })
    .await;
}

/// Returns the outcome for `path` in a restore report.
pub(crate) fn outcome<'r>(report: &'r Value, path: &str) -> &'r str {
    let found = report["report"]["objects"]
        .as_array()
        .and_then(|all| all.iter().find(|item| item["path"] == path));
    found
        .and_then(|item| item["outcome"].as_str())
        .unwrap_or_else(|| panic!("no {path} in {report}"))
}

#[tests::second_tier]
async fn vault_backups_of_each_version_are_complete_and_restorable() {
    for version in VERSIONS {
        let has_tls = version == VERSIONS[1];
        let plan = VaultClusterOptions {
            version: Some(version),
            has_tls,
            ..VaultClusterOptions::default()
        };
        let Some(vault) =
            Vault::start("vault_backups_of_each_version_are_complete_and_restorable", plan).await
        else {
            return;
        };
        let tls = format!("ca = {:?}\nserver_name = \"vault.test\"\n", vault.path("ca.pem"));
        let (fleet, agent) =
            enroll_agent(&(table(&vault).await + if has_tls { &tls } else { "" })).await;
        vault.put("secret/shop/db", json!({"password": "hunter-1"})).await;
        vault.put("legacy/mail", json!({"password": "hunter-a"})).await;
        let first = back_up_complete(&agent).await;
        vault.put("secret/shop/db", json!({"password": "hunter-2"})).await;
        vault.put("legacy/mail", json!({"password": "hunter-b"})).await;
        let second = back_up_complete(&agent).await;
        assert_findings(&agent, &[]).await;

        let shown = show(&agent, second).await;
        assert_eq!(item(&shown, "secret/shop/db")["about"], "secret, versions 1-2");
        assert_eq!(item(&shown, "secret/")["about"], "mount of kv version 2");
        assert_eq!(item(&shown, "keys.json")["secret"], true);
        let [old, new] = [first, second].map(|backup| format!("{}@{backup}", agent.cluster));
        let diff = run_with_kek(&agent, &["backup", "diff", &old, &new]).await.success().json();
        let changed = diff["changed"]
            .as_array()
            .expect("changes")
            .iter()
            .map(|change| &change["new"]["path"]);
        assert_eq!(
            changed.collect::<Vec<_>>(),
            ["legacy/mail", "secret/shop/db", "vault.snap"],
            "{version}"
        );
        let history =
            run_with_kek(&agent, &["history", "secret/shop/db", "--cluster", &agent.cluster]).await;
        assert!(
            history
                .success()
                .stdout
                .contains("--include secret/shop/db --to-vault --on-conflict overwrite")
        );
        let output = agent.log().text() + &shown.to_string();
        assert!(
            !output.contains("hunter")
                && !output.contains(&vault.keys[0])
                && !agent.log().text().contains("shop/db")
        );

        let out = fleet.scratch("out");
        restore(&agent, first, &["--to", text(&out)]).await.success();
        let [file, keys] = ["vault.snap", "keys.json"].map(|name| out.join(name));
        let got = Cli::without_user()
            .json(&["vault", "get", text(&file), "legacy/mail", "--keys", text(&keys)])
            .await;
        assert_eq!(got["password"], "hunter-a");
        let mut command =
            vault.command(&["operator", "raft", "snapshot", "restore", text(&file)]).await;
        command.envs(has_tls.then(|| ("VAULT_CACERT", vault.path("ca.pem"))));
        Cli::finish(command).await.success();
        tests::wait::until_true("it is as before", async || {
            vault.get("legacy/mail").await["password"] == "hunter-a"
        })
        .await;
        // Also restore with strongroom, to the address recorded in the backup.
        restore(&agent, second, &["--to-vault", "--on-conflict", "overwrite"]).await.success();
        assert_eq!(vault.get("secret/shop/db").await["password"], "hunter-2");
    }
}

#[tests::second_tier]
async fn vault_errors_raise_findings_that_clear_when_fixed() {
    let Some(mut vault) = Vault::start(
        "vault_errors_raise_findings_that_clear_when_fixed",
        VaultClusterOptions::default(),
    )
    .await
    else {
        return;
    };
    let (_fleet, agent) = enroll_agent(&(table(&vault).await + "wait_seconds = 6\n")).await;
    let good = std::fs::read_to_string(vault.path("token")).expect("a token");
    vault.file("token", &vault.token("sample", SAMPLE_POLICY).await);
    back_up_complete(&agent).await;
    assert_findings(&agent, &["vault-cannot-restore"]).await;
    vault.file("token", &vault.token("none", "path \"x\" { capabilities = [\"read\"] }").await);
    failing_backup(&agent).await.assert_refused(
        "a token without the right",
        Code::PermissionDenied,
        &["403"],
    );
    assert_findings(&agent, &["out-of-reach", "token-refused"]).await;
    vault.file("token", &good);

    std::fs::remove_file(vault.path("init.json")).expect("it was there");
    let (backup, status) = back_up(&agent).await;
    assert_eq!(status, "unproved intact, but not decrypted: the unseal keys are unavailable");
    assert_findings(&agent, &["vault-keys-out-of-reach"]).await;
    // The unseal keys of the previous backup are kept, because they are of the same generation.
    assert_eq!(item(&show(&agent, backup).await, "keys.json")["secret"], true);

    vault.keys_file();
    vault.rekey().await;
    let (backup, status) = back_up(&agent).await;
    assert_eq!(status, "failed the unseal keys do not decrypt the snapshot");
    assert_findings(&agent, &["vault-keys-wrong"]).await;
    let shown = show(&agent, backup).await;
    assert!(item(&shown, "keys.json").is_null() && !item(&shown, "vault.snap").is_null());
    // The data can still be restored if you supply the correct unseal keys.
    vault.call("DELETE", "secret/metadata/first", Value::Null).await;
    let one = ["--to-vault", "--include", "secret/first"];
    restore(&agent, backup, &one).await.assert_refused(
        "no keys",
        Code::KeyMissing,
        &["--vault-keys"],
    );
    restore(&agent, backup, &[&one[..], &["--vault-keys", text(&vault.keys_file())]].concat())
        .await
        .success();

    vault.call("POST", "sys/seal", Value::Null).await;
    let config = agent.config();
    let output =
        Cli::finish(agent.cli.table_command(&["backup", "now", "--config", text(&config)]))
            .await
            .stderr;
    assert!(output.contains("is waiting") && output.matches("is sealed").count() == 2, "{output}");
    assert_findings(&agent, &["not-ready", "out-of-reach"]).await;
    assert!(has_waited_for_source(&agent));
    vault.unseal(0).await;
    vault.leader().await;
    back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
}

#[tests::second_tier]
async fn vault_with_auto_unseal_is_complete_and_restorable() {
    let test = "vault_with_auto_unseal_is_complete_and_restorable";
    let Some(service) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    service.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    service.call("POST", "transit/keys/seal", json!({})).await;
    let token = service.token("seal", "path \"transit/*\" { capabilities = [\"update\"] }").await;
    let more = format!(
        "seal \"transit\" {{\naddress = {:?}\ntoken = {token:?}\nkey_name = \"seal\"\nmount_path = \"transit/\"\n}}",
        service.address(0)
    );
    let plan = VaultClusterOptions { more, ..VaultClusterOptions::default() };
    let vault = Vault::start(test, plan.clone()).await.expect("it started once");
    let (_fleet, agent) = enroll_agent(&table(&vault).await).await;
    // The keys file has only the root token.
    back_up_complete(&agent).await;
    let recovery_keys = ["ab".repeat(33)];
    let init = json!({"unseal_keys_hex": [], "recovery_keys_hex": recovery_keys, "root_token": vault.root});
    vault.file("init.json", &init.to_string());
    agent.try_backup().await.success();
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &["vault-seal-unreadable"]).await;
    let about = item(&show(&agent, backup).await, "")["about"].to_string();
    assert!(about.contains("transit seal") && about.contains("not checked"), "{about}");
    let (id, files) = (format!("{}@{backup}", agent.cluster), agent.directory().join("files"));
    let restored = run_with_kek(&agent, &["restore", "--backup", &id, "--to", text(&files)]).await;
    let warnings = restored.success().json()["warnings"].to_string();
    assert!(warnings.contains("keys.json") && warnings.contains("root token"), "{warnings}");
    let stored = std::fs::read(files.join("keys.json")).expect("the backup has keys");
    let stored: Value = serde_json::from_slice(&stored).expect("JSON");
    for field in ["unseal_keys_hex", "recovery_keys_hex", "root_token"] {
        assert_eq!(stored[field], init[field], "{field}");
    }
    // The Vault is recognized by its cluster ID, so this needs no `--into-other-vault`.
    restore(&agent, backup, &["--to-vault", "--on-conflict", "overwrite", "--dry-run"])
        .await
        .success();

    let other =
        restore(&agent, backup, &["--to-vault", "--vault-address", &service.address(0)]).await;
    other.assert_refused("a Vault with unseal keys", Code::WrongKey, &["shamir seal"]);
    let mut fresh = Vault::empty(test, plan).await.expect("it started once");
    let done = restore(&agent, backup, &["--to-vault", "--vault-address", &fresh.address(0)]).await;
    assert_eq!(outcome(&done.success().json(), "vault.snap"), "created");
    fresh.root.clone_from(&vault.root);
    assert_eq!(fresh.get("secret/first").await["is"], "there");

    service.call("POST", "auth/token/revoke", json!({"token": token})).await;
    failing_backup(&agent).await.assert_refused(
        "200 and a cut body",
        Code::Unavailable,
        &["truncated"],
    );
    assert_findings(&agent, &["out-of-reach", "snapshot-spoilt"]).await;
}

#[tests::second_tier]
async fn vault_that_is_unreachable_does_not_block_agent_shutdown() {
    let (nobody, fleet) = (tests::host::ports::Port::reserve(), SharedFleet::fleet().await);
    let files = fleet.scratch("source");
    std::fs::write(files.join("token"), "any").expect("written");
    let table = format!(
        "[[sources]]\nkind = \"vault\"\naddress = \"http://{}\"\ntoken_file = {:?}\nwait_seconds = 3000\n",
        nobody.address(),
        files.join("token")
    );
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &files, &table).await;
    let stopping = async {
        tests::wait::until_true("it waits", async || has_waited_for_source(&agent)).await;
        let id = i32::try_from(agent.process_id()).ok().and_then(rustix::process::Pid::from_raw);
        rustix::process::kill_process(id.expect("a process"), rustix::process::Signal::TERM)
            .expect("sent");
    };
    assert_ne!(futures::future::join(failing_backup(&agent), stopping).await.0.exit, 0);
    assert!(tests::until("it has stopped", async || agent.exit_status()).await.success());
    assert!(!agent.log().text().contains("panicked"), "{}", agent.log().tail());
}
