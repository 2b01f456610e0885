//! Tests `restore --from` with snapshots that Vault's and Consul's own tools saved, without a fleet.

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::servers::consul::Consul;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::{Cli, text};

use crate::vault::backup::outcome;

const OVERWRITE: [&str; 2] = ["--on-conflict", "overwrite"];

async fn run(parts: &[&[&str]]) -> CliOutput {
    Cli::without_user().run(&parts.concat()).await
}

#[tests::second_tier]
async fn vault_snapshot_file_is_restored_with_the_usual_checks_and_undo() {
    let test = "vault_snapshot_file_is_restored_with_the_usual_checks_and_undo";
    let Some(mut vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let other = Vault::start(test, VaultClusterOptions::default()).await.expect("it started once");
    let (file, keys, safety) = (vault.path("a.snap"), vault.keys_file(), vault.path("safety"));
    let save = ["operator", "raft", "snapshot", "save", text(&file)];
    Cli::finish(vault.command(&save).await).await.success();
    vault.put("secret/first", json!({"is": "newer"})).await;

    let restore = ["restore", "--from", text(&file), "--safety-dir", text(&safety)];
    let (address, with_keys) = (vault.address(0), ["--vault-keys", text(&keys)]);
    let target = ["--to-vault", "--vault-address", &address];
    let one = ["--include", "secret/first"];
    let to_other = ["--to-vault", "--vault-address", &other.address(0)];
    for (parts, code, part) in [
        (&[&["--to-consul"][..]][..], Code::InvalidArgument, "--to-vault"),
        (&[&["--to-vault"], &with_keys], Code::InvalidArgument, "--vault-address"),
        (&[&target, &with_keys, &["--partial"]], Code::InvalidArgument, "--partial"),
        (&[&target, &one], Code::KeyMissing, "--vault-keys"),
        (&[&target, &with_keys], Code::Conflict, ""),
        (&[&to_other, &with_keys, &OVERWRITE], Code::WrongCluster, "--into-other-vault"),
    ] {
        run(&[&restore, &parts.concat()]).await.assert_refused(
            &parts.concat().join(" "),
            code,
            &[part],
        );
    }

    let report = run(&[&restore, &target, &with_keys, &one, &OVERWRITE]).await.success().json();
    assert_eq!(vault.get("secret/first").await["is"], "there");
    let saved = report["report"]["safety_file"].as_str().expect("a safety file");
    run(&[&["restore", "--from", saved, "--to-vault"], &restore[3..], &with_keys, &OVERWRITE])
        .await
        .success();
    assert_eq!(vault.get("secret/first").await["is"], "newer");

    run(&[&restore, &target, &with_keys, &OVERWRITE]).await.success();
    assert_eq!(vault.get("secret/first").await["is"], "there");
    run(&[&["undo", "--yes"], &OVERWRITE]).await.success();
    assert_eq!(vault.get("secret/first").await["is"], "newer");

    vault.wipe().await;
    let report = run(&[&restore, &target, &with_keys]).await.success().json();
    assert_eq!(outcome(&report, "vault.snap"), "created");
    assert_eq!(vault.get("secret/first").await["is"], "there");

    let unknown = run(&[&restore, &target, &with_keys, &["--include", "secret/data/first"]]).await;
    unknown.assert_refused("an API path", Code::NothingMatches, &["vault list"]);
    let missing = run(&[&["restore", "--from", "missing.snap"], &target]).await;
    assert!(missing.error().1.contains("missing.snap"), "{missing:?}");

    let bytes = std::fs::read(&file).expect("a snapshot");
    // A decompressed snapshot is still recognized.
    let mut tar = std::fs::File::create(&file).expect("it is writable");
    std::io::copy(&mut flate2::read::GzDecoder::new(&bytes[..]), &mut tar).expect("gzip");
    run(&[&restore, &target, &with_keys, &one]).await.success();
    std::fs::write(&file, &bytes[..bytes.len() - 200]).expect("it is writable");
    let done = run(&[&restore, &target, &with_keys, &OVERWRITE]).await;
    done.assert_refused("a truncated file", Code::Damaged, &["a.snap"]);
}

#[tests::second_tier]
async fn consul_snapshot_file_is_restored_with_the_usual_checks_and_undo() {
    let test = "consul_snapshot_file_is_restored_with_the_usual_checks_and_undo";
    let Some(consul) = Consul::start(test, true).await else { return };
    let other = Consul::start(test, true).await.expect("it started once");
    let (file, token) = (consul.file("a.snap", ""), other.file("token", &other.root));
    Cli::finish(consul.command(&["snapshot", "save", text(&file)])).await.success();
    consul.call("PUT", "kv/first", "newer").await;

    let safety = file.with_file_name("safety");
    let restore = ["restore", "--from", text(&file), "--safety-dir", text(&safety), "--to-consul"];
    run(&[&restore]).await.assert_refused(
        "no address",
        Code::InvalidArgument,
        &["--consul-address"],
    );
    let to_other = ["--consul-address", &other.address(), "--consul-token-file", text(&token)];
    let done = run(&[&restore, &to_other, &OVERWRITE]).await;
    done.assert_refused("another cluster", Code::WrongCluster, &["--into-other-consul"]);
    let target = ["--consul-address", &consul.address()];
    run(&[&restore, &target]).await.assert_refused("a newer value", Code::Conflict, &[]);
    for selection in [&["--include", "kv/first"][..], &[]] {
        run(&[&restore, &target, &OVERWRITE, selection]).await.success();
        assert_eq!(consul.get("first").await.0, "dGhlcmU=");
        run(&[&["undo", "--yes"], &OVERWRITE]).await.success();
        assert_eq!(consul.get("first").await.0, "bmV3ZXI=");
    }
}

#[tests::second_tier]
async fn vault_snapshot_file_of_three_nodes_is_restored_into_an_empty_one() {
    let test = "vault_snapshot_file_of_three_nodes_is_restored_into_an_empty_one";
    let data = tests::skip::data("vault").inspect_err(|reason| tests::skip::skip(test, reason));
    let Ok(data) = data else { return };
    let Some(vault) = Vault::empty(test, VaultClusterOptions::default()).await else { return };
    let (file, safety) = (data.join("rekeyed.snap"), vault.path("safety"));
    let restore = ["restore", "--from", text(&file), "--safety-dir", text(&safety), "--to-vault"];
    let target = ["--vault-address", &vault.address(0), "--vault-keys"];
    let done = run(&[&restore, &target, &[text(&data.join("shares-1.json"))]]).await;
    assert!(done.exit != 0 && done.error().1.contains("unseal keys"), "{done:?}");
    let report: Value =
        run(&[&restore, &target, &[text(&data.join("shares-2.json"))]]).await.success().json();
    assert!(report["report"]["compared"].as_u64() > Some(5), "{report}");
}
