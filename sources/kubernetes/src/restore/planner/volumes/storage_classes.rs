//! Checks a restore against the target's StorageClasses: mapped classes must exist, their volumes
//! must have the right driver, and there should be only one default class.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use backup::restore::RestoreAction;
use serde_json::Value;

use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::json_fields::{elements, text};
use crate::objects::normalize;
use crate::restore::KubeOptions;
use crate::restore::plan::PlannedObject;
use crate::restore::rules::assigned_fields;
use crate::restore::rules::decide::{LiveObjectState, decide};

const DEFAULT_ANNOTATIONS: [&str; 2] = [
    "/metadata/annotations/storageclass.kubernetes.io~1is-default-class",
    "/metadata/annotations/storageclass.beta.kubernetes.io~1is-default-class",
];
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The in-tree volume sources, each with its provisioner and the CSI driver that now serves it.
const MIGRATED_DRIVERS: [(&str, &str, &str); 7] = [
    ("awsElasticBlockStore", "kubernetes.io/aws-ebs", "ebs.csi.aws.com"),
    ("azureDisk", "kubernetes.io/azure-disk", "disk.csi.azure.com"),
    ("azureFile", "kubernetes.io/azure-file", "file.csi.azure.com"),
    ("cinder", "kubernetes.io/cinder", "cinder.csi.openstack.org"),
    ("gcePersistentDisk", "kubernetes.io/gce-pd", "pd.csi.storage.gke.io"),
    ("portworxVolume", "kubernetes.io/portworx-volume", "pxd.portworx.com"),
    ("vsphereVolume", "kubernetes.io/vsphere-volume", "csi.vsphere.vmware.com"),
];

/// StorageClasses by name.
type Classes = BTreeMap<String, Value>;

/// The StorageClasses that the target has before the restore.
pub(crate) struct LiveClasses(Result<Classes, ApiFailure>);

/// Reads the target's classes if the restore depends on them, and adapts the objects to the class
/// mappings. Call it before the objects are compared with the cluster.
pub(crate) async fn adapt(
    api: &KubeApi,
    options: &KubeOptions,
    objects: &mut [PlannedObject],
) -> LiveClasses {
    let is_mapping = options.transforms.maps_storage_classes();
    if !is_mapping && !objects.iter().any(|it| is_class(it) && is_default(&content(it))) {
        return LiveClasses(Ok(Classes::new()));
    }
    let live = list(api).await;
    if is_mapping {
        let mut classes = live.clone().unwrap_or_default();
        let overwrites =
            decide(LiveObjectState::Different, options.on_conflict).0 == RestoreAction::Overwrite;
        keep_default(&classes, overwrites, objects);
        // The backup's classes count only if the target is known to lack them.
        for class in objects.iter().filter(|it| live.is_ok() && is_class(it)) {
            classes.entry(class.name.name.clone()).or_insert_with(|| content(class));
        }
        replace_foreign_volumes(&classes, options, objects);
    }
    LiveClasses(live)
}

async fn list(api: &KubeApi) -> Result<Classes, ApiFailure> {
    let resource = "storageclasses.storage.k8s.io".to_owned();
    let request = || {
        http::Request::get("/apis/storage.k8s.io/v1/storageclasses")
            .body(Vec::new())
            .map_err(::kube::core::request::Error::BuildRequest)
    };
    let list: Value = api.request(&RequestDescription { verb: "list", resource }, request).await?;
    let named = |class: &Value| (text(&class["metadata"]["name"]).to_owned(), class.clone());
    Ok(elements(&list["items"]).iter().map(named).collect())
}

/// Keeps restored classes from becoming a default beside the target's own.
fn keep_default(live: &Classes, overwrites: bool, objects: &mut [PlannedObject]) {
    let mut defaults = defaults(live);
    for class in objects.iter().filter(|it| overwrites && is_class(it) && !it.is_dependency) {
        if !is_default(&content(class)) {
            defaults.remove(&class.name.name);
        }
    }
    let Some(current) = defaults.first() else { return };
    for class in objects.iter_mut().filter(|it| is_class(it) && !defaults.contains(&it.name.name)) {
        let mut value = content(class);
        if !is_default(&value) {
            continue;
        }
        for pointer in DEFAULT_ANNOTATIONS {
            if let Some(annotation) = value.pointer_mut(pointer) {
                *annotation = "false".into();
            }
        }
        set_content(class, &value);
        class.adapted.warnings.push(format!(
            "it is not restored as a default storage class, because {current} is the cluster's default"
        ));
    }
}

