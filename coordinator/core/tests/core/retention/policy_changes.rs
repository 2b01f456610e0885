//! Tests for changes to retention policies and cluster labels. A change that keeps more backups
//! takes effect immediately; one that keeps fewer becomes a pending change.

use coordinator_core::{
    Actor, ClockJump, Command, ConfirmTime, CreateEnrollToken, DecideChange, EnrollGrant,
    FreezeTime, Outcome, PendingChange, PerformChange, PolicySelector, PolicySelectorTerm,
    PolicyTimeZone, PrincipalId, RedeemEnrollToken, Refusal, RemoveBackups, RequestChange,
    RetentionPolicies, RetentionPolicyDefinition, RetentionRule, RevokeParty, SequenceRange,
    SetAuthority, SetLabels, State, UserRole, codec, limits,
};
use proto_types::{ClusterId, LogIndex, LogTime, NodeId, SigningPublicKey};

use crate::access::sso;
use crate::retention::pruning::{
    activate_policies, admin, approve_and_perform, everywhere, keep, numbers, prune, run_as, set,
    zone,
};
use crate::scenario::{CoreTestWorld, HOUR_MS, cluster, nodes, seq};
use RetentionRule::{Daily, Hourly, Last};
use UserRole::{Admin, Viewer};

const WAIT_MS: u64 = limits::CHANGE_DELAY_MS;
const APPLIED_IMMEDIATELY: Outcome = Outcome::RetentionSet { change_id: None, withdrawn: None };

fn expect_pending(outcome: &Outcome) -> LogIndex {
    match outcome {
        Outcome::RetentionSet { change_id: Some(change_id), .. } => *change_id,
        other => panic!("{other:?}"),
    }
}

/// Returns `policies` with an additional policy for clusters that have the given label.
fn with_label_policy(
    mut policies: RetentionPolicies,
    (key, value): (&str, &str),
    rules: &[(RetentionRule, u64)],
) -> RetentionPolicies {
    let term = PolicySelectorTerm { values: [value.to_owned()].into(), is_negated: false };
    let clusters = PolicySelector([(key.to_owned(), term)].into());
    policies.list.push(RetentionPolicyDefinition {
        name: key.to_owned(),
        clusters,
        keep: keep(rules),
        lines: [9; 7],
        protection: Default::default(),
    });
    policies
}

/// Returns a label change for cluster 1, which has `env=prod`. `KEY=VALUE` sets a label, and `KEY`
/// removes it.
fn label(text: &str) -> Command {
    let (set, remove) = match text.split_once('=') {
        Some((key, value)) => ([(key.to_owned(), value.to_owned())].into(), [].into()),
        None => ([].into(), [text.to_owned()].into()),
    };
    Command::SetLabels(Box::new(SetLabels {
        cluster: cluster(1),
        set,
        remove,
        checked: Default::default(),
    }))
}

/// Returns a world with three backups, one hour apart.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::with_first_backup();
    for _ in 0..2 {
        world.now_ms += HOUR_MS;
        world.commit_delta(1);
    }
    world
}

#[test]
fn retention_reduction_needs_two_admins_and_delay() {
    let mut world = world();
    let daily = || set(everywhere(&[(Daily, 1)]));
    let viewer = Actor::User { name: "vi".to_owned(), role: UserRole::Operator };
    for actor in [viewer, Actor::Agent(cluster(1)), Actor::Coordinator(NodeId::new(1))] {
        for command in [daily(), label("a=b")] {
            let outcome = run_as(&mut world, actor.clone(), command);
            assert_eq!(outcome, Outcome::Refused(Refusal::SecondAdminNeeded), "{actor:?}");
        }
    }
    // Without a policy all backups are kept, so the first policy keeps fewer.
    let change_id = expect_pending(&admin(&mut world, "ann", daily()));
    world.now_ms += 2 * WAIT_MS;
    assert_eq!(expect_pending(&admin(&mut world, "ann", daily())), change_id, "requested again");
    assert_eq!(
        world.refused(Command::PerformChange(PerformChange { change_id })),
        Refusal::ChangeNotDue { change_id }
    );
    let own =
        admin(&mut world, "ann", Command::DecideChange(DecideChange { change_id, approve: true }));
    assert_eq!(own, Outcome::Refused(Refusal::SecondAdminNeeded));
    assert_eq!(prune(&mut world), 0);
    approve_and_perform(&mut world, change_id);
    assert_eq!((prune(&mut world), world.state.findings().count()), (2, 0));
    assert_eq!(world.state.active_policies().unwrap().by, "ann");
}

