//! Runs the example controller with the automation role, and standard TLS clients during a CA rotation.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tests::host::binary::workspace;
use tests::servers::peers::{client, clients_available, tied_to_stdin};
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, Cli, text};

use crate::access::enroll::{EnrolledAgent, enroll_user, loopback, operate};

async fn rotate(fleet: &BootstrappedFleet) {
    let share = |number| fleet.directory().join(format!("keys/share-{number}-of-5.txt"));
    let shares: Vec<PathBuf> = (1..=3).map(share).collect();
    let mut arguments = vec!["fleet", "authority", "rotate"];
    arguments.extend(shares.iter().flat_map(|share| ["--share", text(share)]));
    fleet.json(0, &arguments).await;
}

/// Waits until only `left` users or agents depend on the previous CA.
async fn wait_for_renewals(fleet: &BootstrappedFleet, left: usize) {
    until_true("the certificates are renewed", async || {
        let status = fleet.json(0, &["fleet", "authority", "status"]).await;
        status["left"].as_array().expect("a list").len() == left
    })
    .await;
}

#[tests::second_tier]
async fn grpc_controller_manages_clusters_through_failover_renewal_and_rotation() {
    if let Err(reason) = clients_available() {
        return tests::skip::skip(
            "grpc_controller_manages_clusters_through_failover_renewal_and_rotation",
            &reason,
        );
    }
    let mut fleet = BootstrappedFleet::prepare(loopback(3)).await;
    let _ = fleet.init(&[]).await.success();
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let contents = fleet.hosts[0].text("coordinator.toml");
    std::fs::write(&config, contents.clone() + "\n[certificates]\noperator_seconds = 30\n")
        .unwrap();
    fleet.start_first_host().await;
    // Only its first certificate is short-lived, so the test's speed does not matter after that.
    let bot = enroll_user(&fleet, "bot", "automation", &["-l", "fleet=edge"]).await;
    let status = fleet.json(0, &["status"]).await;
    let [inventory, tokens, log] =
        ["inventory.json", "tokens", "controller.log"].map(|name| fleet.directory().join(name));
    let addresses: Vec<String> = fleet.hosts.iter().map(|host| host.address().to_owned()).collect();
    let list = |clusters: Value| {
        let (id, key) = (&status["fleet_id"], &status["recovery_key_fingerprint"]);
        let all = json!({"fleet_id": id, "recovery_key_fingerprint": key, "coordinators": addresses, "selector": {"fleet": "edge"}, "clusters": clusters});
        std::fs::write(&inventory, all.to_string()).unwrap();
    };
    let printed = async |line: &str| {
        until(&format!("{} has {line:?}", log.display()), async || {
            let output = std::fs::read_to_string(&log).unwrap();
            assert!(!output.contains("Traceback"), "{output}");
            output.lines().find_map(|it| Some(it.strip_prefix(line)?.to_owned()))
        })
        .await
    };
    let edge = json!({"labels": {"fleet": "edge"}});
    list(json!({"harbour": edge, "never": edge, "stray": {"labels": {"fleet": "core"}}}));
    assert!(fleet.hosts[0].stop().await.success());
    std::fs::write(&config, contents).unwrap();
    let mut command = tied_to_stdin(&client("python").expect("a client"));
    command
        .arg(workspace().join("deploy/examples/python/controller.py"))
        .args([&inventory, &bot, &tokens]);
    let output = std::fs::File::create(&log).unwrap();
    command.env("PYTHONPATH", workspace().join("proto")).stdin(Stdio::piped());
    let mut controller =
        command.stderr(output.try_clone().unwrap()).stdout(output).spawn().unwrap();
    fleet.start_first_host().await;
    printed("renewed the certificate with CA number 0").await;
    for host in [1, 2] {
        fleet.join_and_promote(host).await;
    }
    let start_agent = async |fleet: &BootstrappedFleet, name: &str| {
        printed(&format!("{name}: waiting for an agent")).await;
        let mut agent = EnrolledAgent::in_directory(fleet, name);
        let _ = agent
            .enroll(
                std::fs::read_to_string(tokens.join(format!("{name}.token"))).unwrap().trim(),
                &[],
            )
            .await
            .success();
        agent.start().await;
        let _ = agent.backup().await.success();
        printed(&format!("{name}: protected")).await;
        agent
    };
    let mut harbour = start_agent(&fleet, "harbour").await;
    assert!(printed("stray: refused").await.contains("fleet=edge"));
    let unused = std::fs::read_to_string(tokens.join("never.token")).unwrap();

    // The first host is the leader, and the only one that the controller could reach at first.
    assert_eq!(fleet.json(0, &["status"]).await["nodes"][0]["leader"], true);
    fleet.hosts[0].kill();
    let upgrading = json!({"labels": {"fleet": "edge", "rack": "7"}, "upgrading": true});
    list(json!({"harbour": upgrading}));
    let backup = printed("harbour: ready to upgrade; holding ").await;
    fleet.start_first_host().await;
    let holds = fleet.json(0, &["backup", "holds"]).await;
    assert_eq!((&holds[0]["point"], &holds[0]["releasable"]), (&json!(backup), &json!(true)));
    assert_ne!(backup, "harbour@1", "it is a new backup");
    assert_eq!(fleet.json(0, &["cluster", "list"]).await[0]["labels"], upgrading["labels"]);
    assert_ne!(
        EnrolledAgent::in_directory(&fleet, "never").enroll(unused.trim(), &[]).await.exit,
        0
    );

    rotate(&fleet).await;
    printed("renewed the certificate with CA number 1").await;
    wait_for_renewals(&fleet, 1).await;
    // An agent looks for a new CA when it starts.
    drop(harbour.process.take());
    harbour.start().await;
    wait_for_renewals(&fleet, 0).await;
    fleet.json(0, &["fleet", "authority", "end"]).await;
    list(json!({"harbour": edge, "quay": edge}));
    let quay = start_agent(&fleet, "quay").await;
    printed(&format!("harbour: released {backup}")).await;

    // Neither a wider limit nor a file that is being written retires anything.
    let token =
        crate::access::enroll::cluster_token(&fleet, &["zone", "--label", "fleet=core"]).await;
    let _ = EnrolledAgent::in_directory(&fleet, "zone").enroll(&token, &[]).await.success();
    fleet.json(0, &["user", "limit", "bot", "--none"]).await;
    std::fs::write(tokens.join("notes.token"), "not a token").unwrap();
    std::fs::write(&inventory, "{\"clusters\": {").unwrap();
    printed("inventory.json: keeping the previous inventory").await;
    // An empty backup is no basis for an upgrade.
    std::fs::remove_file(quay.directory.with_extension("source").join("file")).unwrap();
    list(json!({"quay": upgrading}));
    printed("quay: do not upgrade yet").await;
    assert_eq!(
        fleet.json(0, &["backup", "holds"]).await.to_string().matches("releasable").count(),
        0
    );
    printed("harbour: retired").await;
    let clusters = fleet.json(0, &["cluster", "list"]).await;
    let revoked = clusters.as_array().unwrap().iter().filter(|it| it["revoked"] == true);
    assert_eq!(revoked.map(|it| &it["name"]).collect::<Vec<_>>(), ["harbour"]);
    fleet.json(0, &["backup", "show", &backup]).await;
    assert!(tokens.join("notes.token").exists());
    controller.wait().expect("closing its stdin stops it");
}

