//! Tests for comparing NeuVector configurations.

use neuvector_format::{
    Export, ExportPair, ExportValidation, FieldDecryptError, FieldDecryptor, ImportSideEffect,
    KeyComparison,
};
use serde_json::{Value, json};

use crate::{change, example};

type Change = fn(&mut Value);

#[test]
fn a_comparison_ignores_controller_managed_values() {
    let differs = |field: &str| Some(KeyComparison::Differs(vec![field.to_owned()]));
    // `None` means that the controller manages the value.
    let rows: [(&str, Change, Option<KeyComparison>); 14] = [
        ("user/admin", |user| user["login_count"] = 9.into(), Some(KeyComparison::Equal)),
        ("user/admin", |user| user["role"] = "reader".into(), differs("role")),
        ("group/quay-db", |group| *group = Value::Null, Some(KeyComparison::Missing)),
        ("group/quay-db", |group| group["creater_domains"] = json!([]), Some(KeyComparison::Equal)),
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
            Some(KeyComparison::Equal),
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
            Some(KeyComparison::Unopened(vec!["ldap.bind_password".to_owned()])),
        ),
    ];
    for (place, (key, how, expected)) in rows.into_iter().enumerate() {
        let (wanted, mut found) = (example(), example());
        change(&mut found, key, how);
        let comparison = ExportPair { wanted: &wanted, found: &found }
            .compare_key(key, &mut FieldDecryptor::default());
        assert_eq!(
            Some(comparison).filter(|of| !matches!(of, KeyComparison::Own(_))),
            expected,
            "{place}: {key}"
        );
    }
}

#[test]
fn the_service_group_address_is_controller_managed() {
    let [wanted, found] = ["10.96.0.1", "10.43.0.1"].map(|address| {
        let (mut export, group) =
            (example(), json!({"kind": "ip_service", "criteria": [{"value": address}]}));
        change(&mut export, "group/nv.ip.dns", |new| *new = group);
        export
    });
    let comparison = ExportPair { wanted: &wanted, found: &found }
        .compare_key("group/nv.ip.dns", &mut FieldDecryptor::default());
    assert!(matches!(comparison, KeyComparison::Own(_)), "{comparison:?}");
}

fn side_effects(wanted: &Export, found: &Export) -> Vec<(String, ImportSideEffect)> {
    let all = ExportPair { wanted, found }.import_side_effects(&mut FieldDecryptor::default());
    all.into_iter().map(|(key, effect)| (key.clone(), effect)).collect()
}

#[test]
fn tolerated_data_that_an_import_discards_is_listed() {
    use ImportSideEffect::{Reverted, SettingsRemoved, Unknown};
    let reverted = |field: &str| Some(Reverted(vec![field.to_owned()]));
    let profile = |process: Value| json!({"cfg_type": 1, "process": process});
    let none = || Value::Null;
    for (key, was, is, expected) in [
        ("waf_group/nv.new", none(), json!({"sensors": [{"name": "a"}]}), Some(SettingsRemoved)),
        ("dlp_group/nv.new", none(), json!({"status": true, "sensors": []}), None),
        ("script/nv.new", none(), json!({"scripts": [{"name": "a"}]}), Some(SettingsRemoved)),
        ("domain/new", none(), json!({"tags": ["PCI"]}), Some(SettingsRemoved)),
        ("domain/new", none(), json!({"name": "new", "labels": {"a": "b"}}), None),
        ("process_profile/nv.new", none(), profile(json!([{"cfg_type": 2}])), None),
        ("future/key", none(), json!({}), Some(Unknown)),
        (
            "process_profile/nv.old",
            profile(json!([])),
            profile(json!([{"cfg_type": 1}])),
            reverted("process"),
        ),
        (
            "policy/default/rule/10001",
            json!({"cfg_type": 1, "ports": "tcp/1"}),
            json!({"cfg_type": 1, "ports": "tcp/1,tcp/2"}),
            reverted("ports"),
        ),
        // A setting that the backed-up version lacks.
        ("server/new", json!({"name": "a"}), json!({"name": "a", "tls": true}), reverted("tls")),
    ] {
        let (mut wanted, mut found) = (example(), example());
        found.header.version = "v9.0.0".to_owned();
        change(&mut found, "group/nv.new", |group| *group = json!({"cfg_type": 1}));
        change(&mut wanted, key, |value| *value = was);
        change(&mut found, key, |value| *value = is);
        assert_eq!(ExportPair { wanted: &wanted, found: &found }.surplus().count(), 0, "{key}");
        let expected = expected.map(|effect| (key.to_owned(), effect));
        assert_eq!(side_effects(&wanted, &found), Vec::from_iter(expected), "{key}");
    }
}

#[test]
fn renumbered_sensor_rules_are_equal() {
    for key in ["waf_rule/sensor.wafdfltnv", "dlp_rule/sensor.dlpdfltnv"] {
        let export = |id: u64, pattern: &str| {
            let (mut export, rule) = (example(), json!({"id": id, "patterns": [pattern]}));
            let sensor = json!({"rule_list": {"a.b": rule}, "pre_rule_list": {"c": [rule]}});
            change(&mut export, key, |value| *value = sensor);
            export
        };
        for (pattern, is_equal) in [("x", true), ("y", false)] {
            let comparison = ExportPair { wanted: &export(1, "x"), found: &export(2, pattern) }
                .compare_key(key, &mut FieldDecryptor::default());
            assert_eq!(comparison == KeyComparison::Equal, is_equal, "{key}: {comparison:?}");
        }
    }
}

#[test]
fn a_full_import_keeps_learned_groups_and_other_sections() {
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
    let surplus = |wanted: &Export| {
        ExportPair { wanted, found: &found }.surplus().cloned().collect::<Vec<_>>()
    };
    assert_eq!(surplus(&wanted), ["group/mine", "user/mine"]);
    let learned = ("policy/default/rule/10001".to_owned(), ImportSideEffect::LearnedRuleRemoved);
    assert_eq!(side_effects(&wanted, &found), [learned]);
    wanted.header.sections = vec!["policy".to_owned()];
    assert_eq!(surplus(&wanted), ["group/mine"]);
}

#[test]
fn user_created_keys_are_distinguished_from_init_configmap_keys() {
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
        let is_theirs = |trusts_init| export.user_created_keys(trusts_init).any(|made| made == key);
        assert_eq!([false, true].map(is_theirs), expected, "{key}");
    }
}

#[test]
fn field_from_a_vendor_build_is_unchecked_but_not_damaged() {
    // This is not text when it is decrypted with the key in the public source.
    let ciphertext = "q83vASNFZ4mrze8BI0VniQECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";
    let (mut wanted, key) = (example(), "server/ldap1");
    change(&mut wanted, key, |server| server["ldap"]["bind_password"] = ciphertext.into());
    wanted.pairs.retain(|name, _| name == key);
    let opener = &mut FieldDecryptor::default();
    let validation = ExportValidation::of(&wanted, opener);
    let errors: Vec<_> = validation.undecryptable_fields().map(|(_, error)| error).collect();
    assert_eq!(errors, [FieldDecryptError::OtherBuild]);
    assert!(!validation.is_damaged() && !validation.lacks_a_key());
    assert_eq!(
        ExportPair { wanted: &wanted, found: &example() }.compare_key(key, opener),
        KeyComparison::Unopened(vec!["ldap.bind_password".to_owned()])
    );
}
