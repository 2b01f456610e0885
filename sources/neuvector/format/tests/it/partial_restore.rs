//! Tests for partial restores: rule order, ID conflicts and dependencies.

use neuvector_format::{Export, FieldDecryptor, InclusionReason, KeyComparison, PartialRestore};
use serde_json::{Value, json};

use crate::{change, example};

const ORDER: &str = "policy/default/ziprules";

pub(crate) fn part(
    backup: &Export,
    live: &Export,
    chosen: impl Fn(&str) -> bool,
) -> PartialRestore {
    PartialRestore::of(backup, live, [&chosen, &|_| false], &mut FieldDecryptor::default())
}

/// Returns the configuration after an import that purges nothing.
pub(crate) fn imported(part: &PartialRestore, live: &Export) -> Export {
    let written: Vec<_> =
        part.pieces.iter().filter(|piece| piece.comparison != KeyComparison::Equal).collect();
    let reduced = part.reduced(&written, live);
    assert!(reduced.header.sections.is_empty());
    let mut after = live.clone();
    after.pairs.extend(reduced.pairs);
    after
}

/// Builds an export with the given network rules. IDs from 500 are learned, and IDs from 1000
/// belong to custom resources.
fn with_rules(ids: &[u64]) -> Export {
    let mut export = example();
    export.pairs.retain(|key, _| !key.starts_with("policy/"));
    let origin = |id: u64| match id {
        ..500 => 2,
        500..1000 => 1,
        _ => 3,
    };
    let head = |id: &u64| json!({"id": id, "cfg_type": origin(*id)});
    ids.iter().for_each(|id| {
        change(&mut export, &format!("policy/default/rule/{id}"), |rule| *rule = head(id))
    });
    change(&mut export, ORDER, |heads| *heads = ids.iter().map(head).collect());
    export
}

fn order(export: &Export) -> Vec<u64> {
    export
        .value(ORDER)
        .as_array()
        .unwrap()
        .iter()
        .map(|head| head["id"].as_u64().unwrap())
        .collect()
}

fn restored(backup: &[u64], live: &[u64], chosen: &[u64]) -> Vec<u64> {
    let is_chosen = |key: &str| chosen.iter().any(|id| key == format!("policy/default/rule/{id}"));
    let (backup, live) = (with_rules(backup), with_rules(live));
    let part = part(&backup, &live, is_chosen);
    let after = imported(&part, &live);
    let comparison = part.compare_entries(&after, &mut FieldDecryptor::default());
    assert!(
        comparison.iter().all(|of| *of == KeyComparison::Equal),
        "{:?} of {:?}, {:?}, {chosen:?}",
        order(&after),
        order(&backup),
        order(&live)
    );
    order(&after)
}

#[test]
fn rules_are_restored_after_predecessors_and_newer_rules() {
    for (backup, live, chosen, expected) in [
        (&[1, 2, 3][..], &[9, 1, 8, 3][..], &[2][..], &[9, 1, 8, 2, 3][..]),
        (&[1, 2, 3], &[9, 3], &[1, 2], &[9, 1, 2, 3]),
        (&[1, 2, 3], &[], &[3, 1], &[1, 3]),
        // A rule that is already in order stays, even if others were inserted before it.
        (&[1, 2, 3], &[1, 9, 2, 3], &[2], &[1, 9, 2, 3]),
        (&[1, 2, 3], &[3, 2, 1], &[1, 2, 3], &[1, 2, 3]),
        (&[1000, 1], &[1000, 1001], &[1], &[1000, 1001, 1]),
        (&[1], &[1000, 9], &[1], &[1000, 9, 1]),
        // A custom resource's rule always comes first, so it does not count as a predecessor.
        (&[1000, 1, 2], &[1000, 9, 2], &[1], &[1000, 9, 1, 2]),
        (&[1000, 1, 2, 3], &[1000, 3, 2], &[1], &[1000, 3, 1, 2]),
        // Newer learned rules do not push a restored rule down.
        (&[1, 2], &[1, 500, 9, 501], &[2], &[1, 500, 9, 2, 501]),
    ] {
        assert_eq!(restored(backup, live, chosen), expected, "{backup:?} {live:?}");
    }
}

