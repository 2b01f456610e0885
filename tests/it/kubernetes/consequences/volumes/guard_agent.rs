//! Tests the volume guard with a real agent, from its installation to its removal.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use serde_json::json;
use tests::cli::CliOutput;
use tests::cli::runbook::section_blocks;
use tests::wait::{until_true, until_with_timeout};
use tests::{KubeProxy, KubeProxyFault, KubeServer};
use tokio::sync::Notify;

use super::super::dump::{elements, text};
use super::guard_policy::install_guard;
use super::guarded_cluster::GuardedCluster;
use crate::advice::driver::{World, recommended};
use crate::kubernetes::shell::assert_mentions;

const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
const ENABLED: &str = "volume_guard = true\n";
/// The PVCs of `shop`, apart from those of its StatefulSet.
const SHOP: &str = "single ending mine undated rebound swapped expiring moved tempted";

/// The steps share a control plane, and each continues from the previous one.
#[tests::second_tier]
async fn kubernetes_guarded_volumes_are_erased_only_when_due() {
    let test = "kubernetes_guarded_volumes_are_erased_only_when_due";
    let Some(mut cluster) = GuardedCluster::start(test, "").await else { return };
    cluster.start_controllers();
    let setup = format!(
        r#"make "$(workload StatefulSet db ", replicas: 2, podManagementPolicy: Parallel, volumeClaimTemplates: [$(claim data)],
            persistentVolumeClaimRetentionPolicy: {{whenScaled: Delete}}")"
        for name in mail blog wiki; do kubectl create namespace $name; done
        claims {SHOP}; await k get pod db-0 db-1; fill data-db-0 data-db-1
        NS=blog claims posts drafts; NS=wiki claims pages; NS=mail claims inbox
        kubectl -n mail create serviceaccount robot"#
    );
    cluster.script(&setup).await;
    assert_eq!(cluster.agent.backup().await, 1);

    Box::pin(missing_guard_is_reported(&mut cluster)).await;
    Box::pin(labels_change_no_backup(&cluster)).await;
    Box::pin(loss_says_until_when_its_data_is_kept(&cluster)).await;
    Box::pin(accidents_without_an_agent_are_restored(&mut cluster)).await;
    Box::pin(only_due_volumes_in_the_bin_expire(&mut cluster)).await;
    Box::pin(superseded_agent_and_wrong_clock_erase_nothing(&mut cluster, test)).await;
    Box::pin(documented_teardown_leaves_no_disk(&mut cluster)).await;
    Box::pin(documented_removals_keep_the_bin(&mut cluster)).await;
}

async fn lacks_precaution(cluster: &GuardedCluster) -> bool {
    let status = cluster.agent.cli.run(&["status"]).await.json();
    let missing = status["precautions_missing"].as_array().expect("a list");
    missing.contains(&json!("volume-guard"))
}

async fn missing_guard_is_reported(cluster: &mut GuardedCluster) {
    cluster.finding("volumes-unguarded", "can erase 15 volumes").await;
    assert!(lacks_precaution(cluster).await);
    cluster
        .script("NS=mail; k delete sa robot; restore --backup 1 serviceaccount/robot -n $NS")
        .await;
    assert_eq!(cluster.finding("volumes-retained", "left 1 volume ").await["severity"], "info");

    cluster.agent.kill();
    let config = std::fs::read_to_string(cluster.agent.config()).unwrap();
    std::fs::write(cluster.agent.config(), config.replace("on_change = false\n", ENABLED)).unwrap();
    cluster.start_agent().await;
    let finding = cluster.finding("volume-guard-not-in-force", "policy or its binding").await;
    assert_eq!(finding["severity"], "critical");
    assert!(lacks_precaution(cluster).await);
    install_guard(&cluster.server).await;
}

async fn labels_change_no_backup(cluster: &GuardedCluster) {
    let labeled = format!("labeled {SHOP} data-db-0 data-db-1 posts drafts pages");
    cluster.script(&labeled).await;
    let before = cluster.agent.backup().await;
    cluster.script(&format!("kubectl label pv --all $ERASURE-; {labeled}")).await;
    assert_eq!(cluster.agent.backup().await, before + 1);
    let listed = cluster.agent.cli.json(&["backup", "list", "harbour", "--limit", "1"]).await;
    assert_eq!(listed[0]["added_bytes"], 0, "{listed}");
    assert_eq!(cluster.script("restore --backup 1 --kind pv | jq .changed").await, "false");
}

