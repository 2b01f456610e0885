//! Tests for comparing NeuVector configurations.

use agent_neuvector::{Export, Likeness, Opener, Side};
use serde_json::{Value, json};

use crate::{change, example};

type Change = fn(&mut Value);

#[test]
fn a_second_export_is_equal_but_for_what_the_controller_decides() {
    let differs = |field: &str| Some(Likeness::Differs(vec![field.to_owned()]));
    // `None` means that the controller manages the value.
    let rows: [(&str, Change, Option<Likeness>); 14] = [
        ("user/admin", |user| user["login_count"] = 9.into(), Some(Likeness::Equal)),
        ("user/admin", |user| user["role"] = "reader".into(), differs("role")),
        ("group/quay-db", |group| *group = Value::Null, Some(Likeness::Missing)),
        ("group/quay-db", |group| group["creater_domains"] = json!([]), Some(Likeness::Equal)),
        ("group/quay-db", |group| group["cfg_type"] = 3.into(), None),
        // Users set the mode of learned groups.
        ("group/nodes", |group| group["policy_mode"] = "Protect".into(), differs("policy_mode")),
        ("process_profile/nodes", |profile| profile["process"] = json!([{"cfg_type": 1}]), None),
        (
            "process_profile/nodes",
            |profile| profile["process"] = json!([{"cfg_type": 2}]),
            differs("process"),
        ),
        (
            "process_profile/quay-db",
            |profile| profile["process"] = json!([{"name": "sh"}]),
            differs("process"),
        ),
        (
            "policy/default/ziprules",
            |heads| heads.as_array_mut().unwrap().swap(0, 1),
            differs("order"),
        ),
        (
            "policy/default/ziprules",
            |heads| heads.as_array_mut().unwrap().push(json!({"id": 10_001, "cfg_type": 1})),
            Some(Likeness::Equal),
        ),
        ("domain/default", |domain| *domain = Value::Null, None),
        (
            "server/ldap1",
            |server| server["ldap"]["bind_password"] = "".into(),
            differs("ldap.bind_password"),
        ),
        (
            "server/ldap1",
            |server| {
                server["ldap"]["bind_password"] =
                    format!("a-2-{0}-{1}-{0}", "0".repeat(32), "0".repeat(24)).into()
            },
            Some(Likeness::Unopened(vec!["ldap.bind_password".to_owned()])),
        ),
    ];
    for (place, (key, how, expected)) in rows.into_iter().enumerate() {
        let (wanted, mut found) = (example(), example());
        change(&mut found, key, how);
        let likeness =
            Side { wanted: &wanted, found: &found }.likeness(key, &mut Opener::default());
        assert_eq!(
            Some(likeness).filter(|of| !matches!(of, Likeness::Own(_))),
            expected,
            "{place}: {key}"
        );
    }
}

#[test]
fn the_group_of_a_service_has_the_address_that_it_has_now() {
    let [wanted, found] = ["10.96.0.1", "10.43.0.1"].map(|address| {
        let (mut export, group) =
            (example(), json!({"kind": "ip_service", "criteria": [{"value": address}]}));
        change(&mut export, "group/nv.ip.dns", |new| *new = group);
        export
    });
    let likeness =
        Side { wanted: &wanted, found: &found }.likeness("group/nv.ip.dns", &mut Opener::default());
    assert!(matches!(likeness, Likeness::Own(_)), "{likeness:?}");
}

#[test]
fn a_whole_import_leaves_what_was_learned_and_other_sections() {
    let (mut wanted, mut found) = (example(), example());
    for (key, value) in [
        ("group/nv.shop", json!({"cfg_type": 1})),
        ("file_rule/nv.shop", json!({})),
        ("group/mine", json!({"cfg_type": 2})),
        ("user/mine", json!({})),
        ("policy/default/rule/10001", json!({"cfg_type": 1})),
    ] {
        change(&mut found, key, |new| *new = value);
    }
    let surplus =
        |wanted: &Export| Side { wanted, found: &found }.surplus().cloned().collect::<Vec<_>>();
    assert_eq!(surplus(&wanted), ["group/mine", "user/mine"]);
    let learned: Vec<_> =
        Side { wanted: &wanted, found: &found }.learned_since().cloned().collect();
    assert_eq!(learned, ["policy/default/rule/10001"]);
    wanted.header.sections = vec!["policy".to_owned()];
    assert_eq!(surplus(&wanted), ["group/mine"]);
}

#[test]
fn what_people_made_is_told_from_what_an_init_config_map_can_make() {
    for (key, value, expected) in [
        ("user/nina", json!({"server": ""}), [true, false]),
        ("user/ldap1:nina", json!({"server": "ldap1"}), [true, true]),
        ("server/saml1", json!({}), [true, false]),
        ("group/nv.web", json!({"cfg_type": 1, "policy_mode": "Protect"}), [true, false]),
        ("group/nv.web", json!({"cfg_type": 1, "policy_mode": "Discover"}), [false, false]),
        (
            "process_profile/nv.web",
            json!({"cfg_type": 1, "process": [{"cfg_type": 2}]}),
            [true, true],
        ),
        ("dlp_rule/cards", json!({"cfg_type": 2}), [true, true]),
        ("waf_rule/sensor.log4shell", json!({"cfg_type": 2}), [false, false]),
        ("response_rule/default/rule/8", json!({"cfg_type": 2}), [true, true]),
        ("response_rule/default/rule/7", json!({"cfg_type": 2, "disable": true}), [false, false]),
    ] {
        let mut export = example();
        change(&mut export, key, |new| *new = value);
        let is_theirs = |trusts_init| export.made_by_people(trusts_init).any(|made| made == key);
        assert_eq!([false, true].map(is_theirs), expected, "{key}");
    }
}
