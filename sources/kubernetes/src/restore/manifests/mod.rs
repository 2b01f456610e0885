//! Converts backed-up objects, and the objects that they need, to YAML manifests for kubectl.

mod layout;
mod portable;

use std::collections::{BTreeMap, BTreeSet};

use backup::history::item_comparison::is_key;
use backup::history::items::find;
use backup::opened::OpenedBackup;
use backup::restore::{FailureReason, RestoreError, RestoreItemSelection, contents};
use bundle::{FileTime, Item, ItemKey, ItemKind};
use proto_types::{Code, count};
use serde_json::Value;
use zeroize::Zeroizing;

pub use self::layout::KubectlStep;
use self::layout::Placement;
use crate::config::select::{is_harmful_kind, is_mirror_kind, names_object};
use crate::objects::catalog::KindCatalog;
use crate::objects::name::ObjectName;
use crate::objects::operator_rules::BUILT_IN;
use crate::objects::{generated, rollout, run_detection, terminating, yaml_file};
use crate::restore::KubeRestoreError;

/// Maximum number of objects that one warning names. The rest are counted.
const NAMED_MAX: usize = 10;
const SECRETS_OMITTED: &str = "Secrets and keys would not be encrypted";
const TERMINATING_OMITTED: &str = "terminating objects are written only if you name them";
const TRANSIENT_OMITTED: &str = "finished and transient objects are written only if you name them";

/// The selected objects of a backup as manifests.
pub struct ManifestFiles {
    /// A view of the backup with one file per object.
    pub files: OpenedBackup,
    /// The path of each file's object.
    pub origins: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Warnings about omitted objects, and about those that kubectl cannot fully restore.
    pub warnings: Vec<String>,
    /// The number of Secrets and keys that are omitted, because they were not requested.
    pub omitted_secrets: u64,
    /// The paths of the objects that are omitted because they were being deleted.
    pub terminating: Vec<String>,
    /// For each source, the commands that apply its manifests, in order.
    pub commands: Vec<Vec<KubectlStep>>,
}

/// A file's metadata and content.
type ManifestFile = (Item, Zeroizing<Vec<u8>>);

/// The manifests converted so far, and the objects that they need.
#[derive(Default)]
struct Conversion<'a> {
    catalog: KindCatalog,
    /// By source.
    manifests: BTreeMap<&'a str, Vec<(ManifestFile, Placement)>>,
    written: BTreeSet<ItemKey>,
    required: BTreeSet<ItemKey>,
    referenced: BTreeSet<ItemKey>,
    /// The objects to which each warning applies.
    warnings: BTreeMap<String, BTreeSet<String>>,
}

impl<'a> Conversion<'a> {
    fn add(&mut self, item: &'a Item, name: &ObjectName, mut object: Value, is_required: bool) {
        let key =
            |name: &ObjectName| ItemKey { source: item.key.source.clone(), path: name.path() };
        self.written.insert(item.key.clone());
        self.required.extend(portable::requirements(name, &object, &self.catalog).iter().map(key));
        self.referenced.extend(portable::references(&object).iter().map(key));
        for warning in portable::prepare(name, &mut object, &self.catalog, is_required) {
            self.warn(&warning, &item.key);
        }
        let mode = if is_secret(item, name) { 0o600 } else { 0o644 };
        let file = Item { kind: ItemKind::File, mode, ..item.clone() };
        let text = Zeroizing::new(yaml_file::format(&object).into_bytes());
        let manifests = self.manifests.entry(&item.key.source).or_default();
        manifests.push(((file, text), Placement::of(name, &object)));
    }

    fn warn(&mut self, warning: &str, object: &ItemKey) {
        let path = String::from_utf8_lossy(&object.path).into_owned();
        self.warnings.entry(warning.to_owned()).or_default().insert(path);
    }
}

