//! Tests that coordinators cannot add a reader or undo a revocation, and that a reader gets
//! decryption keys only (invariant K4). A proxy tampers with the responses of an honest fleet.

use backup::keys::access::FetchedLog;
use bundle::{PersonalKey, PersonalKeyFile};
use prost::Message;
use proto::identity::{Principal, Role};
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto_types::access::{AccessChange, AccessEntry, SignedEntry};
use proto_types::env::SystemRandom;
use proto_types::{Code, NodeId};
use serde_json::json;
use tests::faults::malicious_coordinator::MaliciousCoordinator;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet};

use crate::keys::hostile::insert_proxy;
use crate::keys::personal::{User, back_up, enroll};

const GET_LOG: &str = "/strongroom.v1.Access/GetAccessLog";

fn personal_key(user: &User) -> PersonalKey {
    let text = std::fs::read_to_string(user.directory.join("personal.key")).unwrap();
    let Ok(PersonalKeyFile::Plain(key)) = PersonalKeyFile::from_text(&text) else {
        panic!("the key has no passphrase");
    };
    key
}

/// Returns the log with the user's proofs and key packages for harbour.
async fn log_for(fleet: &Fleet, user: &User) -> v1::GetAccessLogResponse {
    let channel = User::principal(fleet, user.name, Role::Viewer).channel(&fleet.address(1));
    let request = v1::GetAccessLogRequest { cluster: "harbour".to_owned(), ..Default::default() };
    AccessClient::new(channel).get_access_log(request).await.unwrap().into_inner()
}

/// Routes a user's requests through a proxy.
async fn proxy_for(fleet: &Fleet, user: &User, role: Role) -> MaliciousCoordinator {
    let certificate =
        fleet.pki.issue(&format!("proxy-{}", user.name), Principal::Coordinator(NodeId::new(1)));
    let caller = User::principal(fleet, user.name, role);
    let proxy = MaliciousCoordinator::start(&certificate, &fleet.address(1), &caller).await;
    let _ = Cli::for_fleet(&user.directory, &[proxy.address()], caller.files());
    let _ = std::fs::remove_file(user.directory.join("coordinators.met"));
    proxy
}

/// Starts a stopped agent, and serves it `log` until it has logged `refusal`.
async fn start_with_log(
    proxy: &MaliciousCoordinator,
    agent: &mut Agent,
    log: v1::GetAccessLogResponse,
    refusal: &str,
) {
    proxy.rewrite_responses(move |method, message| {
        if method.ends_with("/Attend") {
            let mut response = v1::AttendResponse::decode(message).ok()?;
            response.assignment.as_mut()?.access_log_head = log.head_hash.clone();
            return Some(response.encode_to_vec());
        }
        (method == GET_LOG).then(|| log.encode_to_vec())
    });
    let path = agent.directory().join("log.json");
    std::fs::remove_file(&path).unwrap();
    agent.start().await;
    until_true(refusal, async || std::fs::read_to_string(&path).unwrap().contains(refusal)).await;
}

#[tests::simulated]
async fn invariant_k4_coordinators_cannot_add_a_reader() {
    let fleet = Fleet::start_single().await;
    let (mut agent, admin, alice, mallory) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer),
        User::new(&fleet, "mallory", Role::Admin)
    );
    admin.json(&alice.grant("--all")).await;
    agent.stop().await;
    let proxy = insert_proxy(&fleet, &agent).await;

    // They append a copy of Alice's grant for another key, signed with that key.
    let (mut log, key) = (log_for(&fleet, &alice).await, personal_key(&mallory));
    let last = SignedEntry::decode(log.entries.last().unwrap()).unwrap();
    let (author, previous) = (key.signing_key().public(), last.position().hash);
    let mut entry =
        AccessEntry { index: last.entry().index + 1, previous, author, ..last.entry().clone() };
    let AccessChange::Grant { users, .. } = &mut entry.change else { panic!("{entry:?}") };
    (users[0].user, users[0].key) = ("mallory".to_owned(), key.public());
    let forged = key.signing_key().sign_access_entry(&entry).unwrap();
    (log.entries, log.head_hash) =
        (vec![forged.to_vec().into()], forged.position().hash.as_bytes().to_vec().into());
    start_with_log(&proxy, &mut agent, log, "is not signed by a signer").await;
    let state = std::fs::read_to_string(agent.directory().join("access.json")).unwrap();
    assert!(state.contains("alice") && !state.contains("mallory"), "{state}");

    // They substitute their own key for a user's.
    let (bob, substitute) = (
        User::new(&fleet, "bob", Role::Viewer).await,
        PersonalKey::generate(&SystemRandom).public(),
    );
    let proxy = proxy_for(&fleet, &admin, Role::Admin).await;
    proxy.rewrite_responses(move |method, message| {
        let mut response = v1::ListAccessResponse::decode(message)
            .ok()
            .filter(|_| method.ends_with("/ListAccess"))?;
        response.users.iter_mut().find(|it| it.user == "bob")?.public_key =
            substitute.to_vec().into();
        Some(response.encode_to_vec())
    });
    let refused = admin.run(&bob.grant("--all")).await;
    refused.assert_refused("a substituted key", Code::WrongKey, &["substituted"]);

    // They report another signing key for a cluster that is in someone else's grant.
    proxy.rewrite_responses(move |method, message| {
        let mut response = v1::ListClustersResponse::decode(message)
            .ok()
            .filter(|_| method.ends_with("/ListClusters"))?;
        response.clusters[0].signing_key = substitute.signing.as_bytes().to_vec().into();
        Some(response.encode_to_vec())
    });
    let refused = admin.run(&bob.grant("--all")).await;
    refused.assert_refused("a substituted signing key", Code::BadSignature, &["cluster pin"]);
}

