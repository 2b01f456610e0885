//! Tests the patches that erase or keep a volume for a user, and the date that a loss reports.

use super::*;
use crate::objects::normalize::RECLAIM_ANNOTATION;
use crate::volume_guard::marks::FULL_DELAY;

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

#[test]
fn volumes_outside_the_bin_are_neither_erased_nor_dated() {
    for (volume, expected) in [
        (held(), Bound),
        (in_bin(), Bound),
        (patched(held(), json!({"spec": {POLICY: "Retain"}})), Retained),
        (annotated(in_bin(), ERASE_AFTER, None), Retained),
        (annotated(in_bin(), ERASE_AFTER, Some("2/2027-01-01T00:00:00Z")), Retained),
        (annotated(in_bin(), RECLAIM_ANNOTATION, None), Retained),
        (annotated(in_bin(), RECLAIM_ANNOTATION, Some("Delete/2")), Retained),
        (patched(in_bin(), json!({"spec": {"claimRef": {"uid": null}}})), Retained),
        (patched(held(), json!({"spec": {"claimRef": null}})), Retained),
    ] {
        let (facts, has_claim) = (VolumeFacts::read(&volume), expected == Bound);
        assert_eq!(facts.state(has_claim), expected, "{volume}");
        assert!(facts.erase(has_claim).is_err(), "{volume}");
        assert!(facts.keep(has_claim, day(1), Some(days(1))).is_err(), "{volume}");
    }
}

#[test]
fn erasing_removes_the_date_together_with_retain() {
    for (volume, before) in [(held(), Held), (terminating(held()), Held), (in_bin(), Bin)] {
        let facts = VolumeFacts::read(&volume);
        assert_eq!(facts.state(false), before);
        let erased = VolumeFacts::read(&patched(volume, facts.erase(false).unwrap().unwrap()));
        assert_eq!((erased.state(false), erased.date), (Erasing, None));
        assert_eq!(erased.erase(false), Ok(None));
        assert!(erased.keep(false, day(1), None).is_err() && !erased.has_bypassed_guard());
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
        let patch = VolumeFacts::read(&volume).keep(false, day(10), wanted.map(days)).unwrap();
        let kept = VolumeFacts::read(&patched(volume, patch));
        assert_eq!(((kept.state(false), kept.date), &*kept.label), (expected, DELAYED));
    }
    assert!(VolumeFacts::read(&terminating(held())).keep(false, day(10), None).is_err());
}

#[test]
fn the_date_of_a_loss_is_never_too_late() {
    let kept_until = |volume: Value, now: i64| VolumeFacts::read(&volume).kept_until(day(now));
    let before = |number: i64| Some(day(number) - SignedDuration::from_mins(2));
    assert_eq!(kept_until(in_bin(), 15), Some(day(20)));
    assert_eq!((kept_until(held(), 10), kept_until(held(), 1)), (before(17), before(2)));
    assert_eq!(kept_until(annotated(held(), FULL_DELAY, Some("true")), 1), before(8));
    for volume in [held(), in_bin()] {
        let due = patched(volume, json!({"metadata": {"labels": {ERASURE: IMMEDIATE}}}));
        assert_eq!(kept_until(due, 1), None);
    }
}

#[test]
fn volume_whose_claim_has_another_stays_held_until_its_date() {
    let read = |volume: &Value, name: &str| {
        VolumeFacts::with_claim(volume, Some(&json!({"spec": {"volumeName": name}})))
    };
    assert!(read(&held(), "disk").1 && read(&held(), "").1);
    let (facts, has_claim) = read(&held(), "other");
    assert!(facts.keep(has_claim, day(10), None).is_err());
    let dated = patched(held(), facts.keep(has_claim, day(10), Some(days(1))).unwrap());
    let (facts, has_claim) = read(&dated, "other");
    assert_eq!((facts.state(has_claim), facts.date), (Held, Some(day(17))));
    assert_eq!(facts.expiry(has_claim, true, [day(16); 2]), None);
    let due = patched(dated, facts.expiry(has_claim, true, [day(17); 2]).unwrap());
    assert_eq!(read(&due, "other").0.state(false), Erasing);
}
