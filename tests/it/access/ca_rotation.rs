//! Runs the CA rotation runbook on a live fleet.

use std::path::PathBuf;

use proto::authority::{CertificateTerms, IntermediateCa, PrivateKey};
use proto::identity::{Identity, Principal as Who, Role};
use proto::tls::TlsFiles;
use proto::v1;
use proto_types::Code;
use proto_types::env::{Clock, SystemClock, SystemRandom};
use serde_json::Value;
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, GrpcResultExt, Runbook, TestPrincipal, text};

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback, operate};

/// Issues an admin certificate with a CA key stolen from a coordinator.
fn forge_admin_certificate(fleet: &BootstrappedFleet, authority: &(String, String)) -> TlsFiles {
    let (chain, key) = authority;
    let authority = IntermediateCa::from_pem(chain.as_bytes(), key).expect("an authority");
    let id = fleet.admin().load().expect("the operator's files").identity().fleet;
    let party = Who::User { name: "thief".to_owned(), role: Role::Admin };
    let term = CertificateTerms { generation: 0, life_ms: 86_400_000 };
    let (key, now) = (PrivateKey::generate().expect("a key"), SystemClock.now());
    let identity = Identity { fleet: id, party };
    let certified = authority.certify(&identity, &key, &term, now, &SystemRandom);
    let at = |name: &str| fleet.directory().join(name);
    std::fs::write(at("thief.pem"), certified.expect("certified").chain).expect("written");
    std::fs::write(at("thief.key"), key.to_pem().as_bytes()).expect("written");
    std::fs::copy(fleet.admin().ca, at("thief.ca")).expect("copied");
    TlsFiles { ca: at("thief.ca"), certificate: at("thief.pem"), key: at("thief.key") }
}

async fn status(fleet: &BootstrappedFleet) -> Value {
    fleet.json(0, &["fleet", "authority", "status"]).await
}

async fn overlaps(fleet: &BootstrappedFleet) -> bool {
    let found = fleet.json(0, &["finding", "list"]).await;
    let mut found = found.as_array().expect("a list").iter();
    found.any(|finding| finding["kind"] == "authority-overlaps")
}

fn old_ca_users(status: &Value) -> Vec<String> {
    let left = status["left"].as_array().expect("a list").iter();
    left.map(|party| format!("{} {}", party["kind"], party["name"]).replace('"', "")).collect()
}

