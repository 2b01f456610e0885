//! Tests the decryption of auto-unseal snapshots and of OpenBao namespaces with their own seal.

use std::path::Path;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::host::binary::workspace;
use tests::host::ports::Port;
use tests::host::process::Process;
use tests::servers::vault::{Vault, VaultClusterOptions, synthetic};
use tests::servers::{http_helpers, peers};
use tests::wait::{until, until_true};
use tests::{Cli, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, item, restore, run_with_kek, show,
    table,
};

/// Runs `strongroom vault` in `directory`. `line` is split at spaces, and `more` is not.
async fn run(directory: &Path, line: &str, more: &[&str], env: &[(&str, &str)]) -> CliOutput {
    let words = ["vault"].into_iter().chain(line.split(' ')).chain(more.iter().copied());
    let mut command = Cli::without_user().command(&words.collect::<Vec<_>>());
    command.current_dir(directory).envs(env.iter().copied());
    Cli::finish(command).await
}

/// Saves `backup.snap` in the Vault's directory, and returns that directory.
async fn save_snapshot(vault: &Vault) -> std::path::PathBuf {
    let file = vault.path("backup.snap");
    let mut save = vault.command(&["operator", "raft", "snapshot", "save", text(&file)]).await;
    let saved = tokio::task::spawn_blocking(move || save.output()).await.expect("no panic");
    assert!(saved.expect("it runs").status.success());
    vault.path("")
}