#[test]
fn retention_increase_applies_immediately() {
    let mut before = world();
    activate_policies(&mut before, everywhere(&[(Daily, 7), (Last, 3)]));
    let same = || everywhere(&[(Daily, 7), (Last, 3)]);
    for (policies, counts) in [
        (same(), true),
        (everywhere(&[(Daily, 8), (Last, 3), (Hourly, 1)]), true),
        // An additional policy never weakens an existing one.
        (with_label_policy(same(), ("env", "prod"), &[(Daily, 1)]), true),
        (RetentionPolicies { list: vec![], ..same() }, true),
        (RetentionPolicies { zone: zone("Etc/UTC"), ..same() }, true),
        (everywhere(&[(Daily, 6), (Last, 3)]), false),
        (everywhere(&[(Daily, 700)]), false),
        (RetentionPolicies { zone: zone("Europe/Berlin"), ..same() }, false),
    ] {
        let outcome = admin(&mut before.clone(), "ann", set(policies.clone()));
        assert_eq!(outcome == APPLIED_IMMEDIATELY, counts, "{policies:?}: {outcome:?}");
    }
    let alone = admin(&mut before, "ann", set(everywhere(&[(Last, 1000)])));
    assert!(matches!(alone, Outcome::Refused(Refusal::InvalidField { .. })), "{alone:?}");
}

#[test]
fn retention_increase_within_pending_change_applies_immediately() {
    let mut world = world();
    activate_policies(&mut world, everywhere(&[(Daily, 1)]));
    let change_id = expect_pending(&admin(&mut world, "ann", set(everywhere(&[(Hourly, 2)]))));
    prune(&mut world);
    assert_eq!(numbers(&world), [2, 3]);
    admin(&mut world, "bo", Command::DecideChange(DecideChange { change_id, approve: false }));
    // Canceling the change also keeps fewer backups, so the delay applies.
    world.now_ms += WAIT_MS - 1;
    assert_eq!(prune(&mut world), 0);
    world.now_ms += 1;
    assert_eq!(prune(&mut world), 1);
}

#[test]
fn retention_approval_does_not_cover_later_change() {
    let mut world = world();
    activate_policies(&mut world, everywhere(&[(Daily, 7)]));
    let first = expect_pending(&admin(&mut world, "ann", set(everywhere(&[(Daily, 6)]))));
    admin(
        &mut world,
        "bo",
        Command::DecideChange(DecideChange { change_id: first, approve: true }),
    );
    let outcome = admin(&mut world, "ann", set(everywhere(&[(Daily, 1)])));
    let second = expect_pending(&outcome);
    assert_eq!(outcome, Outcome::RetentionSet { change_id: Some(second), withdrawn: Some(first) });
    world.now_ms += WAIT_MS;
    assert_eq!(world.state.changes_due(LogTime::from_millis(world.now_ms)), []);
    // The pending change is withdrawn, because it would undo the policy that keeps more.
    let outcome = admin(&mut world, "ann", set(everywhere(&[(Daily, 30)])));
    assert_eq!(outcome, Outcome::RetentionSet { change_id: None, withdrawn: Some(second) });
    assert_eq!((world.state.pending_changes().count(), world.state.findings().count()), (0, 0));
}