async fn loss_says_until_when_its_data_is_kept(cluster: &GuardedCluster) {
    cluster.script("kubectl delete namespace blog; released posts drafts").await;
    cluster.agent.backup().await;
    let notice = "keeps the data of 2 deleted volumes until at least ";
    let loss = cluster.finding("source-mass-deletion", notice).await;
    let (_, date) = text(&loss["message"]).split_once(notice).unwrap();
    let promised: Timestamp = format!("{}:00Z", &date[..16]).parse().unwrap();
    for mark in cluster.script("date_of posts; echo; date_of drafts").await.lines() {
        let date: Timestamp = mark.split_once('/').unwrap().1.parse().unwrap();
        assert!(promised <= date && date.duration_since(promised).as_mins() < 10, "{mark} {loss}");
        assert_eq!(date.duration_since(Timestamp::now()).as_hours(), 7 * 24 - 1, "{mark}");
    }
    let bin = "the bin holds 2 volumes (2.0 GiB); the next erasure is due at ";
    assert_eq!(cluster.finding("volume-bin", bin).await["severity"], "info");
}

async fn accidents_without_an_agent_are_restored(cluster: &mut GuardedCluster) {
    let bindings = "kubectl get pvc -A --no-headers -o custom-columns=:metadata.name,:spec.volumeName,:status.phase";
    let before = cluster.script(bindings).await;
    cluster.agent.kill();
    let accidents = "kubectl delete pv $(pv ending) --wait=false; k delete pvc single ending
        k scale sts db --replicas 1; kubectl delete namespace wiki; await lacks pvc data-db-1";
    cluster.script(accidents).await;

    // The old controller manager keeps trying while the API server loads its policies.
    cluster.server.kill_server();
    cluster.server.start_server().await;
    cluster.start_controllers();
    // Only a controller manager that has looked at the held volumes erases this one.
    cluster.script("claims scratch; label immediate scratch; k delete pvc scratch").await;
    cluster.assert_erased("scratch").await;

    let restore = "restore --backup 1 -n shop -n wiki --on-conflict overwrite";
    let count = format!("{restore} | jq '.report.claims.reattached | length'");
    assert_eq!(cluster.script(&count).await, "4");
    assert_eq!(cluster.script(bindings).await, before);
    cluster.assert_erased("").await;
    cluster.start_agent().await;
}

async fn only_due_volumes_in_the_bin_expire(cluster: &mut GuardedCluster) {
    let deletions = r#"merge '{spec: {persistentVolumeReclaimPolicy: Retain}}' pv $(pv mine)
        merge "{spec: {claimRef: {name: single, uid: $(field single spec.claimRef.uid)}}}" pv $(pv moved)
        kubectl delete pv $(pv expiring) --wait=false
        k delete pvc mine undated rebound swapped expiring moved tempted
        released mine undated rebound swapped tempted; await dated expiring; await dated moved"#;
    cluster.script(deletions).await;
    let by_hand = r#"kubectl annotate pv $(pv undated) $DATE-
        merge "{metadata: {annotations: {$DATE: '$(past rebound)'}}, spec: {claimRef: {uid: null}}}" pv $(pv rebound)
        make "$(claim rebound | sed "s/spec: {/&volumeName: $(pv rebound), /")""#;
    cluster.script(by_hand).await;

    // A reattached volume gets a new date when it is deleted again.
    let first = cluster.script("date_of swapped").await;
    let swap = "claims swapped; labeled swapped-new
        restore --backup 1 pvc/swapped -n $NS --on-conflict overwrite --reattach-volumes
        undated swapped; await undated rebound; k delete pvc swapped rebound; released swapped swapped-new rebound";
    cluster.script(swap).await;
    let second = cluster.script("date_of swapped").await;
    assert!(!second.is_empty() && first[..36] != second[..36], "{first} {second}");

    cluster.script("expire mine rebound; label immediate mine undated rebound swapped-new").await;
    cluster.assert_erased("").await;
    cluster.script("expire posts expiring moved").await;
    cluster.assert_erased("posts expiring moved").await;

    // The second policy has admitted every step of the agent, but refuses this.
    let patch = "merge '{spec: {persistentVolumeReclaimPolicy: Delete}}' pv $(pv mine) --kubeconfig agent.kubeconfig";
    let refusal = cluster.terminal().attempt(patch).await.stderr;
    assert_mentions(refusal, &["may erase only the volumes in the bin"]);
    until_true("the guard is in force", async || !lacks_precaution(cluster).await).await;
    let findings = cluster.agent.findings().await;
    let mut kinds = elements(&findings).iter().map(|it| text(&it["kind"]));
    assert!(kinds.all(|it| !it.starts_with("volume-guard-")), "{findings}");
}

async fn superseded_agent_and_wrong_clock_erase_nothing(cluster: &mut GuardedCluster, test: &str) {
    let older = cluster.agent.process_id();
    let mut newer = cluster.agent.second_installation(|config| config);
    cluster.script(&format!("kill -STOP {older}")).await;
    newer.start().await;
    newer.backup().await;
    newer.stop().await;
    let logged = cluster.agent.log().text().len();
    cluster.script(&format!("label immediate tempted; kill -CONT {older}")).await;
    let has_noticed = async || {
        cluster.agent.exit_status().is_some()
            || cluster.agent.log().text()[logged..].contains("no coordinator has confirmed")
    };
    until_true("the older agent knows that it is superseded", has_noticed).await;
    cluster.agent = newer;
    cluster.script("dated tempted").await;
    cluster.assert_erased("").await;

    // On this clock, the other volumes in the bin are due too.
    match tests::skip::faketime() {
        Ok(_) => cluster.agent.set_clock_ahead(30 * 24),
        Err(reason) => tests::skip::skip(test, &reason),
    }
    cluster.start_agent().await;
    cluster.assert_erased("tempted").await;
    cluster.agent.kill();
    cluster.script("dated drafts; dated swapped").await;
}

/// Creates the volumes `NAME-bin`, `NAME-held` and `NAME-bound`, without an agent.
async fn stage(cluster: &GuardedCluster, name: &str) {
    let script =
        "claims $n-{bin,held,bound}; label delayed $n-{bin,held,bound}; k delete pvc $n-{bin,held}
        strongroom volumes keep $(pv $n-bin) --for 7d; released $n-bin";
    cluster.script(&format!("n={name}; {script}")).await;
}

/// Runs the commands of a section in docs/volumes.md verbatim.
async fn follow(cluster: &GuardedCluster, heading: &str) -> CliOutput {
    let blocks = section_blocks("volumes.md", heading);
    assert_eq!(blocks.len(), 1, "{blocks:?}");
    cluster.terminal().attempt(&blocks[0].text).await
}

async fn documented_teardown_leaves_no_disk(cluster: &mut GuardedCluster) {
    stage(cluster, "down").await;
    follow(cluster, "Tear down a cluster").await.success();
    cluster.assert_erased("drafts swapped down-bin down-held").await;
    cluster.script("k delete sts db; k delete pvc --all; kubectl -n wiki delete pvc --all").await;
    cluster.assert_erased("single ending data-db-0 data-db-1 pages down-bound").await;
    assert_eq!(cluster.script("field inbox spec.persistentVolumeReclaimPolicy").await, "Delete");
    let retain = r#"merge "{spec: {persistentVolumeReclaimPolicy: Retain}, metadata: {annotations:
        {strongroom.internal/reclaim-policy: Delete/$(field inbox spec.claimRef.uid)}}}" pv $(pv inbox)"#;
    cluster.script(retain).await;
    // Kubernetes keeps the others without the guard too.
    let policies = "kubectl get pv -o 'jsonpath={..persistentVolumeReclaimPolicy}'";
    assert_eq!(cluster.script(policies).await, ["Retain"; 5].join(" "));
}