#[tests::second_tier]
async fn vault_seal_transit_decrypts_files_backups_and_restores() {
    let test = "vault_seal_transit_decrypts_files_backups_and_restores";
    let Some(mut service) = Vault::start(test, VaultClusterOptions::default()).await else {
        return;
    };
    service.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    for key in ["unseal", "other"] {
        service.call("POST", &format!("transit/keys/{key}"), json!({})).await;
    }
    let token = service.token("seal", r#"path "transit/*" { capabilities = ["update"] }"#).await;
    let address = service.address(0);
    let stanza = |key: &str, more: &str| {
        format!(
            "seal \"transit\" {{\naddress = {address:?} # \"{{\nkey_name = {key:?}\n\
             mount_path = \"transit/\"\n{more}\n}}\n"
        )
    };
    let more = stanza("unseal", &format!("token = {token:?}"));
    let options = VaultClusterOptions { more, ..VaultClusterOptions::default() };
    let mut vault = Vault::start(test, options).await.expect("it started once");
    let directory = save_snapshot(&vault).await;
    let run = async |line: &str, env: &[(&str, &str)]| run(&directory, line, &[], env).await;

    let verified = run("verify backup.snap --seal-config node-0.hcl", &[]).await.success().json();
    assert_eq!(verified["proof"], "proved");
    let diff = run("diff backup.snap backup.snap --seal-config node-0.hcl", &[]).await;
    assert_eq!(diff.success().json()["rekeyed"], false);
    let settings = json!({"address": address, "key_name": "unseal", "mount_path": "transit"});
    let token_file = format!("token = \"file://{}\"", text(&vault.file("seal.token", &token)));
    let migration = stanza("other", "disabled = \"true\"") + &stanza("unseal", &token_file);
    let prelude = "/* seal \"x\" { */ ui = true\nnote = <<-END\n } \n END\nlist = [1, \"a\",]\n";
    let get = "get backup.snap secret/first --seal-config seal.conf";
    for (config, variable) in [
        (json!({"seal": {"transit": settings}}).to_string(), "VAULT_TOKEN"),
        (json!({"seal": [{"transit": [settings]}]}).to_string(), "VAULT_TRANSIT_SEAL_TOKEN"),
        (stanza("unseal", "token = \"env://OWN\""), "OWN"),
        (format!("{prelude}{migration}"), "UNUSED"),
    ] {
        vault.file("seal.conf", &config);
        assert_eq!(run(get, &[(variable, &token)]).await.success().json()["is"], "there");
    }
    for (config, code) in [
        (stanza("other", &token_file), Code::WrongKey),
        (stanza("unseal", "token = \"expired\""), Code::PermissionDenied),
        ("seal \"awskms\" {}".to_owned(), Code::InvalidConfig),
        ("seal \"transit\" {".to_owned(), Code::InvalidConfig),
        ("a ".repeat(100_000), Code::InvalidConfig),
    ] {
        vault.file("seal.conf", &config);
        run(get, &[]).await.assert_refused(&config[..16], code, &[]);
    }
    let without = run("list backup.snap", &[]).await;
    without.assert_refused("no seal key", Code::KeyMissing, &["--seal-config", "not recorded"]);

    let config = vault.file("seal.conf", &stanza("unseal", &token_file));
    let source = format!("{}seal_config = {config:?}\n", table(&vault).await);
    let (_fleet, agent) = enroll_agent(&source).await;
    let policy =
        |verb: &str| json!({"policy": format!("path \"a\" {{ capabilities = [{verb:?}] }}")});
    vault.call("POST", "sys/policies/acl/shop", policy("read")).await;
    let backup = back_up_complete(&agent).await;
    assert_ne!(item(&show(&agent, backup).await, "secret/first"), Value::Null);
    vault.call("DELETE", "secret/metadata/first", Value::Null).await;
    let secret = ["--to-vault", "--include", "secret/first", "--seal-config", text(&config)];
    let refused = restore(&agent, backup, &secret[..3]).await;
    refused.assert_refused("no seal key", Code::KeyMissing, &["--seal-config"]);
    restore(&agent, backup, &secret[3..]).await.assert_refused(
        "no target",
        Code::InvalidArgument,
        &[],
    );
    restore(&agent, backup, &secret).await.success();
    assert_eq!(vault.get("secret/first").await["is"], "there");
    let find = ["find", "secret/first", "--cluster", &agent.cluster, secret[3], secret[4]];
    let found = run_with_kek(&agent, &find).await.success().json();
    let command = found["items"][0]["command"].as_str().expect("a restore command");
    assert!(command.ends_with(&format!(" --seal-config {}", text(&config))), "{command}");

    // The next snapshot's checksums use version 2 of the seal key, and its root key version 1.
    service.call("POST", "transit/keys/unseal/rotate", json!({})).await;
    vault.call("POST", "sys/policies/acl/shop", policy("sudo")).await;
    let later = back_up_complete(&agent).await;
    let [old, new] = [backup, later].map(|number| format!("{}@{number}", agent.cluster));
    let (seal, cluster) = (["--seal-config", text(&config)], agent.cluster.to_string());
    for command in [
        format!("backup diff {old} {new}"),
        format!("history sys/policies/acl/shop --cluster {cluster}"),
        format!("changes {cluster}"),
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        let without = run_with_kek(&agent, &words).await.success().stdout;
        assert!(without.contains("--seal-config") && !without.contains("sudo"), "{without}");
        let shown = run_with_kek(&agent, &[&words[..], &seal[..]].concat()).await.success().stdout;
        assert!(shown.contains("sudo"), "{shown}");
    }

    // Vault encrypts its root key with version 2 when it restarts, so version 1 can be retired.
    vault.kill(0);
    vault.start_node(0).await;
    until_true("the root key uses version 2", async || {
        save_snapshot(&vault).await;
        let verified = run("verify backup.snap --seal-config node-0.hcl", &[]).await;
        verified.success().json()["seal"]["key_id"] == "transit/v2"
    })
    .await;
    let oldest = |version: u64| json!({"min_decryption_version": version});
    service.call("POST", "transit/keys/unseal/config", oldest(2)).await;
    let overwrite = ["--to-vault", "--on-conflict", "overwrite", seal[0], seal[1]];
    let verify = ["backup", "verify", new.as_str(), seal[0], seal[1]];
    let unchecked = restore(&agent, later, &overwrite[..3]).await;
    unchecked.assert_refused("an unchecked version", Code::KeyMissing, &["v1", "v2"]);
    let retired = restore(&agent, later, &overwrite).await;
    retired.assert_refused("a retired version", Code::WrongKey, &[]);
    run_with_kek(&agent, &verify).await.assert_refused("verify", Code::WrongKey, &[]);
    service.call("POST", "transit/keys/unseal/config", oldest(1)).await;
    run_with_kek(&agent, &verify).await.success();
    restore(&agent, later, &overwrite).await.success();
    vault.kill(0);
    vault.start_node(0).await;
    assert_eq!(vault.get("secret/first").await["is"], "there");

    vault.file("seal.conf", &stanza("unseal", "token = \"expired\""));
    let (_, status) = back_up(&agent).await;
    assert!(status.starts_with("unproved"), "{status}");
    assert_findings(&agent, &["vault-seal-failed"]).await;
    let full = restore(&agent, backup, &["--to-vault", "--seal-config", text(&config)]).await;
    full.assert_refused("a full restore", Code::PermissionDenied, &[]);

    service.kill(0);
    let unsaved = restore(&agent, later, &overwrite[..3]).await;
    unsaved.assert_refused("the seal is down", Code::Unavailable, &["safety snapshot", "unseal"]);
}

#[tests::second_tier]
async fn vault_seal_documented_command_decrypts_awskms() {
    let test = "vault_seal_documented_command_decrypts_awskms";
    let moto = peers::server("moto_server", "5.2.7");
    let Ok(moto) = moto.inspect_err(|reason| tests::skip::skip(test, reason)) else { return };
    let (port, logs) = (Port::reserve(), tempfile::tempdir().expect("a directory can be made"));
    let mut command = peers::tied_to_stdin(&moto);
    command.args(["--host", "127.0.0.1", "--port", &port.number().to_string()]);
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    let _moto = Process::start("moto", &mut command, &logs.path().join("moto.log"));
    let (endpoint, client) = (format!("http://{}", port.address()), http_helpers::client(None));
    let key = until("moto creates a key", async || {
        let scope = "AWS4-HMAC-SHA256 Credential=dummy/20260101/us-east-1/kms/aws4_request";
        let request = client.post(&endpoint).header("authorization", scope).body("{}");
        let request = request.header("content-type", "application/x-amz-json-1.1");
        let request = request.header("x-amz-target", "TrentService.CreateKey");
        let (_, created) = http_helpers::request_json(request, 30).await?;
        created["KeyMetadata"]["KeyId"].as_str().map(str::to_owned)
    })
    .await;
    let more = format!(
        "seal \"awskms\" {{\nregion = \"us-east-1\"\naccess_key = \"dummy\"\n\
         secret_key = \"dummy\"\nkms_key_id = {key:?}\nendpoint = {endpoint:?}\n}}"
    );
    let options = VaultClusterOptions { more, ..VaultClusterOptions::default() };
    let Some(vault) = Vault::start(test, options).await else { return };
    let directory = save_snapshot(&vault).await;

    let page = std::fs::read_to_string(workspace().join("docs/vault.md"));
    let page = page.expect("a page");
    let documented = page.split("--seal-command '").nth(1).and_then(|rest| rest.split('\'').next());
    let path = format!("{}:/usr/bin:/bin", text(moto.parent().expect("a directory")));
    let env = [
        ("PATH", path.as_str()),
        ("AWS_ENDPOINT_URL", &endpoint),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("AWS_DEFAULT_REGION", "us-east-1"),
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ("no_proxy", "127.0.0.1"),
    ];
    let verify = async |command: &str| {
        run(&directory, "verify backup.snap --seal-command", &[command], &env).await
    };
    let verified = verify(documented.expect("a command")).await.success().json();
    assert_eq!((&verified["proof"], &verified["opened"]["secrets"]), (&json!("proved"), &json!(1)));
    assert!(verified["seal"]["key_id"].as_str().is_some_and(|id| id.ends_with(&key)));
    for (command, code) in [
        ("exit 3", Code::KeyMissing),
        ("true", Code::KeyMissing),
        ("head -c 20000 /dev/zero", Code::KeyMissing),
        ("test $STRONGROOM_SEAL_TYPE = awskms && head -c 32 /dev/zero", Code::WrongKey),
    ] {
        verify(command).await.assert_refused(command, code, &[]);
    }
}

#[tests::second_tier]
async fn vault_seal_flags_that_do_not_apply_are_refused() {
    let fixtures = workspace().join("sources/vault/format/tests/fixtures/vault");
    let directory = tempfile::tempdir().expect("a directory can be made");
    let key = directory.path().join("key");
    std::fs::write(&key, [7; 32]).expect("written");
    for line in [
        "verify one-term.snap --keys shares-1.json --seal-key",
        "verify transit-seal.snap --seal-key",
        "verify transit-seal.snap --seal-command cat --seal-key",
    ] {
        let refused = run(&fixtures, line, &[text(&key)], &[]).await;
        refused.assert_refused(line, Code::InvalidArgument, &[]);
    }
    let echoed = run(&fixtures, "verify transit-seal.snap --seal-command cat", &[], &[]).await;
    echoed.assert_refused("a command that does not decrypt", Code::WrongKey, &[]);
}

#[tests::second_tier]
async fn vault_seal_of_namespace_covers_its_children() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let directory = directory.path();
    let record = |id: &str, path: &str| json!({"id": id, "uuid": id, "path": path}).to_string();
    let mut records = synthetic::namespace_seal("namespaces/p/");
    records.extend([
        synthetic::barrier_record("core/namespaces/p", record("p", "locked/")),
        synthetic::namespace_record("namespaces/p/core/namespaces/c", record("c", "locked/child/")),
        synthetic::namespace_record(
            "namespaces/c/core/mounts/m",
            synthetic::mount("kv/", "m", "c").to_string(),
        ),
        synthetic::namespace_record("namespaces/c/logical/m/db", r#"{"of":"child"}"#),
    ]);
    for (name, bytes) in [
        ("a.snap", synthetic::archive(records)),
        ("root", format!("export UNSEAL_KEY={}", hex::encode(synthetic::UNSEAL_KEY)).into()),
        ("own", hex::encode(synthetic::NAMESPACE_UNSEAL_KEY).into()),
    ] {
        std::fs::write(directory.join(name), bytes).expect("written");
    }
    let run = async |line| run(directory, line, &[], &[]).await;
    let sealed = run("verify a.snap --keys root").await.success().json();
    assert_eq!(sealed["proof"], "unproved");
    assert_eq!(sealed["opened"]["sealed_namespaces"], json!(["locked/"]));
    let refused = run("get a.snap locked/child/kv/db --keys root").await;
    refused.assert_refused("a sealed parent", Code::KeyMissing, &["locked/ is sealed"]);
    let opened = run("verify a.snap --keys root --keys own").await.success().json();
    assert_eq!((&opened["proof"], &opened["opened"]["keys"]), (&json!("proved"), &json!(2)));
    let got = run("get a.snap locked/child/kv/db --keys own --keys root").await;
    assert_eq!(got.success().json(), json!({"of": "child"}));
}

#[tests::second_tier]
async fn vault_seal_real_openbao_snapshots_match_api() {
    let test = "vault_seal_real_openbao_snapshots_match_api";
    let data = tests::skip::data("openbao").inspect_err(|reason| tests::skip::skip(test, reason));
    let Ok(data) = data else { return };
    let expected = std::fs::read(data.join("expected.json")).expect("a file");
    let expected: Value = serde_json::from_slice(&expected).expect("JSON");
    for (file, keys) in [
        ("static.snap", "--seal-key static.key"),
        ("own-seal.snap", "--keys shamir-init.json --keys own-seal-shares.txt"),
    ] {
        let secrets = expected[file].as_object().expect("secrets");
        let verified =
            run(&data, &format!("verify {file} {keys}"), &[], &[]).await.success().json();
        assert_eq!(verified["proof"], "proved", "{verified}");
        assert_eq!(verified["opened"]["secrets"], secrets.len());
        for (path, secret) in secrets {
            let newest = &secret["versions"][secret["current_version"].to_string()];
            let value = secret.get("data").unwrap_or(newest);
            if !value.is_null() {
                let got = run(&data, &format!("get {file} {keys}"), &[path], &[]).await;
                assert_eq!(got.success().json(), *value, "{path}");
            }
        }
    }
    let line = "diff namespaces.snap rotated.snap --keys shamir-init.json";
    assert_eq!(run(&data, line, &[], &[]).await.success().json()["rekeyed"], false);
    let line = "get own-seal.snap locked/old/x --keys shamir-init.json";
    run(&data, line, &[], &[]).await.assert_refused(line, Code::KeyMissing, &["sealed"]);
    let wrong = tempfile::NamedTempFile::new().expect("a file can be made");
    std::fs::write(&wrong, hex::encode([7; 32])).expect("written");
    let refused = run(&data, "verify static.snap --seal-key", &[text(wrong.path())], &[]).await;
    refused.assert_refused("another key", Code::WrongKey, &["key-a-1"]);
}
