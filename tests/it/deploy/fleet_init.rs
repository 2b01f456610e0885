//! Tests of initializing a fleet on its first host and joining other coordinators with single-use
//! tokens.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bundle::open_authority;
use prost::Message;
use proto::authority::{PrivateKey, certificate_digest, certificates_of};
use proto::tls::ClientTls;
use proto::v1;
use proto::v1::join_client::JoinClient;
use proto_types::env::{Random, SystemRandom};
use proto_types::{Code, FleetId, join_token_hash};
use tests::protocol::client::assert_refused;
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, Fleet, GrpcResultExt, TestPrincipal};

use crate::access::enroll::loopback;

fn files_below(directory: &Path) -> Vec<PathBuf> {
    walkdir::WalkDir::new(directory)
        .into_iter()
        .map(|entry| entry.expect("readable").into_path())
        .filter(|path| path.is_file())
        .collect()
}

fn file_contains(path: &Path, wanted: &[u8]) -> bool {
    let bytes = std::fs::read(path).expect("readable");
    memchr::memmem::find(&bytes, wanted).is_some()
}

#[tests::simulated]
async fn fleet_init_starts_fleet_and_encrypts_root_key() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let host = fleet.hosts[0].directory().to_owned();
    for entry in walkdir::WalkDir::new(&host) {
        let entry = entry.expect("readable");
        let (path, mode) = (entry.path(), entry.metadata().expect("readable").permissions().mode());
        let expected = if entry.file_type().is_dir() { 0o700 } else { 0o600 };
        // Skip the data directory, which the coordinator manages.
        if !path.starts_with(host.join("data")) {
            assert_eq!(mode & 0o777, expected, "{}", path.display());
        }
    }
    // A second initialization in the same directory is rejected and changes nothing.
    let before = fleet.hosts[0].text("coordinator.toml");
    fleet.init(&[]).await.assert_refused("twice", Code::AlreadyExists, &["not empty"]);
    assert_eq!(fleet.hosts[0].text("coordinator.toml"), before);

    // The first admin is listed like any other user.
    until_true("the first admin is listed", async || {
        let listed = fleet.json(0, &["user", "list"]).await;
        let admin = &listed[0];
        [&admin["name"], &admin["role"], &admin["state"]] == ["admin", "admin", "enrolled"]
    })
    .await;

    // The root CA key is encrypted with the recovery key, both in the file and in the replicated
    // state.
    let admin = fleet.admin().load().expect("the operator's files");
    let root = certificates_of(fleet.hosts[0].text("tls/ca.pem").as_bytes()).expect("a root");
    let encrypted = std::fs::read(host.join("tls/authority.sealed")).expect("the sealed key");
    let id = admin.identity().fleet;
    let key = open_authority(&encrypted, id, &root[0], &fleet.recovery).expect("opens");
    PrivateKey::from_der(&key).expect("a private key");
    let log = host.join("data");
    until_true("the sealed key is in the log", async || {
        files_below(&log).iter().any(|path| file_contains(path, &encrypted))
    })
    .await;
    // The copy in the state is enough to recover the CA, so the file is no longer needed.
    std::fs::remove_file(host.join("tls/authority.sealed")).expect("removed");
    assert!(fleet.hosts[0].stop().await.success());
    fleet.start_first_host().await;
    let made = fleet.json(0, &["node", "token", "two", "--address", "two.example:7401"]).await;
    assert!(made["token"].as_str().is_some_and(|token| token.starts_with("strongroom-join-")));
    // The root key is never stored in plaintext, and the intermediate key only in its own file.
    let authority = PrivateKey::from_pem(&fleet.hosts[0].text("tls/authority.key")).expect("a key");
    let root = PrivateKey::from_der(&key).expect("a private key");
    for path in files_below(fleet.directory()) {
        for (whose, key) in [("root", &root), ("authority", &authority)] {
            let pem = key.to_pem();
            let line = pem.lines().nth(1).expect("a line of base64");
            // Skip the DER header, which all such keys share.
            let secret = &key.as_der()[36..68];
            if whose == "authority" && path.ends_with("tls/authority.key") {
                continue;
            }
            let bare = file_contains(&path, secret) || file_contains(&path, line.as_bytes());
            assert!(!bare, "the {whose} key is in {}", path.display());
        }
    }
}