#[tests::second_tier]
async fn authority_rotation_keeps_backups_and_locks_out_thief() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(2)).await;
    // With two-minute certificates, agents check for renewal every ten seconds.
    assert!(fleet.hosts[0].stop().await.success());
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let contents = std::fs::read_to_string(&config).expect("coordinator.toml");
    let lives = "\n[certificates]\nagent_seconds = 120\n";
    std::fs::write(&config, contents + lives).expect("coordinator.toml");
    fleet.start_first_host().await;
    let mut agents = ["harbour", "quay"].map(|name| EnrolledAgent::in_directory(&fleet, name));
    let ann = enroll_user(&fleet, "ann", "viewer", &[]).await;
    fleet.join_and_promote(1).await;
    for (agent, name) in agents.iter_mut().zip(["harbour", "quay"]) {
        let token = cluster_token(&fleet, &[name]).await;
        let _ = agent.enroll(&token, &[]).await.success();
        agent.start().await;
        let _ = agent.backup().await.success();
    }
    let [mut harbour, mut quay] = agents;
    drop(quay.process.take());
    let stolen =
        (fleet.hosts[0].text("tls/authority.pem"), fleet.hosts[0].text("tls/authority.key"));
    let thief = TestPrincipal::from_files(&forge_admin_certificate(&fleet, &stolen));
    let address = fleet.hosts[1].address().to_owned();
    let request = v1::GetStatusRequest { stale: true, brief: false };
    let mut open = thief.fleet(&address);
    open.get_status(request).await.answer().expect("a thief is an admin");

    let host = fleet.directory().join("runbook");
    std::fs::create_dir_all(&host).expect("a directory");
    let mut page = Runbook::for_sections(&host, "keys.md", &["Rotate the CA"]);
    let (user_dir, keys) = (fleet.user_dir(), fleet.directory().join("keys"));
    let shares: Vec<PathBuf> = (1..=3).map(|n| keys.join(format!("share-{n}-of-5.txt"))).collect();
    let variables = [
        ("OPERATOR", text(&user_dir)),
        ("SHARE_1", text(&shares[0])),
        ("SHARE_2", text(&shares[1])),
        ("SHARE_3", text(&shares[2])),
        ("CLUSTER", "quay"),
    ];
    let before = std::fs::read(&harbour.tls().ca).expect("ca.pem");
    let contents = page.run_in(&host, &variables).await;
    assert!(contents.contains("rotated to number 1"), "{contents}");
    until_true("all that runs has moved on", async || {
        let _ = harbour.backup().await.success();
        old_ca_users(&status(&fleet).await) == ["agent quay", "operator ann"]
    })
    .await;
    let shown = page.run_in(&host, &variables).await;
    assert!(shown.contains("used by      agent quay"), "{shown}");
    let refused = fleet.run_as_admin(0, &["fleet", "authority", "end"]).await;
    refused.assert_refused("somebody is left", Code::Conflict, &["authority status"]);
    // The agent renews when it starts. The user renews after a command, unless the coordinator
    // answers too slowly.
    quay.start().await;
    until_true("everybody has", async || {
        let _ = operate(&ann, &["status"]).await.success();
        old_ca_users(&status(&fleet).await).is_empty()
    })
    .await;
    until_true("people are told that it may be ended", async || overlaps(&fleet).await).await;
    let ended = page.run_in(&host, &variables).await;
    assert!(ended.contains("no longer trusted"), "{ended}");

    until_true("nothing is left to do", async || !overlaps(&fleet).await).await;

    // The stolen certificate is rejected on the existing connection and on a new one.
    let refused = open.get_status(request).await.answer();
    // If the coordinator has closed the connection meanwhile, the new handshake fails instead.
    let code = refused.expect_err("the CA is no longer trusted").code();
    assert!(matches!(code, Code::Unauthenticated | Code::WrongFleet), "{code:?}");
    let again = TestPrincipal::from_files(&self::forge_admin_certificate(&fleet, &stolen));
    assert!(again.fleet(&address).get_status(request).await.answer().is_err());
    until_true("agents trust the new root alone", async || {
        let now = std::fs::read(&harbour.tls().ca).expect("ca.pem");
        now != before && String::from_utf8_lossy(&now).matches("BEGIN").count() == 1
    })
    .await;
    for agent in [&harbour, &quay] {
        let _ = agent.backup().await.success();
    }
    let _ = operate(&ann, &["status"]).await.success();

    // Rotate only the intermediate CA and leave a stopped agent behind. It re-enrolls with a token.
    drop(quay.process.take());
    let mut again = vec!["fleet", "authority", "rotate", "--keep-root"];
    for share in &shares {
        again.extend(["--share", text(share)]);
    }
    assert_eq!(fleet.json(0, &again).await["root_stays"], true);
    until_true("the other one has moved on", async || {
        let _ = operate(&ann, &["status"]).await.success();
        old_ca_users(&status(&fleet).await) == ["agent quay"]
    })
    .await;
    let done = fleet.json(0, &["fleet", "authority", "end", "--leave-behind"]).await;
    assert_eq!(done["ended"], true);
    let contents = page.run_in(&host, &variables).await;
    page.finish();
    let token = contents.split_whitespace().find(|word| word.starts_with("strongroom-enroll-"));
    assert_eq!(quay.enroll(token.expect("a token"), &[]).await.success().json()["again"], true);
    quay.start().await;
    for agent in [&quay, &harbour] {
        let done = until("it backs up", async || {
            let done = agent.backup().await;
            (done.exit == 0).then_some(done)
        });
        assert!(done.await.json()["sequence"].as_u64() > Some(1));
    }
    // Both coordinators restart from their files with all of this state.
    for host in [0, 1] {
        assert!(fleet.hosts[host].stop().await.success());
    }
    for host in [0, 1] {
        fleet.hosts[host].start();
    }
    fleet.wait_until_serving().await;
    let events = fleet.json(0, &["audit", "list", "--action", "rotate-authority"]).await;
    assert_eq!(events.as_array().map(Vec::len), Some(2));
    drop(harbour.process.take());
}
