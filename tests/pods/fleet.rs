//! Steps that several tests share: installing the charts, and checking backups and membership.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::scenario::Scenario;

/// The name under which the agent chart enrolls the cluster.
pub(crate) const CLUSTER: &str = "harbour";

impl Scenario {
    /// Installs or upgrades the coordinator chart. Earlier values are not reused.
    #[track_caller]
    pub(crate) fn install_coordinators(&self, flags: &str) {
        let image = self.cluster().image.values();
        self.run(&format!(
            "[ -d keys ] || strongroom key init --out keys
             helm upgrade --install strongroom deploy/helm/strongroom -n strongroom --set {image} \\
                 --set-file recoveryKey=keys/recovery.pub {flags}"
        ));
    }

    /// Installs or upgrades the agent chart. Earlier values are not reused.
    #[track_caller]
    pub(crate) fn install_agent(&self, flags: &str) {
        let image = self.cluster().image.values();
        self.run(&format!(
            "helm upgrade --install strongroom-agent deploy/helm/strongroom-agent \\
                 -n strongroom-agent --set {image} {flags}"
        ));
    }

    /// Installs the coordinators, logs in, and waits until all of them vote.
    #[track_caller]
    pub(crate) fn start_fleet(&self, replicas: usize, flags: &str) {
        self.install_coordinators(&format!("--wait --set replicas={replicas} {flags}"));
        self.run("strongroom login --namespace strongroom");
        self.await_voters(replicas);
    }

    /// Installs the agent with a new token, and waits for a complete backup.
    #[track_caller]
    pub(crate) fn protect_cluster(&self, flags: &str) {
        let token = self.run(&format!("strongroom cluster enroll {CLUSTER} --quiet"));
        self.install_agent(&format!("--wait --set token={token} {flags}"));
        self.await_backup_after(0);
    }

    /// Returns the IDs of the voters by name.
    #[track_caller]
    pub(crate) fn voters(&self) -> BTreeMap<String, u64> {
        let list = self.json("strongroom node list");
        let voters = items(&list["nodes"]).iter().filter(|node| node["voter"] == true);
        voters.map(|node| (text(&node["name"]), node["node_id"].as_u64().unwrap())).collect()
    }

    /// Waits until the fleet has exactly `count` coordinators, which are all reachable and vote.
    #[track_caller]
    pub(crate) fn await_voters(&self, count: usize) {
        self.until_json("strongroom node list", |list| {
            let nodes = items(&list["nodes"]);
            let is_healthy = |node: &Value| node["voter"] == true && node["reachable"] == true;
            nodes.len() == count && nodes.iter().all(is_healthy) && list["change"].is_null()
        });
    }

    /// Waits until the newest backup is complete and its number exceeds `sequence`, and returns it.
    #[track_caller]
    pub(crate) fn await_backup_after(&self, sequence: u64) -> Value {
        let list = self.until_json(&newest_backup(), |list| {
            list[0]["sequence"].as_u64() > Some(sequence) && list[0]["proved"] == true
        });
        list[0].clone()
    }

    /// Changes an object, waits until the agent has backed up a change, and returns that backup.
    #[track_caller]
    pub(crate) fn back_up_a_change(&self) -> Value {
        let sequence = self.json(&newest_backup())[0]["sequence"].as_u64().unwrap_or(0);
        self.run(&format!("kubectl -n strongroom create configmap change-{}", fastrand::u32(..)));
        self.await_backup_after(sequence)
    }

    /// Asserts that there is no finding, except the warning that every fleet without a bucket has.
    #[track_caller]
    pub(crate) fn assert_no_findings(&self) {
        self.assert_no_findings_except(&[]);
    }

    /// Like [`Self::assert_no_findings`], and also allows these kinds.
    #[track_caller]
    pub(crate) fn assert_no_findings_except(&self, kinds: &[&str]) {
        let findings = self.json("strongroom finding list");
        let is_expected = |finding: &Value| {
            let kind = text(&finding["kind"]);
            kind == "backups-inside-cluster" || kinds.contains(&kind.as_str())
        };
        assert!(items(&findings).iter().all(is_expected), "{findings}");
    }

    /// Returns the contents of the cluster key, and saves it as `kek.key`.
    #[track_caller]
    pub(crate) fn save_cluster_key(&self) -> String {
        self.run(
            r"kubectl -n strongroom-agent get secret strongroom-agent-key \
                  -o 'jsonpath={.data.kek\.key}' | base64 -d | tee kek.key",
        )
    }

    /// Deletes pods, and asserts that they exit long before their grace period of 60 s ends.
    #[track_caller]
    pub(crate) fn assert_prompt_exit(&self, namespace: &str, pods: &str) {
        let started = Instant::now();
        self.run(&format!("kubectl -n {namespace} delete pod {pods}"));
        assert!(started.elapsed() < Duration::from_secs(25), "{:?}", started.elapsed());
    }
}

fn newest_backup() -> String {
    format!("strongroom backup list {CLUSTER} --limit 1")
}

#[track_caller]
pub(crate) fn items(array: &Value) -> &[Value] {
    array.as_array().unwrap_or_else(|| panic!("not an array: {array}"))
}

#[track_caller]
pub(crate) fn text(string: &Value) -> String {
    string.as_str().unwrap_or_else(|| panic!("not a string: {string}")).to_owned()
}