#[tests::second_tier]
async fn fleet_init_bad_input_is_refused_and_leaves_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name).display().to_string();
    let (public, secret) = (at("keys/recovery.pub"), at("keys/recovery.key"));
    let made = ["key", "init", "--out", &at("keys"), "--seed-file", &secret];
    let _ = Cli::without_user().run(&made).await.success();
    let there = at("there");
    std::fs::create_dir(&there).expect("made");
    std::fs::write(directory.path().join("there/file"), "somebody's").expect("made");
    for (what, change, code, parts) in [
        ("the secret key", ["--recovery-pub", &secret], Code::WrongKey, &["public"][..]),
        ("no key", ["--recovery-pub", &at("nothing")], Code::KeyMissing, &["nothing"]),
        ("a bad name", ["--name", "No!"], Code::InvalidArgument, &["--name"]),
        ("no address", ["--listen", "nowhere"], Code::InvalidArgument, &["HOST:PORT"]),
        ("everywhere", ["--listen", "0.0.0.0:7401"], Code::InvalidArgument, &["--advertise"]),
        ("no port", ["--advertise", "one.example"], Code::InvalidArgument, &["HOST:PORT"]),
        ("in use", ["--dir", &there], Code::AlreadyExists, &["file", there.as_str()]),
    ] {
        let mut arguments = vec!["fleet", "init"];
        let usual = [
            ["--recovery-pub", &public],
            ["--name", "home"],
            ["--listen", "10.0.0.1:7401"],
            ["--dir", &at("new")],
        ];
        let usual = usual.iter().filter(|pair| pair[0] != change[0]).flatten();
        arguments.extend(usual.map(AsRef::as_ref).chain(change));
        let done = Cli::without_user().run(&arguments).await;
        done.assert_refused(what, code, parts);
        let mut left: Vec<_> = std::fs::read_dir(directory.path())
            .expect("readable")
            .map(|entry| entry.expect("readable").file_name())
            .collect();
        left.sort();
        assert_eq!(left, ["keys", "there"], "{what}");
    }
    assert_eq!(files_below(&directory.path().join("there")).len(), 1);
}

#[tests::second_tier]
async fn join_builds_fleet_with_single_use_tokens() {
    let mut fleet = BootstrappedFleet::prepare(loopback(4)).await;
    // The config of a lost coordinator. Its `name` is specific to that host.
    let settings = fleet.directory().join("settings.toml");
    std::fs::write(fleet.directory().join("store.env"), "AWS_ACCESS_KEY_ID=x\n").expect("written");
    let text = format!(
        "name = \"old\"\n[limits]\nuploads_max = 63\n[snapshots]\nschedule = \"0 0 1 1 *\"\n\
         to = \"file://{}\"\ncredentials = \"store.env\"\n",
        fleet.directory().display()
    );
    std::fs::write(&settings, text).expect("written");
    let _ = fleet.init(&["--settings", &settings.display().to_string()]).await.success();
    fleet.start_first_host().await;
    fleet.join_and_promote(1).await;
    // Joined nodes inherit the settings, so that any future leader also saves snapshots.
    for host in &fleet.hosts[..2] {
        let config = host.text("coordinator.toml");
        for part in ["uploads_max = 63", "[snapshots]", "0 0 1 1 *"] {
            assert!(config.contains(part), "{part} in {config}");
        }
        assert_eq!(host.text("settings/snapshots.credentials"), "AWS_ACCESS_KEY_ID=x\n");
    }
    // Join as a container would: configured by environment variables and files, with one idempotent
    // command that joins and runs.
    let token = fleet.token(2, &[]).await;
    let path = fleet.directory().join("token");
    std::fs::write(&path, format!("{token}\n")).expect("a file");
    let directory = fleet.hosts[2].directory().to_owned();
    for round in 0..2 {
        let mut command = fleet.hosts[2].command(&["--log", "json", "--log-level", "info"]);
        command.args(["coordinator", "join", "--run", "--stop-with-stdin"]);
        command.env("STRONGROOM_JOIN_TOKEN_FILE", &path);
        command.env("STRONGROOM_JOIN_DIR", &directory);
        command.env("STRONGROOM_JOIN_LISTEN", fleet.hosts[2].address());
        fleet.hosts[2].start_with_command(command);
        let log = fleet.hosts[2].log();
        let again = if round == 0 { "false" } else { "true" };
        let joined = log.wait_for("joined", |event| event.field("already") == again).await;
        assert_eq!(joined.field("node"), "3");
        if round == 0 {
            let done = fleet.json(0, &["node", "promote", "coordinator-3"]).await;
            assert_eq!(done["done"], true, "{done}");
            fleet.hosts[2].kill();
            std::fs::remove_file(&path).expect("the used token is removed");
        }
    }
    until_true("all three are there", async || {
        let nodes = fleet.json(0, &["node", "list"]).await;
        let nodes = nodes["nodes"].as_array().expect("nodes").clone();
        nodes.len() == 3
            && nodes.iter().all(|node| node["voter"] == true && node["reachable"] == true)
    })
    .await;
    // The first host is no longer needed: the other two form a quorum, and both can admit new
    // nodes.
    fleet.hosts[0].kill();
    let registered = until_registered(&fleet).await;
    assert_eq!(registered, "harbour");
    assert_reinit_rejected_while_running(&fleet).await;
    assert_invalid_tokens_rejected(&mut fleet, &token).await;
}

