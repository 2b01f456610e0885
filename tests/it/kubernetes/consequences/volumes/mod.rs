//! Tests that restores rescue the volumes that still exist. Each volume has a file, which the real
//! controller manager erases with it.

mod bin;
mod flux;
mod guard_agent;
pub(crate) mod guard_policy;
mod guarded_cluster;
mod guards;
mod random;
mod reattach;
mod simulation;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use self::simulation::Simulation;
use super::{apply, start};
use crate::advice::driver::{Printed, Terminal, World};
use crate::advice::kubernetes::terminal;
use crate::kubernetes::shell::KubeShell;

/// `deploy` applies what Git has: a StatefulSet with two PVCs for each replica, and a new password.
const FUNCTIONS: &str = r#"
disk() { echo "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1}, spec: {storageClassName: $CLASS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}"; }
database() { workload StatefulSet $1 ", podManagementPolicy: Parallel, replicas: $2, volumeClaimTemplates: [$3] ${4-}" | sed "s/containers:/terminationGracePeriodSeconds: 1, &/"; }
deploy() {
    kubectl create namespace $NS; await k get serviceaccount default
    k create secret generic db --from-literal password=$RANDOM$RANDOM
    make "$(database db 2 "$(disk data), $(disk wal)" "${RETENTION-}")"
}
operate() {
    make '{apiVersion: example.com/v1, kind: Widget, metadata: {name: search}, spec: {size: 1}}'
    owner=$(k get widget search -o json | jq -c '{apiVersion, kind, name: .metadata.name, uid: .metadata.uid, controller: true}')
    make "$(database search 1 "$(disk data)" | sed "s|metadata: {name: search|&, ownerReferences: [$owner]|")"
}
expose() { kubectl patch pv $(k get pvc -o 'jsonpath={..volumeName}') -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'; }
put_back() { strongroom volumes put-back; }
volume_of() { k get pvc $1 -o 'jsonpath={.spec.volumeName}'; }
"#;
/// kubectl can wait forever for a deleted pod whose successor has the same name.
const DELETE_PODS: &str = "k delete pods --all --wait=false";

async fn start_cluster(test: &str) -> Option<KubeShell> {
    let shell = start(test, &["example.com".to_owned()]).await?;
    let class = |name: &str| json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name}, "provisioner": "example.com/disks"});
    apply(&shell, &[class("delete"), class("retain")]).await;
    Some(shell)
}

fn simulate(shell: &KubeShell) -> Simulation<'_> {
    Simulation {
        server: &shell.server,
        holds_pods: Cell::new(false),
        stops_operator: Cell::new(false),
    }
}

/// A user who works in one namespace, and waits for the cluster after each command.
struct User<'a> {
    terminal: Terminal,
    simulation: &'a Simulation<'a>,
}

impl<'a> User<'a> {
    /// `class` is `delete` or `retain`, after the reclaim policy of its volumes.
    fn new(
        shell: &KubeShell,
        simulation: &'a Simulation<'a>,
        namespace: &str,
        class: &str,
    ) -> Self {
        let mut terminal = terminal(&shell.agent, &shell.server, namespace);
        terminal.prelude += &format!("CLASS={class}{FUNCTIONS}");
        Self { terminal, simulation }
    }

    async fn script(&self, script: &str) -> String {
        println!("$ {script}");
        let output = self.terminal.script(script).await;
        self.simulation.settle().await;
        output.trim().to_owned()
    }

    /// Lets the deleted pods stop, and runs a script.
    async fn stop_pods(&self, script: &str) {
        self.simulation.holds_pods.set(false);
        self.script(script).await;
    }

    /// Returns the volume of each PVC, and checks that the volume is bound to it.
    async fn volumes(&self) -> BTreeMap<String, String> {
        let listed = self.terminal.script("k get pvc --no-headers").await;
        let volume = |line: &str| {
            let columns = Vec::from_iter(line.split_whitespace());
            assert_eq!(columns[1], "Bound", "{listed}");
            (columns[0].to_owned(), columns[2].to_owned())
        };
        listed.lines().map(volume).collect()
    }

    /// Returns the distinct reclaim policies of the PVCs' volumes.
    async fn policies(&self) -> String {
        let policies = "kubectl get pv $(k get pvc -o 'jsonpath={..volumeName}') -o 'jsonpath={..persistentVolumeReclaimPolicy}'";
        Vec::from_iter(BTreeSet::from_iter(self.terminal.script(policies).await.split_whitespace()))
            .join(" ")
    }
}

impl World for User<'_> {
    async fn run(&mut self, command: &str) -> Printed {
        println!("$ {command}");
        let printed = self.terminal.run(command).await;
        println!("{}\n{}", printed.message, printed.advice);
        self.simulation.settle().await;
        printed
    }

    /// Lets the deletions finish.
    async fn repair(&mut self) {
        self.stop_pods(&self.terminal.repair).await;
    }

    async fn inventory(&mut self) -> BTreeSet<String> {
        self.simulation.intact_volumes()
    }
}
