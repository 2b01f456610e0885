//! The pure rules of exports: names, parts, order, and what counts as equal.

mod likeness;
mod names;
mod parts;

use agent_neuvector::Export;
use serde_json::Value;

fn example() -> Export {
    Export::read(include_bytes!("../fixtures/example.conf")).expect("it is whole")
}

/// Changes the value of a key; null takes it away.
fn change(export: &mut Export, key: &str, change: impl FnOnce(&mut Value)) {
    let mut value = export.value(key);
    change(&mut value);
    match value {
        Value::Null => export.pairs.remove(key),
        value => export.pairs.insert(key.to_owned(), value.to_string()),
    };
}