#[test]
fn no_merge_drops_duplicates_or_moves_unselected_rules() {
    let mut random = fastrand::Rng::with_seed(20_261_226);
    for _ in 0..3000 {
        let [backup, live, mut chosen] = [(); 3].map(|()| {
            let mut ids: Vec<u64> = (1..=8).filter(|_| random.u8(..4) > 0).collect();
            if random.bool() {
                random.shuffle(&mut ids);
            }
            ids
        });
        chosen.retain(|id| backup.contains(id) && random.bool());
        let mut after = restored(&backup, &live, &chosen);
        let others =
            |ids: &[u64]| ids.iter().copied().filter(|id| !chosen.contains(id)).collect::<Vec<_>>();
        assert_eq!(others(&after), others(&live));
        after.retain(|id| chosen.contains(id));
        assert_eq!(after.len(), chosen.len(), "{backup:?} {live:?} {chosen:?}");
    }
}

#[test]
fn restored_rules_never_overtake_newer_rules_unannounced() {
    let mut random = fastrand::Rng::with_seed(20_270_104);
    let (key, mut announced) = (|id: u64| format!("policy/default/rule/{id}"), 0);
    for _ in 0..2000 {
        let mut then: Vec<u64> = (1..=8).filter(|_| random.u8(..4) > 0).collect();
        random.shuffle(&mut then);
        let chosen: Vec<u64> = then.iter().copied().filter(|_| random.bool()).collect();
        let mut now: Vec<u64> = then.iter().copied().filter(|_| random.bool()).collect();
        if random.u8(..4) == 0 {
            random.shuffle(&mut now);
        }
        // A newer rule can have the ID of a deleted one, whether or not that is restored.
        let newer: Vec<u64> =
            (1..=12).filter(|id| !now.contains(id) && random.u8(..4) == 0).collect();
        newer.iter().for_each(|id| now.insert(random.usize(..=now.len()), *id));
        let first = if random.bool() { &[1000][..] } else { &[] };
        let [backup, mut live] = [&then, &now].map(|ids| with_rules(&[first, ids].concat()));
        for id in &newer {
            change(&mut live, &key(*id), |rule| {
                (rule["created_at"], rule["action"]) = ("later".into(), "deny".into())
            });
        }
        let part = part(&backup, &live, |other| chosen.iter().any(|id| key(*id) == other));
        let written =
            Vec::from_iter(part.pieces.iter().filter(|it| it.comparison != KeyComparison::Equal));
        let (after, case) =
            (order(&imported(&part, &live)), format!("{then:?} {now:?} {newer:?} {chosen:?}"));
        let Some(plan) = part.rule_orders(&written, &live, false).pop() else {
            assert_eq!(after, order(&live), "{case}");
            continue;
        };
        assert_eq!(Vec::from_iter(plan.ids.iter().map(|(id, _)| *id)), after, "{case}");
        let is_restored = |id: u64| written.iter().any(|piece| piece.target == key(id));
        let below: Vec<u64> = after.iter().copied().skip_while(|id| !is_restored(*id)).collect();
        for id in below.iter().filter(|id| newer.contains(id)) {
            assert!(plan.overtaken.contains(&key(*id)), "{id} in {case}");
            announced += 1;
        }
        // Only an older rule that must stay in its place can separate the two.
        let is_created = |id: u64| is_restored(id) && !now.contains(&id);
        assert!(!after.windows(2).any(|it| is_created(it[0]) && newer.contains(&it[1])), "{case}");
        assert!(
            plan.overtaken.iter().all(|other| below.iter().any(|id| key(*id) == *other)),
            "{case}"
        );
    }
    assert!(announced > 100, "{announced}");
}

#[test]
fn a_restored_exception_overtakes_newer_and_edited_deny_rules() {
    let key = |rest: &str| format!("admission_control/default/rule/validate/{rest}");
    let (backup, mut live) = (example(), example());
    live.pairs.remove(&key("exception/1002"));
    change(&mut live, &key("deny/1000"), |rule| rule["rule_mode"] = "protect".into());
    change(&mut live, &key("deny/1009"), |rule| *rule = json!({"id": 1009}));
    change(&mut live, "admission_control/default/rules/validate/deny", |heads| {
        heads.as_array_mut().unwrap().push(json!({"id": 1009}));
    });
    let part = part(&backup, &live, |other| other == key("exception/1002"));
    let orders = part.rule_orders(&Vec::from_iter(&part.pieces), &live, false);
    assert_eq!(orders[0].overtaken, [key("deny/1000"), key("deny/1009")]);
}

