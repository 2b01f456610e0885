//! Incidents in which a person leaves, changes teams or loses a laptop. Each ends by trying everything
//! that the person still holds, against the coordinators and the bucket.

use std::path::PathBuf;

use proto_types::Code;
use serde_json::{Value, json};
use tests::host::ports::Port;
use tests::wait::until;
use tests::{BootstrappedFleet, Cli, text};

use super::enroll::{EnrolledAgent, cluster_token, enroll_user};
use super::sso_login::SsoFleet;
use crate::keys::personal::User;

/// A fleet with a bucket, the cluster `harbour` of the team `shop`, and the signer `admin`.
struct Company {
    admin: User,
    harbour: EnrolledAgent,
    sso: SsoFleet,
}

impl Company {
    async fn start(test: &str, coordinators: u64) -> Option<Self> {
        let sso = SsoFleet::start(test, coordinators, "12h").await?;
        let harbour = sso.protect_cluster().await;
        Some(Self { admin: User::in_directory("admin", sso.fleet.user_dir()).await, harbour, sso })
    }

    /// Enrolls a user with a grant for all clusters.
    async fn hire(&self, name: &'static str, role: &str) -> User {
        let directory = enroll_user(&self.sso.fleet, name, role, &[]).await;
        let user = User::in_directory(name, directory).await;
        self.admin.json(&user.grant("--all")).await;
        user
    }

    async fn add_cluster(&self, name: &str, label: &str) -> EnrolledAgent {
        let mut agent = EnrolledAgent::in_directory(&self.sso.fleet, name);
        let token = cluster_token(&self.sso.fleet, &[name, "--label", label]).await;
        agent.enroll(&token, &[]).await.success();
        agent.start().await;
        agent.backup().await.success();
        agent
    }

    /// Waits until the findings about grants are exactly those of these kinds, and returns them.
    async fn grant_findings(&self, kinds: &[&str]) -> String {
        until(&format!("the findings are {kinds:?}"), async || {
            let all = self.admin.json("finding list").await;
            let all = all.as_array()?.iter().filter(|it| it["kind"].to_string().contains("grant-"));
            let found: Vec<&Value> = all.collect();
            found.iter().map(|it| &it["kind"]).eq(kinds).then(|| json!(found).to_string())
        })
        .await
    }

    fn in_bucket(&self, backup: &str) -> String {
        format!("{backup} --from file://{}", text(&self.sso.path("bucket")))
    }

    /// Asserts that a user decrypts neither an earlier nor a new backup, and that no token works.
    async fn assert_locked_out(&self, user: &User, tokens: &[String]) {
        std::fs::write(self.harbour.directory.with_extension("source").join("new"), "new").unwrap();
        self.harbour.backup().await.success();
        assert_eq!(user.run("status").await.exit, 4);
        for backup in ["harbour", "harbour@1"] {
            assert_eq!(user.restore(backup).await.expect_err(backup).exit, 4);
            user.assert_cannot_restore(&self.in_bucket(backup), &["no grant"]).await;
        }
        assert_tokens_refused(&self.sso.fleet, tokens).await;
    }
}

async fn assert_tokens_refused(fleet: &BootstrappedFleet, tokens: &[String]) {
    for token in tokens {
        let directory = fleet.directory().join(format!("attempt-{}", fastrand::u32(..)));
        let attempts =
            [&["user", "enroll"][..], &["agent", "enroll", "--name", "new"], &["agent", "enroll"]];
        let mut errors = String::new();
        for words in attempts {
            let done = Cli::without_user()
                .run(&[words, &[token, "--dir", text(&directory)]].concat())
                .await;
            assert_ne!(done.exit, 0, "{words:?}");
            errors += &done.stderr;
        }
        assert!(errors.contains("token is not valid"), "{errors}");
    }
}

async fn token(user: &User, command: &str) -> String {
    user.json(command).await["token"].as_str().expect("a token").to_owned()
}

fn copy_of(user: &User, directory: PathBuf) -> User {
    let copied =
        std::process::Command::new("cp").arg("-a").args([&user.directory, &directory]).status();
    assert!(copied.expect("cp runs").success());
    let (cli, fingerprint) = (Cli::with_user_dir(&directory), user.fingerprint.clone());
    User { name: user.name, cli, directory, fingerprint }
}

