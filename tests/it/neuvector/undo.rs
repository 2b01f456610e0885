//! Tests the undo of partial NeuVector restores, and the warnings of their plans.

use neuvector_mock::{Fault, InitialState};
use proto_types::Code;
use serde_json::{Value, json};
use tests::Agent;
use tests::servers::neuvector::NeuVector;

use super::backup::{change, enroll_with, restore_to_neuvector, start_neuvector, state};
use super::restore::{
    DENY, DENY_ORDER, ORDER, OVERWRITE, add_rule, ids, lose_group, remove, set_order,
};
use crate::vault::backup::{back_up_complete, undo};

async fn restore(
    neuvector: &NeuVector,
    agent: &Agent,
    backup: u64,
    names: &[&str],
    more: &[&str],
) -> Value {
    let flags = names.iter().flat_map(|name| ["--include", name]).chain(more.iter().copied());
    restore_to_neuvector(neuvector, agent, backup, &Vec::from_iter(flags)).await.success().json()
}

#[tests::second_tier]
async fn neuvector_undo_deletes_created_items_unless_they_are_used() {
    let test = "neuvector_undo_deletes_created_items_unless_they_are_used";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let backup = back_up_complete(&agent).await;
    lose_group(&neuvector).await;
    remove(&neuvector, &[DENY, "registry/quay-hub"]).await;
    set_order(&neuvector, DENY_ORDER, &[1001]).await;
    change(&neuvector, "server/ldap1", |server| server["ldap"]["port"] = 1.into()).await;
    let (before, names) =
        (state(&neuvector).await, ["group/quay-db", "admission/1000", "registry/quay-hub"]);

    let report =
        restore(&neuvector, &agent, backup, &[&names[..], &["server/ldap1"]].concat(), &OVERWRITE)
            .await;
    assert_eq!(undo(&agent, &report, &[]).await.success().json()["state"], "undone");
    assert_eq!(state(&neuvector).await, before);

    // The REST API gives the admission rule another ID, and deleting logs no user out.
    let session = neuvector.controller().await.add_session();
    let report = restore(&neuvector, &agent, backup, &names, &["--keep-sessions"]).await;
    assert_eq!(ids(&neuvector, DENY_ORDER).await, [1001, 1003]);
    assert_eq!(undo(&agent, &report, &[]).await.success().json()["state"], "undone");
    assert_eq!(state(&neuvector).await, before);
    assert!(neuvector.controller().await.has_session(&session));

    // One restored rule is edited, and a newer rule for the group takes the ID of the other.
    let report = restore(&neuvector, &agent, backup, &["group/quay-db"], &[]).await;
    add_rule(&neuvector, 3).await;
    change(&neuvector, "policy/default/rule/3", |rule| rule["to"] = "quay-db".into()).await;
    change(&neuvector, "policy/default/rule/1", |rule| rule["ports"] = "tcp/1".into()).await;
    undo(&agent, &report, &[]).await.assert_refused("edited", Code::Conflict, &["rule/1"]);
    let undone = undo(&agent, &report, &OVERWRITE).await.success().json();
    assert_eq!([&undone["state"], &undone["reasons"][0]], ["partly-undone", "not-deleted"]);
    assert!(undone.to_string().contains("rule/3 refers to it"), "{undone}");
    let again = undo(&agent, &report, &[]).await;
    assert!(again.stderr.contains("When it is unused, run the undo again"), "{again:?}");
    assert_eq!(ids(&neuvector, ORDER).await, [9, 2, 3]);
    assert!(state(&neuvector).await.contains_key("process_profile/quay-db"));

    remove(&neuvector, &["policy/default/rule/3"]).await;
    set_order(&neuvector, ORDER, &[9, 2]).await;
    neuvector.controller().await.fault(Fault::NextDeleteIsLost);
    undo(&agent, &report, &[]).await.assert_refused(
        "lost",
        Code::Partial,
        &["verification export"],
    );
    assert_eq!(undo(&agent, &report, &[]).await.success().json()["state"], "undone");
    assert_eq!(state(&neuvector).await, before);
}

