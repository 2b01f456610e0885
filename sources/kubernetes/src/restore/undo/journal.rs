//! Records the changes of a Kubernetes restore for `undo`.
//!
//! The record is a safety file with the overwritten and deleted objects, so it needs no backup. Its
//! other items are the forms in which the restore writes each object.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use backup::opened::OpenedBackup;
use backup::restore::{ItemOutcome, JournalRecord, RestoreAction, RestoreError, contents};
use bundle::ItemKind;
use proto_types::Code;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::safety;
use crate::KubeConnection;
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::restore::KubernetesRestore;

/// The path prefix of the items that hold a written form.
const WRITTEN_PREFIX: &str = "written-";
/// The label of the only form of an object that the restore failed to change.
const UNTOUCHED: &str = "untouched";

/// The changes that a restore planned.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClusterChanges {
    /// The absolute paths of the kubeconfig files. It is empty for the default.
    kubeconfig: Vec<PathBuf>,
    context: Option<String>,
    cluster: ClusterIdentity,
    /// The created, overwritten and deleted objects, by path.
    pub(crate) objects: BTreeMap<String, ObjectChange>,
    /// The paths of the objects that already existed, and to which the restore may give an owner.
    pub(crate) dependents: BTreeSet<String>,
    /// The paths of the objects that an earlier restore left paused, and that are only resumed.
    #[serde(default)]
    pub(crate) resumed: BTreeSet<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ObjectChange {
    pub(crate) existed: bool,
    pub(crate) api_version: String,
    /// JSON pointers to the fields that comparisons ignore.
    pub(crate) volatile: Vec<String>,
    /// Why one of the user's operator rules forbids deleting the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) never_delete: Option<String>,
    /// Whether this is a PVC that was replaced, to bind it to another volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_swapped: bool,
}

/// Identifies a cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClusterIdentity {
    /// The UID of `kube-system`, if the user may read it.
    uid: Option<String>,
    server: String,
    ca_fingerprint: Option<String>,
}

impl ClusterIdentity {
    async fn of(api: &KubeApi) -> Result<Self, ApiFailure> {
        let uid = match api.cluster_uid().await {
            Ok(uid) => Some(uid),
            Err(failure) if failure.code() == Code::PermissionDenied => None,
            Err(failure) => return Err(failure),
        };
        let (server, ca_fingerprint) = (api.server().to_string(), api.ca_fingerprint());
        Ok(Self { uid, server, ca_fingerprint: ca_fingerprint.map(str::to_owned) })
    }

    fn is_same(&self, other: &Self) -> bool {
        match (&self.uid, &other.uid) {
            (Some(one), Some(other)) => one == other,
            _ => (&self.server, &self.ca_fingerprint) == (&other.server, &other.ca_fingerprint),
        }
    }
}

impl ClusterChanges {
    /// Returns the restore's connection settings, unless `given` overrides them.
    pub(crate) fn connection(&self, given: &KubeConnection) -> KubeConnection {
        if given.kubeconfig.is_some() {
            return given.clone();
        }
        let kubeconfig = match &self.kubeconfig[..] {
            [] => None,
            [file] => Some(file.clone()),
            files => std::env::join_paths(files).ok().map(PathBuf::from),
        };
        KubeConnection { kubeconfig, context: given.context.clone().or(self.context.clone()) }
    }

