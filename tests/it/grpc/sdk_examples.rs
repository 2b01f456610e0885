//! Runs the programs in `client/examples`, which the SDK's documentation includes.

use std::os::unix::fs::symlink;
use std::process::Command;

use tests::host::binary::strongroom;
use tests::{BootstrappedFleet, Cli, text};

use crate::access::enroll::{EnrolledAgent, cluster_token, loopback};

#[tests::second_tier]
async fn sdk_examples_work_against_a_fleet() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
    let policies = agent.directory.with_extension("source").join("policies");
    std::fs::create_dir_all(&policies).expect("a source");
    std::fs::write(policies.join("admin.hcl"), "rules").expect("a file");
    agent.start().await;
    let _ = agent.backup().await.success();

    let directory = fleet.directory().join("examples");
    std::fs::create_dir(&directory).expect("a directory");
    symlink(fleet.user_dir(), directory.join("operator")).expect("a link");
    std::fs::copy(agent.directory.join("state/kek.key"), directory.join("harbour.key"))
        .expect("a key");
    std::fs::copy(fleet.directory().join("keys/recovery.pub"), directory.join("recovery.pub"))
        .expect("a key");
    let run = async |name: &str| {
        let program = strongroom().with_file_name("examples").join(name);
        assert!(program.is_file(), "{name} is missing: run `cargo test --workspace --no-run`");
        let mut command = Command::new(program);
        command.current_dir(&directory);
        Cli::finish(command).await.success().stdout
    };

    let verified = run("verify_backup").await;
    assert!(verified.contains("harbour@1 ") && verified.ends_with(" is intact\n"), "{verified}");
    run("restore_file").await;
    let restored = std::fs::read_to_string(directory.join("restored/policies/admin.hcl"));
    assert_eq!(restored.expect("a restored file"), "rules");
    assert!(run("fleet_status").await.starts_with("harbour: "));
    let (token, user) = (run("invite_user").await, directory.join("dashboard"));
    let enroll = ["user", "enroll", token.trim(), "--dir", text(&user)];
    assert_eq!(Cli::without_user().run(&enroll).await.success().json()["role"], "viewer");
    assert!(run("initialize_fleet").await.ends_with("coordinator/coordinator.toml\n"));
    assert!(directory.join("coordinator/coordinator.toml").is_file());
}
