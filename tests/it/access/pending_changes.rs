//! Tests that a destructive change needs a second admin and a delay.

use proto_types::Code;
use tests::BootstrappedFleet;

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback, operate};

#[tests::simulated]
async fn sabotage_by_one_admin_is_delayed_and_cancelable() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let token = cluster_token(&fleet, &["harbour"]).await;
    let agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&token, &[]).await.success();
    let bob = enroll_user(&fleet, "bob", "admin", &[]).await;
    let ann = enroll_user(&fleet, "ann", "operator", &[]).await;
    let refused = operate(&ann, &["cluster", "delete", "harbour"]).await;
    refused.assert_refused("no admin", Code::PermissionDenied, &["role admin"]);
    let asked = fleet.json(0, &["cluster", "delete", "harbour"]).await;
    let change_id = asked["act"].as_u64().expect("a number").to_string();
    let own = fleet.run_as_admin(0, &["pending", "approve", &change_id]).await;
    own.assert_refused("the same admin", Code::PermissionDenied, &["another admin"]);
    let approved = operate(&bob, &["pending", "approve", &change_id]).await.success().json();
    assert!(approved["due"].is_string(), "{approved}");
    let listed = operate(&ann, &["pending", "list"]).await.success().json();
    assert_eq!(listed["delay_ms"], 72 * 3_600_000);
    let waits = &listed["acts"][0];
    let actual = [&waits["what"], &waits["cluster"], &waits["requested_by"], &waits["approved_by"]];
    assert_eq!(actual, ["delete-cluster", "harbour", "admin", "bob"]);
    let findings = fleet.json(0, &["finding", "list"]).await;
    let findings = findings.as_array().expect("a list").clone();
    assert!(findings.iter().any(|f| f["kind"] == "act-waits" && f["cluster"] == "harbour"));
    let cancelled = fleet.json(0, &["pending", "cancel", &change_id]).await;
    assert_eq!(cancelled["approved"], false);
    let listed = fleet.json(0, &["pending", "list"]).await;
    assert_eq!(listed["acts"].as_array().map(Vec::len), Some(0));
    assert_eq!(fleet.json(0, &["cluster", "list"]).await[0]["name"], "harbour");
    // Shortening the delay is itself a pending change. Lengthening it takes effect immediately.
    let shorter = fleet.json(0, &["pending", "delay", "1h"]).await;
    assert!(shorter["act"].is_u64(), "{shorter}");
    let _ = fleet.json(0, &["pending", "delay", "4d", "--floor"]).await;
    let listed = fleet.json(0, &["pending", "list"]).await;
    assert_eq!((&listed["delay_ms"], &listed["floor"]), (&345_600_000.into(), &true.into()));
    let events = fleet.json(0, &["audit", "list"]).await;
    let events: std::collections::BTreeSet<String> = events
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|entry| entry["act"].as_str().map(str::to_owned))
        .collect();
    for action in ["request-act", "approve-act", "cancel-act", "set-act-delay"] {
        assert!(events.contains(action), "{action} in {events:?}");
    }
}
