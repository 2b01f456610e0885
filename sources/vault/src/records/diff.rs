//! Field-level diff of a Vault secret or configuration item between the snapshots of two backups.
//! Never shows the values of secrets. Only the seal key, if there is one, performs I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup::diff::fields::child_path;
use backup::diff::{
    ContentComparison, DiffContext, DiffRenderer, DifferingItem, RenderedChange, in_folder,
};
use serde_json::value::RawValue;
use source_http::{KEYS, SnapshotOrigin, file_of};
use vault_format::vault::{ConfigItem, KvSecret, SealKey, config_changes, field_changes};
use vault_format::{Product, Snapshot};

use super::has_fields;
use crate::key_file::KeyFile;

const SNAPSHOTS: [&str; 2] = [file_of(Product::Vault), file_of(Product::Consul)];
/// The files that are needed to decrypt a secret.
pub(crate) const CONTEXT_FILES: &[&str] = &[SNAPSHOTS[0], SNAPSHOTS[1], KEYS];

pub(crate) static DIFF_RENDERER: DiffRenderer = DiffRenderer {
    knows: |item, _| has_fields(item),
    beside: CONTEXT_FILES,
    render: render_diffs,
    // Group by the mount and its first folder.
    home: |item, _| in_folder(item, 2),
    home_reads: false,
};

fn render_diffs(all: &[DifferingItem], beside: &[DiffContext; 2]) -> Vec<RenderedChange> {
    let paths: Vec<_> = all.iter().map(|of| String::from_utf8_lossy(&of.item.key.path)).collect();
    let [old, new] = beside.each_ref().map(|of| contents(of, paths.iter().map(|path| &**path)));
    let one = |path: &str| match (&old, &new) {
        (Ok((old, old_items)), Ok((new, new_items))) => {
            match (old.get(path).zip(new.get(path)), old_items.get(path).zip(new_items.get(path))) {
                (Some((old, new)), _) => diff_secret(old, new),
                (None, Some((old, new))) => {
                    let mut lines = config_changes(&old.fields, &new.fields);
                    lines.extend((old.id != new.id).then(|| "~ id: recreated".to_owned()));
                    RenderedChange::of(lines)
                }
                (None, None) => RenderedChange::with_note(
                    ContentComparison::Differs,
                    "cannot compare fields: the item is missing from one snapshot",
                ),
            }
        }
        (Err(reason), _) | (_, Err(reason)) => RenderedChange::with_note(
            ContentComparison::Differs,
            format!("cannot compare fields: {reason}"),
        ),
    };
    paths.iter().map(|path| one(path)).collect()
}

/// The requested secrets and all configuration items of a snapshot, by path.
type SnapshotContents = (BTreeMap<String, KvSecret>, BTreeMap<String, ConfigItem>);

pub(crate) fn contents<'p>(
    beside: &DiffContext,
    paths: impl Iterator<Item = &'p str>,
) -> Result<SnapshotContents, String> {
    let bytes = SNAPSHOTS
        .iter()
        .find_map(|name| beside.file(name))
        .ok_or("the snapshot is not backed up")?;
    let keys = beside.file(KEYS).and_then(|bytes| serde_json::from_slice::<KeyFile>(bytes).ok());
    let folder = beside.root.as_ref().and_then(SnapshotOrigin::of).and_then(|origin| origin.folder);
    let outline =
        Snapshot::check(Arc::new(bytes.to_vec())).and_then(|of| of.vault(folder.as_deref()));
    let outline = outline.map_err(|flaw| flaw.to_string())?;
    let is_shamir = outline.seal.is_shamir();
    if is_shamir && keys.is_none() {
        return Err("the unseal keys are not backed up".to_owned());
    }
    let mut keys = keys.unwrap_or_default().keys("the backup");
    keys.seal = beside.external_keys.get::<Arc<dyn SealKey>>().cloned();
    let opened = outline.open(&keys).map_err(|error| match is_shamir {
        true => error.to_string(),
        false => format!("{error}; {}", error.remedy()),
    })?;
    Ok((opened.secrets(paths).map_err(|flaw| flaw.to_string())?, opened.catalog.config_items))
}

pub(crate) fn newest(secret: &KvSecret) -> Option<&RawValue> {
    secret.version(None)?.data.as_deref()
}

fn diff_secret(old: &KvSecret, new: &KvSecret) -> RenderedChange {
    let fields = field_changes(newest(old), newest(new), false).into_iter().map(|of| {
        let field = child_path("data", &of.field);
        match of.change {
            "added" => format!("+ {field}: (hidden)"),
            "removed" => format!("- {field}: (hidden)"),
            _ => format!("~ {field}: differs (hidden)"),
        }
    });
    let others = [
        ("~ custom metadata", old.custom_metadata != new.custom_metadata),
        ("~ settings", old.keeping != new.keeping),
    ];
    let others =
        others.into_iter().filter(|(_, differs)| *differs).map(|(line, _)| line.to_owned());
    let lines: Vec<String> = fields.chain(others).collect();
    // The record itself shows changes to the versions.
    match lines.is_empty() && old.versions_text() == new.versions_text() {
        true => RenderedChange::with_note(
            ContentComparison::Differs,
            "only timestamps or older versions differ",
        ),
        false => RenderedChange::of(lines),
    }
}
