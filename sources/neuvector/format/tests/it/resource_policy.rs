//! Tests for volatile data, and for the comparison of policy that custom resources manage.

use neuvector_format::{
    Export, ExportPair, FieldDecryptor, KeyComparison, changes, is_public_field,
};
use serde_json::{Value, json};

use crate::{change, example};

const GROUP: &str = "group/nv.pay";
const PROFILE: &str = "process_profile/nv.pay";
const RULE: &str = "policy/default/rule/110001";
const RECORD: &str = "crd/NvSecurityRule/NvSecurityRule-shop-pay";
const STATISTICS: &str = "admission_control/default/statistics";

type Change = fn(&mut Value);
/// The fields that differ, and whether the mode is weaker.
type Expected = Option<(&'static str, bool)>;

/// Returns an export with one custom resource. `load` varies the data that each import regenerates.
fn with_resource(load: u64) -> Export {
    let process = |name: &str| json!({"name": name, "cfg_type": 3, "uuid": load, "created_at": load, "updated_at": load});
    let mut export = example();
    for (key, value) in [
        (GROUP, json!({"cfg_type": 3, "policy_mode": "Monitor", "profile_mode": "Protect"})),
        (PROFILE, json!({"cfg_type": 3, "process": [process("pay"), process("sh")]})),
        (RULE, json!({"id": 110_001, "cfg_type": 3, "ports": "tcp/1", "last_modified_at": load})),
        (RECORD, json!({"rules": {"in-0": 110_001}, "uid": load, "updated_at": load})),
        (STATISTICS, json!({"k8s_denied_requests": load})),
    ] {
        change(&mut export, key, |new| *new = value);
    }
    export
}

#[test]
fn counters_and_regenerated_ids_are_not_differences() {
    let (wanted, found, opener) =
        (with_resource(1), with_resource(2), &mut FieldDecryptor::default());
    let pair = ExportPair { wanted: &wanted, found: &found };
    for key in wanted.pairs.keys() {
        assert_eq!(changes(key, &wanted.pairs[key], &found.pairs[key], opener), [], "{key}");
        assert_eq!(pair.compare_key(key, opener), KeyComparison::Equal, "{key}");
    }
    assert_eq!(pair.resource_differences(), []);
    // The counters exist only after the first admission request.
    let mut unused = found.clone();
    unused.pairs.remove(STATISTICS);
    assert_eq!(ExportPair { wanted: &unused, found: &found }.surplus().count(), 0);
    let pair = ExportPair { wanted: &found, found: &unused };
    assert_eq!(pair.compare_key(STATISTICS, opener), KeyComparison::Equal);
}

#[test]
fn changed_resource_policy_is_reported_and_weaker_modes_are_marked() {
    let rows: [(&str, Change, Expected); 9] = [
        (RULE, |rule| rule["ports"] = "any".into(), Some(("ports", false))),
        (GROUP, |group| group["policy_mode"] = "Protect".into(), Some(("policy_mode", false))),
        (GROUP, |group| group["policy_mode"] = "Discover".into(), Some(("policy_mode", true))),
        (GROUP, |group| group["profile_mode"] = "Monitor".into(), Some(("profile_mode", true))),
        (GROUP, |group| *group = Value::Null, Some(("", true))),
        (PROFILE, |of| of["process"][0]["name"] = "nc".into(), Some(("process.0.name", false))),
        (PROFILE, |of| of["process"].as_array_mut().unwrap().reverse(), None),
        (RECORD, |record| record["rules"]["in-1"] = 110_002.into(), Some(("rules", false))),
        (RECORD, |record| record["policy_mode"] = "Discover".into(), None),
    ];
    for (row, (key, how, expected)) in rows.into_iter().enumerate() {
        let (wanted, mut found) = (with_resource(1), with_resource(2));
        change(&mut found, key, how);
        let differences = ExportPair { wanted: &wanted, found: &found }.resource_differences();
        let differences: Vec<_> =
            differences.into_iter().map(|of| (of.key, of.fields.join(" "), of.is_weaker)).collect();
        let expected = expected.map(|(fields, weaker)| (key.to_owned(), fields.to_owned(), weaker));
        assert_eq!(differences, Vec::from_iter(expected), "{row}");
    }
}

#[test]
fn renumbered_resource_rule_is_equal() {
    let (wanted, mut found) = (with_resource(1), with_resource(2));
    let moved = found.pairs.remove(RULE).unwrap().replace("110001", "110007");
    found.pairs.insert("policy/default/rule/110007".to_owned(), moved);
    assert_eq!(ExportPair { wanted: &wanted, found: &found }.resource_differences(), []);
}

#[test]
fn newer_resource_is_named_and_must_not_weaken_a_group() {
    for (mode, expected) in [("Discover", 0), ("Monitor", 0), ("Protect", 1)] {
        let (mut wanted, found) = (example(), with_resource(1));
        change(&mut wanted, GROUP, |group| *group = json!({"cfg_type": 1, "policy_mode": mode}));
        let pair = ExportPair { wanted: &wanted, found: &found };
        assert_eq!(pair.resource_differences().len(), expected, "{mode}");
        assert_eq!(pair.newer_resources().collect::<Vec<_>>(), ["NvSecurityRule-shop-pay"]);
    }
}

#[test]
fn only_listed_settings_are_public() {
    assert!(is_public_field("system", "new_service_policy_mode"));
    for field in ["", "webhooks.0.url", "registry_http_proxy", "registry_http_proxy.url", "role"] {
        assert!(!is_public_field("system", field), "{field}");
    }
}
