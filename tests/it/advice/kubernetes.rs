//! Runs the cases of `kubernetes_cases` on a real cluster, once for each alternative that is printed.

use std::sync::Arc;

use serde_json::json;
use tests::servers::kube::proxy::{KubeProxy, KubeProxyFault};
use tests::wait::until_true;
use tests::{Agent, KubeServer, text};
use tokio::sync::Notify;

use super::driver::{Printed, Terminal, World, follow};
use super::kubernetes_cases::{self as cases, Case, Fault};
use crate::kubernetes::backup::{items, start_cluster, start_cluster_with};
use crate::kubernetes::shell::{KubeShell, assert_mentions};

/// `make` creates objects from YAML documents, one for each argument, and labels them for the case.
const FUNCTIONS: &str = r#"
make() { printf -- '---\n%s\n' "$@" | k label --local -f - case=$NS -o json | k create --validate=false -f - >/dev/null; }
map() { echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: $1}, data: {value: '${2-old}'} ${3-}}"; }
secret() { echo "{apiVersion: v1, kind: Secret, metadata: {name: $1 ${2-}}}"; }
pod() { echo "{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {containers: [{name: c, image: c}] ${2-}}}"; }
claim() { echo "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1}, spec: {accessModes: [${2-ReadWriteOnce}], resources: {requests: {storage: 1Gi}}}}"; }
bound() {
    make "{apiVersion: v1, kind: PersistentVolume, metadata: {name: $NS-$1}, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi},
        hostPath: {path: /nowhere}, claimRef: {namespace: $NS, name: data}}}" "$(claim data)"
    k wait pvc/data --for 'jsonpath={.status.phase}=Bound' >/dev/null
}
workload() { echo "{apiVersion: apps/v1, kind: $1, metadata: {name: $2}, spec: {selector: {matchLabels: {app: $2}}, template: {metadata: {labels: {app: $2}}, spec: {containers: [{name: c, image: c}]}} ${3-}}}"; }
edit() { k patch configmap $1 -p "{\"data\": {\"value\": \"$2\"}}" >/dev/null; }
value() { k get configmap $1 -o 'jsonpath={.data.value}'; }
lacks() { [ -z "$(k get "$@" --ignore-not-found -o name)" ]; }
await() { for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; "$@"; }
accepts() { echo "$1" | k create --dry-run=server --validate=false -f -; }
rejects() { ! accepts "$1"; }
quota() { k create quota none --hard count/$1=0 >/dev/null; await k get quota none -o "jsonpath={.status.used}" --allow-missing-template-keys=false; await rejects "$2"; }
no_quota() { k delete quota none; await accepts "$1"; }
as_tenant() { kubectl config view --raw -o json | jq --arg user $NS '.users[0].user.as = $user' > $NS.kubeconfig; }
merge() { k patch "${@:2}" --type merge --patch-file <(echo "---"; echo "$1"); }
grant() { k create role $1 --verb '*' --resource $1; k create rolebinding $1 --role $1 --user $NS; await k auth can-i create $1 --as $NS; }
"#;

const INVENTORY: &str = "k get configmaps,secrets,pods,pvc,deployments,statefulsets -o 'jsonpath={range .items[*]}{.metadata.name} {.metadata.uid}{\"\\n\"}{end}'";

