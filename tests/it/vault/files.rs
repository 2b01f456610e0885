//! Tests the offline `strongroom vault` and `strongroom consul` commands on snapshot files, without
//! a fleet or a server. The inputs are the fixtures and real data stored next to the repository.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proto_types::Code;
use serde_json::{Value, json};
use tests::Cli;
use tests::cli::CliOutput;
use tests::host::binary::workspace;
use tests::servers::vault::synthetic;

/// Returns the fixture directory and, if it is available, the directory of real data.
pub(crate) fn data_sets(test: &str, product: &str) -> Vec<PathBuf> {
    let real =
        tests::skip::data(product).inspect_err(|reason| tests::skip::skip(test, reason)).ok();
    [workspace().join("sources/vault/format/tests/fixtures").join(product)]
        .into_iter()
        .chain(real)
        .collect()
}

fn read(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).expect("a file")).expect("JSON")
}

fn each(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().expect("an object").iter()
}

async fn run_as(is_json: bool, directory: &Path, arguments: &[&str]) -> CliOutput {
    let cli = Cli::without_user();
    let mut command = if is_json { cli.command(arguments) } else { cli.table_command(arguments) };
    command.current_dir(directory);
    Cli::finish(command).await
}

async fn run(directory: &Path, arguments: &[&str]) -> CliOutput {
    run_as(true, directory, arguments).await
}

async fn run_for_text(directory: &Path, arguments: &[&str]) -> String {
    run_as(false, directory, arguments).await.success().stdout
}

#[tests::second_tier]
async fn vault_snapshot_files_match_api_for_every_version() {
    let mut versions = 0;
    for set in data_sets("vault_snapshot_files_match_api_for_every_version", "vault") {
        for (file, expected) in each(&read(&set.join("expected.json"))) {
            let keys = expected["shares"].as_str().expect("a file");
            let listed = run(&set, &["vault", "list", file, "--keys", keys]).await.success().json();
            let mut listed = listed["secrets"].as_array().expect("secrets").clone();
            for (mount, engine) in each(&expected["mounts"]) {
                for (name, secret) in each(&engine["secrets"]) {
                    let path = format!("{mount}{name}");
                    let found = listed.iter().position(|found| found["path"] == *path);
                    let found =
                        listed.remove(found.unwrap_or_else(|| panic!("{file} lacks {path}")));
                    let get = ["vault", "get", file, &path, "--keys", keys];
                    if engine["version"] == 1 {
                        assert_eq!(run(&set, &get).await.success().json(), *secret);
                        continue;
                    }
                    assert_eq!(found["current_version"], secret["current"], "{path}");
                    assert_eq!(found["custom_metadata"], secret["custom_metadata"], "{path}");
                    let found = found["versions"].as_array().expect("versions");
                    assert_eq!(found.len(), each(&secret["versions"]).count());
                    for version in found {
                        let number = version["version"].to_string();
                        let expected = &secret["versions"][&number];
                        assert_eq!(version["state"], expected["state"], "{path}");
                        let got = run(&set, &[&get[..], &["--version", &number]].concat()).await;
                        match &expected["data"] {
                            Value::Null => {
                                got.assert_refused(&path, Code::NothingMatches, &["destroyed"])
                            }
                            data => assert_eq!(got.success().json(), *data, "{path}"),
                        }
                        versions += 1;
                    }
                }
            }
            assert_eq!(listed, Vec::<Value>::new(), "{file}");
            let verified =
                run(&set, &["vault", "verify", file, "--keys", keys]).await.success().json();
            assert_eq!(verified["proof"], "proved");
            for (ours, theirs) in [
                (&verified["records"], "entries"),
                (&verified["index"], "index"),
                (&verified["opened"]["terms"], "barrier_terms"),
            ] {
                assert!(
                    expected.get(theirs).is_none_or(|expected| expected == ours),
                    "{file}: {theirs}"
                );
            }
        }
    }
    assert!(versions >= 34, "{versions}");
}

