//! Tests `login --sso` with the real CLI against npm's `oidc-provider`. They need real processes,
//! because the provider is outside the simulated network.

use std::path::PathBuf;

use proto_types::Code;
use reqwest::Method;
use serde_json::{Value, json};
use tests::cli::{Cli, CliOutput, terminal};
use tests::host::tree::{Tree, assert_same};
use tests::servers::oidc_provider::{OidcProvider, SsoAttempt};
use tests::servers::peers;
use tests::ui::{UiSession, send};
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, text};

use super::enroll::{EnrolledAgent, cluster_token, loopback};
use crate::kubernetes::objects::terminating::paste;

const LOG_IN_AGAIN: &str = "`strongroom login --sso`";
const GROUPS: &str = r#"
[[sso.groups]]
group = "platform"
role = "admin"
[[sso.groups]]
group = "shop"
role = "operator"
clusters = "team=shop"
[[sso.groups]]
group = "pay"
role = "operator"
clusters = "team=pay"
"#;

/// A fleet with a bucket and a provider, whose users are `ann` (platform), `bob` (shop) and `eve`.
pub(super) struct SsoFleet {
    pub(super) provider: OidcProvider,
    profile: String,
    /// Declared last, because it removes the directory.
    pub(super) fleet: BootstrappedFleet,
}

impl SsoFleet {
    /// Returns `None` if the test is skipped.
    pub(super) async fn start(test: &str, coordinators: u64, lifetime: &str) -> Option<Self> {
        let package = peers::oidc_provider().map_err(|it| tests::skip::skip(test, &it)).ok()?;
        let mut fleet = BootstrappedFleet::prepare(loopback(coordinators)).await;
        let [log, settings, bucket] =
            ["provider.log", "settings.toml", "bucket"].map(|name| fleet.directory().join(name));
        let provider = OidcProvider::start(&package, &log).await;
        for (name, group) in [("ann", "platform"), ("bob", "shop"), ("eve", "sales")] {
            provider.control("user", json!({ "name": name, "groups": [group] })).await;
        }
        std::fs::create_dir(&bucket).unwrap();
        let sections = format!(
            "[bucket]\nurl = \"file://{}\"\n\
             [sso]\nissuer = {:?}\nclient_id = \"strongroom\"\nlifetime = {lifetime:?}\n{GROUPS}",
            text(&bucket),
            provider.issuer
        );
        std::fs::write(&settings, sections).unwrap();
        let _ = fleet.init(&["--settings", text(&settings)]).await.success();
        fleet.start_first_host().await;
        for host in 1..fleet.hosts.len() {
            fleet.join_and_promote(host).await;
        }
        until_true("the fleet supports SSO", async || {
            fleet.json(0, &["status"]).await["level"].as_u64() >= Some(9)
        })
        .await;
        let printed = fleet.json(0, &["user", "profile"]).await;
        assert_eq!(printed["issuer"], provider.issuer.as_str());
        let profile = printed["profile"].as_str().unwrap().to_owned();
        Some(Self { provider, profile, fleet })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.fleet.directory().join(name)
    }

    /// Returns the CLI of a machine, which has its own operator directory.
    fn machine(&self, name: &str) -> Cli {
        Cli::with_user_dir(&self.path(name))
    }

    /// Logs in on a machine that has a browser.
    pub(super) async fn log_in(&self, machine: &Cli, user: &str, more: &[&str]) -> SsoAttempt {
        let mut command = machine.command(&[&["login", "--sso"][..], more].concat());
        command.env("BROWSER", "true");
        self.provider.log_in(command, user).await
    }

    /// Logs in for the first time on the machine with the user's name.
    pub(super) async fn first_login(&self, user: &str) -> (Cli, Value) {
        let machine = self.machine(user);
        let attempt = self.log_in(&machine, user, &[&self.profile]).await;
        (machine, attempt.output.success().json())
    }

