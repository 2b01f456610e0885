//! Runs the example gRPC clients against a fleet created by `fleet init`, with a certificate that
//! is renewed during the test.

use std::path::Path;
use std::process::{Command, Stdio};

use proto_types::env::{Clock, SystemClock};
use tests::host::binary::workspace;
use tests::servers::peers::{client, clients_available, tied_to_stdin};
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, text};

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback, operate};

/// Fetches the schema with Python's reflection library, which supports only `v1alpha`.
const REFLECTION: &str = "\
import grpc, pathlib, sys
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
files = [pathlib.Path(sys.argv[2], name).read_bytes() for name in ('ca.pem', 'operator.key', 'operator.pem')]
name = [('grpc.ssl_target_name_override', f'coordinator.{sys.argv[1]}.strongroom.internal')]
schema = ProtoReflectionDescriptorDatabase(grpc.secure_channel(sys.argv[3], grpc.ssl_channel_credentials(*files), name))
print(*schema.get_services(), schema.FindFileContainingSymbol('strongroom.v1.WatchRequest').name)
print(schema.FindFileContainingSymbol('google.rpc.ErrorInfo').name)";

fn lines(path: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(path).expect("what a client printed");
    text.lines().map(str::to_owned).collect()
}

#[tests::second_tier]
async fn grpc_clients_watch_through_restart_and_renewal() {
    if let Err(reason) = clients_available() {
        return tests::skip::skip("grpc_clients_watch_through_restart_and_renewal", &reason);
    }
    let [python, go] = ["python", "go"].map(|language| client(language).expect("a client"));
    let mut fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    assert!(fleet.hosts[0].stop().await.success());
    let config = fleet.hosts[0].directory().join("coordinator.toml");
    let config_text = std::fs::read_to_string(&config).expect("coordinator.toml");
    std::fs::write(&config, config_text + "\n[certificates]\noperator_seconds = 48\n")
        .expect("written");
    fleet.start_first_host().await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&cluster_token(&fleet, &["harbour"]).await, &[]).await.success();
    agent.start().await;
    let _ = agent.backup().await.success();
    let status = fleet.json(0, &["status"]).await;
    let first = status["clusters"][0]["points"].as_u64().expect("points");

    let dashboard = enroll_user(&fleet, "dashboard", "viewer", &[]).await;
    let ends = SystemClock.now().plus_millis(48_000);
    // Nothing listens on the first address.
    let nobody = tests::host::ports::Port::reserve();
    let nobody = nobody.address();
    let (id, address) = (status["fleet_id"].as_str().expect("an id"), fleet.hosts[0].address());
    let address = address.to_owned();
    let mut asking = Command::new(&python);
    asking.args(["-c", REFLECTION, id, text(&dashboard), &address]);
    let stdout = Cli::finish(asking).await.success().stdout;
    assert!(
        stdout.contains("strongroom.v1.Updates")
            && stdout.contains("v1/updates.proto")
            && stdout.contains("error_details.proto"),
        "{stdout}"
    );

    let mut in_python = tied_to_stdin(&python);
    in_python.arg(workspace().join("deploy/examples/python/client.py"));
    in_python.env("PYTHONPATH", workspace().join("proto"));
    let mut clients =
        [("python", in_python), ("go", tied_to_stdin(&go))].map(|(name, mut command)| {
            let out = fleet.directory().join(name);
            command.args([id, text(&dashboard), &nobody, &address]).stdin(Stdio::piped());
            command.stdout(std::fs::File::create(&out).expect("a file"));
            command.stderr(std::fs::File::create(out.with_extension("errors")).expect("a file"));
            (command.spawn().expect("it starts"), out)
        });
    let mut expected = vec![format!("harbour has {first} backups")];
    for round in 0..4 {
        match round {
            2 => {
                fleet.hosts[0].kill();
                fleet.start_first_host().await;
            }
            3 => {
                until_true("the first certificate has ended", async || {
                    let _ = operate(&dashboard, &["status", "--wait"]).await.success();
                    SystemClock.now() > ends.plus_millis(5000)
                })
                .await;
            }
            _ => {}
        }
        if round > 0 {
            let _ = agent.backup().await.success();
            expected.push(format!("harbour@{}", first + round));
        }
        for (_, out) in &clients {
            until_true(&format!("{} has {expected:?}", out.display()), async || {
                // Simulates the documented timer that renews the certificate.
                let _ = operate(&dashboard, &["status", "--wait"]).await.success();
                lines(out).len() >= expected.len()
            })
            .await;
            assert_eq!(lines(out), expected);
        }
    }
    for (process, _) in &mut clients {
        // `wait` closes the client's stdin, which stops it.
        process.wait().expect("it ends");
    }
}