/// Returns whether the Python client (BoringSSL), the Go client and OpenSSL each accept the first
/// coordinator with the files in `user`.
async fn standard_clients_connect(fleet: &BootstrappedFleet, user: &Path) -> [bool; 3] {
    let id = fleet.admin().load().unwrap().identity().fleet.to_string();
    let address = fleet.hosts[0].address();
    let mut python = tied_to_stdin(&client("python").expect("a client"));
    python
        .arg(workspace().join("deploy/examples/python/client.py"))
        .env("PYTHONPATH", workspace().join("proto"));
    let mut accepted = Vec::new();
    for mut command in [python, tied_to_stdin(&client("go").expect("a client"))] {
        let log = fleet.directory().join("client.log");
        let output = std::fs::File::create(&log).unwrap();
        command.args([&id, text(user), address]).stdin(Stdio::piped());
        let mut process =
            command.stderr(output.try_clone().unwrap()).stdout(output).spawn().unwrap();
        let first = until("a line", async || {
            std::fs::read_to_string(&log).ok().filter(|it| it.contains('\n'))
        })
        .await;
        accepted.push(first.starts_with("harbour has"));
        process.wait().unwrap();
    }
    let mut openssl = Command::new("openssl");
    openssl
        .args(["s_client", "-verify_return_error", "-connect", address, "-CAfile"])
        .arg(user.join("ca.pem"));
    [accepted[0], accepted[1], Cli::finish(openssl).await.exit == 0]
}

