//! Tests for the REST calls planned for each kind of object, and for restore verification.

use serde_json::{Value, json};

use super::{RestCallPlan, RestObject, plan_calls, restore_priority, verify_restored};

fn object<'a>(key: &'a str, wanted: &'a Value, live: Option<&'a Value>) -> RestObject<'a> {
    RestObject { key, wanted, live, after: None, file_rule: None }
}

fn planned(key: &str, wanted: &Value, live: Option<&Value>) -> RestCallPlan {
    plan_calls(&object(key, wanted, live)).unwrap()
}

fn refusal(key: &str, wanted: &Value, live: Option<&Value>) -> &'static str {
    plan_calls(&object(key, wanted, live)).err().expect("it is refused")
}

fn lines(way: &RestCallPlan) -> Vec<String> {
    way.calls.iter().map(|call| format!("{} {}", call.method, call.path)).collect()
}

fn config(way: &RestCallPlan) -> &Value {
    &way.calls[0].body["config"]
}

#[test]
fn objects_unwritable_through_api_are_rejected() {
    let ours = json!({"cfg_type": 2});
    for key in ["system", "user/ida", "group/", "group/..", "group/a/b", "policy/default/rule/0"] {
        assert!(refusal(key, &ours, None).contains("import"), "{key}");
    }
    assert!(refusal("group/mill", &json!([]), None).contains("JSON object"));
    assert!(refusal("group/mill", &json!({"cfg_type": 4}), None).contains("federation"));
    assert!(refusal("group/mill", &ours, Some(&json!({"cfg_type": 3}))).contains("custom"));
    assert!(refusal("group/nv.ip.a.b", &json!({"cfg_type": 1}), None).contains("only NeuVector"));
    assert!(refusal("policy/default/rule/7", &json!({"cfg_type": 1}), None).contains("learned"));
    for key in ["group/mill", "registry/mill"] {
        assert!(refusal(key, &json!({"creater_domains": ["flour"]}), None).contains("namespaces"));
    }
}

#[test]
fn groups_come_before_profiles_before_rules() {
    let keys = ["group/mill", "file_monitor/mill", "policy/default/rule/4", "server/door"];
    assert_eq!(keys.map(restore_priority), [0, 1, 2, 3]);
}

#[test]
fn a_group_is_upserted_with_omitted_fields_cleared() {
    let wanted = json!({"cfg_type": 2, "criteria": [{"key": "image", "op": "=", "value": "mill"}]});
    assert_eq!(lines(&planned("group/mill", &wanted, None)), ["POST /v1/group"]);
    let way = planned("group/mill", &wanted, Some(&json!({"group_sess_cur": 9})));
    assert_eq!(lines(&way), ["PATCH /v1/group/mill"]);
    assert_eq!(config(&way)["group_sess_cur"], 0);
    assert_eq!(config(&way)["criteria"], wanted["criteria"]);
}

#[test]
fn a_learned_group_is_restored_as_a_service() {
    let wanted = json!({"cfg_type": 1, "domain": "flour", "policy_mode": "Protect"});
    let way = planned("group/nv.sieve.flour", &wanted, None);
    assert_eq!(lines(&way), ["POST /v1/service"]);
    assert_eq!([&config(&way)["name"], &config(&way)["domain"]], ["sieve", "flour"]);
    let live = json!({"cfg_type": 1, "policy_mode": "Monitor", "comment": "later"});
    let way = planned("group/nv.sieve.flour", &wanted, Some(&live));
    assert_eq!(lines(&way), ["PATCH /v1/service/config", "PATCH /v1/group/nv.sieve.flour"]);
    assert_eq!(config(&way)["services"], json!(["sieve.flour"]));
}

#[test]
fn only_processes_that_differ_are_sent() {
    let entry = |name: &str, origin: u8| json!({"name": name, "path": "/x", "cfg_type": origin});
    let key = "process_profile/mill";
    let wanted = json!({"process": [entry("grind", 1), entry("sift", 1)]});
    let way = planned(key, &wanted, Some(&json!({"process": [entry("dig", 1), entry("sift", 1)]})));
    for (field, name) in [("process_change_list", "grind"), ("process_delete_list", "dig")] {
        let entries = way.calls[0].body["process_profile_config"][field].as_array().unwrap();
        assert_eq!(entries.iter().map(|entry| &entry["name"]).collect::<Vec<_>>(), [name]);
    }
    assert!(way.differs[0].contains("learned"));
    let found = json!({"process": [entry("sift", 1), entry("grind", 2)]});
    assert_eq!(verify_restored(key, &wanted, &found), Ok(()));
    assert_eq!(verify_restored(key, &wanted, &json!({})), Err(vec!["process".to_owned()]));
    assert!(refusal(key, &json!({"process": [entry("dig", 3)]}), None).contains("custom"));
    assert!(refusal(key, &json!({"process": [{"path": "/*/*"}]}), None).contains("path"));
}

