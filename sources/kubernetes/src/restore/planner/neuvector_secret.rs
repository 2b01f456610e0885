//! Restores NeuVector's store Secret with the keys that decrypt the backup's configuration, and
//! never while its controllers are running.
//!
//! The controllers encrypt their certificates with that Secret and do not notice a change. After
//! their next restart, their admission webhooks admit everything.

use backup::items::records::attribute;
use backup::opened::{BackupReadError, OpenedBackup};
use backup::patterns::Patterns;
use backup::restore::{FailureReason, OmissionReason, RestoreAction, contents};
use neuvector_format::StoreSecret;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::CLUSTER_ITEM;
use crate::api::KubeApi;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::plan::{ActionGround, PlannedObject, SelectedObject};
use crate::restore::{KubeOptions, KubernetesTarget};
use crate::vendor::{NEUVECTOR_LABELS, NEUVECTOR_STORE_SECRET};

/// The item in which a NeuVector source keeps the Secret that it verified against its export.
const VERIFIED_ITEM: &[u8] = b"store-secret.json";

const IN_USE: &str =
    "replacing it while NeuVector's controllers run breaks their admission webhooks";
const STOP_FIRST: &str = "stop all NeuVector controllers first. Without a persistent volume, that erases \
    their configuration, so read \"The store Secret\" in docs/neuvector.md";

/// A NeuVector source's copy of the store Secret. The Kubernetes source of the same cluster has its
/// own copy, which is useless or absent if the live Secret was replaced or deleted.
pub(crate) struct VerifiedStoreSecret {
    /// The manifest index of that Kubernetes source's [`CLUSTER_ITEM`].
    cluster_item: usize,
    name: ObjectName,
    bytes: Zeroizing<Vec<u8>>,
}

impl VerifiedStoreSecret {
    /// Returns the verified copies of the store Secrets that the restore selects.
    pub(crate) async fn selected(
        backup: &OpenedBackup,
        options: &KubeOptions,
    ) -> Result<Vec<Self>, BackupReadError> {
        let (items, mut all) = (&backup.manifest().items, Vec::new());
        for (index, item) in items.iter().enumerate().filter(|(_, it)| it.key.path == VERIFIED_ITEM)
        {
            let root = items.iter().find(|root| root.key.source == item.key.source);
            let about = root.and_then(|root| attribute(root, "installation")).unwrap_or_default();
            let about: Value = backup::json::parse(about).unwrap_or_default();
            let [Some(uid), Some(namespace)] =
                ["cluster", "namespace"].map(|field| about[field].as_str())
            else {
                continue;
            };
            let name = ObjectName {
                kind: KindName::new("", "Secret"),
                namespace: Some(namespace.to_owned()),
                name: NEUVECTOR_STORE_SECRET.to_owned(),
            };
            let sources = KubernetesTarget::sources_in(backup, uid).await?;
            for (cluster_item, item) in items.iter().enumerate() {
                if item.key.path != CLUSTER_ITEM || !sources.contains(&item.key.source) {
                    continue;
                }
                let mut object = item.clone();
                (object.kind, object.key.path) = (bundle::ItemKind::Object, name.path());
                if options.choice.matches_source(&object)
                    && options.choice.selection().chooses(&object.key.path)
                    && options.choice.matches_name(&object)
                {
                    let bytes =
                        contents(backup, &[index]).await?.remove(&index).unwrap_or_default();
                    all.push(Self { cluster_item, name: name.clone(), bytes });
                }
            }
        }
        Ok(all)
    }

    /// Selects the Secret if `include` names it, but the Kubernetes source does not have it.
    pub(crate) fn add_if_missing(&self, chosen: &mut Vec<SelectedObject>, include: &Patterns) {
        if is_named(include) && chosen.iter().all(|object| object.name != self.name) {
            let (index, name) = (self.cluster_item, self.name.clone());
            chosen.push(SelectedObject { index, name, is_dependency: false });
        }
    }

    /// Gives a selected object the verified keys if it is this Secret and lacks any of them.
    /// Returns whether it did.
    pub(crate) fn correct(
        &self,
        backup: &OpenedBackup,
        (index, name): (usize, &ObjectName),
        bytes: &mut Zeroizing<Vec<u8>>,
    ) -> bool {
        let source = |index: usize| &backup.manifest().items[index].key.source;
        if *name != self.name || source(index) != source(self.cluster_item) {
            return false;
        }
        let [own, verified] =
            [&*bytes, &self.bytes].map(|bytes| StoreSecret::read(bytes).unwrap_or_default());
        if own.union(&verified).is_ok_and(|both| both == own) {
            return false;
        }
        let [mut object, mut verified] =
            [&*bytes, &self.bytes].map(|bytes| backup::json::parse(bytes).unwrap_or_default());
        match index == self.cluster_item || !object.is_object() {
            true => object = verified,
            false => object["data"] = verified["data"].take(),
        }
        *bytes = normalize::encode(&object);
        true
    }
}

fn is_named(include: &Patterns) -> bool {
    include.expanded().any(|glob| glob.ends_with(NEUVECTOR_STORE_SECRET))
}

impl PlannedObject {
    /// Returns whether the plan would replace NeuVector's store Secret.
    pub(crate) fn replaces_store_secret(&self) -> bool {
        self.name.kind.is("", "Secret")
            && self.name.name == NEUVECTOR_STORE_SECRET
            && matches!(self.action, RestoreAction::Overwrite | RestoreAction::Conflict)
    }
}

/// Keeps the live store Secret if controller Pods may be running. That fails the restore if the
/// Secret is the only selected object.
pub(crate) async fn skip_if_in_use(api: &KubeApi, objects: &mut [PlannedObject]) {
    let is_wanted = objects.iter().filter(|it| !it.is_dependency).count() == 1;
    for object in objects.iter_mut().filter(|object| object.replaces_store_secret()) {
        let namespace = object.name.namespace.clone().unwrap_or_default();
        if api.pods(&namespace, NEUVECTOR_LABELS).await.is_ok_and(|pods| pods.is_empty()) {
            continue;
        }
        if is_wanted {
            object.refuse(FailureReason::Blocked.with_step(STOP_FIRST), IN_USE);
        } else if object.propose(
            ActionGround::Omission,
            RestoreAction::Skip,
            format!("{IN_USE}; {STOP_FIRST}"),
        ) {
            object.left_out = Some(OmissionReason::Unnamed);
        }
    }
}
