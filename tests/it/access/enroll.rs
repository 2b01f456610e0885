//! Tests of token enrollment for agents and users, and the helpers with which other tests enroll.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use prost::Message;
use proto::authority::{PrivateKey, certificate_digest, certificates_of};
use proto::identity::Principal as Who;
use proto::tls::{ClientTls, TlsFiles};
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::join_client::JoinClient;
use proto::{ApiError, v1};
use proto_types::env::{Random, SystemRandom};
use proto_types::{Code, FleetId, NodeId, enroll_token_hash};
use serde_json::Value;
use tests::cli::{Cli, CliOutput, clear_inherited_env};
use tests::faults::malicious_coordinator::MaliciousCoordinator;
use tests::fleet::logs::ServerLog;
use tests::host::binary::strongroom;
use tests::host::process::Process;
use tests::protocol::client::assert_refused;
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, CoordinatorHost, GrpcResultExt, TestPrincipal, text};

const REFUSED: &str = "the token is not valid: ask an admin for a new one";

pub(crate) fn loopback(count: u64) -> impl FnOnce(&Path) -> Vec<CoordinatorHost> {
    move |root| (1..=count).map(|number| CoordinatorHost::on_loopback(root, number)).collect()
}

/// An agent set up by `agent enroll`.
pub(crate) struct EnrolledAgent {
    pub(crate) directory: PathBuf,
    pub(crate) process: Option<Process>,
}

impl EnrolledAgent {
    pub(crate) fn in_directory(fleet: &BootstrappedFleet, name: &str) -> Self {
        Self { directory: fleet.directory().join(name), process: None }
    }

    pub(crate) async fn enroll(&self, token: &str, more: &[&str]) -> CliOutput {
        let arguments = ["agent", "enroll", token, "--dir", text(&self.directory)];
        Cli::without_user().run(&[&arguments[..], more].concat()).await
    }

    pub(crate) fn tls(&self) -> TlsFiles {
        let at = |name: &str| self.directory.join("tls").join(name);
        TlsFiles { ca: at("ca.pem"), certificate: at("agent.pem"), key: at("agent.key") }
    }

    pub(crate) fn log(&self) -> ServerLog {
        ServerLog::at(&self.directory.join("log.json"))
    }

    /// Disables the backup schedule, adds a source and starts the agent.
    pub(crate) async fn start(&mut self) {
        let config = self.directory.join("agent.toml");
        let config_text = std::fs::read_to_string(&config).expect("agent.toml");
        let config_text = config_text.replace("schedule = \"30 2 * * *\"", "schedule = \"never\"");
        std::fs::write(&config, config_text).expect("agent.toml");
        self.start_with_generated_config().await;
    }

    /// Adds a source if the generated config has none, and starts the agent.
    async fn start_with_generated_config(&mut self) {
        let config = self.directory.join("agent.toml");
        let mut config_text = std::fs::read_to_string(&config).expect("agent.toml");
        if !config_text.contains("\n[[sources]]") {
            let source = self.directory.with_extension("source");
            std::fs::create_dir_all(&source).expect("a source");
            std::fs::write(source.join("file"), "content").expect("a file");
            config_text +=
                &format!("\n[[sources]]\nkind = \"directory\"\npath = {:?}\n", text(&source));
            std::fs::write(&config, config_text).expect("agent.toml");
        }
        self.start_process().await;
    }

    /// Starts the agent with its config as it is, and waits until its socket answers.
    pub(crate) async fn start_process(&mut self) {
        let mut command = Command::new(strongroom());
        command.args(["--log", "json", "agent", "run", "--stop-with-stdin", "--config"]);
        command.arg(self.directory.join("agent.toml"));
        clear_inherited_env(&mut command);
        self.process =
            Some(Process::start("agent", &mut command, &self.directory.join("log.json")));
        let socket = self.directory.join("state/agent.sock");
        until("the agent's socket answers", async || {
            tests::env().net.connect_local(&socket).await.ok().map(drop)
        })
        .await;
    }

    pub(crate) async fn backup(&self) -> CliOutput {
        let socket = self.directory.join("state/agent.sock");
        until("the agent takes a backup", async || {
            let done = Cli::without_user().run(&["backup", "now", "--socket", text(&socket)]).await;
            let is_busy = done.exit != 0 && done.error().0 == "BUSY";
            (!is_busy).then_some(done)
        })
        .await
    }
}

/// Creates a cluster enrollment token and returns it.
pub(crate) async fn cluster_token(fleet: &BootstrappedFleet, more: &[&str]) -> String {
    let made = fleet.json(0, &[&["cluster", "enroll"][..], more].concat()).await;
    made["token"].as_str().expect("a token").to_owned()
}

/// A client that has only the CA pin from a token and calls the enrollment API directly.
struct RawEnrollmentClient {
    id: FleetId,
    party: TestPrincipal,
    address: String,
}

