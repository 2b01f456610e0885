//! Tests for NeuVector export logic: key names, partial restores, rule order and comparison.

mod compare;
mod names;
mod partial_restore;
mod references;
mod resource_policy;

use neuvector_format::Export;
use serde_json::Value;

fn example() -> Export {
    Export::read(include_bytes!("../fixtures/example.conf")).expect("the fixture is intact")
}

/// Modifies the value of a key. Setting it to null removes the key.
fn change(export: &mut Export, key: &str, change: impl FnOnce(&mut Value)) {
    let mut value = export.value(key);
    change(&mut value);
    match value {
        Value::Null => export.pairs.remove(key),
        value => export.pairs.insert(key.to_owned(), value.to_string()),
    };
}
