//! Tests the agent's step against a model of the PV controller, a provisioner and the policy.

use super::*;
use crate::objects::normalize::RECLAIM_ANNOTATION;
use crate::volume_guard::marks::{DELAY, FULL_DELAY};

const HOUR: SignedDuration = SignedDuration::from_hours(1);
const MONTH: SignedDuration = SignedDuration::from_hours(30 * 24);

fn settings(is_enabled: bool) -> VolumeGuardSettings {
    let temporary_namespaces = Patterns::new(&["preview-*"]).unwrap();
    VolumeGuardSettings { is_enabled, excluded_classes: vec!["local".into()], temporary_namespaces }
}

fn start() -> Timestamp {
    "2027-01-01T00:00:00Z".parse().unwrap()
}

/// Returns the agent's next patch for a volume.
fn step(
    volume: &Value,
    claim: Option<&Value>,
    is_enabled: bool,
    (has_uptime, times): (bool, ClockTimes),
) -> Option<Value> {
    let facts = VolumeFacts::read(volume);
    let protection = facts.protection(claim, &settings(is_enabled), times);
    let expiry = facts.expiry(claim.is_some(), has_uptime, times);
    assert!(protection.is_none() || expiry.is_none(), "the agent's loops disagree: {volume}");
    protection.or(expiry)
}

fn at(time: Timestamp) -> (bool, ClockTimes) {
    (true, [time; 2])
}

fn bound_volume(change: &Value) -> Value {
    let mut volume = json!({"metadata": {"name": "disk", "creationTimestamp": start().to_string()},
        "spec": {POLICY: "Delete", "claimRef": {"namespace": "shop", "name": "data", "uid": "0"}},
        "status": {"phase": "Bound"}});
    json_patch::merge(&mut volume, change);
    volume
}

/// One volume under a policy that is in force.
struct ClusterModel {
    volume: Value,
    now: Timestamp,
    has_claim: bool,
    claims_created: u32,
    /// When the data of the deleted PVC may be erased. It is `None` if it never may.
    erasable_from: Option<Timestamp>,
    has_full_delay: bool,
    is_erased: bool,
    /// Whether the PV has vanished.
    is_gone: bool,
}

impl ClusterModel {
    fn label(&self) -> Option<&str> {
        marks::erasure(&self.volume)
    }

    fn is(&self, phase: &str, policy: &str) -> bool {
        self.volume["status"]["phase"] == phase && self.volume["spec"][POLICY] == policy
    }

    fn is_terminating(&self) -> bool {
        !self.volume["metadata"]["deletionTimestamp"].is_null()
    }

    fn has_date(&self) -> bool {
        !self.volume["metadata"]["annotations"][ERASE_AFTER].is_null()
    }

    fn patch(&mut self, patch: Value) {
        json_patch::merge(&mut self.volume, &patch);
    }

    fn annotate(&mut self, key: &str, value: Value) {
        self.patch(json!({"metadata": {"annotations": {key: value}}}));
    }

    fn run_controllers(&mut self) {
        let is_held = self.label() == Some(DELAYED) && self.is("Bound", "Delete");
        if !self.has_claim && !is_held {
            self.patch(json!({"status": {"phase": "Released"}}));
        }
        self.is_erased = self.is("Released", "Delete");
        self.is_gone = self.is_erased || self.is("Released", "Retain") && self.is_terminating();
    }

    fn run_agent(&mut self, now: (bool, ClockTimes), is_enabled: bool) {
        let claim = self.has_claim.then_some(&Value::Null);
        let Some(patch) = step(&self.volume, claim, is_enabled, now) else { return };
        let (before, is_immediate) = (self.volume.clone(), self.label() == Some(IMMEDIATE));
        self.patch(patch);
        assert_eq!(self.volume["spec"]["claimRef"], before["spec"]["claimRef"], "V2");
        assert!(!self.is_terminating() || self.volume["spec"] == before["spec"], "a disk leaks");
        let sets_delete =
            before["spec"][POLICY] != "Delete" && self.volume["spec"][POLICY] == "Delete";
        if sets_delete {
            assert!(self.is("Released", "Delete") && self.erasable_from.is_some(), "V2");
        }
        if sets_delete || !is_immediate && self.label() == Some(IMMEDIATE) {
            let date = marks::erasure_date(&before).expect("V3");
            let is_due = now.0 && now.1.iter().all(|time| date <= *time);
            assert!(is_due || is_immediate, "V3");
            let expiry = VolumeFacts::read(&before).expiry(self.has_claim, now.0, now.1);
            assert!(expiry.is_some(), "V3: only expiries wait for a confirmed epoch");
            assert!(is_immediate || self.erasable_from.is_some_and(|it| it <= self.now), "V1");
            self.erasable_from = Some(self.now);
        }
    }