/// Returns a terminal whose commands use the agent's backups, the server and the namespace.
pub(crate) fn terminal(agent: &Agent, server: &KubeServer, namespace: &str) -> Terminal {
    let kubectl = tests::servers::peers::program("kubectl").expect("kubectl is installed");
    let prelude = format!(
        "export KUBECONFIG={:?}; NS={namespace}; CLUSTER={}; FLAGS='{}'
         kubectl() {{ {kubectl:?} \"$@\"; }}; k() {{ kubectl -n $NS \"$@\"; }}
         backup() {{ strongroom backup now --config {:?} -o json >backup.json; }}
         restore() {{ strongroom restore $CLUSTER --to-kubernetes $FLAGS \"$@\"; }}
         undo() {{ strongroom undo --yes $FLAGS \"$@\"; }}{FUNCTIONS}",
        server.kubeconfig("admin"),
        agent.cluster,
        super::findings::user_flags(agent),
        agent.config(),
    );
    Terminal {
        directory: agent.directory().to_owned(),
        prelude,
        inventory: INVENTORY.to_owned(),
        ..Terminal::default()
    }
}

/// Runs the case's command through a proxy that has its fault.
async fn run_with_fault(terminal: &mut Terminal, proxy: &KubeProxy, case: &Case) -> Printed {
    let command = format!("{} --kubeconfig {}", case.command, text(&proxy.kubeconfig()));
    // The first read of an object is the plan's.
    let passing = |request: &[&str]| usize::from(request.contains(&"GET"));
    match case.fault {
        Fault::None => terminal.run(case.command).await,
        Fault::Refuse(request, status, times) => {
            proxy.add_after(
                passing(request),
                request,
                times,
                KubeProxyFault::Refuse(status, json!("not now")),
            );
            terminal.run(&command).await
        }
        Fault::Meanwhile(request, script) => {
            let (release, other) = (Arc::new(Notify::new()), terminal.clone());
            proxy.add_after(passing(request), request, 1, KubeProxyFault::Held(release.clone()));
            let interfere = async {
                until_true("the request is held", async || {
                    proxy.seen(request).len() > passing(request)
                })
                .await;
                other.script(script).await;
                release.notify_one();
            };
            tokio::join!(terminal.run(&command), interfere).0
        }
    }
}

async fn run_cases(test: &str, cases: &[Case]) {
    let Some(mut shell) = KubeShell::start(test, &[]).await else { return };
    shell.define("kustomize.toolkit.fluxcd.io", "Kustomization", true).await;
    shell.server.start_controllers();
    for (number, case) in cases.iter().enumerate() {
        for choice in 0..case.alternatives.max(1) {
            eprintln!("\n== {}, alternative {choice}", case.name);
            let mut terminal =
                terminal(&shell.agent, &shell.server, &format!("case{number}-{choice}"));
            terminal.repair = case.repair.to_owned();
            let namespace = "make \"{apiVersion: v1, kind: Namespace, metadata: {name: $NS}}\" \"$(map other)\"";
            terminal
                .script(&format!("{namespace}\n{}\nbackup\n{}", case.before, case.accident))
                .await;

            let proxy = KubeProxy::start(&shell.server).await;
            let printed = run_with_fault(&mut terminal, &proxy, case).await;
            printed.assert_reasons(case.reasons);
            assert_mentions(format!("{}\n{}", printed.message, printed.advice), case.mentions);
            assert_eq!(printed.alternatives().len(), case.alternatives, "{printed:#?}");
            // The newest backup is now of the damaged cluster, as it would be in production.
            terminal.script(&format!("{}\nbackup", case.meanwhile)).await;

            assert_eq!(follow(&mut terminal, printed, choice).await, case.ending);
            terminal.script(case.finally.get(choice).unwrap_or(&"")).await;
        }
    }
}

#[tests::second_tier]
async fn advice_resolves_conflicts_and_choices() {
    run_cases("advice_resolves_conflicts_and_choices", cases::CHOICES).await;
}

#[tests::second_tier]
async fn advice_resolves_unfinished_deletions() {
    run_cases("advice_resolves_unfinished_deletions", cases::DELETIONS).await;
}

#[tests::second_tier]
async fn advice_resolves_rejections() {
    run_cases("advice_resolves_rejections", cases::REJECTIONS).await;
}

#[tests::second_tier]
async fn advice_resolves_passing_faults() {
    run_cases("advice_resolves_passing_faults", cases::PASSING).await;
}

#[tests::second_tier]
async fn failed_object_holds_back_only_its_dependents() {
    run_cases("failed_object_holds_back_only_its_dependents", cases::DEPENDENTS).await;
}

#[tests::second_tier]
async fn undo_says_what_remains() {
    run_cases("undo_says_what_remains", cases::UNDOS).await;
}

/// The behavior of newer Kubernetes versions.
const NEWER: [&str; 2] = [
    "--feature-gates=StrictIPCIDRValidation=true,ClusterTrustBundle=true",
    "--runtime-config=certificates.k8s.io/v1beta1=true",
];

#[tests::second_tier]
async fn newer_kubernetes_accepts_old_addresses_and_keeps_its_trust_bundle() {
    let test = "newer_kubernetes_accepts_old_addresses_and_keeps_its_trust_bundle";
    let Some((fleet, old, agent)) = start_cluster(test, "").await else { return };
    let Some((_other, new, complete)) =
        start_cluster_with(test, "everything = true\n", &NEWER).await
    else {
        return;
    };
    terminal(&agent, &old, "default").script(
        "make '{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: office}, spec: {podSelector: {},
           ingress: [{from: [{ipBlock: {cidr: 10.20.30.1/24, except: [10.20.030.8/30]}}]}]}}' \\
           '{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {externalIPs: [192.000.002.010], ports: [{port: 80}]}}'
         backup").await;
    let mut user = terminal(&agent, &new, "default");
    let refused = user.run("restore -l case=default").await;
    let command = super::driver::recommended(&refused.advice, "restore");
    assert_mentions(user.script(&command).await, &["10.20.30.1/24 as 10.20.30.0/24"]);
    let addresses =
        user.script("k get netpol/office svc/web -o 'jsonpath={..ipBlock}{..externalIPs}'").await;
    assert_mentions(addresses, &["10.20.30.0/24", "10.20.30.8/30", "192.0.2.10"]);
    assert_eq!(user.attempt(&command).await.success().json()["changed"], false);

    // Only `everything` keeps the bundle in a backup, as older agents did.
    let user = terminal(&complete, &new, "default");
    let bundle = |name: &str, signer: &str| {
        json!({"metadata": {"name": name}, "spec": {"signerName": signer,
        "trustBundle": std::fs::read_to_string(new.directory().join("ca.pem")).unwrap()}})
    };
    let bundles = "/apis/certificates.k8s.io/v1beta1/clustertrustbundles";
    new.create(
        bundles,
        &bundle("kubernetes.io:kube-apiserver-serving:old", "kubernetes.io/kube-apiserver-serving"),
    )
    .await;
    new.create(bundles, &bundle("example.com:mesh:ours", "example.com/mesh")).await;
    let tables = crate::kubernetes::backup::source(&new, "admin", "");
    let usual =
        Agent::enroll_with(&fleet, &format!("{}-usual", agent.cluster), new.directory(), &tables)
            .await;
    usual.backup().await;
    let listed = format!("{:?}", items(&usual).await);
    assert!(listed.contains("mesh:ours") && !listed.contains("serving:old"), "{listed}");
    user.script(
        "backup; kubectl delete clustertrustbundles --all; restore --kind clustertrustbundle",
    )
    .await;
    assert_eq!(
        user.script("kubectl get clustertrustbundles -o 'jsonpath={..metadata.name}'").await,
        "example.com:mesh:ours"
    );
}