    /// Fails unless `api` belongs to the cluster that the restore wrote to.
    pub(crate) async fn check_cluster(&self, api: &KubeApi) -> Result<(), RestoreError> {
        if self.cluster.is_same(&ClusterIdentity::of(api).await?) {
            return Ok(());
        }
        let message = format!(
            "the kubeconfig points to cluster {:?}, which is not the cluster that the restore wrote to \
             at {}; nothing was changed",
            api.name(),
            self.cluster.server
        );
        let remedy = Some("select that cluster with --kubeconfig or --context");
        Err(RestoreError::Target { code: Code::WrongCluster, remedy, source: message.into() })
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = (ObjectName, &ObjectChange)> {
        let objects = self.objects.iter();
        objects.filter_map(|(path, change)| Some((ObjectName::parse(path.as_bytes())?, change)))
    }

    pub(crate) fn cluster_uid(&self) -> Option<&str> {
        self.cluster.uid.as_deref()
    }
}

/// Adds a form in which the restore may have left an object. `label` distinguishes its forms.
fn add_written(
    record: &mut JournalRecord,
    name: &ObjectName,
    is_key: bool,
    label: &str,
    bytes: &[u8],
) {
    // Hexadecimal, so that the path is never mistaken for that of an object.
    let path = format!("{WRITTEN_PREFIX}{label}/{}", hex::encode(name.path()));
    let item =
        (ItemKind::File, safety::storage_class(name, is_key), Zeroizing::new(bytes.to_vec()));
    record.items.insert(path.into_bytes(), item);
}

/// The normalized forms of objects, by path.
pub(crate) type ObjectForms = BTreeMap<String, Vec<Zeroizing<Vec<u8>>>>;

/// Reads the written forms from a journal's files.
pub(crate) async fn read_written(files: &[&OpenedBackup]) -> Result<ObjectForms, RestoreError> {
    let object_path = |path: &[u8]| {
        let (label, path) =
            str::from_utf8(path).ok()?.strip_prefix(WRITTEN_PREFIX)?.split_once('/')?;
        Some((String::from_utf8(hex::decode(path).ok()?).ok()?, label == UNTOUCHED))
    };
    let mut forms = ObjectForms::new();
    for file in files {
        let items = file.manifest().items.iter().enumerate();
        let paths: BTreeMap<usize, (String, bool)> =
            items.filter_map(|(at, item)| Some((at, object_path(&item.key.path)?))).collect();
        let mut read = contents(file, &Vec::from_iter(paths.keys().copied())).await?;
        for (at, (path, is_only)) in paths {
            let forms = forms.entry(path).or_default();
            if is_only {
                forms.clear();
            }
            forms.extend(read.remove(&at));
        }
    }
    Ok(forms)
}

/// Resolves a kubeconfig path or list against the working directory.
fn absolute_files(kubeconfig: &Path) -> Vec<PathBuf> {
    let files: Vec<PathBuf> = match kubeconfig.exists() {
        true => vec![kubeconfig.to_owned()],
        false => std::env::split_paths(kubeconfig).collect(),
    };
    files.iter().filter_map(|file| std::path::absolute(file).ok()).collect()
}

impl KubernetesRestore<'_> {
    pub(crate) async fn record_plan(&self) -> Result<JournalRecord, RestoreError> {
        let (plan, kubeconfig) = (&self.plan, self.options.connection.kubeconfig.as_deref());
        let mut changes = ClusterChanges {
            kubeconfig: kubeconfig.map(absolute_files).unwrap_or_default(),
            context: plan.api.context().map(str::to_owned),
            cluster: ClusterIdentity::of(&plan.api).await?,
            objects: BTreeMap::new(),
            dependents: BTreeSet::new(),
            resumed: BTreeSet::new(),
        };
        let mut record =
            safety::safety_record(changes.cluster_uid(), safety::objects_to_save(plan));
        for (name, live, _) in safety::objects_to_save(plan) {
            let api_version = live.value()["apiVersion"].as_str().unwrap_or_default().to_owned();
            let change = ObjectChange { existed: true, api_version, ..ObjectChange::default() };
            changes.objects.insert(name.to_string(), change);
        }
        for object in &plan.pruned_objects {
            add_written(&mut record, &object.name, false, "planned", &object.remainder);
        }
        // The cluster key is never deleted, and personal keys must not decrypt it (invariant K4).
        for object in plan.objects.iter().filter(|it| plan.key_secret.as_ref() != Some(&it.name)) {
            let existed = changes.objects.contains_key(&object.path);
            if !object.action.writes() || !existed && object.action != RestoreAction::Create {
                if object.target.uid.is_some() && !object.backup.owners.is_empty() {
                    changes.dependents.insert(object.path.clone());
                }
                let refined = plan.validation.refined.get(&object.name);
                if object.target.is_paused
                    && refined.is_some_and(|it| it.0 == RestoreAction::Adjust)
                {
                    changes.resumed.insert(object.path.clone());
                }
                continue;
            }
            let mut add = |label, bytes: &[u8]| {
                add_written(&mut record, &object.name, object.backup.is_key, label, bytes)
            };
            add("planned", &object.bytes);
            if let Some(bytes) = &object.target.with_defaults {
                add("defaulted", bytes);
            }
            if let Some(pause) = &object.adapted.pause {
                let mut paused: Value = backup::json::parse(&object.bytes).unwrap_or_default();
                pause.apply(&mut paused);
                add("paused", &normalize::encode(&paused));
            }
            let api_version =
                object.kind.as_ref().map_or(object.version.clone(), |it| it.api_version());
            let (kind, rules) = (&object.name.kind, &self.options.rules);
            let categories = plan.kinds.catalog().get(kind).map_or(&[][..], |it| &it.categories);
            let never_delete = rules.names().next().and_then(|_| {
                rules.reason_to_keep(kind, categories, &object.value(), object.is_copy())
            });
            let volatile = object.volatile_fields().cloned().collect();
            let is_swapped = object.target.is_swapped;
            let change = ObjectChange { existed, api_version, volatile, never_delete, is_swapped };
            changes.objects.insert(object.path.clone(), change);
        }
        record.set_index(&changes)?;
        Ok(record)
    }

