//! Tests of automatic certificate renewal, and of recovery from expired certificates.

use std::time::Duration;

use proto::authority::{PrivateKey, certificates_of};
use proto::tls::TlsFiles;
use proto_types::env::{Clock, SystemClock, SystemRandom};
use proto_types::{Code, LogTime};
use tests::cli::Cli;
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, Runbook, text};

use crate::access::enroll::{
    EnrolledAgent, cluster_token, enroll_user, loopback, operate, user_tls,
};
use crate::advice::driver::recommended;

const DAY_MS: u64 = 86_400_000;

/// Certificates last only seconds here, so any client that still works must have renewed.
#[tests::second_tier]
async fn renewal_of_all_certificates_needs_no_restart() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(2)).await;
    assert!(fleet.hosts[0].stop().await.success());
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let config_text = std::fs::read_to_string(&config).expect("coordinator.toml");
    let lives = "\n[certificates]\nagent_seconds = 36\noperator_seconds = 36\n\
                 coordinator_seconds = 36\n";
    std::fs::write(&config, config_text + lives).expect("coordinator.toml");
    fleet.start_first_host().await;
    let token = cluster_token(&fleet, &["harbour"]).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&token, &[]).await.success();
    agent.start().await;
    let token = fleet.token(1, &[]).await;
    let _ = fleet.join(1, &token).await.success();
    fleet.hosts[1].start();
    let ann = enroll_user(&fleet, "ann", "viewer", &[]).await;
    let node = fleet.hosts[1].directory().join("tls/node.pem");
    let files = [agent.tls().certificate, node, user_tls(&ann).certificate];
    let first = files.clone().map(|path| std::fs::read(path).expect("a certificate"));
    let ends = first.clone().map(|pem| {
        let leaf = certificates_of(&pem).expect("certificates").remove(0);
        proto::authority::CertificateMetadata::of(&leaf).expect("facts").ends
    });
    let last = *ends.iter().max().expect("three");
    until_true("all first certificates have ended", async || {
        // A user's certificate is renewed when it is used.
        let _ = operate(&ann, &["status"]).await.success();
        SystemClock.now() > last
    })
    .await;
    for (path, first) in files.iter().zip(&first) {
        assert_ne!(&std::fs::read(path).expect("a certificate"), first, "{}", path.display());
    }
    let _ = agent.log().wait_for("certificate_renewed", |_| true).await;
    let _ = fleet.hosts[1].log().wait_for("certificate_renewed", |_| true).await;
    let _ = agent.backup().await.success();
    until_true("the second coordinator is reached", async || {
        let nodes = fleet.json(0, &["node", "list"]).await;
        nodes["nodes"].as_array().expect("nodes").iter().all(|node| node["reachable"] == true)
    })
    .await;
    let listed = fleet.json(0, &["user", "list"]).await;
    let names = listed.as_array().expect("a list").iter().map(|user| &user["name"]);
    assert_eq!(names.collect::<Vec<_>>(), ["admin", "ann"], "{listed}");
    let renewed = fleet.json(0, &["audit", "list"]).await;
    let renewed =
        renewed.as_array().expect("a list").iter().filter(|e| e["act"] == "renew-certificate");
    let actors: std::collections::BTreeSet<String> =
        renewed.map(|entry| entry["actor"]["kind"].to_string()).collect();
    assert_eq!(actors.len(), 3, "{actors:?}");
}

/// Replaces a certificate with one that was issued at `now`.
fn reissue(fleet: &BootstrappedFleet, files: &TlsFiles, now: LogTime, life_ms: u64) {
    use proto::authority::{CertificateTerms, IntermediateCa};
    let host = &fleet.hosts[0];
    let authority = IntermediateCa::from_pem(
        host.text("tls/authority.pem").as_bytes(),
        &host.text("tls/authority.key"),
    );
    let present = files.load().expect("certificates");
    let identity = present.identity().clone();
    let key = PrivateKey::generate().expect("a key");
    let term = CertificateTerms { generation: present.certificate_metadata().generation, life_ms };
    let certified = authority.and_then(|a| a.certify(&identity, &key, &term, now, &SystemRandom));
    std::fs::write(&files.certificate, certified.expect("certified").chain).expect("written");
    std::fs::write(&files.key, key.to_pem().as_bytes()).expect("written");
}

