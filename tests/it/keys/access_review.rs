//! Tests that revocations are not undone silently when the coordinators return to an earlier state.

use proto::identity::Role;
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto_types::Code;
use serde_json::json;
use tests::faults::crash_points::copy_tree;
use tests::wait::until_true;
use tests::{Fleet, GrpcResultExt, text};

use crate::keys::personal::{User, back_up, enroll, share_flags};

async fn has_finding(user: &User, kind: &str) -> bool {
    let findings = user.json("finding list").await;
    findings.as_array().unwrap().iter().any(|finding| finding["kind"] == kind)
}

async fn assert_needs_review(user: &User, command: &str) {
    let output = user.run(command).await;
    output.assert_refused(command, Code::PermissionDenied, &["access list --confirm"]);
}

/// Replaces the coordinator with an empty one, and restores a snapshot.
async fn lose_and_restore(fleet: &mut Fleet, snapshot: &str) {
    fleet.stop_all().await;
    std::fs::remove_dir_all(fleet.node(1).data()).unwrap();
    fleet.start_and_wait().await;
    let key = fleet.recovery_files();
    let restore = ["snapshot", "restore", snapshot, "--recovery-key", text(&key)];
    let restored = fleet.admin_cli().json(&restore).await;
    assert!(restored["warnings"].to_string().contains("strongroom user list"), "{restored}");
}

#[tests::simulated(second_tier)]
async fn snapshot_restore_blocks_grants_until_access_is_reviewed() {
    let mut fleet = Fleet::start_single().await;
    let (harbour, root, alice, bob) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Operator),
        User::new(&fleet, "bob", Role::Admin)
    );
    root.json(&alice.grant("-l env=prod")).await;
    root.json(&bob.grant("--all")).await;
    let snapshot = fleet.scratch("snapshots").join("fleet.snapshot");
    root.json(&format!("snapshot save {} --include-bundles", text(&snapshot))).await;
    root.json("access revoke alice").await;
    back_up(&harbour, "lost").await;
    lose_and_restore(&mut fleet, text(&snapshot)).await;

    let shares = share_flags(&fleet.recovery_shares());
    let carol = User::new(&fleet, "carol", Role::Admin).await;
    carol.json(&format!("access init {shares}")).await;
    let _quay = enroll(&fleet, "quay", "env=prod").await;
    let diverged = json!({"cluster": "harbour", "state": "diverged"});
    until_true("the agent rejects the log", async || {
        carol.json("access list").await["pending"][0] == diverged
    })
    .await;
    assert!(has_finding(&carol, "access-log-rejected").await);

    // Neither clearing findings nor a user without the admin role completes the review.
    let restored = carol.json("finding clear --kind restored --subject 1").await;
    assert!(restored["cleared"]["remedy"].to_string().contains("access list"), "{restored}");
    assert_needs_review(&carol, "finding clear --kind access-unreviewed").await;
    let unauthorized = alice.run("access list --confirm --yes").await;
    unauthorized.assert_refused("an operator", Code::PermissionDenied, &["admin"]);
    assert_needs_review(&carol, "access sync --yes").await;
    assert_needs_review(&alice, "access sync").await;
    assert_needs_review(&carol, &alice.grant(&format!("--cluster quay {shares}"))).await;
    let add_signer = format!("access signer add bob --user-fingerprint {}", bob.fingerprint);
    assert_needs_review(&carol, &add_signer).await;

    // The machine that knows the lost entry can still list and revoke, but cannot grant.
    let listed = root.run("access list").await;
    listed.assert_refused("a lost entry", Code::Rollback, &["access init --reset"]);
    assert_eq!(listed.json()["grants"][0]["user"], "alice");
    let revoked = root.json("access revoke alice --no-wait").await;
    assert_eq!(revoked["revoked"], json!({"alice": ["harbour"]}));
    root.run("access sync --yes").await.assert_refused("after revoking", Code::Rollback, &[]);

    let unconfirmed = carol.run("access list --confirm").await;
    unconfirmed.assert_refused("no terminal", Code::InvalidArgument, &["--yes"]);
    assert_needs_review(&alice, "access sync").await;
    let reviewed = carol.json("access list --confirm --yes").await;
    assert_eq!(reviewed["review"]["clusters"], json!(["harbour", "quay"]));
    assert!(reviewed["review"]["users"].is_array(), "{reviewed}");
    let audit = carol.json("audit list --action clear-finding").await.to_string();
    assert!(audit.contains("access-unreviewed"), "{audit}");
    assert_eq!(carol.json("access sync --yes").await["granted"], json!({"bob": ["quay"]}));
    alice.assert_cannot_restore("quay", &["no grant"]).await;

    // The agent accepts a new log.
    root.json(&format!("access init --reset {shares}")).await;
    root.json(&bob.grant("--all")).await;
    assert!(!has_finding(&root, "access-log-rejected").await);
    let after = back_up(&harbour, "after").await;
    assert_eq!(bob.restore(&after).await.unwrap(), "after");
    assert_eq!(bob.restore("harbour@1").await.unwrap(), "harbour");
    alice.assert_cannot_restore(&after, &["no grant"]).await;
}

