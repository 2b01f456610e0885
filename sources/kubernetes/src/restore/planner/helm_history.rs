//! Keeps the history of Helm releases consistent with their restored objects.
//!
//! Restoring a release that was upgraded after the backup is recorded as `helm rollback` would record
//! it: the restored revision is appended under a new number, and no record is deleted.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::ConflictPolicy;
use futures::{StreamExt, stream};
use serde_json::Value;

use crate::api::kinds::{ServedKinds, name_of};
use crate::api::list::{ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::json_fields::text;
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::restore::KubeOptions;
use crate::restore::plan::{LiveObject, PlannedObject};
use crate::restore::rules::decide;
use crate::restore::rules::helm_record::{HelmRecord, release_of, revision_of};

const MAX_CONCURRENT_LISTS: usize = 16;
const DEPLOYED: &str = "deployed";

/// Adapts and adds release records among the sorted `objects`. Returns warnings.
pub(crate) async fn reconcile(
    api: &KubeApi,
    kinds: &ServedKinds,
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &mut Vec<PlannedObject>,
) -> Vec<String> {
    let mut releases: BTreeMap<ObjectName, BTreeMap<u64, usize>> = BTreeMap::new();
    for (index, object) in objects.iter().enumerate().filter(|(_, it)| it.adapted.skip.is_none()) {
        if let Some((release, revision)) = revision_of(&object.name) {
            let release = ObjectName { name: release.to_owned(), ..object.name.clone() };
            releases.entry(release).or_default().insert(revision, index);
        }
    }
    let mut warnings =
        if options.journaled.is_empty() { missing_records(objects, options) } else { Vec::new() };
    // An undo puts the records back exactly, unless Helm has added one since the restore.
    let is_journaled = |release: &ObjectName, record: &Value| {
        let name = text(&record["metadata"]["name"]).to_owned();
        options.journaled.contains(&ObjectName { name, ..release.clone() })
    };
    let lists: Vec<_> = releases.keys().map(|release| live_records(api, kinds, release)).collect();
    let live: Vec<_> = stream::iter(lists).buffered(MAX_CONCURRENT_LISTS).collect().await;
    let mut added = Vec::new();
    for ((release, planned), live) in releases.iter().zip(live) {
        let warning = match live {
            Ok(live) if !live.is_empty() && live.values().all(|it| is_journaled(release, it)) => {
                None
            }
            Ok(live) => ReleaseHistory { backup, options, kinds, planned, live }
                .reconcile(objects, &mut added),
            Err(failure) => Some(format!("cannot check for newer revisions: {failure}")),
        };
        let namespace = release.namespace.as_deref().unwrap_or_default();
        warnings.extend(
            warning.map(|text| format!("Helm release {namespace}/{}: {text}", release.name)),
        );
    }
    if !added.is_empty() {
        objects.extend(added);
        objects.sort_by(|a, b| a.name.cmp(&b.name));
    }
    warnings
}

/// Warns about releases whose objects are selected without a record.
fn missing_records(objects: &[PlannedObject], options: &KubeOptions) -> Vec<String> {
    let releases = |is_record: bool| -> BTreeSet<_> {
        let selected = objects
            .iter()
            .filter(|it| !it.is_dependency && revision_of(&it.name).is_some() == is_record);
        selected.filter_map(|it| it.adapted.helm_release.as_ref()).collect()
    };
    let warning = |(namespace, name): &&(String, String)| {
        format!(
            "Helm release {namespace}/{name}: its objects are selected without its release record, so Helm will not \
         know about this restore; to select both, {}",
            options.for_reader(
                format!("pass --helm-release {name}"),
                format!("select them with only `helmRelease: {name}`")
            )
        )
    };
    releases(false).difference(&releases(true)).map(warning).collect()
}

/// Warns about the releases that have adopted objects which the restore returns to another release.
pub(crate) fn shared_objects(objects: &[PlannedObject]) -> BTreeSet<String> {
    let warning = |object: &PlannedObject| {
        let (live, planned) = (object.target.live.as_ref()?.value(), object.value());
        let ((namespace, current), restored) = (release_of(&live)?, release_of(&planned)?);
        ((namespace, current) != restored).then(|| format!(
            "Helm release {namespace}/{current} has adopted objects that return to the release {}. Uninstalling either \
             release deletes them, including any PVCs. If you no longer need {current}, remove only its records with \
             `kubectl delete secret,configmap -n {namespace} -l owner=helm,name={current}`",
            restored.1
        ))
    };
    objects.iter().filter(|it| it.action.writes()).filter_map(warning).collect()
}

/// Returns a release's records by revision, except those that are superseded.
async fn live_records(
    api: &KubeApi,
    kinds: &ServedKinds,
    release: &ObjectName,
) -> Result<BTreeMap<u64, Value>, ApiFailure> {
    let kind = kinds.get(&release.kind).ok_or(ApiFailure::NotFound)?;
    let labels =
        ListSelector::with_labels(&format!("owner=helm,name={},status!=superseded", release.name));
    let selector = ListSelector { namespace: release.namespace.clone(), ..labels };
    let records = Lister::new(api, kind, selector).collect().await?.into_iter();
    Ok(records
        .filter_map(|it| {
            Some((revision_of(&name_of(kind, &it)?)?.1, LiveObject::of(kind, it).value()))
        })
        .collect())
}

struct ReleaseHistory<'a> {
    backup: &'a OpenedBackup,
    options: &'a KubeOptions,
    kinds: &'a ServedKinds,
    /// The plan index of each revision in the backup.
    planned: &'a BTreeMap<u64, usize>,
    live: BTreeMap<u64, Value>,
}