#[test]
fn retention_reducing_label_change_is_delayed() {
    let mut world = world();
    assert_eq!(
        admin(&mut world, "ann", label("team=a")),
        APPLIED_IMMEDIATELY,
        "there is no policy"
    );
    activate_policies(
        &mut world,
        with_label_policy(everywhere(&[(Daily, 1)]), ("env", "prod"), &[(Hourly, 9)]),
    );
    assert_eq!(admin(&mut world, "ann", label("team")), APPLIED_IMMEDIATELY);
    for change in ["env", "env=dev"] {
        let mut world = world.clone();
        let change_id = expect_pending(&admin(&mut world, "ann", label(change)));
        assert_eq!(expect_pending(&admin(&mut world, "bo", label(change))), change_id);
        assert_eq!(world.state.cluster(&cluster(1)).unwrap().labels["env"], "prod");
        assert_eq!(prune(&mut world), 0);
        approve_and_perform(&mut world, change_id);
        assert_eq!(prune(&mut world), 2);
        assert_eq!(admin(&mut world, "ann", label("env=prod")), APPLIED_IMMEDIATELY);
    }
    // Deleting a cluster also removes its pending changes.
    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    let asked = admin(&mut world, "ann", Command::RequestChange(RequestChange { what }));
    let Outcome::ChangeRequested { change_id } = asked else { panic!("{asked:?}") };
    expect_pending(&admin(&mut world, "ann", label("env")));
    approve_and_perform(&mut world, change_id);
    assert_eq!(world.state.pending_changes().count(), 0);
}

#[test]
fn retention_combined_changes_cannot_bypass_delay() {
    let mut before = world();
    activate_policies(&mut before, everywhere(&[(Daily, 30)]));
    admin(&mut before, "ann", label("tier=gold"));
    let split = || with_label_policy(everywhere(&[(Daily, 1)]), ("tier", "gold"), &[(Daily, 29)]);
    // The label has no effect yet, but it will under the pending policies, whose approval relies on
    // it.
    let mut world = before.clone();
    expect_pending(&admin(&mut world, "ann", set(split())));
    expect_pending(&admin(&mut world, "ann", label("tier")));
    // The same applies in the reverse order.
    let mut world = before;
    let gold =
        |daily| with_label_policy(everywhere(&[(Daily, daily)]), ("tier", "gold"), &[(Daily, 31)]);
    assert_eq!(admin(&mut world, "ann", set(gold(30))), APPLIED_IMMEDIATELY);
    assert_eq!(admin(&mut world.clone(), "ann", set(gold(1))), APPLIED_IMMEDIATELY);
    expect_pending(&admin(&mut world, "ann", label("tier")));
    expect_pending(&admin(&mut world, "ann", set(gold(1))));
}

#[test]
fn retention_coordinator_sets_initial_policies_only_once() {
    let (mut world, own) = (CoreTestWorld::new(), || Actor::Coordinator(NodeId::new(1)));
    assert_eq!(run_as(&mut world, own(), set(everywhere(&[(Daily, 7)]))), APPLIED_IMMEDIATELY);
    assert!(run_as(&mut world, own(), set(everywhere(&[(Daily, 1)]))).refusal().is_some());
}

/// Enrolls a user with the given token and key, as the leader enrolls the first admin.
fn enroll(world: &mut CoreTestWorld, name: &str, role: UserRole, token: u8, key: u8) {
    let again = world.state.principal(&PrincipalId::User(name.to_owned())).is_some();
    let grant = EnrollGrant::User { name: name.to_owned(), role, again };
    let create = CreateEnrollToken { token: [token; 32], grant, count: 1, ttl_ms: 1000 };
    admin(world, "ann", Command::CreateEnrollToken(Box::new(create)));
    world.ok(Command::RedeemEnrollToken(Box::new(RedeemEnrollToken {
        token: [token; 32],
        key: [key; 32],
        name: String::new(),
        candidate: ClusterId::ZERO,
        signing_key: SigningPublicKey::ZERO,
        kube_system_uid: None,
        ends: LogTime::from_millis(world.now_ms + 100 * WAIT_MS),
    })));
}

