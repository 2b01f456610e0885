//! Tests the agent's step against a model of the PV controller, a provisioner and the policy.

use jiff::SignedDuration;

use super::*;

const HOUR: SignedDuration = SignedDuration::from_hours(1);
const MONTH: SignedDuration = SignedDuration::from_hours(30 * 24);

fn settings(is_enabled: bool) -> VolumeGuardSettings {
    let temporary_namespaces = Patterns::new(&["preview-*"]).unwrap();
    VolumeGuardSettings { is_enabled, excluded_classes: vec!["local".into()], temporary_namespaces }
}

fn start() -> Timestamp {
    "2027-01-01T00:00:00Z".parse().unwrap()
}

fn at(time: Timestamp) -> StepConditions {
    StepConditions { agent_time: time, server_time: time, has_uptime: true, is_active: true }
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

    fn run_agent(&mut self, now: &StepConditions, is_enabled: bool) {
        let state = VolumeState::read(&self.volume, &settings(is_enabled));
        let Some(step) = state.step(self.has_claim.then_some(&Value::Null), now) else { return };
        let (before, is_immediate) = (self.volume.clone(), self.label() == Some(IMMEDIATE));
        self.patch(step.patch(&before));
        assert_eq!(self.volume["spec"]["claimRef"], before["spec"]["claimRef"], "V2");
        assert!(!self.is_terminating() || self.volume["spec"] == before["spec"], "a disk leaks");
        let sets_delete =
            before["spec"][POLICY] != "Delete" && self.volume["spec"][POLICY] == "Delete";
        if sets_delete {
            assert!(self.is("Released", "Delete") && self.erasable_from.is_some(), "V2");
        }
        if sets_delete || !is_immediate && self.label() == Some(IMMEDIATE) {
            let date = marks::erasure_date(&before).expect("V3");
            let is_due = now.has_uptime && date <= now.agent_time && date <= now.server_time;
            assert!(step.erases() && now.is_active && (is_due || is_immediate), "V3");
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
        model.run_agent(&at(start()), true);
        for _ in 0..random.u32(1..60) {
            match random.u8(0..4) {
                0 => model.run_user(random.u8(0..13)),
                1 => model.now += HOUR * random.i32(0..100),
                2 => model.run_controllers(),
                _ => {
                    // The agent's clock may jump either way, and the server's may be behind.
                    let mut now = at(model.now);
                    match random.u8(0..8) {
                        0 => now.agent_time += MONTH,
                        1 => now.agent_time -= MONTH,
                        2 => now.server_time -= MONTH,
                        3 => now.has_uptime = false,
                        4 => now.is_active = false,
                        _ => {}
                    }
                    model.run_agent(&now, random.bool());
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
                model.run_agent(&at(model.now), false);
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
    let step = |change: Value, claim: Value, is_enabled: bool| {
        let state = VolumeState::read(&bound_volume(&change), &settings(is_enabled));
        state.step(Some(&claim), &at(start()))
    };
    let of_pod = json!({"metadata": {"ownerReferences": [{"kind": "Pod", "controller": true}]}});
    assert_eq!(step(json!({}), of_pod, true), Some(VolumeStep::Label(IMMEDIATE)));
    assert_eq!(step(json!({}), json!({}), false), None);
    for (change, label) in [
        (json!({}), Some(DELAYED)),
        (json!({"spec": {"storageClassName": "local"}}), Some(IMMEDIATE)),
        (json!({"spec": {"claimRef": {"namespace": "preview-7"}}}), Some(IMMEDIATE)),
        (json!({"spec": {POLICY: "Retain"}}), None),
        (json!({"status": {"phase": "Released"}}), None),
        (json!({"metadata": {"labels": {ERASURE: IMMEDIATE}}}), None),
    ] {
        assert_eq!(step(change, json!({}), true), label.map(VolumeStep::Label));
    }
}

#[test]
fn delay_is_the_age_up_to_seven_days() {
    let mut volume = bound_volume(&json!({"metadata": {"labels": {ERASURE: DELAYED}}}));
    let step = |volume: &Value, age: SignedDuration| {
        VolumeState::read(volume, &settings(true)).step(None, &at(start() + age))
    };
    let retain = |end: SignedDuration| Some(VolumeStep::Retain(Some(start() + end)));
    assert_eq!(step(&volume, HOUR), retain(HOUR * 2));
    assert_eq!(step(&volume, MONTH), retain(MONTH + DELAY));
    volume["metadata"]["annotations"][FULL_DELAY] = "true".into();
    assert_eq!(step(&volume, HOUR), retain(HOUR + DELAY));
}

#[test]
fn immediate_needs_no_uptime_and_unknown_labels_keep_data() {
    let step = |label: &str, now: StepConditions| {
        let volume = bound_volume(
            &json!({"spec": {POLICY: "Retain"}, "status": {"phase": "Released"},
            "metadata": {"labels": {ERASURE: label},
                "annotations": {ERASE_AFTER: "0/2027-01-08T00:00:00Z", RECLAIM_ANNOTATION: "Delete/0"}}}),
        );
        VolumeState::read(&volume, &settings(true)).step(None, &now)
    };
    let just_started = StepConditions { has_uptime: false, ..at(start()) };
    assert_eq!(step(IMMEDIATE, just_started), Some(VolumeStep::Erase));
    assert_eq!(step(DELAYED, at(start() + MONTH)), Some(VolumeStep::Erase));
    assert_eq!(step("Immediate", at(start() + MONTH)), None);
}