#[test]
fn profiles_with_default_values_need_no_call() {
    for key in ["process_profile/a", "file_monitor/a", "file_rule/a", "dlp_group/a"] {
        assert!(planned(key, &json!({"status": true}), None).calls.is_empty(), "{key}");
    }
    let way = planned("waf_group/a", &json!({"status": true}), Some(&json!({})));
    assert_eq!(lines(&way), ["PATCH /v1/waf/group/a"]);
    assert_eq!(config(&way)["replace"], json!([]));
}

#[test]
fn file_filters_take_their_applications_from_the_file_rule() {
    let wanted = json!({"filters": [
        {"filter": "/srv/*", "path": "/srv", "regex": ".*", "customer_add": true},
    ]});
    let live = json!({"filters": [{"filter": "/later", "customer_add": true}]});
    let rules = json!({"filters": {"/srv/.*": {"apps": ["grind"], "customer_add": true}}});
    let without = object("file_monitor/mill", &wanted, Some(&live));
    assert!(plan_calls(&without).is_err());
    let way = plan_calls(&RestObject { file_rule: Some(&rules), ..without }).unwrap();
    assert_eq!(config(&way)["add_filters"][0]["applications"], json!(["grind"]));
    assert_eq!(config(&way)["delete_filters"], json!([{"filter": "/later"}, {"filter": "/srv/*"}]));
    assert!(verify_restored("file_monitor/mill", &wanted, &live).is_err());
    let other = json!({"filters": {"/srv/.*": {"apps": ["dig"], "customer_add": true}}});
    assert!(verify_restored("file_rule/mill", &rules, &other).is_err());
}

#[test]
fn a_network_rule_keeps_id_and_position() {
    let key = "policy/default/rule/12";
    let wanted = json!({"applications": [2002, 1003], "Disable": true, "match_cntr": 5});
    let insert = &planned(key, &wanted, None).calls[0].body["insert"];
    assert_eq!([&insert["after"], &insert["rules"][0]["id"]], [0, 12]);
    assert_eq!(insert["rules"][0]["applications"], json!(["Redis", "SSH"]));
    assert_eq!(insert["rules"][0]["disable"], true);
    let way =
        plan_calls(&RestObject { after: Some(30), ..object(key, &wanted, Some(&wanted)) }).unwrap();
    assert_eq!(way.calls[1].body, json!({"move": {"id": 12, "after": 30}}));
    assert!(refusal(key, &json!({"applications": [7]}), None).contains("application"));
    let found = json!({"applications": [1003, 2002], "Disable": true, "comment": ""});
    assert_eq!(verify_restored(key, &wanted, &found), Ok(()));
    assert_eq!(verify_restored(key, &wanted, &json!({})).unwrap_err(), ["Disable", "applications"]);
}

#[test]
fn a_missing_admission_rule_gets_a_new_id() {
    let key = "admission_control/default/rule/validate/exception/1040";
    let wanted = json!({"id": 1040, "containers": 5, "rule_mode": ""});
    let way = planned(key, &wanted, None);
    assert!(way.has_new_id && !planned(key, &wanted, Some(&wanted)).has_new_id);
    assert_eq!(config(&way)["containers"], json!(["containers", "ephemeral_containers"]));
    assert!(config(&way).get("rule_mode").is_none());
    assert_eq!(verify_restored(key, &wanted, &json!({"id": 1077, "containers": 5})), Ok(()));
    assert!(refusal(key, &json!({"critical": true}), None).contains("built in"));
}

#[test]
fn a_response_rule_without_conditions_can_only_be_changed() {
    let (key, wanted) = ("response_rule/default/rule/21", json!({"event": "event"}));
    assert!(refusal(key, &wanted, None).contains("conditions"));
    assert!(config(&planned(key, &wanted, Some(&wanted))).get("conditions").is_none());
}

#[test]
fn a_server_keeps_type_and_diff_omits_values() {
    let wanted = json!({"enable": true, "ldap": {"type": "MicrosoftAD", "bind_password": "rye"}});
    let way = planned("server/door", &wanted, None);
    assert_eq!(config(&way)["ldap"]["directory"], "MicrosoftAD");
    assert_eq!(config(&way)["ldap"]["enable"], true);
    assert!(refusal("server/door", &wanted, Some(&json!({"saml": {}}))).contains("different type"));
    let found = json!({"enable": true, "ldap": {"type": "MicrosoftAD", "bind_password": "oat"}});
    assert_eq!(
        verify_restored("server/door", &wanted, &found).unwrap_err(),
        ["ldap.bind_password"]
    );
    assert_eq!(
        verify_restored("server/door", &wanted, &json!(3)).unwrap_err(),
        ["the entire value"]
    );
}

#[test]
fn the_registry_credentials_are_compared_except_for_ecr() {
    for (kind, is_same) in [("Docker Registry", false), ("Amazon ECR Registry", true)] {
        let [wanted, found] = ["rye", "oat"].map(|word| json!({"type": kind, "password": word}));
        assert_eq!(verify_restored("registry/barn", &wanted, &found).is_ok(), is_same);
        let way = planned("registry/barn", &wanted, Some(&found));
        assert_eq!(lines(&way), ["PATCH /v1/scan/registry/barn"]);
        assert_eq!(config(&way)["password"], "rye");
        assert_eq!(way.differs.is_empty(), !is_same);
    }
}
