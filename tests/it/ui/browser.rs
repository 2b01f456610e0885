//! Sets up fleets for the scenarios in `tests/browser`, which drive the web UI in headless Chromium.

use std::process::Command;

use proto::identity::{Identity, Principal, Role};
use serde_json::{Value, json};
use tests::cli::clear_inherited_env;
use tests::host::binary::{strongroom, workspace};
use tests::servers::peers;
use tests::skip::skip;
use tests::{Agent, Cli, Fleet, KubeServer};

use crate::keys::personal::User;

async fn start_fleet(test: &str) -> Option<Fleet> {
    peers::browser().inspect_err(|reason| skip(test, reason)).ok()?;
    Some(Fleet::start().await)
}

/// Runs a scenario, which finds its users and servers in `fixture`.
async fn run_scenario(name: &str, fleet: &Fleet, mut fixture: Value) {
    fixture["program"] = json!(strongroom());
    let mut command = Command::new("node");
    clear_inherited_env(&mut command);
    command.arg(workspace().join(format!("tests/browser/{name}.test.js"))).arg(fixture.to_string());
    command
        .current_dir(fleet.scratch("browser"))
        .envs(fixture["ca"].as_str().map(|ca| ("NODE_EXTRA_CA_CERTS", ca)));
    let output = tokio::process::Command::from(command).output().await.expect("node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tests::second_tier]
async fn ui_in_chromium_browses_and_restores_objects() {
    run_with_api_server("ui_in_chromium_browses_and_restores_objects", "restore").await;
}

#[tests::second_tier]
async fn ui_in_chromium_chooses_waits_and_undoes() {
    run_with_api_server("ui_in_chromium_chooses_waits_and_undoes", "recovery").await;
}

/// Runs a scenario against the cluster `harbour`, whose source is a real API server.
async fn run_with_api_server(test: &str, scenario: &str) {
    let Some(fleet) = start_fleet(test).await else { return };
    let directory = fleet.scratch("server");
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    let source = crate::kubernetes::backup::source(&server, "admin", "");
    let agent = Agent::enroll_with(&fleet, "harbour", &directory, &source).await;
    agent.backup().await;
    let admin = User::first_signer(&fleet).await;
    admin.json(&admin.grant("--cluster harbour")).await;
    let fixture = json!({"admin": admin.directory, "agent": agent.config(), "server": directory, "ca": directory.join("ca.pem")});
    run_scenario(scenario, &fleet, fixture).await;
}

#[tests::second_tier]
async fn ui_in_chromium_restores_a_deleted_namespace_in_four_clicks() {
    let test = "ui_in_chromium_restores_a_deleted_namespace_in_four_clicks";
    let Some(fleet) = start_fleet(test).await else { return };
    let directory = fleet.scratch("server");
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    // Deleting a namespace that is younger than a day would be routine.
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "payments"}})).await;
    let source = crate::kubernetes::backup::source(&server, "admin", "");
    let agent = Agent::enroll_with(&fleet, "harbour", &directory, &source).await;
    agent.backup().await;
    let admin = User::first_signer(&fleet).await;
    admin.json(&admin.grant("--cluster harbour")).await;
    let viewer = User::new(&fleet, "viewer", Role::Viewer).await;
    let fixture = json!({"admin": admin.directory, "viewer": viewer.directory, "agent": agent.config(), "server": directory, "ca": directory.join("ca.pem")});
    run_scenario("incident", &fleet, fixture).await;
}

#[tests::second_tier]
async fn ui_in_chromium_manages_the_fleet() {
    let Some(fleet) = start_fleet("ui_in_chromium_manages_the_fleet").await else { return };
    let source = fleet.scratch("source");
    let agent = Agent::enroll_labeled(&fleet, "harbour", &source, &["env=prod"]).await;
    let mut fixture = json!({"source": source, "agent": agent.config(), "kek": agent.kek()});
    for (name, role) in [("admin", Role::Admin), ("second", Role::Admin), ("viewer", Role::Viewer)]
    {
        fixture[name] = json!(User::new(&fleet, name, role).await.directory);
    }
    run_scenario("fleet", &fleet, fixture).await;
}

#[tests::second_tier]
async fn ui_in_chromium_isolates_sessions_and_explains_outages() {
    let Some(fleet) = start_fleet("ui_in_chromium_isolates_sessions_and_explains_outages").await
    else {
        return;
    };
    let mut fixture = json!({"coordinators": ([1, 2, 3].map(|id| fleet.node(id).process_id()))});
    for (name, year) in [("admin", 4000), ("expired", 2020)] {
        let party = Principal::User { name: name.to_owned(), role: Role::Admin };
        let tls = fleet.pki.issue_until(
            &format!("ui-{name}"),
            &Identity { fleet: fleet.id, party },
            year,
        );
        let _ = Cli::for_fleet(&fleet.scratch(name), &fleet.addresses(), &tls);
        fixture[name] = json!(fleet.scratch(name));
    }
    run_scenario("session", &fleet, fixture).await;
}