#[test]
fn a_rule_restore_includes_missing_groups_and_sensors() {
    let (mut backup, mut live) = (example(), example());
    change(&mut backup, "dlp_group/quay-db", |group| group["sensors"] = json!([{"name": "cards"}]));
    change(&mut backup, "dlp_rule/cards", |sensor| {
        *sensor = json!({"rule_list_names": {"cards.visa": ""}})
    });
    change(&mut backup, "dlp_rule/sensor.dlpdfltnv", |all| {
        all["rule_list"] = json!({"cards.visa": {"id": 7}, "gone": {"id": 8}})
    });
    change(&mut live, "dlp_rule/sensor.dlpdfltnv", |all| {
        all["rule_list"] = json!({"newer": {"id": 7}})
    });
    live.pairs.retain(|key, _| {
        !key.ends_with("/quay-db") && !key.ends_with("rule/1") && !key.ends_with("rule/3")
    });
    let part = part(&backup, &live, |key| key == "policy/default/rule/1");
    let needed = part.pieces.iter().filter(|piece| piece.reason == InclusionReason::Needed);
    let needed: Vec<&str> = needed.map(|piece| piece.key.split('/').next().unwrap()).collect();
    assert_eq!(
        needed,
        [
            "dlp_group",
            "dlp_rule",
            "file_monitor",
            "file_rule",
            "group",
            "process_profile",
            "waf_group"
        ]
    );
    let after = imported(&part, &live);
    assert_eq!(
        after.value("dlp_rule/sensor.dlpdfltnv")["rule_list"],
        json!({"newer": {"id": 7}, "cards.visa": {"id": 8}})
    );
    assert_eq!(after.value("policy/default/rule/3"), Value::Null);
    assert!(
        part.compare_entries(&after, &mut FieldDecryptor::default())
            .iter()
            .all(|of| *of == KeyComparison::Equal)
    );
}

#[test]
fn a_rule_with_reused_id_is_renumbered_once() {
    let admission = |rest: &str| format!("admission_control/default/rule/validate/{rest}");
    let (response, network) = ("response_rule/default/rule/", "policy/default/rule/");
    for (key, holder, newer, expected) in [
        (
            admission("exception/1002"),
            admission("deny/1002"),
            json!({}),
            admission("exception/1003"),
        ),
        (
            admission("deny/1000"),
            admission("deny/1000"),
            json!({"comment": "new"}),
            admission("deny/1003"),
        ),
        (
            format!("{response}2"),
            format!("{response}2"),
            json!({"group": "quay-db"}),
            format!("{response}3"),
        ),
        (
            format!("{network}3"),
            format!("{network}3"),
            json!({"from": "quay-partners", "to": "quay-db"}),
            format!("{network}4"),
        ),
    ] {
        let (backup, mut live) = (example(), example());
        live.pairs.remove(&key);
        change(&mut live, &holder, |rule| *rule = newer.clone());
        let after = imported(&part(&backup, &live, |chosen| chosen == key), &live);
        assert_eq!(
            (after.value(&holder), &after.value(&expected)["comment"]),
            (newer, &backup.value(&key)["comment"]),
            "{key}"
        );
        let again = part(&backup, &after, |chosen| chosen == key).pieces.remove(0);
        assert_eq!((again.target, again.comparison), (expected, KeyComparison::Equal));
    }
}

#[test]
fn a_user_restore_includes_namespace_roles() {
    let mut backup = example();
    change(&mut backup, "user/nina", |user| {
        *user = json!({"role": "", "role_domains": {"tills": ["shop"]}})
    });
    change(&mut backup, "user_role/tills", |role| *role = json!({}));
    let pieces = part(&backup, &example(), |key| key == "user/nina").pieces;
    assert_eq!(
        pieces.iter().map(|piece| &*piece.key).collect::<Vec<_>>(),
        ["user/nina", "user_role/tills"]
    );
}
