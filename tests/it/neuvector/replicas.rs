//! Tests backups and restores of a NeuVector whose replicas die, start late or keep an old
//! certificate, and the exclusion of concurrent restores.

use std::time::Duration;

use neuvector_mock::{Fault, InitialState};
use proto_types::Code;
use serde_json::{Value, json};
use tests::servers::neuvector::{NeuVector, SECRETS, STORE_SECRET};
use tests::wait::until_true;
use tests::{Agent, SharedFleet, text};

use crate::kubernetes::backup::account_with_permissions;
use crate::neuvector::backup::{change, enroll_with, restore_to_neuvector, state};
use crate::vault::backup::{back_up_complete, failing_backup, restore};

const OVERWRITE: [&str; 2] = ["--on-conflict", "overwrite"];
const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/neuvector/leases/strongroom-restore";

/// Installs NeuVector and backs it up.
async fn backed_up(test: &str, more: &str) -> Option<(NeuVector, SharedFleet, Agent, u64)> {
    let neuvector = NeuVector::install(test, InitialState::Example).await?;
    let (fleet, agent) = enroll_with(&neuvector, &format!("wait_seconds = 0\n{more}")).await;
    let backup = back_up_complete(&agent).await;
    Some((neuvector, fleet, agent, backup))
}

/// Asserts that a backup cannot read NeuVector, and that the reason includes `advice`.
async fn assert_backup_fails(agent: &Agent, advice: &str) {
    failing_backup(agent).await.assert_refused(advice, Code::Partial, &[]);
    let skipped = || std::fs::read_to_string(agent.directory().join("skipped.txt"));
    until_true(advice, async || skipped().is_ok_and(|text| text.contains(advice))).await;
}

async fn lose_registry(neuvector: &NeuVector) {
    change(neuvector, "registry/quay-hub", |registry| *registry = Value::Null).await;
}

/// Writes the Lease as another restore would. Each call renews it.
async fn hold_lease(neuvector: &NeuVector, holder: &str) {
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "strongroom-restore"},
        "spec": {"holderIdentity": holder, "leaseTransitions": fastrand::u16(..)}});
    neuvector.server.apply(LEASE, &lease).await;
}

async fn keep_lease(neuvector: &NeuVector) -> ! {
    loop {
        hold_lease(neuvector, "another restore").await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[tests::second_tier]
async fn neuvector_backup_and_restore_survive_a_dying_replica() {
    let test = "neuvector_backup_and_restore_survive_a_dying_replica";
    let Some((neuvector, _fleet, agent, backup)) = backed_up(test, "").await else { return };
    let then = state(&neuvector).await;
    neuvector.controller().await.fault(Fault::ReplicaDiesDuringExport);
    back_up_complete(&agent).await;

    // One replica dies during the planning export, and another during the import.
    lose_registry(&neuvector).await;
    for fault in [Fault::ReplicaDiesDuringExport, Fault::ReplicaDiesDuringImport { pairs: 20 }] {
        neuvector.controller().await.fault(fault);
    }
    let report =
        restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE).await.success().json();
    assert_eq!(report["report"]["imports"], 2);
    assert_eq!((state(&neuvector).await, neuvector.starts()), (then.clone(), 1));

    // Only the replacement of a dead importer exports, and its data must not be backed up. A restore
    // imports again even if no key is missing.
    neuvector.controller().await.interrupt_import();
    assert_backup_fails(&agent, "--to-neuvector").await;
    restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE).await.success();
    back_up_complete(&agent).await;

    lose_registry(&neuvector).await;
    neuvector.controller().await.interrupt_import();
    let part = ["--include", "registry/quay-hub"];
    restore_to_neuvector(&neuvector, &agent, backup, &part).await.success();
    assert_eq!(state(&neuvector).await, then);
}

#[tests::second_tier]
async fn neuvector_restore_waits_for_the_slowest_replica() {
    let test = "neuvector_restore_waits_for_the_slowest_replica";
    let Some((neuvector, _fleet, agent, backup)) = backed_up(test, "").await else { return };
    let then = state(&neuvector).await;
    neuvector.server.delete(STORE_SECRET).await;
    neuvector.kill().await;
    neuvector.await_start(2).await;
    neuvector.configure_next_start(|next| next.last_replica_delay = Duration::from_secs(22));
    restore_to_neuvector(&neuvector, &agent, backup, &[]).await.success();
    assert_eq!((state(&neuvector).await, neuvector.starts()), (then, 3));
    assert!(neuvector.controller().await.has_all_webhooks().await);
}

