//! Tests how coordinator pods initialize a fleet, join it, and are replaced.

use crate::fleet::items;
use crate::scenario::Scenario;

const LOGIN_TOKEN: &str =
    "kubectl -n strongroom get secret strongroom-bootstrap -o 'jsonpath={.data.login}' | base64 -d";

#[test]
#[ignore = "slow; see docs/proof.md"]
fn lost_volume_never_initializes_a_second_fleet() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(3, "");
    scenario.protect_cluster("");
    let fleet_id = scenario.json("strongroom status")["fleet_id"].clone();
    let voters = scenario.voters();
    let assert_pod_waits = || {
        scenario
            .until_output("kubectl -n strongroom logs strongroom-0", "node remove strongroom-0");
        scenario.until_json("strongroom status", |status| status["fleet_id"] == fleet_id);
        let pod = scenario.json("kubectl -n strongroom get pod strongroom-0");
        assert_eq!(pod["status"]["containerStatuses"][0]["started"], false, "{pod}");
        assert_eq!(scenario.voters(), voters);
    };

    // A GitOps tool resets the Secret to its rendered form, which has no data.
    let reset = r#"kubectl -n strongroom patch secret strongroom-bootstrap -p '{"data":null}'"#;
    scenario.run(reset);
    scenario.run(
        "kubectl -n strongroom delete pvc data-strongroom-0 --wait=false
         kubectl -n strongroom delete pod strongroom-0",
    );
    assert_pod_waits();
    scenario.assert_prompt_exit("strongroom", "strongroom-0");

    // The worst case: pod 0 starts while no peer runs and no object records the fleet.
    scenario.run(
        "kubectl -n strongroom scale statefulset strongroom --replicas 0
         kubectl -n strongroom wait --for delete pod --all --timeout 120s
         kubectl -n strongroom delete configmap strongroom-fleet",
    );
    scenario.run(reset);
    scenario.run("kubectl -n strongroom scale statefulset strongroom --replicas 1");
    scenario.until_output("kubectl -n strongroom logs strongroom-0", "waiting");
    scenario.run("kubectl -n strongroom scale statefulset strongroom --replicas 3");
    assert_pod_waits();

    scenario.run("strongroom node remove strongroom-0");
    scenario.await_voters(3);
    assert_ne!(scenario.voters()["strongroom-0"], voters["strongroom-0"]);
    scenario.run("kubectl -n strongroom rollout status statefulset/strongroom");
    scenario.back_up_a_change();
    assert_eq!(scenario.json("strongroom status")["fleet_id"], fleet_id);
    assert_eq!(scenario.run(LOGIN_TOKEN), "", "a reset must not create another admin");
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn one_replica_scales_to_three() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(1, "");
    scenario.protect_cluster("");
    scenario.install_coordinators("--wait --set replicas=3");
    scenario.await_voters(3);
    scenario.until_json("strongroom node list", |list| {
        let has_copies = |node: &serde_json::Value| {
            node["missing_bundles"] == 0 && node["bundle_count"].as_u64() > Some(0)
        };
        items(&list["nodes"]).iter().all(has_copies)
    });

    // The agent enrolled with only pod 0's address, and must have learned the others.
    scenario.back_up_a_change();
    scenario.run("kubectl -n strongroom delete pod strongroom-0");
    scenario.back_up_a_change();
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn five_replicas_keep_their_votes_while_stopped() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(5, "");
    let voters = scenario.voters();

    scenario.run("kubectl -n strongroom scale statefulset strongroom --replicas 3");
    scenario.until_json("strongroom node list", |list| {
        items(&list["nodes"]).iter().filter(|node| node["reachable"] == false).count() == 2
    });
    scenario.run("strongroom user add alice --role viewer");
    assert_eq!(scenario.voters(), voters);

    scenario.run("kubectl -n strongroom scale statefulset strongroom --replicas 5");
    scenario.await_voters(5);
    assert_eq!(scenario.voters(), voters);

    scenario.run("strongroom node remove strongroom-4; strongroom node remove strongroom-3");
    // Helm 4 uses server-side apply, and `kubectl scale` now owns the replica count.
    let is_helm_4 = scenario.run("helm version --short").starts_with("v4");
    let force = if is_helm_4 { "--force-conflicts" } else { "" };
    scenario.install_coordinators(&format!("--wait --set replicas=3 {force}"));
    scenario.run("kubectl delete pvc -n strongroom data-strongroom-3 data-strongroom-4");
    scenario.await_voters(3);

    // The leader answers requests in key order, so it has seen the first when it answers the second.
    let requests =
        r#"{"stringData": {"join.strongroom-10": "requested", "join.strongroom-2": "requested"}}"#;
    let secret = "-n strongroom secret strongroom-bootstrap";
    scenario.run(&format!("kubectl patch {secret} -p '{requests}'"));
    let entry =
        |pod| format!(r"kubectl get {secret} -o 'jsonpath={{.data.join\.{pod}}}' | base64 -d");
    scenario.until_output(&entry("strongroom-2"), "still-member");
    assert_eq!(scenario.run(&entry("strongroom-10")), "requested", "not a replica of the release");
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn login_token_is_single_use() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.install_coordinators("--wait --set replicas=1");
    let token = scenario.until_output(LOGIN_TOKEN, "strongroom-");
    scenario.run("strongroom login --namespace strongroom");

    let second = scenario.attempt(&format!("strongroom login {token} --user-dir two -o json"));
    assert_eq!(second.error().0, "PERMISSION_DENIED", "{second:?}");
    scenario.until("the token's removal", || scenario.run(LOGIN_TOKEN).is_empty().then_some(()));

    // Other users log in with tokens from the admin.
    let token = scenario.json("strongroom user add alice --role viewer")["token"].clone();
    scenario.run(&format!(
        "strongroom login {token} --user-dir alice
         strongroom status --user-dir alice"
    ));
}
