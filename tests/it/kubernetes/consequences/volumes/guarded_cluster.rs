//! A cluster whose controller manager provisions and erases `hostPath` volumes, and whose agent has
//! the ServiceAccount and the permissions from its chart.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::{Value, json};
use tests::wait::until;
use tests::{Agent, Fleet, KubeServer};

use super::super::dump::{elements, text};
use super::guard_policy::{apply_chart, require_helm};
use crate::advice::driver::Terminal;
use crate::advice::kubernetes::terminal;

/// These functions take the names of PVCs, also of deleted ones, which must be unique in the cluster.
/// `fill` gives their volumes a file and the whole delay. A PVC's second volume is called `NAME-new`.
const FUNCTIONS: &str = r#"
ERASURE=strongroom.internal/erasure DATE=strongroom.internal/erase-after
claims() { local name all=(); for name; do all+=("$(claim $name)"); done; make "${all[@]}"; fill "$@"; }
fill() {
    k wait pvc "$@" --for 'jsonpath={.status.phase}=Bound' --timeout 90s >/dev/null
    kubectl annotate pv $(k get pvc "$@" -o 'jsonpath={..volumeName}') strongroom.internal/full-delay=true \
        -o 'jsonpath={.metadata.name} {.spec.claimRef.name} {.spec.hostPath.path}{"\n"}' |
    while read -r volume name disk; do
        [ ! -e $name.pv ] || name=$name-new
        echo $volume >$name.pv; ln -s $disk disks/$name; echo $name >$disk/rows
    done
}
pv() { local name; for name; do cat $name.pv; done; }
field() { kubectl get pv $(pv $1) -o "jsonpath={.$2}"; }
date_of() { field $1 "metadata.annotations.${DATE//./\\.}"; }
dated() { [ -n "$(date_of $1)" ]; }
undated() { [ -z "$(date_of $1)" ]; }
until_field() { kubectl wait pv $(pv "${@:3}") --for "jsonpath={.$1}=$2" --timeout 90s >/dev/null; }
labeled() { until_field "metadata.labels.${ERASURE//./\\.}" delayed "$@"; }
released() { until_field status.phase Released "$@"; }
label() { kubectl label pv $(pv "${@:2}") --overwrite $ERASURE=$1; }
past() { echo $(field $1 spec.claimRef.uid)/2020-01-01T00:00:00Z; }
expire() { local name; for name; do kubectl annotate pv $(pv $name) --overwrite $DATE=$(past $name); done; }
"#;

pub(super) struct GuardedCluster {
    pub(super) agent: Agent,
    pub(super) server: KubeServer,
    erased: BTreeSet<String>,
    /// The precautions in `status` cover all clusters, so the fleet is not shared.
    _fleet: Fleet,
}

impl GuardedCluster {
    /// Starts with the namespace `shop`, and without the policies and the controllers. `settings` are
    /// added to the agent's source.
    pub(super) async fn start(test: &str, settings: &str) -> Option<Self> {
        require_helm(test)?;
        let directory = tempfile::tempdir().unwrap().keep();
        let server = KubeServer::start(test, &directory).await?;
        std::fs::create_dir(directory.join("disks")).unwrap();
        for name in ["strongroom-agent", "shop"] {
            server.create("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await;
        }
        let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        let class = json!({"metadata": {"name": "disks", "annotations": default},
            "provisioner": "kubernetes.io/host-path"});
        server.create("/apis/storage.k8s.io/v1/storageclasses", &class).await;
        apply_chart(&server, &["rbac-identity", "rbac-sources"]).await;
        let tokens = "/api/v1/namespaces/strongroom-agent/serviceaccounts/strongroom-agent/token";
        let token = server.create(tokens, &json!({"spec": {}})).await;
        let kubeconfig = server.kubeconfig_with("agent", text(&token["status"]["token"]));
        let tables = format!(
            "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {kubeconfig:?}\non_change = false\n{settings}"
        );
        let fleet = Fleet::start_single().await;
        let agent = Agent::enroll_with(&fleet, "harbour", &directory, &tables).await;
        Some(Self { agent, server, erased: BTreeSet::new(), _fleet: fleet })
    }

    pub(super) fn start_controllers(&mut self) {
        self.server.start_controllers_with(&["statefulset-controller"]);
    }

    /// Starts the agent, which then need not run for an hour before volumes expire.
    pub(super) async fn start_agent(&mut self) {
        self.agent.set_variable("STRONGROOM_TEST_ERASURE_UPTIME_SECONDS", "0");
        self.agent.start().await;
    }

    /// Returns an admin's terminal for the namespace `shop`.
    pub(super) fn terminal(&self) -> Terminal {
        let mut terminal = terminal(&self.agent, &self.server, "shop");
        terminal.prelude += FUNCTIONS;
        terminal.directory = self.server.directory().to_owned();
        terminal
    }

    pub(super) async fn script(&self, script: &str) -> String {
        println!("$ {script}");
        self.terminal().script(script).await.trim().to_owned()
    }

    /// Waits for a finding whose message contains `part`.
    pub(super) async fn finding(&self, kind: &str, part: &str) -> Value {
        let is_it = |it: &&Value| it["kind"] == kind && text(&it["message"]).contains(part);
        let find = async || elements(&self.agent.findings().await).iter().find(is_it).cloned();
        until(&format!("the finding {kind} says {part:?}"), find).await
    }

    /// Returns a link to every disk that was ever provisioned.
    fn disks(&self) -> Vec<PathBuf> {
        let links = std::fs::read_dir(self.server.directory().join("disks"));
        links.into_iter().flatten().flatten().map(|it| it.path()).collect()
    }

    /// Waits until these PVs are gone, and checks that exactly their disks were erased since the last call.
    pub(super) async fn assert_erased(&mut self, names: &str) {
        if !names.is_empty() {
            self.script(&format!("await lacks pv $(pv {names})")).await;
        }
        self.erased.extend(names.split_whitespace().map(str::to_owned));
        let lost = self.disks().into_iter().filter(|it| !it.join("rows").exists());
        let lost = lost.map(|it| it.file_name().unwrap().to_string_lossy().into_owned());
        assert_eq!(BTreeSet::from_iter(lost), self.erased);
    }
}

impl Drop for GuardedCluster {
    /// The provisioner puts the disks in a directory that all tests share.
    fn drop(&mut self) {
        for disk in self.disks().iter().flat_map(std::fs::read_link) {
            let _ = std::fs::remove_dir_all(disk);
        }
    }
}