    /// Enrolls the cluster `harbour`, which the group `shop` can see, and backs it up.
    pub(super) async fn protect_cluster(&self) -> EnrolledAgent {
        let mut agent = EnrolledAgent::in_directory(&self.fleet, "harbour");
        let token = cluster_token(&self.fleet, &["harbour", "--label", "team=shop"]).await;
        let _ = agent.enroll(&token, &[]).await.success();
        agent.start().await;
        let _ = agent.backup().await.success();
        let recovery = self.path("keys/recovery.key");
        self.fleet.json(0, &["access", "init", "--recovery-key", text(&recovery)]).await;
        agent
    }

    async fn grant(&self, user: &str, key: &Value) {
        let key = key["fingerprint"].as_str().unwrap();
        let grant = ["access", "grant", user, "--cluster", "harbour", "--user-fingerprint", key];
        self.fleet.json(0, &grant).await;
    }

    /// Restores the first backup with the personal key, and checks the content on success.
    async fn restore(&self, machine: &Cli, more: &[&str]) -> CliOutput {
        let to = self.path(&format!("restored-{}", fastrand::u32(..)));
        let arguments = ["restore", "harbour@1", "--to", text(&to)];
        let done = machine.run(&[&arguments[..], more].concat()).await;
        assert!(done.exit != 0 || std::fs::read(to.join("file")).unwrap() == b"content");
        done
    }
}

/// Waits until the machine's session has ended, and returns the refusal.
async fn session_end(machine: &Cli) -> CliOutput {
    until("the session has ended", async || {
        Some(machine.run(&["cluster", "list"]).await).filter(|done| done.exit != 0)
    })
    .await
}

#[tests::second_tier]
async fn sso_users_log_in_restore_and_lose_access() {
    let Some(it) = SsoFleet::start("sso_users_log_in_restore_and_lose_access", 3, "12h").await
    else {
        return;
    };
    let (ann, login) = it.first_login("ann").await;
    assert!(login["role"] == "admin" && login["sso"]["identity"] == "ann", "{login}");
    let invited = ann.json(&["cluster", "enroll", "quay"]).await;
    let quay = EnrolledAgent::in_directory(&it.fleet, "quay");
    let _ = quay.enroll(invited["token"].as_str().unwrap(), &[]).await.success();

    // Without a browser, the device flow is the default.
    let bob = it.machine("bob");
    let attempt = it.provider.log_in(bob.command(&["login", "--sso", &it.profile]), "bob").await;
    assert_eq!(attempt.prompt["flow"], "device", "{}", attempt.output.stderr);
    let login = attempt.output.success().json();
    assert!(login["role"] == "operator" && login["sso"]["cluster_limit"] == "team=shop", "{login}");
    let name = login["name"].as_str().unwrap();
    assert_eq!(bob.json(&["user", "profile"]).await["profile"], it.profile.as_str());

    failed_logins_change_nothing(&it, &ann).await;
    it.provider.control("rotate", json!({})).await;
    let attempt = it.log_in(&ann, "ann", &[]).await;
    assert_eq!(attempt.prompt["flow"], "browser");
    let _ = attempt.output.success();

    let _agent = it.protect_cluster().await;
    let clusters = bob.json(&["cluster", "list"]).await;
    assert!(clusters[0]["name"] == "harbour" && clusters[1].is_null(), "{clusters}");
    assert_eq!(ann.json(&["cluster", "list"]).await.as_array().unwrap().len(), 2);
    let key = bob.json(&["access", "fingerprint"]).await;
    it.restore(&bob, &[]).await.assert_refused("without a grant", Code::WrongKey, &[]);
    let by_identity = ["access", "grant", "bob", "--cluster", "harbour", "--user-fingerprint"];
    let by_identity = [&by_identity[..], &[key["fingerprint"].as_str().unwrap()]].concat();
    let refused = it.fleet.run_as_admin(0, &by_identity).await;
    refused.assert_refused("the name at the provider", Code::NothingMatches, &[name]);
    it.grant(name, &key).await;
    let _ = it.log_in(&bob, "bob", &[]).await.output.success();
    let _ = it.restore(&bob, &[]).await.success();

    let laptop = it.machine("laptop");
    let done = it.log_in(&laptop, "bob", &[&it.profile]).await.output.success();
    assert!(format!("{}{}", done.stdout, done.stderr).contains("Copy personal.key"), "{done:?}");
    revocation_blocks_the_user(&it, &bob, name).await;
}