/// Skips the volumes that are mapped to a class of another driver, and lets their PVCs provision
/// new ones.
fn replace_foreign_volumes(
    classes: &Classes,
    options: &KubeOptions,
    objects: &mut [PlannedObject],
) {
    let mut replaced = HashMap::new();
    for volume in objects.iter_mut().filter(|it| it.name.kind.is("", "PersistentVolume")) {
        let Some(class) = options.transforms.new_classes(&volume.adapted.transforms).pop() else {
            continue;
        };
        let value = content(volume);
        let provisioner = classes.get(class).map(|it| text(&it["provisioner"]));
        let drivers = drivers(&value);
        if provisioner.is_some_and(|it| drivers.contains(&csi_name(it))) {
            continue;
        }
        let disk = drivers.first().map_or("existing storage".to_owned(), |it| format!("{it} disk"));
        match provisioner {
            Some(provisioner)
                if provisioner != NO_PROVISIONER
                    && !drivers.is_empty()
                    && !volume.is_explicitly_selected(&options.choice.include) =>
            {
                let reason = format!(
                    "the storage class {class} uses {provisioner}, and cannot use a {disk}"
                );
                replaced.insert(volume.name.name.clone(), reason.clone());
                volume.adapted.skip = Some(reason);
            }
            _ => volume.adapted.warnings.push(format!(
                "it gets the storage class {class} but keeps its {disk}, which the cluster may be \
                 unable to mount; for a new, empty volume, add --exclude pv"
            )),
        }
    }
    for claim in objects {
        let Some(reason) = claim.volume().and_then(|name| replaced.get(&name)) else { continue };
        let mut value = content(claim);
        assigned_fields::clear_assigned(&claim.name.kind, &mut value);
        set_content(claim, &value);
        claim.adapted.creation_warnings.push(format!(
            "it gets a new, empty volume, because {reason}. The old disk is unchanged; copy its \
             data, or restore without this mapping"
        ));
    }
}

impl LiveClasses {
    /// Returns the plan's warnings about storage classes. Call it when all actions are decided.
    pub(crate) fn warnings(self, objects: &[PlannedObject], options: &KubeOptions) -> Vec<String> {
        let written = || objects.iter().filter(|it| is_written(it));
        let mapped: BTreeSet<&String> = written()
            .flat_map(|it| options.transforms.new_classes(&it.adapted.transforms))
            .collect();
        let restored = written().filter(|it| is_class(it));
        let restored: Classes = restored.map(|it| (it.name.name.clone(), content(it))).collect();
        let mut classes = match self.0 {
            Ok(classes) => classes,
            Err(_) if mapped.is_empty() && defaults(&restored).is_empty() => return Vec::new(),
            Err(failure) => {
                return vec![format!(
                    "cannot check for missing storage classes or a second default class: {failure}"
                )];
            }
        };
        let before = defaults(&classes);
        classes.extend(restored);
        let after = defaults(&classes);
        let mut warnings = Vec::new();
        if after.len() > 1 && !after.is_subset(&before) {
            warnings.push(format!(
                "the cluster will have several default storage classes ({}), and new PVCs get the \
                 one that was created last; set storageclass.kubernetes.io/is-default-class to \
                 \"false\" on the others",
                Vec::from_iter(after).join(", ")
            ));
        }
        let known = Vec::from_iter(classes.keys().map(String::as_str)).join(", ");
        warnings.extend(mapped.iter().filter(|it| !classes.contains_key(it.as_str())).map(|class| {
            format!(
                "the storage class {class} does not exist (the cluster has {}), so no volumes can be \
                 provisioned for it; create it, or correct --map-storage-class",
                if known.is_empty() { "none" } else { known.as_str() }
            )
        }));
        warnings.extend(unbindable_claims(objects, options));
        warnings
    }
}

/// Returns warnings about new PVCs whose existing volume keeps another class.
fn unbindable_claims(objects: &[PlannedObject], options: &KubeOptions) -> Vec<String> {
    let kept =
        objects.iter().filter(|it| it.name.kind.is("", "PersistentVolume") && !is_written(it));
    let kept: HashMap<&String, Value> =
        kept.filter_map(|it| Some((&it.name.name, it.target.live.as_ref()?.value()))).collect();
    let warning = |claim: &PlannedObject| {
        let class = options.transforms.new_classes(&claim.adapted.transforms).pop()?;
        let volume = claim.volume()?;
        (kept.get(&volume)?["spec"]["storageClassName"] != *class).then(|| {
            format!(
                "{}: it cannot bind until you set the storage class of its existing volume {volume} to {class}",
                claim.path
            )
        })
    };
    objects.iter().filter(|it| it.action == RestoreAction::Create).filter_map(warning).collect()
}

/// Returns the drivers and provisioners that a volume names. A static NFS or local volume has none.
fn drivers(volume: &Value) -> Vec<&str> {
    let in_tree = MIGRATED_DRIVERS.iter().find(|it| volume["spec"][it.0].is_object());
    let provisioner = &volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"];
    let names =
        [volume["spec"]["csi"]["driver"].as_str(), in_tree.map(|it| it.2), provisioner.as_str()];
    names.into_iter().flatten().map(csi_name).collect()
}

fn csi_name(provisioner: &str) -> &str {
    MIGRATED_DRIVERS.iter().find(|it| it.1 == provisioner).map_or(provisioner, |it| it.2)
}

fn defaults(classes: &Classes) -> BTreeSet<String> {
    classes.iter().filter(|(_, class)| is_default(class)).map(|(name, _)| name.clone()).collect()
}

fn is_default(class: &Value) -> bool {
    DEFAULT_ANNOTATIONS.iter().any(|it| class.pointer(it).is_some_and(|value| *value == "true"))
}

fn is_class(object: &PlannedObject) -> bool {
    object.name.kind.is("storage.k8s.io", "StorageClass")
}

fn is_written(object: &PlannedObject) -> bool {
    object.action == RestoreAction::Create || object.action.writes() && !object.is_dependency
}

fn content(object: &PlannedObject) -> Value {
    backup::json::parse(&object.bytes).unwrap_or_default()
}

/// Replaces an object's content, and keeps the earlier content for the diff.
fn set_content(object: &mut PlannedObject, value: &Value) {
    let earlier = std::mem::replace(&mut object.bytes, Arc::new(normalize::encode(value)));
    object.adapted.untransformed.get_or_insert(earlier);
}