#[tests::second_tier]
async fn vault_snapshot_files_report_required_keys() {
    for set in data_sets("vault_snapshot_files_report_required_keys", "vault") {
        let verified = async |file| run(&set, &["vault", "verify", file]).await.success().json();
        let (first, rekeyed) = (verified("one-term.snap").await, verified("rekeyed.snap").await);
        assert_eq!((&first["proof"], &first["seal"]["threshold"]), (&json!("unproved"), &json!(3)));
        assert_ne!(first["generation"], rekeyed["generation"]);
        let of_transit = verified("transit-seal.snap").await;
        assert_eq!(
            (&of_transit["proof"], &of_transit["seal"]["type"]),
            (&json!("unproved"), &json!("transit"))
        );
        for (arguments, code, expected) in [
            ("verify rekeyed.snap --keys shares-1.json", Code::WrongKey, "another generation"),
            ("ls one-term.snap", Code::KeyMissing, "3 of 5"),
            ("list transit-seal.snap --keys shares-1.json", Code::KeyMissing, "auto-unseal"),
            ("verify shares-1.json", Code::InvalidArgument, "is JSON"),
            ("verify ../consul/consul-1.7.3.snap", Code::InvalidArgument, "`strongroom consul`"),
            ("verify nowhere.snap", Code::LocalIo, "nowhere.snap"),
            ("list one-term.snap --keys one-term.snap", Code::KeyMissing, "no unseal keys"),
            (
                "list one-term.snap shop --keys shares-1.json",
                Code::NothingMatches,
                "legacy/, secret/, team/nested/kv/",
            ),
            ("get one-term.snap legacy/app --keys shares-1.json", Code::NothingMatches, "folder"),
            (
                "get one-term.snap transit/keys/a --keys shares-1.json",
                Code::NothingMatches,
                "type transit",
            ),
            (
                "get one-term.snap secret/app/db --version 9 --keys shares-1.json",
                Code::NothingMatches,
                "1-3",
            ),
            (
                "get one-term.snap legacy/app/smtp --version 1 --keys shares-1.json",
                Code::InvalidArgument,
                "KV version 1",
            ),
        ] {
            let words_of: Vec<&str> = ["vault"].into_iter().chain(arguments.split(' ')).collect();
            run(&set, &words_of).await.assert_refused(arguments, code, &[expected]);
        }
        if set.join("kubevault-objects.yaml").exists() {
            let cut = run(&set, &["vault", "verify", "cut-body-status-200.snap"]).await;
            cut.assert_refused("ten bytes", Code::Damaged, &["truncated", "status 200"]);
            let by_secret = run(
                &set,
                &["vault", "verify", "two-terms.snap", "--keys", "kubevault-objects.yaml"],
            )
            .await;
            assert_eq!(by_secret.success().json()["generation"], first["generation"]);
        }
    }
}

#[tests::second_tier]
async fn vault_snapshot_files_diff_hides_values_by_default() {
    for set in data_sets("vault_snapshot_files_diff_hides_values_by_default", "vault") {
        let diff = [
            "vault",
            "diff",
            "one-term.snap",
            "rekeyed.snap",
            "--keys",
            "shares-1.json",
            "--keys",
            "shares-2.json",
        ];
        assert_eq!(
            run_for_text(&set, &diff).await,
            "+ secret/after-rotate (versions 1)\n~ secret/app/db (versions 1-3 -> 1-4)\n    ~ password\n\
             secrets: 1 added, 0 removed, 1 changed\nVault was rekeyed: the newer snapshot requires different unseal keys\n"
        );
        let hidden = run(&set, &diff).await.success().json();
        assert_eq!(
            hidden["secrets"][1]["fields"],
            json!([{"field": "password", "change": "changed"}])
        );
        // The path form that Vault policies use is also accepted.
        let get = [
            "vault",
            "get",
            "rekeyed.snap",
            "/secret/data/app/db",
            "--field",
            "password",
            "--keys",
            "shares-2.json",
        ];
        let password = run_for_text(&set, &get).await;
        assert!(
            run_for_text(&set, &[&diff[..], &["--show-values"]].concat())
                .await
                .contains(&format!("-3 -> {password}\n"))
        );
        let listed =
            run_for_text(&set, &["vault", "ls", "rekeyed.snap", "--keys", "shares-2.json"]).await;
        assert!(
            listed.contains("2 items")
                && listed.contains("1 deleted")
                && !listed.contains(&password),
            "{listed}"
        );
    }
    let own = &data_sets("vault_snapshot_files_diff_hides_values_by_default", "vault")[0];
    let number =
        run(own, &["vault", "get", "one-term.snap", "secret/app", "--keys", "shares-1.json"]).await;
    assert!(number.success().stdout.contains(":123456789012345678901,"));
}