async fn failed_logins_change_nothing(it: &SsoFleet, ann: &Cli) {
    // The device flow's tokens have no nonce, so only the coordinators' record prevents a replay.
    let _ = it.log_in(ann, "ann", &["--device"]).await.output.success();
    let before = Tree::read(&it.path("ann"));
    let now = jiff::Timestamp::now().as_second();
    for (user, flags, tampering, cause) in [
        ("ann", &["--device"][..], json!({ "replay": true }), "already"),
        ("ann", &[], json!({ "claims": { "iat": now - 300, "exp": now - 120 } }), "expired"),
        ("ann", &[], json!({ "claims": { "aud": "wiki" } }), "audience"),
        ("ann", &[], json!({ "claims": { "nonce": "of another login" } }), "nonce"),
        ("eve", &[], json!({}), "group"),
    ] {
        it.provider.control("tamper", tampering).await;
        let attempt = it.log_in(ann, user, flags).await;
        attempt.output.assert_refused(cause, Code::SsoLoginRefused, &[cause]);
    }
    it.provider.control("user", json!({ "name": "ann", "groups": null })).await;
    for flags in [&["--device"][..], &[]] {
        let SsoAttempt { output, page, .. } = it.log_in(ann, "ann", flags).await;
        output.assert_refused("a removed user", Code::SsoLoginRefused, &["access_denied"]);
        if flags.is_empty() {
            assert_eq!(page["type"], "text/plain; charset=utf-8");
            assert!(page["text"].as_str().unwrap().contains("no such <b>user</b>"), "{page}");
        }
    }
    assert_same(&before, &Tree::read(&it.path("ann")));
    let generation = it.path("ann/generation.met");
    std::fs::write(&generation, "1\n1\n").unwrap();
    for flags in [&[it.profile.as_str()][..], &[]] {
        let output = it.log_in(ann, "ann", flags).await.output;
        output.assert_refused("a superseded fleet", Code::Rollback, &["old fleet"]);
    }
    std::fs::remove_file(generation).unwrap();
    ann.json(&["cluster", "list"]).await;
    it.provider.control("user", json!({ "name": "ann", "groups": ["platform"] })).await;

    let (admin, new) = (Cli::with_user_dir(&it.fleet.user_dir()), it.machine("new"));
    for (machine, flags, code, cause) in [
        (&admin, &[it.profile.as_str()][..], Code::AlreadyExists, "--user-dir"),
        (&new, &[], Code::InvalidArgument, "profile is missing"),
        (&new, &[it.fleet.hosts[0].address()], Code::InvalidArgument, "not an SSO profile"),
    ] {
        it.log_in(machine, "ann", flags).await.output.assert_refused(cause, code, &[cause]);
    }
}

async fn revocation_blocks_the_user(it: &SsoFleet, bob: &Cli, name: &str) {
    let ui = UiSession::start(bob, it.fleet.directory(), &[]).await;
    it.fleet.json(0, &["user", "revoke", name]).await;
    session_end(bob).await.assert_refused("revoked", Code::Unauthenticated, &[LOG_IN_AGAIN]);
    let (status, page) = send(ui.request(Method::GET, "/audit")).await;
    assert!(status == 403 && page.contains("strongroom login --sso"), "{status} {page}");
    let attempt = it.log_in(bob, "bob", &[]).await;
    attempt.output.assert_refused("a revoked user", Code::SsoLoginRefused, &["revoked"]);
    assert!(!attempt.output.stderr.contains("login --sso"), "{}", attempt.output.stderr);
    let users = it.fleet.json(0, &["user", "list"]).await;
    let listed = users.as_array().unwrap().iter().find(|user| user["name"] == name).unwrap();
    assert!(listed["state"] == "revoked" && listed["sso_identity"] == "bob", "{users}");
    let admin = Cli::with_user_dir(&it.fleet.user_dir());
    let list = async |width| terminal::output(&admin, &["user", "list"], width).await;
    assert!(terminal::same_rows(list).await.unwrap().contains("SSO IDENTITY"));

    let refused =
        it.fleet.run_as_admin(0, &["user", "add", name, "--again", "--role", "admin"]).await;
    refused.assert_refused("a role", Code::InvalidArgument, &["groups"]);
    let mistyped = ["user", "add", "sso-bob-000000000000", "--again"];
    let refused = it.fleet.run_as_admin(0, &mistyped).await;
    refused.assert_refused("a mistyped name", Code::NothingMatches, &["not found"]);
    let reset = it.fleet.json(0, &["user", "add", name, "--again"]).await;
    assert_eq!(reset, json!({ "operator": name, "reset": true }));
    let _ = it.log_in(bob, "bob", &[]).await.output.success();
    bob.json(&["cluster", "list"]).await;
}