    /// Takes a user's action, if it applies.
    fn run_user(&mut self, action: u8) {
        let is_in_bin = self.is("Released", "Retain") && self.has_date();
        match action {
            0..4 if self.has_claim => {
                let age = self.now.duration_since(start());
                let delay = if self.has_full_delay { DELAY } else { age.min(DELAY) };
                self.erasable_from = self.is("Bound", "Delete").then_some(self.now + delay);
                self.has_claim = false;
            }
            // The policy refuses to delete a PV in the bin.
            4 if self.is("Bound", "Delete") => {
                self.patch(json!({"metadata": {"deletionTimestamp": self.now.to_string()}}));
            }
            5 if self.is("Bound", "Delete") => {
                self.patch(json!({"spec": {POLICY: "Retain"}}));
                self.erasable_from = None;
            }
            6 if is_in_bin => {
                self.annotate(ERASE_AFTER, Value::Null);
                self.erasable_from = None;
            }
            7 if !self.has_claim && self.has_date() => {
                let uid = self.claims_created;
                self.annotate(ERASE_AFTER, format!("{uid}/next year").into());
                // A PV that is not yet retained still has the user's own `Delete`.
                self.erasable_from = self.is("Bound", "Delete").then_some(Timestamp::MAX);
            }
            // A user or an old restore rebinds the volume, and leaves all marks.
            8 if !self.has_claim && !self.is_terminating() => {
                self.claims_created += 1;
                let uid = self.claims_created.to_string();
                self.patch(
                    json!({"spec": {"claimRef": {"uid": uid}}, "status": {"phase": "Bound"}}),
                );
                self.has_claim = true;
            }
            9 if self.has_claim && !self.has_date() => {
                self.patch(json!({"spec": {POLICY: "Delete"}}))
            }
            // `--reattach-volumes` retains the volume that it replaces.
            10 if self.has_claim && !self.is_terminating() => {
                self.annotate(RECLAIM_ANNOTATION, format!("Delete/{}", self.claims_created).into());
                self.patch(json!({"spec": {POLICY: "Retain"}}));
                (self.has_claim, self.erasable_from) = (false, None);
            }
            11 if self.has_claim => {
                self.annotate(FULL_DELAY, "true".into());
                self.has_full_delay = true;
            }
            12 => self.patch(json!({"metadata": {"labels": {ERASURE: IMMEDIATE}}})),
            _ => {}
        }
    }
}

#[test]
fn invariant_v1_v2_v3_hold_in_random_histories() {
    let (mut expired, mut kept) = (0, 0);
    for seed in 0..1000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut model = ClusterModel {
            volume: bound_volume(&json!({})),
            now: start(),
            has_claim: true,
            claims_created: 0,
            erasable_from: None,
            has_full_delay: false,
            is_erased: false,
            is_gone: false,
        };
        model.run_agent(at(start()), true);
        for _ in 0..random.u32(1..60) {
            match random.u8(0..4) {
                0 => model.run_user(random.u8(0..13)),
                1 => model.now += HOUR * random.i32(0..100),
                2 => model.run_controllers(),
                _ => {
                    // The agent's clock may jump either way, and the server's may be behind.
                    let (mut has_uptime, [mut agent, mut server]) = at(model.now);
                    match random.u8(0..8) {
                        0 => agent += MONTH,
                        1 => agent -= MONTH,
                        2 => server -= MONTH,
                        3 => has_uptime = false,
                        4 => continue,
                        _ => {}
                    }
                    model.run_agent((has_uptime, [agent, server]), random.bool());
                }
            }
            if model.is_gone {
                break;
            }
        }
        let is_allowed = model.erasable_from.is_some_and(|it| it <= model.now);
        let is_waived = model.erasable_from.is_some() && model.label() == Some(IMMEDIATE);
        assert!(!model.is_erased || is_allowed || is_waived, "seed {seed}: V1");

        // Even with the guard off, no volume is held forever, and none that must stay is erased.
        for _ in 0..4 {
            if !model.is_gone {
                model.now += MONTH * 2;
                model.run_agent(at(model.now), false);
                model.run_controllers();
            }
        }
        match model.erasable_from.filter(|_| !model.has_claim) {
            Some(date) if date == Timestamp::MAX => {}
            Some(_) => {
                assert!(model.is_erased, "seed {seed}: {}", model.volume);
                expired += 1;
            }
            None => {
                assert!(!model.is_erased, "seed {seed}: {}", model.volume);
                kept += 1;
            }
        }
    }
    assert!(expired > 100 && kept > 100, "{expired} expired, and {kept} were kept");
}

