//! Decides the patches that retain a volume, reserve it for a PVC, and put its reclaim policy back.
//! Performs no I/O.

use serde_json::{Value, json};

use super::assigned_fields;
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize::RECLAIM_ANNOTATION;
use crate::volume_guard::marks::{self, ERASE_AFTER, erasure_date};
pub(crate) use crate::volume_guard::marks::{POLICY, claim_uid};

/// A UID that no PVC has.
const NO_UID: &str = "00000000-0000-0000-0000-000000000000";

/// A JSON merge patch for a volume, and its description.
pub(crate) type VolumePatch = (Value, String);

pub(crate) fn is_retained(volume: &Value) -> bool {
    volume["spec"][POLICY] == "Retain"
}

/// Returns whether a provisioner may be erasing the disk. No patch stops it once it has begun.
pub(crate) fn is_being_erased(volume: &Value) -> bool {
    volume["status"]["phase"] == "Released" && !is_retained(volume)
}

/// Returns the policy that a restore replaced with `Retain`, and the UID of the PVC at that time.
fn replaced_policy(volume: &Value) -> Option<(&str, &str)> {
    let record = volume["metadata"]["annotations"][RECLAIM_ANNOTATION].as_str()?;
    record.split_once('/').filter(|_| is_retained(volume))
}

/// Returns the patch that keeps the data when the volume's current PVC is deleted.
pub(crate) fn retention(volume: &Value) -> Option<VolumePatch> {
    let uid = claim_uid(volume);
    let (policy, note) = match replaced_policy(volume) {
        Some((policy, earlier)) if earlier != uid && !uid.is_empty() => {
            (policy, "it keeps the reclaim policy Retain".to_owned())
        }
        _ if is_retained(volume) => return None,
        _ => {
            let policy = text(&volume["spec"][POLICY]);
            (policy, format!("its reclaim policy is set from {policy} to Retain, to keep its data"))
        }
    };
    Some((marks::retention(policy, uid), note))
}

/// Returns the other PVC that a volume belongs to, even if that has been deleted.
pub(crate) fn other_claim(volume: &Value, claim: &ObjectName) -> Option<String> {
    let own = json!({"spec": {"claimRef": {"namespace": claim.namespace, "name": claim.name}}});
    assigned_fields::displaced_claim(&KindName::new("", "PersistentVolume"), volume, &own)
}

/// Returns the patch after which only a PVC with this name can bind the volume. It is not needed if
/// the volume is bound to the PVC with this `uid`. The same patch takes the volume out of the bin.
pub(crate) fn reservation(
    volume: &Value,
    claim: &ObjectName,
    uid: Option<&str>,
) -> Option<VolumePatch> {
    let note = match claim_uid(volume) {
        _ if volume["spec"]["claimRef"].is_null() => format!("it is reserved for {claim}"),
        bound if bound.is_empty() || Some(bound) == uid => return None,
        _ if erasure_date(volume).is_some() => {
            format!("it is taken out of the bin, and reserved for {claim}")
        }
        _ => format!(
            "its claimRef to the UID of a deleted PVC is cleared, which reserves it for {claim}"
        ),
    };
    let reference = json!({"apiVersion": "v1", "kind": claim.kind.kind, "namespace": claim.namespace,
        "name": claim.name, "uid": null, "resourceVersion": null});
    let metadata = json!({"annotations": {ERASE_AFTER: null}});
    Some((json!({"metadata": metadata, "spec": {"claimRef": reference}}), note))
}

/// Returns the patch that keeps the next PVC with this name from binding a volume that is reserved
/// for it. The volume must be retained first.
pub(crate) fn release(volume: &Value, claim: &ObjectName) -> Option<VolumePatch> {
    let is_reserved = !volume["spec"]["claimRef"].is_null()
        && claim_uid(volume).is_empty()
        && other_claim(volume, claim).is_none();
    let note = format!("it is no longer reserved for {claim}");
    is_reserved.then(|| (json!({"spec": {"claimRef": {"uid": NO_UID}}}), note))
}

/// Returns the policy to put back once the volume is bound to the PVC with this `uid`, or to a new
/// one. The PVC from whose deletion the volume was rescued never counts.
pub(crate) fn pending_policy<'a>(volume: &'a Value, uid: Option<&str>) -> Option<&'a str> {
    replaced_policy(volume).filter(|(_, earlier)| Some(*earlier) != uid).map(|(policy, _)| policy)
}

pub(crate) fn is_bound(volume: &Value, claim: &Value) -> bool {
    [volume, claim].iter().all(|it| it["status"]["phase"] == "Bound")
        && claim["metadata"]["uid"] == claim_uid(volume)
        && claim["spec"]["volumeName"] == volume["metadata"]["name"]
}

/// Returns the patch that puts back a policy that a restore replaced. `Delete` erases a released
/// volume, so the volume must be bound to a PVC that stays.
pub(crate) fn earlier_policy(volume: &Value, claim: &Value) -> Option<VolumePatch> {
    let stays = [volume, claim].iter().all(|it| it["metadata"]["deletionTimestamp"].is_null());
    let policy = pending_policy(volume, claim["metadata"]["uid"].as_str())?;
    let patch =
        json!({"metadata": {"annotations": {RECLAIM_ANNOTATION: null}}, "spec": {POLICY: policy}});
    (stays && is_bound(volume, claim))
        .then(|| (patch, format!("it is bound, and has its reclaim policy {policy} again")))
}

/// Like [`earlier_policy`], but also for the PVC that the volume had when it was retained. Only a
/// user can tell that nothing is going to delete that PVC.
pub(crate) fn put_back(volume: &Value, claim: &Value) -> Option<Value> {
    let mut volume = volume.clone();
    let record = format!("{}/{NO_UID}", replaced_policy(&volume)?.0);
    volume["metadata"]["annotations"][RECLAIM_ANNOTATION] = record.into();
    earlier_policy(&volume, claim).map(|(patch, _)| patch)
}

#[cfg(test)]
#[path = "reclaim_tests.rs"]
mod tests;
