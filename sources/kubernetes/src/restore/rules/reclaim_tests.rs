use super::*;

fn apply(volume: &mut Value, patch: Option<VolumePatch>) -> bool {
    patch.inspect(|(patch, _)| json_patch::merge(volume, patch)).is_some()
}

fn claim(uid: &str) -> Value {
    json!({"metadata": {"uid": uid}, "spec": {"volumeName": "disk"}, "status": {"phase": "Bound"}})
}

fn volume(policy: &str) -> Value {
    json!({"metadata": {"name": "disk"}, "status": {"phase": "Bound"},
        "spec": {POLICY: policy, "claimRef": {"namespace": "shop", "name": "data", "uid": "1"}}})
}

#[test]
fn only_a_replaced_policy_returns_and_only_for_a_new_bound_claim() {
    let name = ObjectName::parse(b"core/PersistentVolumeClaim/shop/data").unwrap();
    for (policy, is_replaced) in [("Delete", true), ("Recycle", true), ("Retain", false)] {
        let mut disk = volume(policy);
        let patch = retention(&disk);
        assert_eq!(apply(&mut disk, patch), is_replaced);
        assert!(is_retained(&disk) && retention(&disk).is_none());
        assert!(earlier_policy(&disk, &claim("1")).is_none(), "the PVC may still be deleted");
        assert!(earlier_policy(&disk, &claim("2")).is_none(), "the volume is released");

        assert!(reservation(&disk, &name, Some("1")).is_none() && release(&disk, &name).is_none());
        let patch = reservation(&disk, &name, Some("2"));
        assert!(apply(&mut disk, patch) && release(&disk, &name).is_some());
        assert!(earlier_policy(&disk, &claim("2")).is_none(), "the volume is only reserved");

        disk["spec"]["claimRef"]["uid"] = "2".into();
        let mut deleted = claim("2");
        deleted["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
        assert!(earlier_policy(&disk, &deleted).is_none());
        let mut rescued_again = disk.clone();
        apply(&mut rescued_again, retention(&disk));
        assert!(earlier_policy(&rescued_again, &claim("2")).is_none());

        let patch = earlier_policy(&disk, &claim("2"));
        assert_eq!((apply(&mut disk, patch), text(&disk["spec"][POLICY])), (is_replaced, policy));
    }
}

#[test]
fn one_patch_takes_a_volume_out_of_the_bin_and_keeps_retain() {
    let name = ObjectName::parse(b"core/PersistentVolumeClaim/shop/data").unwrap();
    let mut disk = volume("Retain");
    disk["status"]["phase"] = "Released".into();
    disk["metadata"]["annotations"] =
        json!({RECLAIM_ANNOTATION: "Delete/1", ERASE_AFTER: "1/2027-01-08T00:00:00Z"});
    assert!(!is_being_erased(&disk));
    let (patch, note) = reservation(&disk, &name, None).unwrap();
    json_patch::merge(&mut disk, &patch);
    assert!(note.contains("bin") && is_retained(&disk) && claim_uid(&disk).is_empty());
    assert_eq!(disk["metadata"]["annotations"], json!({RECLAIM_ANNOTATION: "Delete/1"}));

    disk["spec"][POLICY] = "Delete".into();
    assert!(is_being_erased(&disk) && !is_being_erased(&volume("Delete")));
}

#[test]
fn a_user_puts_back_only_for_a_claim_that_stays() {
    let mut disk = volume("Delete");
    assert!(put_back(&volume("Retain"), &claim("1")).is_none(), "a user has retained it");
    let patch = retention(&disk);
    assert!(apply(&mut disk, patch) && replaced_policy(&disk).is_some());
    let mut deleted = claim("1");
    deleted["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
    for claim in [deleted, claim("2"), Value::Null] {
        assert!(put_back(&disk, &claim).is_none(), "{claim}");
    }
    let patch = put_back(&disk, &claim("1")).unwrap();
    json_patch::merge(&mut disk, &patch);
    assert!(disk["spec"][POLICY] == "Delete" && disk["metadata"]["annotations"] == json!({}));
}
