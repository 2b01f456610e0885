//! Tests for comparing NeuVector configurations.

use neuvector_format::{
    Export, ExportPair, ExportValidation, FieldDecryptError, FieldDecryptor, KeyComparison,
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
        let likeness = ExportPair { wanted: &wanted, found: &found }
            .compare_key(key, &mut FieldDecryptor::default());
        assert_eq!(
            Some(likeness).filter(|of| !matches!(of, KeyComparison::Own(_))),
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
    let likeness = ExportPair { wanted: &wanted, found: &found }
        .compare_key("group/nv.ip.dns", &mut FieldDecryptor::default());
    assert!(matches!(likeness, KeyComparison::Own(_)), "{likeness:?}");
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
    let learned: Vec<_> =
        ExportPair { wanted: &wanted, found: &found }.learned_since().cloned().collect();
    assert_eq!(learned, ["policy/default/rule/10001"]);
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