#[tests::second_tier]
async fn neuvector_repeated_restore_waits_for_the_running_import() {
    let test = "neuvector_repeated_restore_waits_for_the_running_import";
    let Some((neuvector, _fleet, agent, backup)) = backed_up(test, "").await else { return };
    // A killed restore leaves its Lease, which expires after 15 s, and its import.
    hold_lease(&neuvector, "killed").await;
    neuvector.controller().await.fault(Fault::ImportRejectsLogins(Duration::from_secs(30)));
    restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE).await.success();
    assert!(neuvector.server.get(LEASE).await["spec"]["holderIdentity"].is_null());
}

#[tests::second_tier]
async fn neuvector_restores_by_users_exclude_each_other() {
    let test = "neuvector_restores_by_users_exclude_each_other";
    let Some((neuvector, _fleet, agent, backup)) = backed_up(test, "").await else { return };
    lose_registry(&neuvector).await;
    hold_lease(&neuvector, "another restore").await;
    let busy = tokio::select! {
        done = restore_to_neuvector(&neuvector, &agent, backup, &["--neuvector-wait", "2s"]) => done,
        never = keep_lease(&neuvector) => never,
    };
    busy.assert_refused("held", Code::Busy, &["strongroom-restore"]);
    assert!(neuvector.controller().await.imports().is_empty());

    // A restore holds the Lease while it imports, and then releases it.
    hold_lease(&neuvector, "").await;
    neuvector.controller().await.fault(Fault::NoResponse { polls: 15 });
    let is_held = async || {
        let lease = neuvector.server.get(LEASE).await;
        lease["spec"]["holderIdentity"].as_str().is_some_and(|holder| !holder.is_empty())
    };
    let (done, ()) = tokio::join!(
        restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE),
        until_true("the restore holds the Lease", is_held)
    );
    done.success();
    assert!(!is_held().await);

    // An account without permission for Leases gets a warning.
    let source = "include = [\"core/ConfigMap/none/none\"]\n[[sources]]\nkind = \"neuvector\"\napi_key_file = \"any\"\n";
    let (kubeconfig, _) =
        account_with_permissions(&neuvector.server, &agent.cli, "reader", source, &[]).await;
    let flags = ["--to-neuvector", "--kubeconfig", text(&kubeconfig), "--include", "system"];
    let report = restore(&agent, backup, &flags).await.success().json();
    assert!(report["warnings"].to_string().contains("auto_restore"), "{report}");
}

#[tests::second_tier]
async fn invariant_e1_neuvector_auto_restore_yields_to_a_user() {
    let test = "invariant_e1_neuvector_auto_restore_yields_to_a_user";
    let more = "auto_restore = \"on_empty\"\n";
    let Some((neuvector, _fleet, agent, _)) = backed_up(test, more).await else { return };
    hold_lease(&neuvector, "another restore").await;
    neuvector.kill().await;
    let refused =
        tests::wait::until_with_timeout(Duration::from_secs(180), "it yields", async || {
            crate::neuvector::backup::find_finding(&agent, "controller-restore-failed").await
        });
    let finding = tokio::select! {
        finding = refused => finding,
        never = keep_lease(&neuvector) => never,
    };
    assert!(finding["message"].to_string().contains("BUSY"), "{finding}");
    let requests = neuvector.controller().await.requests();
    assert!(!requests.iter().any(|request| request.starts_with("POST")), "{requests:?}");
}

#[tests::second_tier]
async fn neuvector_old_certificate_is_trusted_until_pods_restart() {
    let test = "neuvector_old_certificate_is_trusted_until_pods_restart";
    let Some((neuvector, _fleet, agent, backup)) = backed_up(test, "").await else { return };
    let (old, then) = (neuvector.identity(), state(&neuvector).await);
    for _ in 0..2 {
        neuvector.renew_certificate().await;
        back_up_complete(&agent).await;
    }
    lose_registry(&neuvector).await;
    restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE).await.success();
    assert_eq!(state(&neuvector).await, then);

    // Pods that are newer than the Secret must present its certificate. Timestamps have whole seconds.
    let renewed = jiff::Timestamp::now().as_second();
    until_true("a second has passed", async || jiff::Timestamp::now().as_second() > renewed).await;
    neuvector.configure_next_start(|next| {
        (next.identity, next.state) = (old, Some(InitialState::Example))
    });
    neuvector.kill().await;
    neuvector.await_start(2).await;
    assert_backup_fails(&agent, "rollout restart").await;
    let refused = restore_to_neuvector(&neuvector, &agent, backup, &OVERWRITE).await;
    refused.assert_refused("old", Code::Unavailable, &["certificate"]);
    assert!(refused.stderr.contains("--neuvector-ca") && !refused.stderr.contains("port-forward"));
    assert!(neuvector.controller().await.requests().is_empty());

    neuvector.server.delete(&format!("{SECRETS}/neuvector-controller-secret")).await;
    assert_backup_fails(&agent, "ssl-cert.key").await;
}
