//! Tests how the agent's pod enrolls, and how it recovers after losing its identity.

use serde_json::json;

use crate::fleet::{CLUSTER, items, text};
use crate::scenario::Scenario;

const AGENT_LOG: &str = "kubectl -n strongroom-agent logs deployment/strongroom-agent";

/// Gives the agent a token for its existing cluster, and checks that its backups continue.
fn enroll_again(scenario: &Scenario) {
    let token = scenario.run(&format!("strongroom cluster enroll {CLUSTER} --again --quiet"));
    scenario.install_agent(&format!("--wait --set token={token}"));
    scenario.back_up_a_change();
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn new_crd_is_backed_up_completely() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(1, "");
    scenario.protect_cluster("");
    scenario.save_cluster_key();
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.test.example.com"},
        "spec": {
            "group": "test.example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    scenario.write("crd.json", crd);
    let widget = json!({"apiVersion": "test.example.com/v1", "kind": "Widget", "metadata": {"name": "gear"}});
    scenario.write("widget.json", widget);
    scenario.run("kubectl create -f crd.json");
    scenario.defer("kubectl delete -f crd.json");
    scenario.until_output("kubectl -n strongroom create -f widget.json", "created");

    let restore = format!("strongroom restore {CLUSTER} --to out --kek kek.key");
    let files =
        scenario.until_output(&format!("rm -rf out; {restore}; find out -type f; echo ."), "gear");
    for secret in ["strongroom-agent-identity", "strongroom-agent-key"] {
        assert!(
            !files.contains(&format!("/Secret/strongroom-agent/{secret}\n")),
            "{secret} was backed up"
        );
    }
    assert!(files.contains("/Secret/strongroom-agent/strongroom-agent-token\n"), "{files}");
    let backups = scenario.json(&format!("strongroom backup list {CLUSTER}"));
    assert!(items(&backups).iter().all(|backup| backup["proved"] == true), "{backups}");
    scenario.assert_no_findings();
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn reusable_token_enrolls_only_new_names() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(1, "");
    scenario.install_agent(&format!("--set existingSecret=shared,cluster={CLUSTER}"));
    scenario.until_output(AGENT_LOG, "waiting_for_token");
    scenario.run(
        "token=$(strongroom cluster token create --count 3 --label env=edge --auto-approve --quiet)
         kubectl -n strongroom-agent create secret generic shared --from-literal token=$token",
    );
    scenario.assert_prompt_exit("strongroom-agent", "--all");
    scenario.await_backup_after(0);
    let before = scenario.json("strongroom cluster list")[0].clone();
    assert_eq!(before["labels"], json!({"env": "edge"}));

    // A second agent uses the same token and name.
    let image = scenario.cluster().image.values();
    scenario.run(&format!(
        "helm install second deploy/helm/strongroom-agent -n strongroom-agent \\
             --set {image},fullnameOverride=second,existingSecret=shared,cluster={CLUSTER}"
    ));
    let log = scenario
        .until_output("kubectl -n strongroom-agent logs deployment/second", "enrollment_failed");
    assert!(log.contains(CLUSTER), "{log}");
    let after = scenario.json("strongroom cluster list");
    assert_eq!(items(&after).len(), 1, "{after}");
    assert_eq!(after[0]["signing_key"], before["signing_key"]);
    scenario.back_up_a_change();
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn new_token_recovers_a_revoked_or_lost_identity() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(1, "");
    scenario.protect_cluster("");
    let key = scenario.save_cluster_key();

    scenario.run(&format!("strongroom cluster revoke {CLUSTER}"));
    scenario.run(
        "kubectl -n strongroom-agent wait --for condition=Ready=false pod --all --timeout 120s",
    );
    enroll_again(&scenario);
    scenario.assert_no_findings();

    // A running agent would recreate the Secret.
    scenario.run(
        "kubectl -n strongroom-agent scale deployment strongroom-agent --replicas 0
         kubectl -n strongroom-agent wait --for delete pod --all --timeout 120s
         kubectl -n strongroom-agent delete secret strongroom-agent-identity
         kubectl -n strongroom-agent scale deployment strongroom-agent --replicas 1",
    );
    scenario.until_output(AGENT_LOG, "--again");
    enroll_again(&scenario);
    scenario.assert_no_findings();
    assert_eq!(scenario.save_cluster_key(), key);
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn restored_agent_namespace_keeps_the_cluster_key() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(1, "");
    scenario.protect_cluster("");
    let backup = text(&scenario.back_up_a_change()["point"]);
    let key = scenario.save_cluster_key();

    scenario.run("kubectl delete namespace strongroom-agent");
    scenario.run(&format!(
        "strongroom restore {backup} --to-kubernetes -n strongroom-agent --kek kek.key"
    ));
    assert_eq!(scenario.save_cluster_key(), key);
    enroll_again(&scenario);
    // The agent reports the deletion of its namespace if it backs up once more before it stops.
    scenario.assert_no_findings_except(&["source-mass-deletion"]);
    assert_eq!(scenario.save_cluster_key(), key);
}