async fn until_registered(fleet: &BootstrappedFleet) -> String {
    let key = hex::encode([7; 32]);
    let arguments = ["cluster", "register", "harbour", "--signing-key", &key];
    let done = fleet.json(1, &arguments).await;
    done["name"].as_str().expect("a name").to_owned()
}

/// Checks that used, guessed and expired tokens all get the same error, which does not reveal the
/// cause.
async fn assert_invalid_tokens_rejected(fleet: &mut BootstrappedFleet, used: &str) {
    let word = "the join token is not valid: create a new one with `strongroom node token`";
    let done = fleet.join(3, used).await;
    done.assert_refused("a used token", Code::PermissionDenied, &[word]);
    // The failed join leaves no coordinator config behind to block the next attempt.
    assert!(!fleet.hosts[3].directory().join("coordinator.toml").exists());

    let admin = fleet.admin().load().expect("the operator's files");
    let id = admin.identity().fleet;
    let root = certificates_of(&std::fs::read(fleet.admin().ca).expect("ca")).expect("a root");
    let tls = ClientTls::pinned(certificate_digest(&root[0]), id).expect("a client");
    let newcomer = TestPrincipal::with_tls(tls);
    let address = fleet.hosts[1].address().to_owned();
    let ask = |fleet: FleetId, secret: [u8; 32], request: Vec<u8>, at: &str| {
        let mut client = JoinClient::new(newcomer.channel(&address));
        let request = v1::JoinFleetRequest {
            fleet_id: fleet.as_bytes().to_vec().into(),
            secret: secret.to_vec().into(),
            request: request.into(),
            address: at.to_owned(),
        };
        async move { client.join_fleet(request).await.answer() }
    };
    let key = PrivateKey::generate().expect("a key");
    let request = key.request().expect("a request");
    let mut secret = [0; 32];
    SystemRandom.fill(&mut secret);
    let guessed = ask(id, secret, request.clone(), "").await;
    assert_refused("a guessed token", guessed, Code::PermissionDenied, &[word]);

    // Create a token through the API, so that its secret is known.
    let user = TestPrincipal::from_files(&fleet.admin());
    let make = |secret: &[u8; 32], name: &str, ttl_ms| v1::CreateJoinTokenRequest {
        write_id: Some(user.write_id()),
        token_hash: join_token_hash(id, secret).to_vec().into(),
        name: name.to_owned(),
        address: format!("{name}.example:7401"),
        ttl_ms,
    };
    let made = user.fleet(&address).create_join_token(make(&secret, "four", 60_000)).await;
    assert!(made.answer().is_ok());
    let strange = FleetId::random(&SystemRandom);
    let refused = ask(strange, secret, request.clone(), "").await;
    let parts = [&strange.short()[..], &id.short()];
    assert_refused("another fleet's", refused, Code::WrongFleet, &parts);
    let elsewhere = ask(id, secret, request.clone(), "elsewhere:1").await;
    let parts = ["four.example:7401", "elsewhere:1"];
    assert_refused("another address", elsewhere, Code::InvalidArgument, &parts);
    let forged = ask(id, secret, b"nothing".to_vec(), "").await;
    assert_refused("no request", forged, Code::InvalidArgument, &["signing request"]);
    // None of those failures consumed the token.
    let first = ask(id, secret, request.clone(), "").await.expect("joined");
    assert_eq!((first.node_id, first.name.as_str(), first.members.len()), (4, "four", 3));
    // After a lost response, a retry with the same key gets the same ID. Another key is rejected.
    let again = ask(id, secret, request, "four.example:7401").await.expect("joined");
    assert_eq!(again.node_id, 4);
    let other = PrivateKey::generate().and_then(|key| key.request()).expect("a request");
    let refused = ask(id, secret, other, "").await;
    assert_refused("another key", refused, Code::PermissionDenied, &[word]);

    // Poll with a wrong address until the token expires, so that polling cannot consume it.
    SystemRandom.fill(&mut secret);
    let made = user.fleet(&address).create_join_token(make(&secret, "five", 700)).await;
    assert!(made.answer().is_ok());
    let request = key.request().expect("a request");
    until_true("the token is over", async || {
        let refused = ask(id, secret, request.clone(), "elsewhere:1").await.expect_err("refused");
        refused.code() == Code::PermissionDenied && refused.message().contains(word)
    })
    .await;
    // A token cannot reuse the name or address of an existing member.
    for (arguments, parts) in [
        (["coordinator-2", "--address", "new:1"], ["name", "coordinator 2"]),
        (["new", "--address", &address], ["address", "coordinator 2"]),
    ] {
        let done = fleet.run_as_admin(1, &[&["node", "token"][..], &arguments].concat()).await;
        done.assert_refused("a taken one", Code::AlreadyExists, &parts);
    }
    // `node add` is rejected, because the node would have no way to get a certificate.
    let done = fleet.run_as_admin(1, &["node", "add", "six", "--address", "six:1"]).await;
    done.assert_refused("no token", Code::Conflict, &["node token six --address six:1"]);
    // A removed node cannot rejoin under its old identity, even with a new token.
    fleet.hosts[0].start();
    fleet.json(1, &["node", "remove", "coordinator-3"]).await;
    let new_token = fleet.token(2, &[]).await;
    let done = fleet.join(2, &new_token).await;
    let parts = ["coordinator 3 ", "data_dir", "node token"];
    done.assert_refused("a removed one", Code::PermissionDenied, &parts);
}