#[tests::second_tier]
async fn incident_an_admin_and_signer_leaves() {
    let Some(company) = Company::start("incident_an_admin_and_signer_leaves", 3).await else {
        return;
    };
    let (admin, leaver) = (&company.admin, company.hire("leaver", "admin").await);
    admin
        .json(&format!("access signer add leaver --user-fingerprint {}", leaver.fingerprint))
        .await;
    assert!(leaver.restore(&company.in_bucket("harbour")).await.is_ok());
    let reusable = token(&leaver, "cluster token create --auto-approve --count 5").await;
    let quay = EnrolledAgent::in_directory(&company.sso.fleet, "quay");
    quay.enroll(&reusable, &["--name", "quay"]).await.success();
    let (used, directory) =
        (token(&leaver, "user add contractor --role admin").await, company.sso.path("contractor"));
    Cli::with_user_dir(&directory).json(&["login", &used]).await;
    let tokens = [
        reusable,
        token(&leaver, "user add spare --role admin --expires 90d").await,
        token(&leaver, "cluster enroll harbour --again").await,
    ];
    let port = Port::reserve();
    let join = token(&leaver, &format!("node token extra --address {}", port.address())).await;
    let first = admin.run("user add newcomer --role operator").await.success();
    let second = admin.run("user add newcomer --role admin").await.success();
    assert!(!first.stdout.contains("earlier token"), "{first:?}");
    assert!(second.stdout.contains("earlier token, for the role operator,"), "{second:?}");
    let demotion = admin.run("user add contractor --role viewer --again").await.success();
    assert!(demotion.stdout.contains("role changes from admin to viewer"), "{demotion:?}");
    let kept = token(admin, "user add newcomer --role viewer").await;
    assert_eq!(admin.json("cluster token list").await[0]["creator"], "leaver");

    let report = admin.json("user revoke leaver --timeout 20s").await;
    assert_eq!(report["ended_tokens"].as_array().map(Vec::len), Some(4), "{report}");
    assert_eq!(
        [&report["enrolled_users"][0]["name"], &report["enrolled_clusters"]],
        [&json!("contractor"), &json!(["quay"])]
    );
    assert_eq!(
        (&report["access"]["removed_signer"], &report["has_access"]),
        (&json!("leaver"), &json!(false))
    );
    company.assert_locked_out(&leaver, &tokens).await;
    let (extra, address) = (company.sso.path("extra"), port.address());
    let words = ["coordinator", "join", &join, "--dir", text(&extra), "--listen", &address];
    let done = Cli::without_user().run(&words).await;
    assert!(done.exit == 4 && done.error().1.contains("token"), "{done:?}");
    Cli::with_user_dir(&company.sso.path("newcomer")).json(&["login", &kept]).await;
    company.grant_findings(&[]).await;

    // The second accident: the contractor, who has no signer's key, revokes the last signer.
    let contractor = User::in_directory("contractor", directory).await;
    let done = contractor.run("user revoke admin").await;
    done.assert_refused("the last signer", Code::Partial, &["last signer", "access init"]);
    assert_eq!(done.json()["has_access"], true);
    let shares = format!("--recovery-key {}", text(&company.sso.path("keys/recovery.key")));
    contractor.json(&format!("access init {shares}")).await;
    assert_eq!(contractor.json("user revoke admin --no-wait").await["has_access"], false);
}

