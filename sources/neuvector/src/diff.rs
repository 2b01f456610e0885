//! Field-level diff of two values of a NeuVector key. Values are shown only for policy keys and
//! known settings, because others contain password hashes and tokens. Performs no I/O.

use backup::diff::fields::{diff_redacted, diff_values};
use backup::diff::{
    ContentComparison, DiffContext, DiffRenderer, DifferingItem, HIDDEN, ItemGrouping,
    RenderedChange,
};
use neuvector_format::{
    EncryptedField, FieldDecryptor, NeuVectorFieldChange, StoreSecret, changes, endpoint,
    is_public_field,
};
use serde_json::Value;

use super::items::{NeuVectorInstallation, SECRET, is_key, key_of};

pub(super) static DIFF_RENDERER: DiffRenderer = DiffRenderer {
    knows: |item, root| is_key(item) && root.and_then(NeuVectorInstallation::of).is_some(),
    beside: &[SECRET],
    render: render_diffs,
    // A rule, its groups and its position in the list change together.
    home: |item, _| {
        let section = key_of(item).and_then(|key| endpoint::of_key(&key)).map(|of| of.section);
        ItemGrouping { within: section.map(str::to_owned), app: None }
    },
    home_reads: false,
};

fn render_diffs(all: &[DifferingItem], beside: &[DiffContext; 2]) -> Vec<RenderedChange> {
    let secrets = beside.iter().filter_map(|of| StoreSecret::read(of.file(SECRET)?).ok());
    let mut opener = FieldDecryptor::of(&secrets.collect::<Vec<_>>());
    all.iter().map(|one| diff_key(one, &mut opener)).collect()
}

fn diff_key(
    DifferingItem { item, contents, is_key, .. }: &DifferingItem,
    opener: &mut FieldDecryptor,
) -> RenderedChange {
    let key = key_of(item).unwrap_or_default();
    let texts = contents.each_ref().map(|bytes| std::str::from_utf8(bytes).ok().map(str::trim));
    let is_json = |text: &&str| text.is_empty() || serde_json::from_str::<Value>(text).is_ok();
    let [Some(old), Some(new)] = texts.map(|text| text.filter(is_json)) else {
        return RenderedChange::with_note(ContentComparison::Differs, HIDDEN);
    };
    let is_open = !is_key
        && endpoint::of_key(&key).is_some_and(|of| of.has_no_secrets())
        && [old, new].iter().all(|text| EncryptedField::within(&key, text).is_empty());
    let mut lines = Vec::new();
    for NeuVectorFieldChange { field, old, new, is_unopened } in changes(&key, old, new, opener) {
        let field = if field.is_empty() { "value" } else { &field };
        let values = [&old, &new].map(|value| Some(value).filter(|value| !value.is_null()));
        match is_open || is_public_field(&key, field) {
            _ if is_unopened => {
                lines.push(format!("? {field}: re-encrypted; cannot decrypt it to compare"))
            }
            true => diff_values(field, values, &mut lines),
            false => diff_redacted(field, values, &mut lines),
        }
    }
    match lines.is_empty() {
        true => RenderedChange::with_note(
            ContentComparison::Restless,
            "only counters, timestamps, generated IDs or ciphertexts differ",
        ),
        false => RenderedChange::of(lines),
    }
}