#[tests::second_tier]
async fn grpc_python_backup_waits_and_names_failed_clusters() {
    if let Err(reason) = clients_available() {
        return tests::skip::skip("grpc_python_backup_waits_and_names_failed_clusters", &reason);
    }
    let python = client("python").expect("a client");
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let mut agents = Vec::new();
    for name in ["harbour", "quay"] {
        let mut agent = EnrolledAgent::in_directory(&fleet, name);
        let token = cluster_token(&fleet, &[name, "--label", "env=prod"]).await;
        let _ = agent.enroll(&token, &[]).await.success();
        agent.start().await;
        let _ = agent.backup().await.success();
        agents.push(agent);
    }
    std::fs::remove_dir_all(agents[1].directory.with_extension("source")).expect("removed");
    let user = enroll_user(&fleet, "pipeline", "operator", &[]).await;
    let status = fleet.json(0, &["status"]).await;
    // Nothing listens on the first address.
    let nobody = tests::host::ports::Port::reserve();
    let back_up = async |target: &[&str]| {
        let mut command = Command::new(&python);
        command.arg(workspace().join("deploy/examples/python/backup.py"));
        command.env("PYTHONPATH", workspace().join("proto"));
        command.args([status["fleet_id"].as_str().expect("an id"), text(&user)]);
        command.arg(nobody.address()).arg(fleet.hosts[0].address()).args(target);
        Cli::finish(command).await
    };

    let (named, selected, unmatched, untargeted) = tokio::join!(
        back_up(&["--cluster", "harbour"]),
        back_up(&["-l", "env=prod"]),
        back_up(&["-l", "env=lab"]),
        back_up(&[])
    );
    assert!(named.success().stdout.starts_with("harbour@"));
    assert!(selected.exit == 1 && selected.stdout.starts_with("harbour@"), "{selected:?}");
    assert!(!selected.stdout.contains("quay"), "{selected:?}");
    assert!(selected.stderr.contains("the backup failed for quay ("), "{selected:?}");
    assert!(unmatched.exit == 1 && unmatched.stderr.contains("CreateTask failed"), "{unmatched:?}");
    assert_eq!(untargeted.exit, 2, "{untargeted:?}");
    let listed = fleet.json(0, &["task", "list"]).await;
    assert_eq!(listed["tasks"].as_array().expect("tasks").len(), 2, "{listed}");
}

#[test]
fn grpc_every_method_has_a_comment() {
    let schema =
        <prost_types::FileDescriptorSet as prost::Message>::decode(proto::v1::DESCRIPTOR_SET)
            .unwrap();
    for file in schema.file {
        // The path of a method is: services, an index, methods, an index.
        for place in file.source_code_info.iter().flat_map(|info| &info.location) {
            let is_bare =
                matches!(place.path[..], [6, _, 2, _]) && place.leading_comments.is_none();
            assert!(!is_bare, "{}:{}", file.name(), place.span[0] + 1);
        }
    }
}

#[test]
fn grpc_page_matches_tested_python_client() {
    let read = |path| std::fs::read_to_string(workspace().join(path)).expect("a file");
    assert!(read("docs/grpc.md").contains(&read("deploy/examples/python/client.py")));
}
