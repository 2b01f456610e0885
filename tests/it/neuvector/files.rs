//! Tests the offline `strongroom neuvector` commands, without a fleet or a controller. The inputs
//! are the example fixture and real exports stored next to the repository.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::host::binary::workspace;
use tests::{Cli, text};

fn real_exports_dir() -> Option<PathBuf> {
    tests::skip::data("neuvector")
        .inspect_err(|reason| tests::skip::skip("neuvector_files_*", reason))
        .ok()
}

fn read_fixture(name: &str) -> String {
    std::fs::read_to_string(workspace().join("sources/neuvector/format/tests/fixtures").join(name))
        .expect("a fixture")
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(bytes).expect("into memory");
    packed.finish().expect("into memory")
}

fn unpacked(file: &Path) -> String {
    let mut text = String::new();
    let file = std::fs::File::open(file).expect("a file");
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("gzip");
    text
}

/// Runs a `strongroom neuvector` command in `directory`.
async fn run(directory: &Path, arguments: &str) -> CliOutput {
    let mut command = Cli::without_user()
        .command(&[&["neuvector"], &*arguments.split(' ').collect::<Vec<_>>()].concat());
    command.current_dir(directory);
    Cli::finish(command).await
}

async fn run_for_text(directory: &Path, arguments: &str) -> String {
    let arguments = [&["neuvector"], &*arguments.split(' ').collect::<Vec<_>>()].concat();
    let mut command = Cli::without_user().table_command(&arguments);
    command.current_dir(directory);
    Cli::finish(command).await.success().stdout
}

/// Creates a temporary directory with `nv.gz`, `keys` and the given files.
fn fixture_dir_with(files: &[(&str, &[u8])]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let (export, keys) =
        (gzip(read_fixture("example.conf").as_bytes()), read_fixture("store-secret.yaml"));
    for (name, bytes) in [("nv.gz", &export[..]), ("keys", keys.as_bytes())].iter().chain(files) {
        std::fs::write(directory.path().join(name), bytes).expect("a file can be made");
    }
    directory
}

#[tests::second_tier]
async fn neuvector_files_of_real_controllers_verify_and_decrypt() {
    let Some(data) = real_exports_dir() else { return };
    let plain: Value =
        serde_json::from_slice(&std::fs::read(data.join("plaintexts.json")).expect("a file"))
            .expect("JSON");
    for (set, verdict, opened, code) in [
        ("fresh", "whole", 0, None),
        ("small", "whole", 9, None),
        ("rotated", "whole", 10, None),
        ("large", "whole", 0, None),
        ("primary", "whole", 11, None),
        ("legacy", "whole", 9, None),
        ("short", "incomplete", 9, Some(Code::Partial)),
        ("wrapped", "damaged", 0, Some(Code::Damaged)),
    ] {
        // Each field costs a slow key derivation, and `large` only has more of the same fields.
        let keys = if set == "legacy" || set == "large" {
            String::new()
        } else {
            format!(" --keys {set}/store-secret.json")
        };
        let done = run(&data, &format!("verify {set}/full.conf.gz{keys}")).await;
        let actual = done.json();
        assert_eq!(
            (&actual["verdict"], &actual["opened_fields"]),
            (&json!(verdict), &json!(opened)),
            "{set}"
        );
        assert_eq!(actual["advisory"].as_str(), (set == "legacy").then_some("GHSA-h773-7gf7-9m2x"));
        assert_eq!(done.exit, code.map_or(0, |code| code.exit_code().into()), "{set}");
        let is_compared = verdict == "whole" && set != "large";
        let Some(expected) =
            plain[format!("{set}/full.conf.gz")].as_object().filter(|_| is_compared)
        else {
            continue;
        };
        let all = run(&data, &format!("get {set}/full.conf.gz{keys}")).await.success().json();
        let all = all["keys"].as_array().expect("keys");
        let mut compared = 0;
        for (key, fields) in expected {
            let value = &all.iter().find(|one| one["key"] == **key).expect("the key")["value"];
            for (path, text) in fields.as_object().expect("fields") {
                assert_eq!(
                    value.pointer(&path.replace('[', "/").replace(']', "")),
                    Some(text),
                    "{set} {key} {path}"
                );
                compared += 1;
            }
        }
        assert_eq!(compared, opened, "{set}");
    }
    assert_eq!(
        run(&data, "verify short/full.conf.gz").await.json()["lacking"],
        json!(["admission_control", "group"])
    );
    let legacy = run_for_text(&data, "verify legacy/full.multipart").await;
    assert!(legacy.contains("publicly known") && legacy.contains("5.4.7"), "{legacy}");
    for (arguments, code) in [
        ("verify rotated/full.conf.gz --keys small/store-secret.json", Code::KeyMissing),
        ("verify small/full.conf.gz --keys wrapped/store-secret.json", Code::WrongKey),
    ] {
        assert_eq!(run(&data, arguments).await.error().0, code.as_str(), "{arguments}");
    }
    for file in [
        "small/full.multipart",
        "small/policy.conf.gz",
        "small/user.conf.gz",
        "legacy/user.conf.gz",
        "primary/policy.conf.gz",
        "small/pv",
    ] {
        assert_eq!(
            run(&data, &format!("verify {file}")).await.success().json()["verdict"],
            "whole",
            "{file}"
        );
    }
    let diff = run(
        &data,
        "diff small/full.conf.gz rotated/full.conf.gz --keys rotated/store-secret.json registry",
    )
    .await;
    let keys = diff.success().json()["keys"].clone();
    assert_eq!(
        (&keys[0]["key"], &keys[0]["change"], &keys[1]),
        (&json!("object/config/registry/harbour-late"), &json!("added"), &Value::Null)
    );
}