impl ReleaseHistory<'_> {
    fn overwrite_setting(&self) -> &'static str {
        self.options.for_reader("--on-conflict overwrite", "onConflict: overwrite")
    }

    fn reconcile(
        &self,
        objects: &mut [PlannedObject],
        added: &mut Vec<PlannedObject>,
    ) -> Option<String> {
        let (&revision, &index) = self.planned.last_key_value()?;
        let stored: Value = backup::json::parse(&objects[index].bytes).ok()?;
        if let Some(newest) = self.live.keys().next_back().filter(|it| **it < revision)
            && self.options.on_conflict == ConflictPolicy::Skip
        {
            let reason = format!(
                "the cluster keeps its revision {newest}; to replace it, use {}",
                self.overwrite_setting()
            );
            self.planned
                .values()
                .for_each(|index| objects[*index].adapted.skip = Some(reason.clone()));
            return Some(reason);
        }
        if self.live.keys().all(|it| self.planned.contains_key(it)) {
            let status = text(&stored["metadata"]["labels"]["status"]);
            let step = match status {
                "uninstalling" => "run `helm rollback` with that revision",
                _ if status.starts_with("pending") => "run `helm rollback`",
                _ => return None,
            };
            return Some(format!(
                "revision {revision} was {status} in the backup, which blocks upgrades; {step}"
            ));
        }
        let (&newest, live) = self.live.last_key_value()?;
        let kept = format!(
            "the cluster has revision {newest}, which is not in the backup and stays in the history"
        );
        for index in self.planned.values().filter(|_| newest > revision) {
            let record = backup::json::parse(&objects[*index].bytes)
                .ok()
                .and_then(|it| HelmRecord::decode(&it));
            if let Some(record) = record.filter(|it| it.status() == DEPLOYED) {
                objects[*index] = with_record(&objects[*index], record.superseded());
            }
        }
        let Some((restored, live)) = HelmRecord::decode(&stored)
            .filter(|it| it.status() == DEPLOYED)
            .zip(HelmRecord::decode(live))
        else {
            return Some(format!("{kept}; check `helm history`, and run `helm rollback`"));
        };
        let template = objects[index].clone();
        if newest > revision && live.status() == DEPLOYED && live.has_same_content(&restored) {
            return None;
        }
        let overwrites = matches!(
            self.options.on_conflict,
            ConflictPolicy::Overwrite | ConflictPolicy::Recreate
        );
        let members = restored.objects(self.kinds).filter(|_| overwrites);
        let unselected = self.unselected(members.as_deref().unwrap_or_default(), objects);
        // Selecting a namespace omits the release's objects outside it.
        let members =
            members.filter(|_| unselected.iter().all(|it| it.namespace != template.name.namespace));
        let Some(members) = members else {
            return Some(format!(
                "{kept}; to return to revision {revision}, restore the whole release with {}",
                self.overwrite_setting()
            ));
        };
        let others = self.live.iter().filter(|(it, _)| !self.planned.contains_key(it));
        let others = others.filter_map(|(_, record)| HelmRecord::decode(record));
        added.extend(
            others
                .filter(|it| it.status() == DEPLOYED)
                .map(|it| with_record(&template, it.superseded())),
        );
        let mut warning = format!("revision {revision} supersedes the cluster's revision {newest}");
        if newest > revision {
            let millis = i64::try_from(self.backup.env().clock.now().as_millis()).unwrap_or(0);
            let (now, next) = (
                jiff::Timestamp::from_millisecond(millis).unwrap_or_default(),
                newest.saturating_add(1),
            );
            added.push(with_record(&template, restored.rolled_back(next, &now.to_string())));
            warning += &format!(", and is recorded as revision {next}");
        }
        let orphans =
            live.objects(self.kinds).into_iter().flatten().filter(|it| !members.contains(it));
        let orphans: Vec<String> = orphans.map(|it| it.to_string()).collect();
        if !orphans.is_empty() {
            warning += &format!(
                ". Helm will no longer manage these objects, which remain unless a restore prunes them: {}",
                orphans.join(", ")
            );
        }
        if !unselected.is_empty() {
            let names: Vec<String> = unselected.iter().map(ToString::to_string).collect();
            warning += &format!(
                ". To restore these of its objects too, {}: {}",
                self.options.for_reader("pass --helm-release", "ask a cluster admin"),
                names.join(", ")
            );
        }
        Some(warning)
    }

    /// Returns the members that the backup has and the restore does not include.
    fn unselected(&self, members: &[ObjectName], objects: &[PlannedObject]) -> Vec<ObjectName> {
        let is_planned =
            |name: &ObjectName| objects.binary_search_by(|it| it.name.cmp(name)).is_ok();
        let unselected: HashSet<_> = members.iter().filter(|name| !is_planned(name)).collect();
        let names = self
            .backup
            .manifest()
            .items
            .iter()
            .filter_map(|item| ObjectName::parse(&item.key.path));
        names
            .map(|name| decide::mapped(&name, &self.options.namespaces))
            .filter(|name| unselected.contains(name))
            .collect()
    }
}

fn with_record(template: &PlannedObject, record: HelmRecord) -> PlannedObject {
    let object = record.encode();
    let name =
        ObjectName { name: text(&object["metadata"]["name"]).to_owned(), ..template.name.clone() };
    PlannedObject {
        path: name.to_string(),
        name,
        bytes: Arc::new(normalize::encode(&object)),
        ..template.clone()
    }
}