/// Checks that a running fleet cannot be initialized again from its snapshot, since the copy would
/// take over its agents.
async fn assert_reinit_rejected_while_running(fleet: &BootstrappedFleet) {
    let at = |name: &str| fleet.directory().join(name).display().to_string();
    let (snapshot, directory, key) = (at("runs.snapshot"), at("again"), at("keys/recovery.key"));
    fleet.json(1, &["snapshot", "save", &snapshot]).await;
    let again = ["fleet", "init", "--from-snapshot", &snapshot, "--recovery-key", &key];
    let again = [&again[..], &["--dir", &directory, "--listen", fleet.hosts[3].address()]].concat();
    let done = fleet.hosts[3].run(&again).await;
    let parts = ["coordinator-2", "node remove"];
    done.assert_refused("a fleet that runs", Code::Conflict, &parts);
    assert!(!Path::new(&directory).exists());
}

#[tests::second_tier]
async fn coordinator_of_a_trial_fleet_refuses_to_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name).display().to_string();
    let (cli, config) = (Cli::without_user(), at("trial/coordinator.toml"));
    cli.json(&["key", "init", "--out", &at("keys")]).await;
    let (public, port) = (at("keys/recovery.pub"), tests::host::ports::Port::reserve());
    let address = port.address();
    let init = ["fleet", "init", "--name", "a", "--recovery-pub", &public, "--listen", &address];
    cli.json(&[&init[..], &["--dir", &at("trial")]].concat()).await;
    let text = std::fs::read_to_string(&config).expect("a config");
    std::fs::write(&config, text + "\n[trial]\nbeside_running_fleet = true\n").expect("written");

    let parts = ["[trial]", "Erase", "fleet authority rotate"];
    let started = cli.run(&["coordinator", "run", "--config", &config]).await;
    started.assert_refused("a trial", Code::InvalidConfig, &parts);
    let copied =
        cli.run(&[&init[..], &["--dir", &at("new"), "--settings", &config]].concat()).await;
    copied.assert_refused("its settings", Code::InvalidConfig, &parts);
}

