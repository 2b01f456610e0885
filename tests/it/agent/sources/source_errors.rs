//! Tests that the cause of a source failure is shown on the agent's machine and never reaches a
//! coordinator.

use proto_types::Code;
use tests::host::ports::Port;
use tests::{Agent, SharedFleet};

use crate::keys::validation::{contains, files_below};

#[tests::second_tier]
async fn invariant_k1_command_stderr_is_reported_only_locally() {
    let fleet = SharedFleet::fleet().await;
    let place = fleet.scratch("source");
    let reason = "pg_dump: error: permission denied for table payroll";
    let script = format!("seq 1000 2000 >&2; printf '\\033[2J' >&2; echo {reason} >&2; exit 3");
    let sources = format!(
        "[[sources]]\nkind = 'command'\nname = 'shop'\ncommand = ['sh', '-c', {script:?}]\n"
    );
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &place, &sources).await;
    agent.backup().await;
    // The second backup is committed as unchanged.
    let done = agent.try_backup().await;
    done.assert_refused("a failed command", Code::Partial, &["shop", "exit code 3", reason]);
    let skipped = std::fs::read_to_string(agent.directory().join("skipped.txt")).expect("a list");
    assert!(skipped.contains(reason) && skipped.contains("2000"), "{skipped}");
    assert!(!skipped.contains("1990") && !skipped.contains('\u{1b}'), "{skipped}");

    let findings = agent.findings().await.to_string();
    assert!(findings.contains("source-incomplete") && !findings.contains("payroll"), "{findings}");
    for node in fleet.running() {
        for (path, bytes) in files_below(fleet.node(node).directory()) {
            assert!(!contains(&bytes, b"payroll"), "{}", path.display());
        }
    }
}

#[tests::second_tier]
async fn oversized_ca_or_token_of_a_source_is_refused() {
    let fleet = SharedFleet::fleet().await;
    let (place, port) = (fleet.scratch("source"), Port::reserve());
    let token = place.join("token");
    std::fs::write(&token, "token").expect("written");
    let source = |name: &str, kind: &str, files: &str| {
        let address = port.address();
        format!(
            "[[sources]]\nkind = '{kind}'\nname = '{name}'\naddress = 'https://{address}'\n{files}\n"
        )
    };
    let sources = source("a", "vault", &format!("ca = '/dev/zero'\ntoken_file = {token:?}"))
        + &source("b", "consul", "token_file = '/dev/zero'");
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &place, &sources).await;
    let message = tests::wait::until("the agent is not busy", async || {
        let (code, message) = agent.try_backup().await.error();
        (code != "BUSY").then_some(message)
    })
    .await;
    assert_eq!(message.matches("/dev/zero: ").count(), 2, "{message}");
    assert_eq!(message.matches("larger").count(), 2, "{message}");
}