async fn documented_removals_keep_the_bin(cluster: &mut GuardedCluster) {
    let terminate = "claims stuck; label delayed stuck; kubectl delete pv $(pv stuck) --wait=false; k delete pvc stuck";
    cluster.script(terminate).await;
    assert_ne!(follow(cluster, "Uninstall the guard").await.exit, 0);
    cluster.script("kubectl get validatingadmissionpolicybinding strongroom-volume-guard").await;
    cluster.assert_erased("").await;
    cluster.script("strongroom volumes erase $(pv stuck) --yes").await;
    cluster.assert_erased("stuck").await;

    for (name, heading, restored_policy) in
        [("off", "Uninstall the guard", "Retain"), ("back", "Return to 0.5.0", "Delete")]
    {
        install_guard(&cluster.server).await;
        stage(cluster, name).await;
        follow(cluster, heading).await.success();
        let check = format!(
            "lacks validatingadmissionpolicies,validatingadmissionpolicybindings; lacks pv -l $ERASURE=delayed
            released {name}-held; undated {name}-held; undated {name}-bin
            field inbox spec.persistentVolumeReclaimPolicy"
        );
        assert_eq!(cluster.script(&check).await, restored_policy);
        cluster.assert_erased("").await;
        cluster.script(&format!("k delete pvc {name}-bound")).await;
        cluster.assert_erased(&format!("{name}-bound")).await;
    }
}

