//! Field-level diff of two values of a NeuVector key. Values are shown only for policy keys,
//! because others contain password hashes and tokens. Performs no I/O.

use agent_neuvector::{Change, Field, Opener, StoreSecret, changes, endpoint};
use serde_json::Value;

use super::items::{Installation, SECRET, is_key, key_of};
use crate::history::fields::{hidden, shown};
use crate::history::lines::{Beside, Differing, HIDDEN, Telling};
use crate::history::{Home, Likeness, Told};

pub(super) static TELLING: Telling = Telling {
    knows: |item, root| is_key(item) && root.and_then(Installation::of).is_some(),
    beside: &[SECRET],
    tell,
    // A rule, its groups and its position in the list change together.
    home: |item, _| {
        let section = key_of(item).and_then(|key| endpoint::of_key(&key)).map(|of| of.section);
        Home { within: section.map(str::to_owned), app: None }
    },
    home_reads: false,
};

fn tell(all: &[Differing], beside: &[Beside; 2]) -> Vec<Told> {
    let secrets = beside.iter().filter_map(|of| StoreSecret::read(of.file(SECRET)?).ok());
    let mut opener = Opener::of(&secrets.collect::<Vec<_>>());
    all.iter().map(|one| of_key(one, &mut opener)).collect()
}

fn of_key(Differing { item, contents, is_key }: &Differing, opener: &mut Opener) -> Told {
    let key = key_of(item).unwrap_or_default();
    let texts = contents.each_ref().map(|bytes| std::str::from_utf8(bytes).ok().map(str::trim));
    let is_json = |text: &&str| text.is_empty() || serde_json::from_str::<Value>(text).is_ok();
    let [Some(old), Some(new)] = texts.map(|text| text.filter(is_json)) else {
        return Told::noted(Likeness::Differs, HIDDEN);
    };
    let is_open = !is_key
        && endpoint::of_key(&key).is_some_and(|of| of.is_open())
        && [old, new].iter().all(|text| Field::within(&key, text).is_empty());
    let mut lines = Vec::new();
    for Change { field, old, new, is_unopened } in changes(&key, old, new, opener) {
        let field = if field.is_empty() { "value" } else { &field };
        let values = [&old, &new].map(|value| Some(value).filter(|value| !value.is_null()));
        match is_open {
            _ if is_unopened => {
                lines.push(format!("? {field}: re-encrypted; cannot decrypt it to compare"))
            }
            true => shown(field, values, &mut lines),
            false => hidden(field, values, &mut lines),
        }
    }
    match lines.is_empty() {
        true => Told::noted(Likeness::Restless, "only counters, login times or ciphertexts differ"),
        false => Told::of(lines),
    }
}