#[tests::second_tier]
async fn expired_sso_session_still_reads_the_bucket() {
    let Some(it) = SsoFleet::start("expired_sso_session_still_reads_the_bucket", 1, "20s").await
    else {
        return;
    };
    let _agent = it.protect_cluster().await;
    let (ann, login) = it.first_login("ann").await;
    let key = ann.json(&["access", "fingerprint"]).await;
    it.grant(login["name"].as_str().unwrap(), &key).await;

    let bucket = format!("file://{}", text(&it.path("bucket")));
    let (target, recovery) = (it.path("recovered"), it.path("keys/recovery.key"));
    let mut recover = ann.command(&["fleet", "recover", "--from", &bucket, "--dir", text(&target)]);
    recover.args(["--listen", it.fleet.hosts[0].address(), "--recovery-key", text(&recovery)]);
    until_true("the bucket has the backup and the grant", async || {
        it.restore(&ann, &["--from", &bucket]).await.exit == 0
    })
    .await;
    Cli::finish(recover).await.assert_refused("recovery", Code::AlreadyExists, &["SSO login"]);
    assert!(!target.exists());

    // These commands also run in the last third of the lifetime, when other certificates are renewed.
    let ended = until("the session has expired", async || {
        let done = ann.run(&["cluster", "list"]).await;
        assert!(!format!("{}{}", done.stdout, done.stderr).contains("renew"), "{done:?}");
        (done.exit != 0).then_some(done)
    });
    ended.await.assert_refused("expired", Code::Unauthenticated, &[LOG_IN_AGAIN]);
    ann.run(&["login"]).await.assert_refused("a check", Code::Unauthenticated, &[LOG_IN_AGAIN]);
    let follow = async |failed: CliOutput| {
        paste(&ann, failed.error().1.lines().last().unwrap()).await.success().stdout
    };
    assert!(follow(it.restore(&ann, &[]).await).await.contains("harbour@1"));
    let _ = it.log_in(&ann, "ann", &[]).await.output.success();
    let _ = it.restore(&ann, &[]).await.success();

    drop(it.provider);
    let failed = ann.run(&["login", "--sso", "--device"]).await;
    failed.assert_refused("a provider outage", Code::SsoUnavailable, &[&bucket]);
    assert!(follow(failed).await.contains("harbour@1"));
}

#[tests::second_tier]
async fn sso_login_works_with_thin_tokens_and_a_failing_gateway() {
    let test = "sso_login_works_with_thin_tokens_and_a_failing_gateway";
    let Some(sso) = SsoFleet::start(test, 1, "12h").await else { return };
    // As with Okta, only the UserInfo endpoint has the groups.
    let thin = json!({"claims": {"groups": null}, "failures": 2});
    sso.provider.control("tamper", thin).await;
    let device = sso.log_in(&sso.machine("bob"), "bob", &[&sso.profile, "--device"]).await;
    let login = device.output.success().json();
    assert_eq!(login["role"], "operator");
    assert!(login["missing"].to_string().contains("access init"), "{login}");

    let refused = sso.log_in(&sso.machine("eve"), "eve", &[&sso.profile]).await.output;
    refused.assert_refused("no group", Code::SsoLoginRefused, &["the provider sent \"sales\""]);

    sso.provider
        .control("tamper", json!({"claims": {"groups": null}, "userInfoFails": true}))
        .await;
    let refused = sso.log_in(&sso.machine("ann"), "ann", &[&sso.profile]).await.output;
    refused.assert_refused(
        "no groups",
        Code::SsoLoginRefused,
        &["UserInfo endpoint did not supply"],
    );
}