#[tests::second_tier]
async fn kubernetes_restore_that_loses_to_an_expiry_fails() {
    let test = "kubernetes_restore_that_loses_to_an_expiry_fails";
    let Some(mut cluster) = GuardedCluster::start(test, ENABLED).await else { return };
    cluster.start_controllers();
    install_guard(&cluster.server).await;
    cluster.script("claims data; labeled data").await;
    cluster.agent.backup().await;
    let volume = cluster.script("k delete pvc data >&2; released data; pv data").await;

    // No backup shows the deletion.
    let refused = cluster.terminal().run("strongroom restore $CLUSTER --deleted $FLAGS").await;
    let preview = recommended(&refused.advice, "restore");
    assert_mentions(cluster.script(&preview).await, &["out of the bin"]);

    // The volume is erased between the restore's read and its patch.
    let (proxy, resume) = (KubeProxy::start(&cluster.server).await, Arc::new(Notify::new()));
    let patch = ["PATCH", volume.as_str(), "?&fieldManager"];
    proxy.add_after(0, &patch, 1, KubeProxyFault::Held(resume.clone()));
    let terminal = cluster.terminal();
    let restore = format!("restore --backup 1 -n $NS --kubeconfig {:?}", proxy.kubeconfig());
    let erase = async {
        until_true("the patch is held", async || !proxy.seen(&patch).is_empty()).await;
        cluster.script("label immediate data").await;
        cluster.assert_erased("data").await;
        resume.notify_one();
    };
    let (restored, ()) = tokio::join!(terminal.attempt(&restore), erase);
    assert_ne!(restored.exit, 0, "{restored:?}");
    cluster.script("lacks pv $(pv data)").await;
}

async fn binding_time(cluster: &GuardedCluster, name: &str) -> Duration {
    let begun = Instant::now();
    cluster.script(&format!("claims {name}")).await;
    begun.elapsed()
}

#[tests::second_tier]
async fn kubernetes_claims_bind_promptly_after_300_deletions() {
    let test = "kubernetes_claims_bind_promptly_after_300_deletions";
    let Some(mut cluster) = GuardedCluster::start(test, ENABLED).await else { return };
    cluster.start_controllers();
    install_guard(&cluster.server).await;
    for batch in 0..6 {
        cluster.script(&format!("claims data-{batch}-{{1..50}}")).await;
    }
    let usual = binding_time(&cluster, "before").await;
    cluster.script("await lacks pv -l \"!$ERASURE\"").await;

    cluster.server.delete(CLAIMS).await;
    let begun = Instant::now();
    let are_in_bin = async || {
        let volumes = cluster.server.get(VOLUMES).await;
        let mut volumes = elements(&volumes["items"]).iter();
        volumes.all(|it| it["status"]["phase"] == "Released").then_some(())
    };
    until_with_timeout(Duration::from_secs(120), "all volumes are in the bin", are_in_bin).await;
    let (binning, after) = (begun.elapsed(), binding_time(&cluster, "after").await);
    println!("in the bin after {binning:?}; a PVC took {usual:?} before, and {after:?} afterward");
    assert!(after < usual * 2 + Duration::from_secs(2));
    cluster.assert_erased("").await;
}

/// Creates a PVC and a guarded volume. Volume 0 belongs to a deleted PVC.
async fn bind(server: &KubeServer, number: u32) {
    let (name, modes, size) = (format!("v{number}"), ["ReadWriteOnce"], json!({"storage": "1Gi"}));
    let spec = json!({"volumeName": name, "accessModes": modes, "resources": {"requests": size}});
    let claim = server.create(CLAIMS, &json!({"metadata": {"name": name}, "spec": spec})).await;
    let uid = if number == 0 { "deleted" } else { text(&claim["metadata"]["uid"]) };
    let spec = json!({"accessModes": modes, "capacity": size, "hostPath": {"path": "/nowhere"},
        "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "shop", "name": name, "uid": uid}});
    let metadata = json!({"name": name, "labels": {"strongroom.internal/erasure": "delayed"}});
    server.create(VOLUMES, &json!({"metadata": metadata, "spec": spec})).await;
}

#[tests::second_tier]
async fn kubernetes_guard_of_5000_idle_volumes_costs_little() {
    const IDLE: Duration = Duration::from_secs(30);
    let test = "kubernetes_guard_of_5000_idle_volumes_costs_little";
    let Some(cluster) = GuardedCluster::start(test, ENABLED).await else { return };
    let server = &cluster.server;
    install_guard(server).await;
    stream::iter(1..5000).for_each_concurrent(16, |it| bind(server, it)).await;
    // The agent has caught up once it has moved this last volume into the bin.
    bind(server, 0).await;
    cluster.finding("volume-bin", "holds 1 volume (1.0 GiB); the next erasure").await;

    let usage = async || {
        let path = format!("/proc/{}/stat", cluster.agent.process_id());
        let stat = std::fs::read_to_string(path).unwrap();
        let ticks = stat.split(' ').skip(13).take(2).map(|it| it.parse::<u64>().unwrap());
        let requests = server.requests(|it| it.contains("resource=\"persistentvolume")).await;
        (requests, ticks.sum::<u64>() * 10)
    };
    let before = usage().await;
    tokio::time::sleep(IDLE).await;
    let after = usage().await;
    let (requests, cpu) = (after.0 - before.0, Duration::from_millis(after.1 - before.1));
    println!("{requests} requests and {cpu:?} of CPU time in {IDLE:?}");
    assert!(requests <= 10 && cpu < IDLE / 5);
}
