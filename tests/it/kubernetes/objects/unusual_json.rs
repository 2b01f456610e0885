//! Tests custom resources whose free-form fields are hard for a JSON parser.

use serde_json::{Value, json};

use crate::advice::kubernetes::terminal;
use crate::kubernetes::backup::newest_contains;
use crate::kubernetes::shell::{KubeShell, assert_mentions};

/// `serde_json` replaces an object that has this key with the JSON text in the field.
const RESERVED: &str = "$serde_json::private::RawValue";
/// The test's own parser would misread the objects, so kubectl prints them.
const STATE: &str =
    "k get notes -o 'jsonpath={range .items[*]}{.metadata.name} {.spec}{\"\\n\"}{end}'";

fn note(name: &str, spec: Value) -> String {
    json!({"apiVersion": "example.com/v1", "kind": "Note", "metadata": {"name": name}, "spec": spec}).to_string()
}

#[tests::second_tier]
async fn kubernetes_object_with_reserved_key_is_restored_exactly() {
    let test = "kubernetes_object_with_reserved_key_is_restored_exactly";
    let Some(mut shell) = KubeShell::start(test, &[]).await else { return };
    shell.define("example.com", "Note", true).await;
    let user = terminal(&shell.agent, &shell.server, "shop");
    // Each layer adds 100 levels for a parser that reads the field as JSON.
    let layers = (0..200).fold("1".to_owned(), |inner, _| {
        let text = format!("{}{inner}{}", "[".repeat(100), "]".repeat(100));
        format!(r#"{{"{RESERVED}":"{}"}}"#, text.replace('\\', r"\u005c").replace('"', r"\u0022"))
    });
    let notes = [
        note("plain", json!({"a": 1})),
        note("number", json!({"a": [{RESERVED: "1"}]})),
        note("invalid", json!({RESERVED: "{", "b": {RESERVED: null}})),
        note("escaped", json!({RESERVED: "2"})).replace('$', r"\u0024"),
        note("layers", json!("SPEC")).replace("\"SPEC\"", &layers),
    ];
    shell.write("notes.json", &notes.join("\n"));
    // The first backup has the objects from the watch, and the second one from a list.
    user.script("backup; k create --validate=false -f notes.json; backup").await;
    let original = user.script(STATE).await;
    assert_eq!(original.matches("::RawValue\":").count(), 5);
    for is_listed in [false, true] {
        if is_listed {
            shell.agent.stop().await;
            shell.agent.start().await;
            user.script("backup").await;
        }
        user.script("k delete notes --all; restore --backup $(jq .sequence backup.json) -n $NS")
            .await;
        assert_eq!(user.script(STATE).await, original);
    }

    // The parser's reading of an object is another object, and an undo returns to it.
    let restore = "restore --backup $(jq .sequence backup.json) -n $NS --on-conflict overwrite";
    user.script(&format!(r#"merge '{{spec: {{a: [1]}}}}' note number; merge '{{spec: {{a: {{"{RESERVED}": "1"}}}}}}' note plain"#)).await;
    let changed = user.script(STATE).await;
    assert_mentions(user.script(&format!("{restore} --diff")).await, &[RESERVED]);
    assert_eq!(user.script(&format!("{restore} >&2; {STATE}")).await, original);
    assert_eq!(user.script(&format!("undo >&2; {STATE}")).await, changed);
}

#[tests::second_tier]
async fn kubernetes_too_deep_object_is_named_and_spares_its_kind() {
    let test = "kubernetes_too_deep_object_is_named_and_spares_its_kind";
    let Some(mut shell) = KubeShell::start(test, &[]).await else { return };
    shell.define("example.com", "Note", true).await;
    let user = terminal(&shell.agent, &shell.server, "shop");
    let deep = (0..200).fold(json!({RESERVED: "1"}), |inner, _| json!({"a": inner}));
    shell.write("deep.json", &note("deep", deep));
    user.script("backup; k create --validate=false -f deep.json").await;
    for name in ["watched", "listed"] {
        shell.write("plain.json", &note(name, json!({})));
        user.script("k create --validate=false -f plain.json").await;
        if name == "listed" {
            shell.agent.stop().await;
            shell.agent.start().await;
        }
        let path = format!("example.com/Note/shop/{name}");
        let is_backed_up = async || {
            let _ = shell.agent.try_backup().await;
            newest_contains(&shell.agent, &path).await
        };
        tests::wait::until_true(&path, is_backed_up).await;
        let is_named = async || {
            std::fs::read_to_string(shell.agent.directory().join("skipped.txt"))
                .is_ok_and(|it| it.contains("source-unreadable\texample.com/Note/shop/deep"))
        };
        tests::wait::until_true("skipped.txt names the object", is_named).await;
        assert!(!newest_contains(&shell.agent, "example.com/Note/shop/deep").await);
    }
}