#[tests::second_tier]
async fn vault_files_from_openbao_decrypt_with_namespaces() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let mount = |path, uuid, namespace| synthetic::mount(path, uuid, namespace).to_string();
    let open = vec![
        synthetic::barrier_record("core/mounts/m1", mount("secret/", "m1", "root")),
        synthetic::barrier_record(
            "core/namespaces/u1",
            json!({"id": "Ab1", "uuid": "u1", "path": "team/"}).to_string(),
        ),
        synthetic::barrier_record("logical/m1/db", r#"{"of":"root"}"#),
        synthetic::barrier_record("namespaces/u1/core/mounts/m2", mount("secret/", "m2", "Ab1")),
        synthetic::barrier_record("namespaces/u1/logical/m2/core/keyring", r#"{"of":"team"}"#),
    ];
    let apart = vec![
        synthetic::plaintext_record("namespaces/u2/core/seal-config", b"{}".to_vec()),
        synthetic::plaintext_record(
            "namespaces/u2/logical/m3/db",
            [&[0, 0, 0, 1, 2][..], &[7; 40]].concat(),
        ),
    ];
    // An entry that was encrypted for a different path.
    let moved = synthetic::barrier_record("logical/m1/dc", "{}");
    let at = moved.windows(2).position(|pair| pair == b"dc").expect("its name");
    let moved = vec![[&moved[..at], b"dd", &moved[at + 2..]].concat()];
    for (name, more) in [("open.snap", vec![]), ("apart.snap", apart), ("moved.snap", moved)] {
        std::fs::write(
            directory.path().join(name),
            synthetic::archive([open.clone(), more].concat()),
        )
        .expect("written");
    }
    std::fs::write(directory.path().join("key"), hex::encode(synthetic::UNSEAL_KEY))
        .expect("written");
    let run = async |arguments: &[&str]| {
        run(directory.path(), &[&["vault"], arguments, &["--keys", "key"]].concat()).await
    };
    for (path, of) in [("secret/db", "root"), ("team/secret/core/keyring", "team")] {
        assert_eq!(run(&["get", "apart.snap", path]).await.success().json(), json!({"of": of}));
    }
    assert_eq!(run(&["verify", "open.snap"]).await.success().json()["proof"], "proved");
    assert_eq!(run(&["verify", "apart.snap"]).await.success().json()["proof"], "unproved");
    run(&["verify", "moved.snap"]).await.assert_refused(
        "an entry elsewhere",
        Code::Damaged,
        &["secret/dd"],
    );
}

#[tests::second_tier]
async fn consul_snapshot_files_match_api_for_every_key() {
    for set in data_sets("consul_snapshot_files_match_api_for_every_key", "consul") {
        for (file, expected) in each(&read(&set.join("expected.json"))) {
            let listed = run(&set, &["consul", "list", file]).await.success().json();
            let names: Vec<&str> = listed["keys"]
                .as_array()
                .expect("keys")
                .iter()
                .filter_map(|key| key["key"].as_str())
                .collect();
            assert_eq!(names, each(&expected["kv"]).map(|(name, _)| name).collect::<Vec<_>>());
            for (name, key) in each(&expected["kv"]) {
                let got = run(&set, &["consul", "get", file, name]).await.success().json();
                each(key).for_each(|(field, value)| assert_eq!(got[field], *value, "{name}"));
                let raw = Cli::without_user()
                    .table_command(&["consul", "get", file, name])
                    .current_dir(&set)
                    .output();
                assert_eq!(
                    BASE64_STANDARD.encode(raw.expect("it runs").stdout),
                    key["value_base64"]
                );
            }
            let verified = run(&set, &["consul", "verify", file]).await.success().json();
            assert!(
                expected
                    .get("records_by_type_byte")
                    .is_none_or(|types| *types == verified["types"]),
                "{verified}"
            );
            let snapshot = source_http::open_file(&set.join(file)).expect("whole");
            let token = snapshot.consul(&mut drop).expect("whole").expect("a token");
            assert_eq!(read(&set.join("keys.json"))[file]["acl_bootstrap_token"], **token);
            assert_eq!(
                run(&set, &["consul", "ls", file, "app/db"]).await.success().json()["keys"][0]["key"],
                "app/db/url"
            );
            run(&set, &["consul", "get", file, "app"]).await.assert_refused(
                "a folder",
                Code::NothingMatches,
                &[],
            );
        }
        let other = run(&set, &["consul", "verify", "../vault/one-term.snap"]).await;
        other.assert_refused("Vault's", Code::InvalidArgument, &["`strongroom vault`"]);
    }
}
