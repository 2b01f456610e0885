use super::VolumeState::{Bin, Bound, Erasing, Held, Retained};
use super::*;

const NONE: &Claims = &Claims::new();

fn day(number: i64) -> Timestamp {
    "2027-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + days(number)
}

fn days(number: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * number)
}

fn patched(mut volume: Value, patch: Value) -> Value {
    json_patch::merge(&mut volume, &patch);
    volume
}

fn annotated(volume: Value, key: &str, value: Option<&str>) -> Value {
    patched(volume, json!({"metadata": {"annotations": {key: value}}}))
}

fn held() -> Value {
    json!({"metadata": {"name": "disk", "creationTimestamp": day(0).to_string(), "labels": {ERASURE: DELAYED}},
        "spec": {POLICY: "Delete", "claimRef": {"uid": "1"}}, "status": {"phase": "Bound"}})
}

/// Returns a volume that is erased on day 20.
fn in_bin() -> Value {
    let annotations =
        json!({RECLAIM_ANNOTATION: "Delete/1", ERASE_AFTER: format!("1/{}", day(20))});
    let patch = json!({"metadata": {"annotations": annotations}, "spec": {POLICY: "Retain"},
        "status": {"phase": "Released"}});
    patched(held(), patch)
}

fn terminating(object: Value) -> Value {
    patched(object, json!({"metadata": {"deletionTimestamp": day(1).to_string()}}))
}

fn claims(uid: &str, claim: Value) -> Claims {
    Claims::from([(uid.to_owned(), claim)])
}

#[test]
fn volumes_outside_the_bin_are_neither_erased_nor_dated() {
    let (live, none) = (claims("1", json!({})), Claims::new());
    let deleted = claims("1", terminating(json!({})));
    for (volume, claims, expected) in [
        (held(), &live, Bound),
        (held(), &deleted, Bound),
        (patched(held(), json!({"spec": {POLICY: "Retain"}})), &none, Retained),
        (annotated(in_bin(), ERASE_AFTER, None), &none, Retained),
        (annotated(in_bin(), ERASE_AFTER, Some("2/2027-01-01T00:00:00Z")), &none, Retained),
        (annotated(in_bin(), RECLAIM_ANNOTATION, None), &none, Retained),
        (annotated(in_bin(), RECLAIM_ANNOTATION, Some("Delete/2")), &none, Retained),
        (patched(in_bin(), json!({"spec": {"claimRef": {"uid": null}}})), &none, Retained),
        (patched(held(), json!({"spec": {"claimRef": null}})), &none, Retained),
    ] {
        assert_eq!(state(&volume, claims), expected, "{volume}");
        assert!(erase(&volume, claims).is_err(), "{volume}");
        assert!(keep(&volume, claims, day(1), Some(days(1))).is_err(), "{volume}");
    }
    let waiting = claims("2", json!({"spec": {"volumeName": "disk"}}));
    assert!(erase(&in_bin(), &waiting).is_err(), "a new PVC is waiting for it");
}

#[test]
fn erasing_removes_the_date_together_with_retain() {
    for (volume, before) in [(held(), Held), (terminating(held()), Held), (in_bin(), Bin)] {
        assert_eq!(state(&volume, NONE), before);
        let erased = patched(volume.clone(), erase(&volume, NONE).unwrap());
        assert_eq!((state(&erased, NONE), marks::erasure_date(&erased)), (Erasing, None));
        assert!(keep(&erased, NONE, day(1), None).is_err());
    }
}

#[test]
fn keeping_never_makes_the_date_earlier() {
    let immediate = patched(in_bin(), json!({"metadata": {"labels": {ERASURE: IMMEDIATE}}}));
    for (volume, wanted, expected) in [
        (in_bin(), Some(30), (Bin, Some(day(40)))),
        (in_bin(), Some(1), (Bin, Some(day(20)))),
        (immediate, Some(30), (Bin, Some(day(40)))),
        (held(), Some(1), (Bin, Some(day(17)))),
        (terminating(held()), Some(30), (Held, Some(day(40)))),
        (in_bin(), None, (Retained, None)),
        (held(), None, (Retained, None)),
    ] {
        let patch = keep(&volume, NONE, day(10), wanted.map(days)).unwrap();
        let kept = patched(volume, patch);
        assert_eq!((state(&kept, NONE), marks::erasure_date(&kept)), expected, "{kept}");
        assert_eq!(marks::erasure(&kept), Some(DELAYED));
    }
    assert!(keep(&terminating(held()), NONE, day(10), None).is_err());
}

#[test]
fn the_date_of_a_loss_is_never_too_late() {
    let minutes = SignedDuration::from_mins;
    assert_eq!(kept_until(&[in_bin()], NONE, day(15)), Some((1, day(20))));
    assert_eq!(kept_until(&[in_bin(), held()], NONE, day(10)), Some((2, day(17) - minutes(1))));
    let deleted = claims("1", terminating(json!({})));
    assert_eq!(kept_until(&[held()], &deleted, day(1)), Some((1, day(2) - minutes(2))));
    let restored = annotated(held(), FULL_DELAY, Some("true"));
    assert_eq!(kept_until(&[restored], NONE, day(1)), Some((1, day(8) - minutes(1))));

    // The deletion of a namespace may reach this PVC next.
    let other = patched(held(), json!({"spec": {"claimRef": {"uid": "2"}}}));
    let (both, live) = ([in_bin(), other], claims("2", json!({})));
    assert_eq!(kept_until(&both, &live, day(10)), Some((1, day(17) - minutes(1))));
    assert_eq!(kept_until(&both[1..], &live, day(10)), None);
    for volume in [held(), in_bin()] {
        let due = patched(volume, json!({"metadata": {"labels": {ERASURE: IMMEDIATE}}}));
        assert_eq!(kept_until(&[due], NONE, day(1)), None);
    }
}