#[tests::second_tier]
async fn neuvector_files_split_matches_real_controller_volumes() {
    let Some(data) = real_exports_dir() else { return };
    let out = tempfile::tempdir().expect("a directory can be made");
    let keys_of = |file: PathBuf| -> Vec<String> {
        std::fs::read_to_string(file)
            .expect("a file")
            .lines()
            .step_by(2)
            .map(str::to_owned)
            .collect()
    };
    for set in ["small", "legacy", "primary"] {
        let (to, joined) = (out.path().join(set), out.path().join(format!("{set}.gz")));
        run(&data, &format!("split {set}/full.conf.gz --to {}", text(&to))).await.success();
        for file in std::fs::read_dir(data.join(set).join("pv")).expect("listed") {
            let file = file.expect("listed");
            assert_eq!(keys_of(to.join(file.file_name())), keys_of(file.path()), "{set} {file:?}");
        }
        run(&data, &format!("join {} --to {}", text(&to), text(&joined))).await.success();
        let [before, after] =
            [data.join(set).join("full.conf.gz"), joined].map(|file| unpacked(&file));
        let before = before.replace("object/config/license\n\n", "");
        assert_eq!(
            after.split_once('\n').expect("lines").1,
            before.split_once('\n').expect("lines").1,
            "{set}"
        );
    }
    let to = out.path().join("short");
    run(&data, &format!("split short/full.conf.gz --to {}", text(&to))).await.assert_refused(
        "short",
        Code::Partial,
        &["admission_control", "group"],
    );
    assert!(!to.exists());
}

