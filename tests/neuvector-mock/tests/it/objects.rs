//! Tests REST writes to individual objects, such as rules, in the fake NeuVector controller.

use neuvector_mock::InitialState;
use serde_json::{Value, json};

use crate::client::{Client, send, start};

#[tokio::test]
async fn network_rules_keep_id_and_position_unlike_admission() {
    let client = Client::new(start(InitialState::Example)).await;
    let write = |method, path, body: Value| send(client.admin(method, path).body(body.to_string()));
    let ids = async |path| -> Vec<Value> {
        let list = send(client.admin("GET", path)).await.1;
        list["rules"].as_array().unwrap().iter().map(|rule| rule["id"].clone()).collect()
    };
    let rule = json!({"id": 7, "from": "nodes", "to": "quay-db", "action": "deny"});
    let insert = json!({"insert": {"after": 1, "rules": [rule]}});
    assert_eq!(write("PATCH", "/v1/policy/rule", insert.clone()).await.0, 200);
    assert_eq!(write("PATCH", "/v1/policy/rule", insert).await.0, 400);
    assert_eq!(
        write("PATCH", "/v1/policy/rule", json!({"move": {"id": 3, "after": 0}})).await.0,
        200
    );
    assert_eq!(ids("/v1/policy/rule").await, [3, 1, 7, 2]);

    let criteria = json!([{"name": "user", "op": "containsAny", "value": "guest"}]);
    let rule = json!({"config": {"id": 1000, "rule_type": "deny", "criteria": criteria}});
    assert_eq!(write("POST", "/v1/admission/rule", rule).await.1["rule"]["id"], 1003);
    assert_eq!(ids("/v1/admission/rules").await, [1, 1002, 1000, 1001, 1003]);
}

#[tokio::test]
async fn a_change_leaves_the_other_fields_alone() {
    let client = Client::new(start(InitialState::Example)).await;
    for (path, config, shown, pointer) in [
        ("/v1/group/quay-db", json!({"name": "quay-db", "comment": "new"}), None, "/group/comment"),
        (
            "/v1/policy/rule/1",
            json!({"id": 1, "comment": "new"}),
            Some("/v1/policy/rule"),
            "/rules/0/comment",
        ),
        (
            "/v1/response/rule/2",
            json!({"id": 2, "comment": "new"}),
            Some("/v1/response/rule"),
            "/rules/1/comment",
        ),
        (
            "/v1/server/ldap1",
            json!({"name": "ldap1", "ldap": {"base_dn": "new"}}),
            None,
            "/server/ldap/base_dn",
        ),
        (
            "/v2/scan/registry/quay-hub",
            json!({"name": "quay-hub", "auth": {"username": "new"}}),
            Some("/v1/scan/registry"),
            "/summarys/0/username",
        ),
    ] {
        let show = async || {
            let mut body = send(client.admin("GET", shown.unwrap_or(path))).await.1;
            body.pointer_mut("/rules/0/last_modified_timestamp").map(Value::take);
            body
        };
        let mut expected = show().await;
        *expected.pointer_mut(pointer).unwrap() = json!("new");
        let change = client.admin("PATCH", path).body(json!({"config": config}).to_string());
        assert_eq!(send(change).await.0, 200, "{path}");
        assert_eq!(show().await, expected, "{path}");
    }
}