impl RawEnrollmentClient {
    fn of(fleet: &BootstrappedFleet) -> Self {
        let admin = fleet.admin().load().expect("the operator's files");
        let id = admin.identity().fleet;
        let root = certificates_of(&std::fs::read(fleet.admin().ca).expect("ca")).expect("a root");
        let tls = ClientTls::pinned(certificate_digest(&root[0]), id).expect("a client");
        let party = TestPrincipal::with_tls(tls);
        Self { id, party, address: fleet.hosts[0].address().to_owned() }
    }

    async fn request_enrollment(
        &self,
        secret: [u8; 32],
        key: &PrivateKey,
    ) -> Result<v1::EnrolResponse, ApiError> {
        let request = v1::EnrolRequest {
            fleet_id: self.id.as_bytes().to_vec().into(),
            secret: secret.to_vec().into(),
            request: key.request().expect("a request").into(),
            signing_key: vec![5; 32].into(),
            ..Default::default()
        };
        JoinClient::new(self.party.channel(&self.address)).enrol(request).await.answer()
    }
}

fn secret() -> [u8; 32] {
    let mut secret = [0; 32];
    SystemRandom.fill(&mut secret);
    secret
}

fn refusals<'a>(entries: &'a Value, action: &str) -> Vec<&'a Value> {
    let entries = entries.as_array().expect("a list");
    entries.iter().filter(|e| e["act"] == action && e["outcome"] == "refused").collect()
}

#[tests::simulated]
async fn enroll_creates_working_agent_with_single_use_token() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let token = cluster_token(&fleet, &["harbour", "--label", "env=prod"]).await;
    assert!(fleet.json(0, &["cluster", "list"]).await.as_array().expect("a list").is_empty());
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let cut = agent.enroll(&token[..token.len() - 1], &[]).await;
    cut.assert_refused("a cut token", Code::InvalidArgument, &["truncated"]);
    let named = agent.enroll(&token, &["--name", "quay"]).await;
    named.assert_refused("another name", Code::WrongCluster, &["harbour", "quay"]);
    let enrolled = agent.enroll(&token, &[]).await.success().json();
    assert_eq!((&enrolled["cluster"], &enrolled["again"]), (&"harbour".into(), &false.into()));
    for entry in walkdir::WalkDir::new(&agent.directory) {
        let entry = entry.expect("readable");
        let mode = entry.metadata().expect("readable").permissions().mode() & 0o777;
        let expected = if entry.file_type().is_dir() { 0o700 } else { 0o600 };
        assert_eq!(mode, expected, "{}", entry.path().display());
    }
    let listed = fleet.json(0, &["cluster", "list"]).await;
    assert_eq!(listed[0]["labels"]["env"], "prod");
    assert_eq!(listed[0]["signing_key_fingerprint"], enrolled["signing_key_fingerprint"]);
    agent.start_with_generated_config().await;
    // The generated config has a schedule, so the first backup runs immediately.
    until("a point that nobody asked for", async || {
        let listed = fleet.json(0, &["backup", "list", "--cluster", "harbour"]).await;
        (listed.as_array()?.len() == 1).then_some(())
    })
    .await;
    let backup = agent.backup().await.success().json();
    assert_eq!((&backup["cluster"], &backup["sequence"]), (&"harbour".into(), &2.into()));

    // Used, guessed, replayed and expired tokens all get the same error.
    let other = EnrolledAgent::in_directory(&fleet, "other");
    let used = other.enroll(&token, &[]).await;
    used.assert_refused("a used token", Code::PermissionDenied, &[REFUSED]);
    assert!(!other.directory.join("agent.toml").exists());
    let stranger = RawEnrollmentClient::of(&fleet);
    let [key, another] = [(); 2].map(|()| PrivateKey::generate().expect("a key"));
    let guessed = stranger.request_enrollment(secret(), &key).await;
    assert_refused("a guessed token", guessed, Code::PermissionDenied, &[REFUSED]);
    let user = TestPrincipal::from_files(&fleet.admin());
    let make = async |secret: &[u8; 32], name: &str, ttl_ms| {
        let request = v1::CreateEnrolTokenRequest {
            write_id: Some(user.write_id()),
            token_hash: enroll_token_hash(stranger.id, secret).to_vec().into(),
            cluster: name.to_owned(),
            count: 1,
            ttl_ms,
            ..Default::default()
        };
        let mut client = EnrolmentClient::new(user.channel(&stranger.address));
        client.create_enrol_token(request).await.answer().expect("made");
    };
    let known = secret();
    make(&known, "quay", 60_000).await;
    let first = stranger.request_enrollment(known, &key).await.expect("enrolled");
    let again = stranger.request_enrollment(known, &key).await.expect("enrolled");
    assert_eq!((&first.name, &first.cluster_id), (&"quay".to_owned(), &again.cluster_id));
    let replayed = stranger.request_enrollment(known, &another).await;
    assert_refused("a replayed token", replayed, Code::PermissionDenied, &[REFUSED]);
    let late = secret();
    make(&late, "late", 1000).await;
    until_true("the token is over", async || token_count(&fleet).await == 0).await;
    let refused = stranger.request_enrollment(late, &key).await;
    assert_refused("a late token", refused, Code::PermissionDenied, &[REFUSED]);
    // The audit log records who used which token, and every refusal.
    until_true("refusals are recorded", async || {
        let entries = fleet.json(0, &["audit", "list"]).await;
        let done = entries.as_array().expect("a list");
        let accepted =
            |action: &str| done.iter().any(|e| e["act"] == action && e["outcome"] == "accepted");
        let kinds: std::collections::BTreeSet<String> =
            refusals(&entries, "enrol").iter().map(|entry| entry["actor"].to_string()).collect();
        // One actor each for the used, replayed and expired tokens, and one for all guesses.
        accepted("create-enrol-token") && accepted("enrol") && kinds.len() == 4
    })
    .await;
}

