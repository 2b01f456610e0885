//! Tests the SSO commands against released coordinators, which have no SSO.

use client::access::tokens::enroll::EnrollToken;
use client::access::tokens::profile::SsoProfile;
use proto::identity::{Principal, Role};
use proto::v1;
use proto_types::{Code, Level};
use tests::host::released;
use tests::{BootstrappedFleet, Cli, GrpcResultExt, TestPrincipal, text};

use crate::access::enroll::loopback;

/// Starts a coordinator of the last release without SSO, if it is available.
async fn released_fleet(test: &str) -> Option<BootstrappedFleet> {
    let release = released::below(test, Level::new(9)).last()?;
    let mut fleet = BootstrappedFleet::prepare(loopback(1)).await;
    let old = Cli::without_user().with_program(&release.program);
    let (host, key) = (&fleet.hosts[0], fleet.directory().join("keys/recovery.pub"));
    let mut init = old.command(&["fleet", "init", "--name", "home", "--listen", host.address()]);
    init.args(["--dir", text(host.directory()), "--recovery-key", text(&key)]);
    let _ = Cli::finish(init).await.success();
    let config = host.directory().join("coordinator.toml");
    let run = old.command(&["coordinator", "run", "--stop-with-stdin", "--config", text(&config)]);
    fleet.hosts[0].start_with_command(run);
    fleet.wait_until_serving().await;
    Some(fleet)
}

/// It would otherwise renew the certificate for 90 days.
#[tests::second_tier]
async fn released_coordinator_rejects_sso_certificate() {
    let Some(fleet) = released_fleet("released_coordinator_rejects_sso_certificate").await else {
        return;
    };
    for (name, expected) in [("ann", None), ("sso-ann-0123456789ab", Some(Code::Unauthenticated))] {
        let party = Principal::User { name: name.to_owned(), role: Role::Admin };
        let user = TestPrincipal::from_files(&fleet.certify(name, party));
        let mut client = user.fleet(fleet.hosts[0].address());
        let result = client.get_status(v1::GetStatusRequest::default()).await.answer();
        assert_eq!(result.err().map(|error| error.code()), expected, "{name}");
    }
}

#[tests::second_tier]
async fn compatibility_sso_asks_to_upgrade_old_coordinators() {
    let test = "compatibility_sso_asks_to_upgrade_old_coordinators";
    let Some(fleet) = released_fleet(test).await else { return };
    let invited = fleet.json(0, &["user", "add", "ann", "--role", "viewer"]).await;
    let token = EnrollToken::from_text(invited["token"].as_str().unwrap()).unwrap();
    let profile = SsoProfile {
        fleet: token.fleet,
        root: token.root,
        recovery: token.recovery,
        coordinators: token.coordinators,
    };
    let ann = Cli::with_user_dir(&fleet.directory().join("ann"));
    for refused in [
        fleet.run_as_admin(0, &["user", "profile"]).await,
        ann.run(&["login", "--sso", &profile.to_text()]).await,
    ] {
        refused.assert_refused("SSO", Code::LevelTooLow, &["cannot use SSO", "upgrade"]);
    }
}