#[tests::second_tier]
async fn certificates_expired_are_recovered_by_runbook() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let token = cluster_token(&fleet, &["harbour"]).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&token, &[]).await.success();
    agent.start().await;
    let _ = agent.backup().await.success();
    drop(agent.process.take());
    let ann = enroll_user(&fleet, "ann", "viewer", &[]).await;
    assert!(fleet.hosts[0].stop().await.success());

    let directory = fleet.hosts[0].directory().to_owned();
    let at = |name: &str| directory.join("tls").join(name);
    let node = TlsFiles { ca: at("ca.pem"), certificate: at("node.pem"), key: at("node.key") };
    let all = [node, fleet.admin(), agent.tls(), user_tls(&ann)];
    for files in &all {
        reissue(&fleet, files, SystemClock.now(), 1000);
    }
    let ends = |files: &TlsFiles| files.load().expect("certificates").certificate_metadata().ends;
    let last = all.iter().map(ends).max().expect("four");
    until_true("they have ended", async || SystemClock.now() > last).await;

    let host = fleet.directory().join("runbook");
    std::fs::create_dir_all(&host).expect("a directory");
    Runbook::link_coordinator_dir(&host, &directory);
    let mut page = Runbook::for_new_hosts(&host, "troubleshooting.md#certificates-have-expired");
    let user_dir = fleet.user_dir();
    let variables = [("OPERATOR", text(&user_dir)), ("NAME", "ann"), ("CLUSTER", "harbour")];
    page.run_in(&host, &variables).await;
    until_true("the fleet serves", async || operate(&user_dir, &["status"]).await.exit == 0).await;
    let seen = page.run_in(&host, &variables).await;
    assert!(seen.contains("coordinator-1"), "{seen}");
    let advice = ["`strongroom user add ann --role viewer --again`"];
    operate(&ann, &["status"]).await.assert_refused("expired", Code::Unauthenticated, &advice);
    let token_of = |printed: &str| {
        let word = printed.split_whitespace().find(|word| word.starts_with("strongroom-enroll-"));
        word.expect("a token").to_owned()
    };
    let token = token_of(&page.run_in(&host, &variables).await);
    let enrolled = ["user", "enroll", &token, "--dir", text(&ann)];
    assert_eq!(Cli::without_user().run(&enrolled).await.success().json()["again"], true);
    let _ = operate(&ann, &["status"]).await.success();
    let token = token_of(&page.run_in(&host, &variables).await);
    page.finish();
    let again = agent.enroll(&token, &[]).await.success().json();
    assert_eq!(again["again"], true);
    agent.start().await;
    assert_eq!(agent.backup().await.success().json()["sequence"], 2);

    // The recovery key also renews the CA, using the replicated state if the first coordinator's
    // key file is missing.
    let stopped = Cli::without_user();
    let seed = fleet.directory().join("keys/recovery.key");
    let config = directory.join("coordinator.toml");
    let renew = ["fleet", "renew", "--config", text(&config), "--recovery-key", text(&seed)];
    let before = fleet.hosts[0].text("tls/authority.pem");
    let renewed = stopped.run(&renew).await.success().json();
    assert_eq!(renewed["authority_renewed"], true);
    assert_ne!(fleet.hosts[0].text("tls/authority.pem"), before);
    std::fs::remove_file(at("authority.sealed")).expect("removed");
    stopped.run(&renew).await.assert_refused("while it runs", Code::Busy, &["in use"]);
    drop(page);
    let _ = stopped.run(&renew).await.success();
    fleet.start_first_host().await;
    let done = until("the agent is let in again", async || {
        let done = agent.backup().await;
        (done.exit == 0).then_some(done)
    })
    .await;
    assert_eq!(done.json()["sequence"], 3);
}

#[tests::simulated]
async fn renewal_of_a_user_starts_after_seven_days() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let ann = enroll_user(&fleet, "ann", "viewer", &[]).await;
    let files = user_tls(&ann);
    let made = || files.load().expect("certificates").certificate_metadata().made;
    let now = made();
    // Returns whether a command renews a certificate of this age, and whether it warns.
    let use_at_age = async |days: u64| {
        reissue(&fleet, &files, now.minus_millis(days * DAY_MS), 90 * DAY_MS);
        let output = operate(&ann, &["node", "list"]).await.success();
        (made() >= now, output.stderr.contains("cannot renew"))
    };
    assert_eq!(use_at_age(6).await, (false, false));
    assert_eq!(use_at_age(8).await, (true, false));

    let other_command = std::fs::File::open(&ann).expect("a directory");
    other_command.lock().expect("locked");
    assert_eq!(use_at_age(8).await, (false, false));
    other_command.unlock().expect("unlocked");

    // Unlike a read-only directory, this also keeps root from writing the new key.
    std::fs::create_dir(ann.join("operator.key.next")).expect("a directory");
    assert_eq!(use_at_age(59).await, (false, false));
    assert_eq!(use_at_age(61).await, (false, true));
}

#[tests::simulated(second_tier)]
async fn renewal_overdue_warns_only_for_the_last_admin() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let viewer = enroll_user(&fleet, "viewer", "viewer", &[]).await;
    assert!(fleet.hosts[0].stop().await.success());
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let lifetime = "\n[certificates]\noperator_seconds = 300\n";
    std::fs::write(&config, fleet.hosts[0].text("coordinator.toml") + lifetime).expect("written");
    fleet.start_first_host().await;
    let ann = enroll_user(&fleet, "ann", "admin", &[]).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let bob = enroll_user(&fleet, "bob", "admin", &[]).await;
    enroll_user(&fleet, "limited", "admin", &["-l", "env=prod"]).await;
    enroll_user(&fleet, "operator", "operator", &[]).await;
    let _ = operate(&ann, &["user", "revoke", "admin"]).await.success();
    let expiring = async |count: usize| {
        until("the findings", async || {
            let all = operate(&viewer, &["finding", "list"]).await.success().json();
            let mut found = all.as_array().expect("a list").clone();
            found.retain(|it| it["kind"] == "certificate-expires");
            let is_complete = found.len() == count;
            found.retain(|it| it["severity"] != "info");
            is_complete.then_some(found)
        })
        .await
    };
    tokio::time::sleep(Duration::from_secs(235)).await;
    assert!(expiring(0).await.is_empty());
    let [warning] = &expiring(4).await[..] else { panic!("expected one warning") };
    assert_eq!((&warning["subject"], &warning["severity"]), (&"bob".into(), &"warning".into()));
    let command = recommended(warning["remedy"].as_str().expect("a remedy"), "status");
    let _ = operate(&bob, &command.split(' ').skip(1).collect::<Vec<_>>()).await.success();
    assert!(expiring(3).await.is_empty());

    // An admin who stays away anyway is told how to get back in.
    tokio::time::sleep(Duration::from_secs(305)).await;
    let help = operate(&bob, &["status"]).await.error().1;
    // The runbook's test runs this command, which reads the process's environment.
    let command = "strongroom user recover bob --config FILE --dir NEW_DIR --shares";
    assert_eq!(recommended(&help, "user recover"), command);
}