#[tests::second_tier]
async fn neuvector_plans_name_overtaken_rules_webhooks_and_credentials() {
    let test = "neuvector_plans_name_overtaken_rules_webhooks_and_credentials";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let (response, response_order) =
        ("response_rule/default/rule/2", "response_rule/default/rules");
    let mut nina = state(&neuvector).await["user/admin"].clone();
    nina["fullname"] = "nina".into();
    change(&neuvector, "user/nina", |user| *user = nina).await;
    change(&neuvector, "user_role/auditor", |role| *role = json!({"name": "auditor"})).await;
    change(&neuvector, "server/ldap1", |server| server["ldap"]["default_role"] = "auditor".into())
        .await;
    change(&neuvector, "system", |system| system["webhooks"] = json!([{"name": "chat"}])).await;
    change(&neuvector, response, |rule| rule["webhooks"] = json!(["chat"])).await;
    let (_fleet, agent) = enroll_with(&neuvector, "").await;
    let backup = back_up_complete(&agent).await;

    remove(&neuvector, &["policy/default/rule/1", response]).await;
    add_rule(&neuvector, 9).await;
    change(&neuvector, "policy/default/rule/9", |rule| rule["action"] = "deny".into()).await;
    set_order(&neuvector, ORDER, &[2, 9, 3]).await;
    set_order(&neuvector, response_order, &[1]).await;
    change(&neuvector, "system", |system| system["webhooks"] = json!([])).await;
    let report = restore(&neuvector, &agent, backup, &["rules/1", "response/2"], &[]).await;
    assert!(report["rules"].to_string().contains("[1] 2 9 3"), "{report}");
    assert!(report["warnings"].to_string().contains("rule 9 (deny external -> nodes"), "{report}");
    assert_eq!(report.to_string().matches(r#"webhook \"chat\" is missing"#).count(), 1, "{report}");

    // The undo must not log in with the revived API key, which it deletes.
    remove(&neuvector, &["user/nina", "apikey/admin", "user_role/auditor", "server/ldap1"]).await;
    let key = neuvector.key_file("rescue", "admin").await;
    let (before, login) = (state(&neuvector).await, ["--neuvector-key-file", tests::text(&key)]);
    let full = restore(
        &neuvector,
        &agent,
        backup,
        &[],
        &[&login[..], &OVERWRITE, &["--dry-run"]].concat(),
    )
    .await;
    let report = restore(&neuvector, &agent, backup, &["user", "apikey", "server"], &login).await;
    for plan in [&full, &report] {
        let warnings = plan["warnings"].to_string();
        assert!(
            warnings.contains(": apikey/admin (role admin), server/ldap1 (default role auditor), user/nina (role admin)\""),
            "{warnings}"
        );
    }
    assert!(state(&neuvector).await.contains_key("user_role/auditor"));
    undo(&agent, &report, &[]).await.success();
    assert_eq!(state(&neuvector).await, before);
}

#[tests::second_tier]
async fn neuvector_undo_spares_later_changes_and_groups_with_members() {
    let test = "neuvector_undo_spares_later_changes_and_groups_with_members";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let set_mode = async |mode: &str| {
        change(&neuvector, "group/quay-db", |it| {
            (it["cfg_type"], it["policy_mode"]) = (1.into(), mode.into())
        })
        .await;
    };
    set_mode("Protect").await;
    let backup = back_up_complete(&agent).await;

    // Only the group was restored, so its rules keep their later changes.
    change(&neuvector, "group/quay-web", |group| group["comment"] = "edited".into()).await;
    let report = restore(&neuvector, &agent, backup, &["group/quay-web"], &OVERWRITE).await;
    remove(&neuvector, &["policy/default/rule/2"]).await;
    set_order(&neuvector, ORDER, &[1, 3]).await;
    change(&neuvector, "policy/default/rule/1", |rule| rule["action"] = "deny".into()).await;
    let mut expected = state(&neuvector).await;
    expected.get_mut("group/quay-web").expect("a group")["comment"] = "edited".into();
    undo(&agent, &report, &[]).await.success();
    assert_eq!(state(&neuvector).await, expected);

    // NeuVector refuses to delete the learned group, which must keep its rules.
    remove(&neuvector, &["group/quay-db", "policy/default/rule/1", "policy/default/rule/3"]).await;
    set_order(&neuvector, ORDER, &[]).await;
    let report = restore(&neuvector, &agent, backup, &["group/quay-db"], &[]).await;
    undo(&agent, &report, &[]).await.assert_refused("members", Code::Partial, &["has members"]);
    assert_eq!(ids(&neuvector, ORDER).await, [1, 3]);
    set_mode("Discover").await;
    undo(&agent, &report, &OVERWRITE).await.success();
    assert!(ids(&neuvector, ORDER).await.is_empty());
}

#[tests::second_tier]
async fn neuvector_restores_name_the_newer_items_that_stay() {
    let test = "neuvector_restores_name_the_newer_items_that_stay";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let backup = back_up_complete(&agent).await;
    add_rule(&neuvector, 3).await;
    add_rule(&neuvector, 9).await;
    set_order(&neuvector, ORDER, &[9, 1, 2, 3]).await;
    let report = restore(&neuvector, &agent, backup, &[], &["--exclude", "user"]).await;
    for part in [&report["warnings"], &report["report"]["notes"]] {
        assert!(part.to_string().contains("rule/3, policy/default/rule/9"), "{report}");
    }
    for warning in ["rule/3 now belongs to a different", "may have no effect"] {
        assert!(report["warnings"].to_string().contains(warning), "{report}");
    }

    // The undo of a full restore does not depend on a field that was unusable before it.
    let keys = neuvector.keys().await;
    let registry = state(&neuvector).await["registry/quay-hub"].clone();
    let field = registry["password"].as_str().expect("a field").replacen("a-1-", "a-7-", 1);
    change(&neuvector, "registry/quay-hub", |it| it["password"] = field.into()).await;
    let report = restore(&neuvector, &agent, backup, &[], &OVERWRITE).await;
    let undone = undo(&agent, &report, &OVERWRITE).await;
    assert!(ids(&neuvector, ORDER).await.contains(&9), "{undone:?}");
    assert!([undone.stdout, undone.stderr].concat().contains("/password"));
    assert_eq!(neuvector.keys().await, keys);
}