async fn token_count(fleet: &BootstrappedFleet) -> usize {
    let user = TestPrincipal::from_files(&fleet.admin());
    let mut client = EnrolmentClient::new(user.channel(fleet.hosts[0].address()));
    let request = v1::ListEnrolmentsRequest { stale: false, ..Default::default() };
    client.list_enrolments(request).await.answer().expect("listed").tokens.len()
}

#[tests::simulated]
async fn enroll_detects_substituted_recovery_key() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let strange = fleet.directory().join("strange");
    let made = Cli::without_user().run(&["key", "init", "--out", text(&strange)]).await;
    let _ = made.success();
    let strange = strange.join("recovery.pub");
    let arguments = ["cluster", "enroll", "quay", "--recovery-pub", text(&strange)];
    let refused = fleet.run_as_admin(0, &arguments).await;
    refused.assert_refused(
        "another recovery key",
        Code::WrongKey,
        &[text(&strange), "--recovery-pub"],
    );
    // The reverse case: a coordinator offers a different recovery key.
    let certificate = fleet.certify("liar", Who::Coordinator(NodeId::new(1)));
    let honest = fleet.hosts[0].address().to_owned();
    let liar = MaliciousCoordinator::start(
        &certificate,
        &honest,
        &TestPrincipal::from_files(&fleet.admin()),
    )
    .await;
    let address = liar.address();
    liar.rewrite_responses(move |path, message| {
        let mut answer = v1::GetStatusResponse::decode(message).ok()?;
        answer.nodes.iter_mut().for_each(|node| node.address.clone_from(&address));
        path.ends_with("/GetStatus").then(|| answer.encode_to_vec())
    });
    let directory = fleet.directory().join("misled");
    let misled = Cli::for_fleet(&directory, &[liar.address()], &fleet.admin());
    let token = misled.json(&["cluster", "enroll", "harbour"]).await["token"].clone();
    let token = token.as_str().expect("a token");
    liar.rewrite_responses(|path, message| {
        let mut answer = v1::EnrolResponse::decode(message).ok()?;
        answer.recovery_hpke = vec![0xab; 32].into();
        path.ends_with("/Enrol").then(|| answer.encode_to_vec())
    });
    let agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let refused = agent.enroll(token, &[]).await;
    let parts = ["recovery key", "token"];
    refused.assert_refused("a recovery key of its own", Code::Unauthenticated, &parts);
    assert!(!agent.directory.join("agent.toml").exists());
    // The token is now bound to this agent's key, and works for it once the coordinator responds
    // honestly.
    liar.rewrite_responses(|_, _| None);
    let _ = agent.enroll(token, &[]).await.success();
}

pub(crate) async fn enroll_user(
    fleet: &BootstrappedFleet,
    name: &str,
    role: &str,
    more: &[&str],
) -> PathBuf {
    let arguments = ["user", "add", name, "--role", role];
    let made = fleet.json(0, &[&arguments[..], more].concat()).await;
    let token = made["token"].as_str().expect("a token");
    let directory = fleet.directory().join(format!("operator-{name}"));
    let done = Cli::without_user().run(&["user", "enroll", token, "--dir", text(&directory)]).await;
    assert_eq!(done.success().json()["role"], role);
    directory
}

pub(super) fn user_tls(directory: &Path) -> TlsFiles {
    let at = |name: &str| directory.join(name);
    TlsFiles { ca: at("ca.pem"), certificate: at("operator.pem"), key: at("operator.key") }
}

pub(crate) async fn operate(directory: &Path, arguments: &[&str]) -> CliOutput {
    let mut all = vec!["--user-dir", text(directory)];
    all.extend(arguments);
    Cli::without_user().run(&all).await
}