#[test]
fn volumes_are_labeled_once_by_their_use() {
    let label = |change: Value, claim: Value, is_enabled: bool| {
        let patch = step(&bound_volume(&change), Some(&claim), is_enabled, at(start()))?;
        marks::erasure(&patch).map(str::to_owned)
    };
    let of_pod = json!({"metadata": {"ownerReferences": [{"kind": "Pod", "controller": true}]}});
    assert_eq!(label(json!({}), of_pod, true).as_deref(), Some(IMMEDIATE));
    assert_eq!(label(json!({}), json!({}), false), None);
    for (change, expected) in [
        (json!({}), Some(DELAYED)),
        (json!({"spec": {"storageClassName": "local"}}), Some(IMMEDIATE)),
        (json!({"spec": {"claimRef": {"namespace": "preview-7"}}}), Some(IMMEDIATE)),
        (json!({"spec": {POLICY: "Retain"}}), None),
        (json!({"status": {"phase": "Released"}}), None),
        (json!({"metadata": {"labels": {ERASURE: IMMEDIATE}}}), None),
        (json!({"metadata": {"labels": {ERASURE: "Delayed"}}}), Some(DELAYED)),
    ] {
        assert_eq!(label(change, json!({}), true).as_deref(), expected);
    }
}

#[test]
fn delay_is_the_age_up_to_seven_days() {
    let mut volume = bound_volume(&json!({"metadata": {"labels": {ERASURE: DELAYED}}}));
    let end = |volume: &Value, age: SignedDuration| {
        let binned = bound_volume(&step(volume, None, true, at(start() + age)).unwrap());
        assert_eq!(VolumeFacts::read(&binned).state(false), Bin);
        marks::erasure_date(&binned).unwrap().duration_since(start())
    };
    assert_eq!(end(&volume, HOUR), HOUR * 2);
    assert_eq!(end(&volume, MONTH), MONTH + DELAY);
    volume["metadata"]["annotations"][FULL_DELAY] = "true".into();
    assert_eq!(end(&volume, HOUR), HOUR + DELAY);
}

#[test]
fn held_volume_with_another_policy_is_retained_for_good() {
    let change = json!({"metadata": {"labels": {ERASURE: DELAYED}}, "spec": {POLICY: "Recycle"}});
    let patch = step(&bound_volume(&change), None, true, at(start())).unwrap();
    assert_eq!(patch, marks::retention("Recycle", "0"));
}

#[test]
fn immediate_waives_the_uptime_but_needs_a_date() {
    let erases = |label: &str, date: Option<&str>, now: (bool, ClockTimes)| {
        let annotations = json!({ERASE_AFTER: date, RECLAIM_ANNOTATION: "Delete/0"});
        let change = json!({"spec": {POLICY: "Retain"}, "status": {"phase": "Released"},
            "metadata": {"labels": {ERASURE: label}, "annotations": annotations}});
        step(&bound_volume(&change), None, true, now).is_some()
    };
    let (date, later) = (Some("0/2027-01-08T00:00:00Z"), at(start() + MONTH));
    assert!(erases(IMMEDIATE, date, (false, [start(); 2])) && erases(DELAYED, date, later));
    assert!(!erases("Immediate", date, later), "the label is unknown");
    assert!(!erases(IMMEDIATE, None, later), "a swap has replaced this volume");
}