/// Rotates the CA twice. A client needs no help until the previous CA is retired.
async fn check_rotations(mut fleet: BootstrappedFleet) {
    fleet.start_first_host().await;
    let token = crate::access::enroll::cluster_token(&fleet, &["harbour"]).await;
    let _ = EnrolledAgent::in_directory(&fleet, "harbour").enroll(&token, &[]).await.success();
    fleet.json(0, &["cluster", "revoke", "harbour"]).await;
    let user = enroll_user(&fleet, "dashboard", "viewer", &[]).await;
    for round in 0..2 {
        let invited =
            fleet.json(0, &["user", "add", &format!("early-{round}"), "--role", "viewer"]).await;
        rotate(&fleet).await;
        wait_for_renewals(&fleet, 1).await;
        assert_eq!(
            standard_clients_connect(&fleet, &user).await,
            [true; 3],
            "the old root, {round}"
        );
        until_true("the user has renewed", async || {
            let _ = operate(&user, &["cluster", "list"]).await.success();
            fleet.json(0, &["fleet", "authority", "status"]).await["left"] == json!([])
        })
        .await;
        assert_eq!(standard_clients_connect(&fleet, &user).await, [true; 3], "both roots, {round}");
        let early = fleet.directory().join(format!("early-{round}"));
        let enroll = ["user", "enroll", invited["token"].as_str().unwrap(), "--dir", text(&early)];
        let _ = Cli::without_user().run(&enroll).await.success();
        let late = enroll_user(&fleet, &format!("late-{round}"), "viewer", &[]).await;
        assert_eq!(standard_clients_connect(&fleet, &late).await, [true; 3], "a new user, {round}");
        fleet.json(0, &["user", "revoke", &format!("late-{round}")]).await;
        fleet.json(0, &["fleet", "authority", "end"]).await;
        until_true("the old root is gone", async || {
            let _ = operate(&user, &["cluster", "list"]).await.success();
            let files = [
                std::fs::read_to_string(user.join("ca.pem")).unwrap(),
                fleet.hosts[0].text("tls/ca.pem"),
            ];
            files.iter().all(|pem| pem.matches("BEGIN").count() == 1)
        })
        .await;
        assert_eq!(standard_clients_connect(&fleet, &user).await, [true; 3], "afterward, {round}");
        assert_eq!(
            standard_clients_connect(&fleet, &early).await,
            [true; 3],
            "an older token, {round}"
        );
        fleet.json(0, &["user", "revoke", &format!("early-{round}")]).await;
    }
}

#[tests::second_tier]
async fn grpc_clients_survive_ca_rotations() {
    if let Err(reason) = clients_available() {
        return tests::skip::skip("grpc_clients_survive_ca_rotations", &reason);
    }
    let fleet = BootstrappedFleet::prepare(loopback(1)).await;
    let _ = fleet.init(&[]).await.success();
    check_rotations(fleet).await;
}