#[tests::simulated]
async fn coordinators_refuse_unreviewed_grants_from_any_client() {
    let mut fleet = Fleet::start_single().await;
    let (mut harbour, _quay, root, alice, bob) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        enroll(&fleet, "quay", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer),
        User::new(&fleet, "bob", Role::Viewer)
    );
    root.json(&alice.grant("--all")).await;
    harbour.stop().await;
    let snapshot = fleet.scratch("snapshots").join("fleet.snapshot");
    root.json(&format!("snapshot save {} --include-bundles", text(&snapshot))).await;
    root.json(&bob.grant("--all --no-wait")).await;
    let admin = fleet.user(Role::Admin);
    let mut client = AccessClient::new(admin.channel(&fleet.address(1)));
    let log = client.get_access_log(v1::GetAccessLogRequest::default()).await.answer().unwrap();
    lose_and_restore(&mut fleet, text(&snapshot)).await;

    let mut client = AccessClient::new(admin.channel(&fleet.address(1)));
    let entry = log.entries.last().unwrap().clone();
    let grant = v1::AppendAccessEntryRequest { entry, ..Default::default() };
    let refused = client.append_access_entry(grant).await.answer().unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    let share = v1::ShareReadKeysRequest { cluster: "harbour".to_owned(), ..Default::default() };
    let refused = client.share_read_keys(share).await.answer().unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");

    // A partial revocation is signed as a smaller grant. A reset needs no other review.
    root.json("access revoke alice --cluster harbour --no-wait").await;
    root.json(&format!("access init --reset {}", share_flags(&fleet.recovery_shares()))).await;
    root.json(&bob.grant("--cluster quay")).await;
    assert_eq!(bob.restore("quay@1").await.unwrap(), "quay");
}

#[tests::simulated]
async fn disk_rollback_requires_a_review_of_access() {
    let mut fleet = Fleet::start_single().await;
    let (_harbour, root, alice) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer)
    );
    root.json(&alice.grant("--all")).await;
    let (data, image) = (fleet.node(1).data().to_owned(), fleet.scratch("images").join("data"));
    fleet.stop_all().await;
    copy_tree(&data, &image);
    fleet.start_node(1).await;
    root.json("access revoke alice").await;
    fleet.stop_all().await;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&image, &data).unwrap();
    fleet.start_node(1).await;

    until_true("the agent reports", async || has_finding(&root, "access-log-rejected").await).await;
    assert_needs_review(&alice, "access sync").await;
    // Repeating the only lost change recreates its entry, so the agent needs no reset.
    root.json("access revoke alice").await;
    assert!(!has_finding(&root, "access-log-rejected").await);
    root.json("access list --confirm --yes").await;
    root.json("access sync").await;
}