#[tests::second_tier]
async fn incident_an_sso_user_changes_teams() {
    let Some(company) = Company::start("incident_an_sso_user_changes_teams", 1).await else {
        return;
    };
    let (admin, sso) = (&company.admin, &company.sso);
    sso.provider.control("tamper", json!({"claims": {"email": "Bob@example.com"}})).await;
    let (cli, login) = sso.first_login("bob").await;
    assert!(login["missing"].to_string().contains("ask a signer (admin)"), "{login}");
    let fingerprint =
        tests::agent::text(&cli.json(&["access", "fingerprint"]).await, "fingerprint");
    let bob = User { name: "bob@example.com", cli, directory: sso.path("bob"), fingerprint };
    admin.json(&bob.grant("-l team=shop")).await;
    let restored = bob.json(&format!("restore harbour --to {}", text(&sso.path("restored")))).await;
    assert_eq!(restored["trust"]["origin"], "proven");

    // A new cluster of his team needs a signature, and a signer's approval offers it.
    let enroll = Cli::finish(admin.cli.table_command(&[
        "cluster",
        "enroll",
        "dock",
        "--label",
        "team=shop",
    ]))
    .await;
    assert!(enroll.stderr.contains("strongroom access sync"), "{enroll:?}");
    let _dock = company.add_cluster("dock", "team=shop").await;
    assert!(company.grant_findings(&["grant-unsigned"]).await.contains("dock"));
    let waiting = token(admin, "cluster token create --count 2 --label team=shop").await;
    let pier = EnrolledAgent::in_directory(&sso.fleet, "pier");
    let approve = async {
        until("it waits", async || admin.json("cluster pending").await.get(0).cloned()).await;
        admin.answer("cluster approve pier", "y\n").await
    };
    let (_, (exit, screen)) = tokio::join!(pier.enroll(&waiting, &["--name", "pier"]), approve);
    assert!(
        exit == Some(0)
            && screen.contains("decrypt: dock, pier")
            && screen.contains("every Secret"),
        "{screen}"
    );
    company.grant_findings(&[]).await;

    sso.provider.control("user", json!({"name": "bob", "groups": ["pay"]})).await;
    sso.log_in(&bob.cli, "bob", &[]).await.output.success();
    let _yard = company.add_cluster("yard", "team=shop").await;
    assert!(company.grant_findings(&["grant-mismatch"]).await.contains("outside their limit"));
    let sync = admin.run("access sync --yes").await.success();
    assert!(sync.json()["granted"] == json!({}) && sync.stdout.contains("skipping"), "{sync:?}");
    bob.assert_cannot_restore(&company.in_bucket("yard"), &["no grant"]).await;

    let listed = Cli::finish(admin.cli.table_command(&["access", "list"])).await.stdout;
    let advice = listed.split("run `strongroom ").nth(1).and_then(|it| it.split('`').next());
    // The agent of `pier` never ran.
    assert_eq!(admin.run(&format!("{} --timeout 20s", advice.expect(&listed))).await.exit, 6);
    company.grant_findings(&[]).await;
    for cluster in ["harbour", "dock", "yard"] {
        assert!(bob.restore(cluster).await.is_err());
        bob.assert_cannot_restore(&company.in_bucket(cluster), &["no grant"]).await;
    }
}

#[tests::second_tier]
async fn incident_a_laptop_is_lost() {
    let Some(company) = Company::start("incident_a_laptop_is_lost", 1).await else { return };
    let (admin, alice) = (&company.admin, company.hire("alice", "admin").await);
    let thief = copy_of(&alice, company.sso.path("thief"));
    let tokens = [token(&thief, "user add helpdesk --role admin --expires 90d").await];

    // The admin on duty is not a signer, so the grant remains, and a finding says so.
    let on_duty = enroll_user(&company.sso.fleet, "duty", "admin", &[]).await;
    let done = Cli::with_user_dir(&on_duty).run(&["user", "revoke", "alice"]).await;
    done.assert_refused("no signer", Code::Partial, &["strongroom access revoke alice"]);
    assert!(thief.restore(&company.in_bucket("harbour")).await.is_ok());
    assert!(company.grant_findings(&["grant-mismatch"]).await.contains("alice was revoked"));
    admin.json("access revoke alice").await;

    let (again, directory) =
        (token(admin, "user add alice --role admin").await, company.sso.path("new"));
    Cli::with_user_dir(&directory).json(&["login", &again]).await;
    let alice = User::in_directory("alice", directory).await;
    admin.json(&alice.grant("--all")).await;
    company.grant_findings(&[]).await;
    company.assert_locked_out(&thief, &tokens).await;
    assert!(alice.restore(&company.in_bucket("harbour@1")).await.is_ok());

    // The second time, she is only enrolled again. That ends the tokens too, and a finding reports the key.
    let thief = copy_of(&alice, company.sso.path("second-thief"));
    let tokens = [token(&thief, "user add helpdesk --role admin").await];
    let (again, directory) =
        (token(admin, "user add alice --role admin --again").await, company.sso.path("third"));
    let login = Cli::with_user_dir(&directory).json(&["login", &again]).await;
    assert!(login["missing"].to_string().contains("If it is lost"), "{login}");
    let alice = User::in_directory("alice", directory).await;
    assert!(company.grant_findings(&["grant-mismatch"]).await.contains("previous personal key"));
    admin.json(&alice.grant("--all")).await;
    company.assert_locked_out(&thief, &tokens).await;

    // Nor does a token outlast a new cluster limit.
    let tokens = [token(&alice, "user add unlimited --role admin").await];
    admin.json("user limit alice -l team=shop").await;
    assert_tokens_refused(&company.sso.fleet, &tokens).await;
}