#[tests::simulated]
async fn enroll_from_a_list_creates_each_token_once() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let list = fleet.directory().join("clusters.yaml");
    let contents = "clusters:\n- name: harbour\n  labels: {env: prod}\n- name: quay\n";
    std::fs::write(&list, contents).expect("written");
    let out = fleet.directory().join("tokens");
    let arguments = ["cluster", "enroll", "--file", text(&list), "--out", text(&out)];
    let states = async || {
        let made = fleet.json(0, &arguments).await;
        let views = made.as_array().expect("a list").clone();
        views.iter().map(|v| v["state"].as_str().expect("a word").to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(states().await, ["new", "new"]);
    let token = std::fs::read_to_string(out.join("harbour.token")).expect("a token");
    assert_eq!(states().await, ["open", "open"]);
    let agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&token, &[]).await.success();
    assert_eq!(states().await, ["enrolled", "open"]);
    assert_eq!(fleet.json(0, &["cluster", "list"]).await[0]["labels"]["env"], "prod");
    std::fs::write(out.join("quay.token"), &token).expect("written");
    assert_eq!(states().await, ["enrolled", "new"], "a token that is no good is replaced");
}

#[tests::simulated]
async fn enroll_with_shared_token_needs_approval() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let arguments = ["cluster", "token", "create", "--count", "2", "--label", "env=edge"];
    let made = fleet.json(0, &[&arguments[..], &["--expires", "7d"]].concat()).await;
    let token = made["token"].as_str().expect("a token").to_owned();
    let agents = ["north", "south", "west"].map(|name| EnrolledAgent::in_directory(&fleet, name));
    let unnamed = agents[0].enroll(&token, &[]).await;
    unnamed.assert_refused("without a name", Code::InvalidArgument, &["--name"]);
    for (agent, name) in agents.iter().zip(["north", "south"]) {
        let waits = agent.enroll(&token, &["--name", name, "--timeout", "1s"]).await;
        waits.assert_refused("nobody approved", Code::Unavailable, &["cluster approve"]);
    }
    let third = agents[2].enroll(&token, &["--name", "west", "--timeout", "1s"]).await;
    third.assert_refused("the third of two", Code::PermissionDenied, &[REFUSED]);
    let waiting = fleet.json(0, &["cluster", "pending"]).await;
    assert_eq!(waiting.as_array().expect("a list").len(), 2, "{waiting}");
    let _ = fleet.json(0, &["cluster", "approve", "north"]).await;
    let id = waiting.as_array().expect("a list").iter().find(|w| w["name"] == "south");
    let id = id.expect("south")["cluster_id"].as_str().expect("an id");
    let _ = fleet.json(0, &["cluster", "reject", id]).await;
    let enrolled = agents[0].enroll(&token, &["--name", "north"]).await.success().json();
    assert_eq!(enrolled["cluster"], "north");
    let rejected = agents[1].enroll(&token, &["--name", "south"]).await;
    rejected.assert_refused("a rejected one", Code::PermissionDenied, &[REFUSED]);
    let listed = fleet.json(0, &["cluster", "list"]).await;
    assert_eq!(listed.as_array().expect("a list").len(), 1);
    assert_eq!(listed[0]["labels"]["env"], "edge");
}

#[tests::simulated]
async fn auto_approved_token_enrolls_new_clusters_until_revoked() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let create =
        "cluster token create --count 3 --expires 1h --label env=edge --auto-approve --quiet";
    let printed = fleet.run_as_admin(0, &create.split(' ').collect::<Vec<_>>()).await.success();
    let token = printed.stdout.trim_end();
    let [first, second] = ["first", "second"].map(|name| EnrolledAgent::in_directory(&fleet, name));
    let _ = first.enroll(token, &["--name", "north", "--timeout", "1s"]).await.success();
    let taken = second.enroll(token, &["--name", "north"]).await;
    taken.assert_refused("a taken name", Code::AlreadyExists, &["choose another name"]);
    let listed = fleet.json(0, &["cluster", "token", "list"]).await;
    assert_eq!((&listed[0]["uses_left"], &listed[0]["auto_approve"]), (&2.into(), &true.into()));
    let id = listed[0]["id"].as_str().expect("an ID");
    let revoked = fleet.json(0, &["cluster", "token", "revoke", id]).await;
    assert_eq!(revoked["enrolled_clusters"], serde_json::json!(["north"]));
    let late = second.enroll(token, &["--name", "south"]).await;
    late.assert_refused("a revoked token", Code::PermissionDenied, &[REFUSED]);

    let exposed = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(fleet.admin().key, exposed).expect("the admin's key");
    let status = fleet.json(0, &["node", "list"]).await;
    assert!(status["warnings"].to_string().contains("chmod 600"), "{status}");
}