#[tests::second_tier]
async fn neuvector_files_are_parsed_leniently_or_rejected_with_cause() {
    let (conf, keys) = (read_fixture("example.conf"), read_fixture("store-secret.yaml"));
    let packed = gzip(conf.as_bytes());
    let part = |body: &[u8]| {
        [
            b"--b1\r\nContent-Disposition: form-data; name=\"configuration\"\r\n\r\n",
            body,
            b"\r\n--b1--\r\n",
        ]
        .concat()
    };
    let utf16 = |text: &str| -> Vec<u8> {
        ["\u{feff}", text].concat().encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let older = conf.replacen("v5.6.0", "v4.2.2", 1).replace("object/config/waf_", "#").replacen(
        ",\"exported_from_role\":\"\"",
        "",
        1,
    );
    for (what, bytes, remark) in [
        ("as it is", packed.clone(), ""),
        ("multipart", part(&packed), "API response"),
        ("packed twice", gzip(&packed), "API response"),
        ("uncompressed", conf.clone().into_bytes(), "uncompressed"),
        (
            "from Windows",
            format!("\u{feff}{}", conf.replace('\n', "\r\n")).into_bytes(),
            "uncompressed",
        ),
        ("by PowerShell", utf16(&conf), "uncompressed"),
        ("without the last line's end", gzip(conf.trim_end().as_bytes()), "last line"),
        ("without blank lines", gzip(conf.replace("\n\n", "\n").as_bytes()), "blank lines"),
        ("of an older version", gzip(older.as_bytes()), ""),
    ] {
        let here = fixture_dir_with(&[("file", &bytes)]);
        let actual = run(here.path(), "verify file --keys keys").await.success().json();
        assert_eq!(
            (&actual["verdict"], &actual["opened_fields"]),
            (&json!("whole"), &json!(2)),
            "{what}"
        );
        assert!(
            actual["remarks"][0].as_str().map_or(remark.is_empty(), |expected| !remark.is_empty()
                && expected.contains(remark)),
            "{what}: {actual}"
        );
        run(here.path(), "join file --to anew.gz").await.success();
        assert!(what.contains("older") || unpacked(&here.path().join("anew.gz")) == conf, "{what}");
    }
    let list =
        format!("kind: List\nitems:\n- data: {{'1': eA==}}\n- {}", keys.replace('\n', "\n  "));
    for secret in [
        utf16(&keys),
        list.into_bytes(),
        br#"{"stringData": {"1": "an invented key for the example!"}}"#.to_vec(),
    ] {
        let here = fixture_dir_with(&[("other", &secret)]);
        assert_eq!(
            run(here.path(), "verify nv.gz --keys other").await.success().json()["opened_fields"],
            2
        );
    }
    let half = conf.lines().take(41).map(|line| format!("{line}\n")).collect::<String>();
    let at = conf.find("\"a-1-").expect("a field") + 70;
    let flipped =
        format!("{}{}{}", &conf[..at], if &conf[at..=at] == "0" { 1 } else { 0 }, &conf[at + 1..]);
    for (bytes, code, expected) in [
        (&packed[..packed.len() - 9], Code::Damaged, "gzip"),
        (&part(&packed)[..900], Code::Damaged, "multipart"),
        (&conf.as_bytes()[..conf.len() - 9], Code::Damaged, "JSON"),
        (flipped.as_bytes(), Code::Damaged, "key 1 "),
        (half.as_bytes(), Code::Partial, "process_profile"),
        (b"", Code::InvalidArgument, "empty"),
        (
            br#"{"code":3,"error":"Authentication failed"}"#,
            Code::InvalidArgument,
            "Authentication failed",
        ),
        (keys.as_bytes(), Code::InvalidArgument, "--keys"),
        (conf.split_once('\n').expect("lines").1.as_bytes(), Code::InvalidArgument, "no header"),
    ] {
        let done =
            run(fixture_dir_with(&[("file", bytes)]).path(), "verify file --keys keys").await;
        let (actual, message) = done.error();
        assert!(
            actual == code.as_str() && message.contains(expected),
            "{expected}: {actual} {message}"
        );
    }
    run(fixture_dir_with(&[]).path(), "verify nv.gz --keys nv.gz").await.assert_refused(
        "no Secret",
        Code::KeyMissing,
        &["not NeuVector's"],
    );
}

#[tests::second_tier]
async fn neuvector_files_list_and_diff_hide_values_unlike_get() {
    let conf = read_fixture("example.conf");
    let heads = |ids: [u8; 3]| {
        ids.map(|id| format!(r#"{{"cfg_type":2,"id":{id},"learned":false,"priority":0}}"#))
            .join(",")
    };
    let newer = conf
        .replace(&heads([1, 2, 3]), &heads([3, 1, 7]))
        .replace("cn=lookup", "cn=other")
        .replace("\"login_count\":1", "\"login_count\":9")
        .replace("object/config/registry/quay-hub", "object/config/registry/quay-new");
    let here = fixture_dir_with(&[("new", newer.as_bytes())]);
    let here = here.path();
    let listed = run_for_text(here, "list new --keys keys").await;
    for (row, exists) in [
        ("deny quay-partners -> quay-db", true),
        ("bind_password", true),
        ("a-1-", false),
        ("s-", false),
    ] {
        assert_eq!(listed.contains(&format!(" {row}")), exists, "{row}: {listed}");
    }
    assert!(!listed.contains(neuvector_mock::EXAMPLE_BIND_PASSWORD));
    std::fs::write(here.join("other"), r#"{"stringData": {"1": "another"}}"#)
        .expect("a file can be made");
    let wrong = run_for_text(here, "list new server --keys other").await;
    assert!(
        wrong.contains("bind_password (cannot decrypt)") && !listed.contains("cannot decrypt"),
        "{wrong}"
    );
    let rules = run(here, "list new rules").await.success().json();
    let rules: Vec<_> = rules["keys"]
        .as_array()
        .expect("keys")
        .iter()
        .map(|rule| (rule["key"].as_str(), rule["place"].as_u64()))
        .collect();
    let key = |id| format!("object/config/policy/default/rule/{id}");
    assert_eq!(
        rules,
        [(Some(&*key(3)), Some(1)), (Some(&*key(1)), Some(2)), (Some(&*key(2)), None)]
    );
    for path in ["object/config/server/ldap1", "server/ldap1"] {
        let server = run(here, &format!("get nv.gz {path} --keys keys")).await.success().json();
        assert_eq!(server["ldap"]["bind_password"], neuvector_mock::EXAMPLE_BIND_PASSWORD);
    }
    assert_eq!(
        run(here, "get nv.gz admission/1002").await.success().json()["comment"],
        "the dry dock"
    );
    assert_eq!(run(here, "get nv.gz server/ldap1").await.error().0, Code::KeyMissing.as_str());
    run(here, "get nv.gz group/quay").await.assert_refused(
        "none",
        Code::NothingMatches,
        &["group/quay"],
    );

    let diff = run(here, "diff nv.gz new").await.success().json();
    let change = |key: &Value| {
        (
            key["key"].as_str().expect("a key")[14..].to_owned(),
            json!([key["change"], key["fields"][0]["field"]]),
        )
    };
    let changes: BTreeMap<String, Value> =
        diff["keys"].as_array().expect("keys").iter().map(change).collect();
    let expected = json!({"server/ldap1": ["changed", "ldap.bind_dn"], "policy/default/ziprules": ["changed", "order"],
        "registry/quay-new": ["added", null], "registry/quay-hub": ["removed", null]});
    assert_eq!(json!(changes), expected);
    assert!(!diff.to_string().contains("cn=other"));
    assert!(
        run_for_text(here, "diff nv.gz new --show-values")
            .await
            .contains("order: \"1 2 3\" -> \"3 1 7\"")
    );

    run(here, "split nv.gz --to volume --keys keys").await.success();
    assert_eq!(run(here, "diff nv.gz volume").await.success().json()["keys"], json!([]));
    run(here, "split nv.gz --to volume").await.assert_refused("there", Code::AlreadyExists, &[]);
}

#[tests::second_tier]
async fn neuvector_files_diff_shows_modes_but_no_volatile_data() {
    let data = tests::skip::data("neuvector-faults");
    let Ok(data) = data.inspect_err(|reason| tests::skip::skip("neuvector_files_*", reason)) else {
        return;
    };
    let diff = "diff mode-point.conf.gz mode-after-restore.conf.gz --keys store-secret.json";
    let diff = run(&data, diff).await.stdout;
    assert!(diff.contains("group/nv.pay.shop") && diff.contains("policy_mode"), "{diff}");
    let counters = "diff import-cut-off.conf.gz counter-live.conf.gz --keys store-secret.json";
    let counters = run(&data, counters).await.stdout;
    for name in ["uuid", "created_at", "updated_at", "last_modified_at", "crd_hash"] {
        assert!(!diff.contains(name), "{name}: {diff}");
    }
    assert!(counters.contains("group/") && !counters.contains("statistics"), "{counters}");

    let [wanted, found] = ["mode-point", "mode-after-restore"].map(|name| {
        let bytes = std::fs::read(data.join(format!("{name}.conf.gz"))).expect("a file");
        neuvector_format::Export::read(&bytes).expect("an export")
    });
    let pair = neuvector_format::ExportPair { wanted: &wanted, found: &found };
    let differences = pair.resource_differences();
    let differences: Vec<_> = differences.iter().map(|of| (&*of.key, of.is_weaker)).collect();
    let expected = [
        ("file_monitor/nv.pay.shop", true),
        ("group/nv.pay.shop", true),
        ("policy/default/rule/110001", false),
        ("process_profile/nv.pay.shop", true),
    ];
    assert_eq!(differences, expected);
}