    /// Records the written objects that differ from the plan, for example because of server defaults
    /// or a mutating webhook, and the objects that it failed to overwrite or delete.
    pub(crate) fn record_result(&self) -> Option<JournalRecord> {
        let mut record = JournalRecord::default();
        for (index, result) in &self.applied.as_ref()?.done {
            let object = &self.plan.objects[*index];
            if let Some(bytes) = &result.observed
                && object.action.writes()
                && self.plan.key_secret.as_ref() != Some(&object.name)
            {
                add_written(&mut record, &object.name, object.backup.is_key, "observed", bytes);
            }
        }
        // Any later change to these objects is someone else's, even if the restore had planned it.
        let (applied, log) = (self.applied.as_ref()?, self.plan.api.write_log.as_ref());
        let writes =
            applied.done.iter().filter(|(_, result)| result.outcome == ItemOutcome::Failed);
        let writes = writes.map(|(index, _)| &self.plan.objects[*index].path);
        let failed: BTreeSet<&String> =
            writes.chain(applied.deletions.failed.iter().map(|item| &item.path)).collect();
        for (name, live, is_key) in safety::objects_to_save(&self.plan) {
            if failed.contains(&name.to_string())
                && log.is_some_and(|log| log.is_untouched(&name.path()))
                && self.plan.key_secret.as_ref() != Some(name)
            {
                add_written(&mut record, name, is_key, UNTOUCHED, &live.bytes);
            }
        }
        (!record.items.is_empty()).then_some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_identified_by_uid_or_by_endpoint() {
        let cluster = |uid: Option<&str>, server: &str, ca: &str| ClusterIdentity {
            uid: uid.map(str::to_owned),
            server: server.to_owned(),
            ca_fingerprint: Some(ca.to_owned()),
        };
        let original = cluster(Some("1"), "a", "x");
        assert!(original.is_same(&cluster(Some("1"), "moved", "rotated")));
        assert!(!original.is_same(&cluster(Some("2"), "a", "x")));
        assert!(original.is_same(&cluster(None, "a", "x")));
        assert!(!original.is_same(&cluster(None, "a", "rebuilt")));
        assert!(!original.is_same(&cluster(None, "b", "x")));
    }
}
