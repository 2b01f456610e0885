//! Reports the restored PVCs that have no data, because backups do not contain volume contents.

use std::collections::{BTreeSet, HashSet};

use backup::restore::{ItemOutcome, RestoreAction, TargetReport};
use proto_types::count;
use serde_json::json;

use crate::restore::plan::KubePlan;
use crate::restore::rules::decide;
use crate::restore::volume_plan::volume_name;

/// Adds the PVCs that were created to a report that lists the planned objects, if there are any.
/// `bound` are the existing volumes that were seen bound to them.
pub(super) fn add_to(report: &mut TargetReport, plan: &KubePlan, bound: &BTreeSet<String>) {
    let created = || {
        let objects = plan.objects.iter();
        objects.filter(|it| {
            it.action == RestoreAction::Create || it.action.writes() && it.target.is_swapped
        })
    };
    let volumes = created().filter(|object| object.name.kind.is("", "PersistentVolume"));
    let volumes: HashSet<&String> = volumes.map(|volume| &volume.name.name).collect();
    let failed = report.items.iter().filter(|item| item.outcome == ItemOutcome::Failed);
    let failed: HashSet<&String> = failed.map(|item| &item.path).collect();
    let (mut empty, mut unverified, mut reattached) = (Vec::new(), Vec::new(), Vec::new());
    for claim in created().filter(|it| {
        decide::is_claim(&it.name)
            && !failed.contains(&it.path)
            && it.volume().is_none_or(|name| !failed.contains(&volume_name(&name).to_string()))
    }) {
        let spec = &claim.value()["spec"];
        let group = match claim.volume() {
            Some(volume) if bound.contains(&volume) => &mut reattached,
            Some(volume) if !volumes.contains(&volume) => continue,
            None if spec["dataSource"].is_null() && spec["dataSourceRef"].is_null() => &mut empty,
            _ => &mut unverified,
        };
        group.push(&claim.path);
    }
    let without_data = empty.len() + unverified.len();
    let parts = [
        (empty.len(), "on a new, empty volume"),
        (unverified.len(), "on a disk or snapshot that must still exist"),
    ];
    let parts = parts.iter().filter(|(number, _)| *number > 0);
    let parts: Vec<String> = parts.map(|(number, place)| format!("{number} {place}")).collect();
    report.missing_data = match (without_data, reattached.len()) {
        (0, 0) => return,
        (0, all) => Some(format!(
            "{} reattached to an existing volume, whose data was not checked",
            count(all as u64, "PVC")
        )),
        _ => Some(format!(
            "{} restored with NO DATA, which backups do not contain: {}. If the disks are gone, see \
             \"Volume data\" in docs/operations/cluster-lost.md",
            count(without_data as u64, "PVC"),
            parts.join(", and ")
        )),
    };
    let claims = json!({"without_data": without_data, "empty": empty, "unverified": unverified, "reattached": reattached});
    report.details.insert("claims".to_owned(), claims);
}