#[tests::simulated]
async fn join_rejects_coordinator_of_another_fleet() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(2)).await;
    let token = fleet.token(1, &[]).await;
    // Start another fleet at the same address, as a mistake or an impostor would.
    fleet.hosts[0].kill();
    std::fs::remove_dir_all(fleet.hosts[0].directory()).expect("removed");
    let _ = fleet.init(&[]).await.success();
    fleet.start_first_host().await;
    let done = fleet.join(1, &token).await;
    done.assert_refused("an impostor", Code::WrongFleet, &["CA", "strongroom node token"]);
    let done = fleet.join(1, &token[..token.len() - 1]).await;
    done.assert_refused("a cut token", Code::InvalidArgument, &["truncated"]);
    // Try a directory that belongs to a coordinator of another fleet.
    let mine = fleet.token(1, &[]).await;
    let _ = fleet.join(1, &mine).await.success();
    let done = fleet.join(1, &token).await;
    done.assert_refused("another fleet's home", Code::WrongFleet, &["--dir"]);
    let again = fleet.join(1, &mine).await.success().json();
    assert_eq!((&again["already"], &again["node_id"]), (&true.into(), &2.into()));
}

/// Every RPC except joining requires a client certificate, including any added to the schema later.
#[tests::simulated]
async fn join_is_the_only_unauthenticated_service() {
    let fleet = Fleet::start().await;
    let nobody = TestPrincipal::without_certificate(&fleet.pki.ca(), fleet.id);
    let channel = nobody.channel(&fleet.address(1));
    let schema = prost_types::FileDescriptorSet::decode(v1::DESCRIPTOR_SET).expect("the schema");
    let mut asked = Vec::new();
    for file in schema.file {
        for service in file.service {
            for method in &service.method {
                let package = file.package.clone().unwrap_or_default();
                asked.push(format!("/{package}.{}/{}", service.name(), method.name()));
            }
        }
    }
    asked.push("/grpc.health.v1.Health/Check".to_owned());
    asked.push("/grpc.health.v1.Health/Watch".to_owned());
    asked.push("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo".to_owned());
    assert!(asked.len() > 40, "{asked:?}");
    for method in asked {
        // Not served by coordinators.
        if method.starts_with("/strongroom.v1.LocalAgent/") {
            continue;
        }
        let mut client = tonic::client::Grpc::new(channel.clone());
        client.ready().await.expect("it connects");
        let path = method.parse().expect("a path");
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let answer = client.unary(tonic::Request::new(()), path, codec).await;
        let refused = answer.answer().expect_err(&method);
        if method.starts_with("/strongroom.v1.Join/") && method.contains("Sso") {
            assert_eq!(refused.code(), Code::SsoNotConfigured, "{method}: {refused}");
        } else if method.starts_with("/strongroom.v1.Join/") {
            // This fleet uses an external CA, so joining is unavailable.
            assert_eq!(refused.code(), Code::Unavailable, "{method}: {refused}");
        } else {
            let code = (refused.code(), refused.message().contains("no client certificate"));
            assert_eq!(code, (Code::Unauthenticated, true), "{method}: {refused}");
        }
    }
    // Tokens cannot be created without a built-in CA.
    let done = fleet.admin_cli().run(&["node", "token", "four", "--address", "four:7401"]).await;
    done.assert_refused("a token", Code::Conflict, &["strongroom node add"]);
    fleet.assert_no_logged_errors(&[]);
}