fn with_authority() -> CoreTestWorld {
    let mut world = world();
    let authority = SetAuthority { root_certificate: vec![1], sealed_root_key: vec![2] };
    world.ok(Command::SetAuthority(authority));
    world
}

/// Returns the number of delay periods, up to four, after which this admin's change is performed
/// without approval.
fn delays_until_performed(world: &CoreTestWorld, name: &str) -> Option<u64> {
    let mut world = world.clone();
    let change_id = expect_pending(&admin(&mut world, name, set(everywhere(&[(Daily, 1)]))));
    let began = world.now_ms;
    (1..=4).find(|waits| {
        world.now_ms = began + waits * WAIT_MS - 1;
        assert!(
            world
                .run(Command::PerformChange(PerformChange { change_id }))
                .outcome
                .refusal()
                .is_some()
        );
        world.now_ms += 1;
        let is_due = world.state.changes_due(LogTime::from_millis(world.now_ms)) == [change_id];
        let outcome = world.run(Command::PerformChange(PerformChange { change_id })).outcome;
        assert_eq!(outcome == Outcome::ChangePerformed, is_due);
        is_due
    })
}

#[test]
fn retention_sole_admin_needs_only_the_delay() {
    assert_eq!(delays_until_performed(&world(), "ann"), None, "certificates come from elsewhere");
    let mut world = with_authority();
    assert_eq!(
        delays_until_performed(&world, "ann"),
        Some(1),
        "an initial admin without a user record"
    );
    enroll(&mut world, "ann", Admin, 1, 1);
    enroll(&mut world, "vi", Viewer, 2, 12);
    assert_eq!(delays_until_performed(&world, "ann"), Some(1));
    enroll(&mut world, "ann", Admin, 3, 13);
    assert_eq!(delays_until_performed(&world, "ann"), Some(1), "with a new key");
    // Deleting a cluster still requires two admins.
    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    admin(&mut world, "ann", Command::RequestChange(RequestChange { what }));
    assert_eq!(world.state.changes_due(LogTime::from_millis(u64::MAX >> 1)), []);
}

#[test]
fn sso_admin_is_neither_sole_nor_another_admin() {
    let mut world = with_authority();
    let login = sso::login(&world, 1, Admin);
    sso::accept(&mut world, login);
    assert_eq!(delays_until_performed(&world, sso::BOB), None);
    enroll(&mut world, "ann", Admin, 1, 1);
    assert_eq!(delays_until_performed(&world, "ann"), Some(1));
    let demotion = sso::login(&world, 2, Viewer);
    sso::accept(&mut world, demotion);
    assert_eq!(delays_until_performed(&world, "ann"), Some(1));
}

#[test]
fn retention_removing_other_admin_doubles_delay() {
    let mut two = with_authority();
    enroll(&mut two, "ann", Admin, 1, 1);
    enroll(&mut two, "bo", Admin, 2, 12);
    assert_eq!(delays_until_performed(&two, "ann"), None);
    let revoke =
        |name: &str| Command::RevokeParty(RevokeParty { party: PrincipalId::User(name.into()) });
    let mut world = two.clone();
    admin(&mut world, "ann", revoke("bo"));
    assert_eq!(delays_until_performed(&world, "ann"), Some(2));
    world.now_ms += WAIT_MS;
    assert_eq!(delays_until_performed(&world, "ann"), Some(1));
    let mut world = two;
    enroll(&mut world, "bo", Viewer, 3, 13);
    assert_eq!(delays_until_performed(&world, "ann"), Some(2));
    assert_eq!(prune(&mut world), 0);
    // If the first admin has no row, the second admin is still not treated as the only one.
    let mut world = with_authority();
    enroll(&mut world, "bo", Admin, 2, 12);
    assert_eq!(delays_until_performed(&world, "bo"), None);
    admin(&mut world, "bo", revoke("ann"));
    assert_eq!(delays_until_performed(&world, "bo"), Some(2));
}

