//! Skips and reports objects that were being deleted at the time of the backup, unless they are
//! selected by name.

use std::collections::HashSet;

use backup::opened::OpenedBackup;
use backup::restore::{RestoreAction, RestoreError, contents};
use bundle::ItemKind;
use serde_json::Value;

use crate::objects::name::ObjectName;
use crate::objects::terminating::{self, DeletionCandidate};
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject};
use crate::restore::rules::order;

/// Skips objects that were being deleted, directly or by cascade. If `are_named` is set, they are
/// restored with a note instead.
pub(crate) fn skip_terminating(objects: &mut [PlannedObject], are_named: bool) {
    let kept = |object: &PlannedObject| -> Option<Value> {
        object
            .backup
            .was_terminating
            .then(|| backup::json::parse(&object.bytes).unwrap_or_default())
    };
    let kept = objects.iter().map(|object| DeletionCandidate {
        name: &object.name,
        owners: &object.backup.owners,
        ending: kept(object),
    });
    let reasons = terminating::reasons(&kept.collect::<Vec<_>>());
    for (object, reason) in objects.iter_mut().zip(reasons) {
        object.backup.was_terminating = reason.is_some();
        let Some(reason) = reason.filter(|_| object.action != RestoreAction::Unchanged) else {
            continue;
        };
        if !are_named {
            object.skip(ActionGround::Terminating, reason);
        } else if object.remark.is_empty() {
            object.remark = reason;
        }
    }
}

impl KubePlan {
    /// Skips the terminating objects although patterns name them, and returns their number.
    pub(crate) fn skip_named_terminating(&mut self) -> usize {
        let objects = self.objects.iter_mut();
        let skipped =
            objects.filter(|it| it.backup.was_terminating && it.action != RestoreAction::Unchanged);
        let mut number = 0;
        for object in skipped {
            object.skip(
                ActionGround::Omission,
                "it was about to be deleted at the time of the backup",
            );
            number += 1;
        }
        number
    }
}

/// Returns the objects among the `selected` manifest indexes that were being deleted, directly or
/// by cascade. Each has its index, and the pattern for its namespace or CRD if that was being deleted.
#[proto::boxed]
pub async fn terminating_items(
    backup: &OpenedBackup,
    selected: &[usize],
) -> Result<Vec<(usize, Option<String>)>, RestoreError> {
    let selected: HashSet<usize> = selected.iter().copied().collect();
    let items = backup.manifest().items.iter().enumerate();
    let mut names: Vec<(usize, ObjectName)> = items
        .filter(|(_, item)| item.kind == ItemKind::Object)
        .filter_map(|(index, item)| Some((index, ObjectName::parse(&item.key.path)?)))
        .collect();
    // As in a plan, add the namespaces and the CRDs of the selected objects.
    let chosen = || names.iter().filter(|(index, _)| selected.contains(index)).map(|it| &it.1);
    let namespaces: HashSet<ObjectName> = chosen().filter_map(ObjectName::namespace_name).collect();
    let groups: HashSet<String> = chosen().map(|name| name.kind.group.clone()).collect();
    names.retain(|(index, name)| {
        let defines_group = name.name.split_once('.').is_some_and(|it| groups.contains(it.1));
        selected.contains(index) || namespaces.contains(name) || name.kind.is_crd() && defines_group
    });
    let indexes: Vec<usize> = names.iter().map(|(index, _)| *index).collect();
    let mut contents = contents(backup, &indexes).await?;
    let (mut owners, mut ending) = (Vec::new(), Vec::new());
    for (index, name) in &names {
        let bytes = contents.remove(index).unwrap_or_default();
        let object: Value = backup::json::parse(&bytes).unwrap_or_default();
        owners.push(order::owners(name, &object));
        ending.push(terminating::deletion_timestamp(&object).map(|_| object));
    }
    let candidates: Vec<DeletionCandidate<'_>> = names
        .iter()
        .zip(&owners)
        .zip(ending)
        .map(|(((_, name), owners), ending)| DeletionCandidate { name, owners, ending })
        .collect();
    let started: HashSet<&ObjectName> =
        candidates.iter().filter(|it| it.ending.is_some()).map(|it| it.name).collect();
    let of_crd = |it: &DeletionCandidate<'_>| terminating::crd_kind(it.name, it.ending.as_ref()?);
    let kinds: HashSet<_> = candidates.iter().filter_map(of_crd).collect();
    let mut found = Vec::new();
    for ((index, object), reason) in
        indexes.iter().zip(&candidates).zip(terminating::reasons(&candidates))
    {
        if reason.is_none() || !selected.contains(index) {
            continue;
        }
        let ObjectName { kind, namespace, .. } = object.name;
        let is_doomed = object.name.namespace_name().is_some_and(|it| started.contains(&it));
        let pattern = namespace.as_ref().filter(|_| is_doomed).map(|name| format!("/*/*/{name}/*"));
        found
            .push((*index, pattern.or_else(|| kinds.contains(kind).then(|| format!("{kind}/**")))));
    }
    Ok(found)
}

impl PlannedObject {
    /// Returns whether the object was about to be deleted at the time of the backup.
    pub const fn was_terminating(&self) -> bool {
        self.backup.was_terminating
    }
}