#[tests::simulated]
async fn invariant_k4_replayed_grant_cannot_undo_a_revocation() {
    let fleet = Fleet::start_single().await;
    let (mut agent, admin, alice, bob) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer),
        User::new(&fleet, "bob", Role::Viewer)
    );
    admin.json(&bob.grant("--all --no-wait")).await;
    admin.json(&alice.grant("--all")).await;
    let (before, granted) = (back_up(&agent, "before").await, log_for(&fleet, &alice).await);

    // The revocation is not reported as done until the agent has acknowledged it.
    agent.stop().await;
    let state = agent.directory().join("access.json");
    let outdated = std::fs::read(&state).unwrap();
    let revoked = admin.run("access revoke alice --timeout 1s").await;
    revoked.assert_refused("an offline agent", Code::Partial, &["harbour", "can decrypt"]);
    assert!(revoked.stdout.contains("unseal keys and root token"), "{}", revoked.stdout);
    assert_eq!(admin.json("access list").await["pending"][0]["cluster"], "harbour");
    let proxy = insert_proxy(&fleet, &agent).await;
    agent.start().await;
    until_true("the agent acknowledges", async || {
        admin.json("access list").await["pending"] == json!([])
    })
    .await;

    // The key bundle records the revocation, even if the agent's state is outdated or lost.
    for content in [outdated, Vec::new()] {
        agent.stop().await;
        std::fs::write(&state, content).unwrap();
        start_with_log(&proxy, &mut agent, granted.clone(), "which was verified earlier").await;
    }
    proxy.rewrite_responses(|_, _| None);
    let after = back_up(&agent, "after").await;
    assert_eq!(bob.restore(&after).await.unwrap(), "after");
    alice.assert_cannot_restore(&after, &["no grant"]).await;

    // With the coordinators' help, Alice still decrypts older backups, and no newer one.
    let proxy = proxy_for(&fleet, &alice, Role::Viewer).await;
    proxy.rewrite_responses(move |method, _| (method == GET_LOG).then(|| granted.encode_to_vec()));
    assert_eq!(alice.restore(&before).await.unwrap(), "before");
    alice.assert_cannot_restore(&after, &["have not received"]).await;
}

#[tests::simulated]
async fn invariant_k4_reader_gets_no_cluster_or_signing_key() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    let (agent, admin, alice) = tokio::join!(
        Agent::enroll(&fleet, "harbour", &source, &["*.key"]),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer)
    );
    // An agent's own keys are backed up when it runs in the cluster that it protects.
    for name in ["kek.key", "signing.key"] {
        std::fs::copy(agent.directory().join(name), source.join(name)).unwrap();
    }
    std::fs::write(source.join("database.key"), "a source's key").unwrap();
    back_up(&agent, "content").await;
    admin.json(&alice.grant("--all")).await;

    for (backup, name) in [("harbour@1", "backfilled"), ("harbour", "newest")] {
        let to = fleet.scratch("targets").join(name);
        let restored =
            alice.json(&format!("restore {backup} --to {}", to.display())).await.to_string();
        assert!(restored.contains("omitting items that contain a strongroom key"), "{restored}");
        assert_eq!(std::fs::read_to_string(to.join("database.key")).unwrap(), "a source's key");
        assert!(!to.join("kek.key").exists() && !to.join("signing.key").exists());
    }
    let to = fleet.scratch("targets").join("with-the-cluster-key");
    let _ = agent.restore(&[], &to).await.success();
    assert!(to.join("signing.key").exists());

    // Another user who obtains Alice's key package cannot decrypt it.
    let client = User::principal(&fleet, "alice", Role::Viewer).retrying_client(fleet.addresses());
    let packages = FetchedLog::fetch(&client, None, "harbour").await.unwrap().packages;
    let opens = |user| packages[0].open(&personal_key(user), (fleet.id, agent.id)).is_some();
    assert!(opens(&alice) && !opens(&admin));
}