/// Converts the selected objects of a backup, and the namespaces, CRDs, volumes and ServiceAccounts
/// that they need.
#[proto::boxed]
pub async fn to_manifests(
    backup: &OpenedBackup,
    choice: &RestoreItemSelection,
    include_secrets: bool,
) -> Result<ManifestFiles, RestoreError> {
    let (items, mut selection) = (&backup.manifest().items, choice.selection());
    selection.exclude = selection.exclude.without_directory_only();
    let objects = |is_wanted: &dyn Fn(&Item) -> bool| -> Vec<usize> {
        let is_wanted = |item: &Item| item.kind == ItemKind::Object && is_wanted(item);
        (0..items.len()).filter(|index| is_wanted(&items[*index])).collect()
    };
    let selected = objects(&|item| choice.matches_name(item) && selection.chooses(&item.key.path));
    let sources: BTreeSet<&String> = selected.iter().map(|it| &items[*it].key.source).collect();
    let mut conversion = Conversion::default();
    conversion.catalog.add_backup(backup).await?;

    let mut omitted = BTreeMap::<&ItemKey, &str>::new();
    for (index, bytes) in contents(backup, &selected).await? {
        let item = &items[index];
        let (name, object) = parse(item, &bytes).ok_or(KubeRestoreError::NotAnObject { index })?;
        if !choice.matches_content(&bytes)
            || is_mirror_kind(&name.kind)
            || rollout::is_stateful_set_revision(&name.kind, &object)
        {
            continue;
        }
        if is_secret(item, &name) && !include_secrets {
            omitted.insert(&item.key, SECRETS_OMITTED);
        } else if choice.include.is_empty() && terminating::deletion_timestamp(&object).is_some() {
            omitted.insert(&item.key, TERMINATING_OMITTED);
        } else if is_transient(&name, &object) && !names_object(&choice.include, &name) {
            omitted.insert(&item.key, TRANSIENT_OMITTED);
        } else {
            conversion.add(item, &name, object, false);
        }
    }
    let summary = |reason: &str| {
        let number = omitted.values().filter(|it| **it == reason).count() as u64;
        (number > 0).then(|| format!("{} omitted: {reason}", count(number, "object")))
    };
    let omitted_secrets = omitted.values().filter(|it| **it == SECRETS_OMITTED).count() as u64;
    let reasons = [TRANSIENT_OMITTED, TERMINATING_OMITTED];
    let mut warnings: Vec<String> = reasons.into_iter().filter_map(summary).collect();
    if conversion.written.is_empty() {
        warnings.extend(summary(SECRETS_OMITTED));
        if warnings.is_empty() {
            return Err(RestoreError::NothingMatches);
        }
        let source = format!("nothing was written; {}", warnings.join("; ")).into();
        // An earlier backup may have the selection intact.
        let is_terminating = summary(TERMINATING_OMITTED).is_some();
        let code = if is_terminating { Code::NothingMatches } else { Code::InvalidArgument };
        let error = RestoreError::Target { code, remedy: None, source };
        return Err(if omitted_secrets > 0 && !is_terminating {
            error.because(FailureReason::SecretsOmitted)
        } else {
            error
        });
    }

    let required = objects(&|item| {
        conversion.required.contains(&item.key)
            && !conversion.written.contains(&item.key)
            && !omitted.contains_key(&item.key)
            && !selection.exclude.matches(&item.key.path)
            && (include_secrets || !is_key(item))
    });
    for (index, bytes) in contents(backup, &required).await? {
        let item = &items[index];
        let (name, object) = parse(item, &bytes).ok_or(KubeRestoreError::NotAnObject { index })?;
        conversion.add(item, &name, object, true);
        conversion.warn("also written, because the selected objects need it", &item.key);
    }
    // A class or role that the backup lacks is usually one that every cluster has.
    let referenced = conversion.referenced.iter().filter(|key| find(items, key).is_some());
    let needed = conversion.required.iter().chain(referenced);
    let missing: Vec<ItemKey> =
        needed.filter(|key| !conversion.written.contains(*key)).cloned().collect();
    for key in &missing {
        conversion.warn("not written, so the cluster must have it before you apply", key);
    }
    warnings.extend(conversion.warnings.iter().map(|(text, all)| format!("{}: {text}", list(all))));

    let seconds = i64::try_from(backup.info().taken_ms.as_millis() / 1000).unwrap_or(0);
    let (mut files, mut commands, mut origins) = (Vec::new(), Vec::new(), BTreeMap::new());
    for (source, manifests) in conversion.manifests {
        let root = if sources.len() > 1 { format!("{source}/") } else { String::new() };
        let (texts, placements): (Vec<_>, Vec<_>) = manifests.into_iter().unzip();
        let (paths, steps) = layout::arrange(&root, &placements);
        commands.push(steps);
        for ((mut item, text), path) in texts.into_iter().zip(paths) {
            origins.insert(path.clone().into_bytes(), item.key.path.clone());
            (item.key.path, item.modified) = (path.into_bytes(), FileTime { seconds, nanos: 0 });
            files.push((item, text));
        }
    }
    let terminating = omitted.iter().filter(|(_, reason)| **reason == TERMINATING_OMITTED);
    let terminating =
        terminating.map(|(key, _)| String::from_utf8_lossy(&key.path).into_owned()).collect();
    Ok(ManifestFiles {
        files: backup.with_items(files),
        origins,
        warnings,
        omitted_secrets,
        terminating,
        commands,
    })
}

fn parse(item: &Item, bytes: &[u8]) -> Option<(ObjectName, Value)> {
    ObjectName::parse(&item.key.path).zip(backup::json::parse(bytes).ok())
}

fn is_secret(item: &Item, name: &ObjectName) -> bool {
    name.is_secret() || is_key(item)
}

fn is_transient(name: &ObjectName, object: &Value) -> bool {
    run_detection::is_finished(&name.kind, object)
        || is_harmful_kind(&name.kind)
        || generated::is_published(name)
        || BUILT_IN.matching(&name.kind, &[], object, false).iter().any(|rule| rule.skip.is_some())
}

fn list(paths: &BTreeSet<String>) -> String {
    let named = paths.iter().take(NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match paths.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