#[test]
fn invariant_t1_clock_jump_cannot_skip_sole_admin_delay() {
    let mut world = with_authority();
    let change_id = expect_pending(&admin(&mut world, "ann", set(everywhere(&[(Daily, 1)]))));
    let jump = ClockJump { by_ms: 1 << 40, elapsed_known: true, nodes: nodes(&[1, 2]) };
    world.ok(Command::FreezeTime(FreezeTime { jump }));
    world.now_ms += 10 * WAIT_MS;
    world.ok(Command::ConfirmTime(ConfirmTime));
    assert_eq!(
        world.refused(Command::PerformChange(PerformChange { change_id })),
        Refusal::ChangeNotDue { change_id }
    );
}

#[test]
fn retention_the_largest_policies_fit_a_log_entry() {
    let zones = jiff::tz::TimeZoneDatabase::bundled();
    let all = zones.available().map(|name| {
        set(RetentionPolicies { zone: zone(name.as_str()), ..everywhere(&[(Daily, 1)]) })
    });
    let world = CoreTestWorld::new();
    let encoded = |command| codec::encode_request(&world.request(command));
    let longest = all.map(encoded).max_by_key(Vec::len).unwrap();
    let Command::SetPolicies(command) = codec::decode_request(&longest).unwrap().command else {
        panic!()
    };
    let mut policies = RetentionPolicies { list: vec![], ..(*command.policies).clone() };
    let value = "v".repeat(limits::SELECTOR_BYTES_MAX / limits::POLICIES_MAX - 13);
    for n in 0..limits::POLICIES_MAX {
        policies = with_label_policy(
            policies,
            (&format!("{n:02}"), &value),
            &RetentionRule::ALL.map(|r| (r, r.max_value())),
        );
        let policy = policies.list.last_mut().unwrap();
        (policy.name, policy.lines) = (format!("{n:063}"), [200_000; 7]);
    }
    let bytes = encoded(set(policies.clone())).len();
    // The entry limit is 16 KiB, less some space for the sender.
    assert!(bytes <= 15 << 10, "{bytes}");
    expect_pending(&admin(
        &mut world.clone(),
        "ann",
        set(with_label_policy(
            RetentionPolicies { list: policies.list[1..].to_vec(), ..policies },
            ("env", "prod"),
            &[(Daily, 1)],
        )),
    ));
}

/// Returns sample policies. The zone has explicit offsets, so that a tzdata update cannot change
/// the fixture bytes.
fn sample() -> RetentionPolicies {
    let zone = PolicyTimeZone::of(&jiff::tz::TimeZone::posix("<+01>-1").unwrap());
    let mut policies =
        with_label_policy(everywhere(&[(Last, 1), (Daily, 1)]), ("env", "dev"), &[(Hourly, 48)]);
    policies.list[1].clusters.0.values_mut().for_each(|term| term.is_negated = true);
    RetentionPolicies { zone, ..policies }
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let runs =
        [(1, 5), (9, 9)].map(|(first, last)| SequenceRange { first: seq(first), last: seq(last) });
    let removal = RemoveBackups { cluster: cluster(1), runs: runs.to_vec(), verified: Vec::new() };
    vec![
        ("set_policies", set(sample())),
        ("set_labels", label("env=dev")),
        ("set_labels-remove", label("env")),
        ("remove_points", Command::RemoveBackups(removal)),
    ]
}

/// Returns a state with a pruned backup, active policies, and pending policy and label changes.
pub(crate) fn state() -> State {
    let mut world = with_authority();
    world.commit_unchanged(1);
    enroll(&mut world, "bo", Admin, 1, 1);
    activate_policies(&mut world, sample());
    enroll(&mut world, "bo", Viewer, 2, 12);
    assert_eq!(prune(&mut world), 1);
    expect_pending(&admin(&mut world, "ann", label("env=dev")));
    expect_pending(&admin(&mut world, "ann", set(everywhere(&[(Daily, 1)]))));
    world.state
}
