//! Tests for unseal key input formats, and for the errors when keys do not decrypt a snapshot.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use vault_format::vault::UnsealKeySet;

use crate::{VAULT, check, fixture};

fn init(name: &str) -> Value {
    serde_json::from_slice(&fixture(&format!("vault/{name}.json"))).unwrap()
}

fn list(init: &Value, name: &str) -> Vec<String> {
    serde_json::from_value(init[name].clone()).unwrap()
}

/// Returns the number of matching keys and whether a root token was found, or the error message.
fn count_matching_keys(text: &[u8]) -> Result<(usize, bool), String> {
    let mut keys = UnsealKeySet::default();
    keys.add_file("keys", text).map_err(|error| error.to_string())?;
    let outline = check(&fixture(VAULT)).unwrap().vault(None).unwrap();
    let fitting = outline.matching_shares(&keys).map_err(|error| error.to_string())?;
    Ok((fitting.len(), keys.root_token.is_some()))
}

#[test]
fn keys_are_parsed_from_all_common_formats() {
    let init = init("shares-1");
    let (hex, base64, root) =
        (list(&init, "unseal_keys_hex"), list(&init, "unseal_keys_b64"), &init["root_token"]);
    let root = root.as_str().unwrap();
    let named = |name: &str| {
        let keys = (0..)
            .zip(&hex)
            .map(|(number, key)| (format!("k8s.u.demo.root-{name}-{number}"), key.as_str()));
        let all = keys.chain([
            ("k8s.u.demo.root-root-token".to_owned(), root),
            ("vault-unsealer-dummy-file".to_owned(), "x"),
        ]);
        all.collect::<Vec<_>>()
    };
    let data = |name| {
        named(name).into_iter().map(|(name, text)| (name, BASE64_STANDARD.encode(text).into()))
    };
    let secret =
        |name| json!({"kind": "Secret", "data": data(name).collect::<serde_json::Map<_, _>>()});
    let plain: String =
        named("unseal-key").iter().map(|(name, text)| format!("  {name}: {text}\n")).collect();
    let printed: String = (1..)
        .zip(&base64)
        .map(|(number, key)| format!("\x1b[0mUnseal Key {number}: {key}\x1b[0m\n"))
        .collect();
    let exported: String = (1..)
        .zip(&base64)
        .map(|(number, key)| format!("export VAULT_UNSEAL_KEY_{number}=\"{key}\" # saved\n"))
        .collect();
    let init_text = format!("{printed}\nInitial Root Token: {root}\n");
    let forms = [
        (format!("export VAULT_ADDR=https://vault:8200\n{exported}VAULT_TOKEN={root}\n"), true),
        (json!({"kind": "Secret", "stringData": {"init.txt": init_text}}).to_string(), true),
        (init.to_string(), true),
        (json!({"keys": hex, "keys_base64": base64, "root_token": root}).to_string(), true),
        (format!("unseal_keys_b64:\n- {}\nroot_token: {root}\n", base64.join("\n- ")), true),
        (secret("unseal-key").to_string(), true),
        (secret("root-token-unseal-key").to_string(), true),
        (
            json!({"kind": "List", "items": [{"kind": "ConfigMap"}, secret("unseal-key")]})
                .to_string(),
            true,
        ),
        (format!("kind: AppBinding\n---\nkind: Secret\nstringData:\n{plain}"), true),
        (
            json!({"kind": "Secret", "stringData": {"init.json": init.to_string()}}).to_string(),
            true,
        ),
        (
            format!(
                "{printed}\nInitial Root Token: {root}\n\nVault initialized with 5 key shares: keep them.\n"
            ),
            true,
        ),
        (format!("# of 2026\n\n{}\n", hex.join("\n")), false),
        (hex.join(" \n").to_uppercase(), false),
        (format!("{}\n{root}", base64.join("\n")), true),
        (base64.join(", "), false),
        (json!(base64).to_string(), false),
    ];
    for (text, has_root) in forms {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), windows.as_bytes(), &wide] {
            assert_eq!(count_matching_keys(bytes), Ok((5, has_root)), "{text}");
        }
    }
}

#[test]
fn keys_errors_give_cause_without_leaking_keys() {
    let [own, newer] = ["shares-1", "shares-2"].map(|name| list(&init(name), "unseal_keys_hex"));
    let slip = format!("{}{}", if own[2].starts_with('0') { "1" } else { "0" }, &own[2][1..]);
    let lines = |keys: &[&str]| keys.join("\n");
    for (text, expected) in [
        (lines(&[&own[0], &own[1]]), &["got 2 keys"][..]),
        (lines(&[&own[0], &own[1], &own[0]]), &["line 3 of keys", "line 1 of keys", "2 keys"]),
        (lines(&[&own[0], &own[1], &slip]), &["wrong"]),
        (newer.join("\n"), &["valid set"]),
        (lines(&[&own[0], &own[1][..60]]), &["line 2 of keys", " 66"]),
        ("wcBMA".repeat(80), &["PGP"]),
        (json!({"unseal_keys_hex": [], "recovery_keys_hex": own}).to_string(), &["recovery keys"]),
        (json!({"kind": "Secret", "data": {"token": "eA=="}}).to_string(), &["no unseal keys"]),
        (String::new(), &["no unseal keys"]),
    ] {
        let message = count_matching_keys(text.as_bytes()).unwrap_err();
        assert!(expected.iter().all(|part| message.contains(part)), "{message}");
        assert!(own.iter().all(|key| !message.contains(&key[8..24])), "{message}");
    }
    // A sufficient set of keys is found among unrelated ones.
    assert_eq!(
        count_matching_keys(
            lines(&[&slip, &newer[0], &own[4], &newer[1], &own[0], &own[3]]).as_bytes()
        ),
        Ok((3, false))
    );
}

#[test]
fn keys_in_corrupted_files_never_panic() {
    let mut random = fastrand::Rng::with_seed(28);
    let lines = list(&init("shares-1"), "unseal_keys_b64").join("\nUnseal Key 2: ");
    for text in [fixture("vault/shares-1.json"), lines.into_bytes()].iter().cycle().take(600) {
        let mut changed = text[..random.usize(text.len() / 2..=text.len())].to_vec();
        for _ in 0..random.usize(..4) {
            let place = random.usize(..changed.len());
            changed[place] = random.u8(..);
        }
        assert!(count_matching_keys(&changed).map_or(true, |(keys, _)| (3..=5).contains(&keys)));
    }
}
