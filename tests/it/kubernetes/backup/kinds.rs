//! Tests of `kubectl`-style kind names, stored discovery data, and Kubernetes filters that match
//! nothing.

use proto_types::Code;
use serde_json::{Value, json};
use tests::wait::{until, until_true};
use tests::{Agent, KubeServer};

use crate::cli::warnings::warnings;
use crate::kubernetes::backup::{items, start_cluster};
use crate::kubernetes::restore::restore;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MOUSE: &str = "zoo.example.com/Mouse/dock/one";

/// Creates a CRD with an irregular plural, and a Mouse, a ConfigMap and a Secret in the namespace `dock`.
async fn populate(server: &KubeServer) {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let crd = json!({"metadata": {"name": "mice.zoo.example.com"}, "spec": {
        "group": "zoo.example.com", "scope": "Namespaced",
        "names": {"kind": "Mouse", "plural": "mice", "shortNames": ["ms"], "categories": ["animals"]},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    server.create(CRDS, &crd).await;
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "dock"}})).await;
    let labeled = json!({"metadata": {"name": "one", "labels": {"app": "web"}}});
    server.create("/api/v1/namespaces/dock/configmaps", &labeled).await;
    server.create("/api/v1/namespaces/dock/secrets", &json!({"metadata": {"name": "one"}})).await;
    let mouse =
        json!({"apiVersion": "zoo.example.com/v1", "kind": "Mouse", "metadata": {"name": "one"}});
    let url = "/apis/zoo.example.com/v1/namespaces/dock/mice";
    until("the kind is served", async || server.request("POST", url, Some(&mouse)).await.ok())
        .await;
}

/// Returns the paths that a dry run with these flags would restore.
async fn planned(agent: &Agent, server: &KubeServer, flags: &[&str]) -> Vec<String> {
    let report = restore(agent, server, &[flags, &["--dry-run"]].concat()).await.success().json();
    paths(&report["plan"])
}

fn paths(list: &Value) -> Vec<String> {
    let items = list.as_array().expect("a list").iter();
    items.map(|item| tests::agent::text(item, "path")).collect()
}

async fn with_key(agent: &Agent, arguments: &[&str]) -> Value {
    let kek = agent.kek();
    agent.cli.json(&[arguments, &["--kek", kek.to_str().expect("UTF-8")]].concat()).await
}

async fn finding_kinds(agent: &Agent) -> Vec<String> {
    let findings = agent.findings().await;
    let kinds =
        findings.as_array().expect("a list").iter().map(|found| tests::agent::text(found, "kind"));
    kinds.filter(|kind| kind.starts_with("source-")).collect()
}

#[tests::second_tier]
async fn kubernetes_kinds_resolve_from_stored_discovery() {
    let test = "kubernetes_kinds_resolve_from_stored_discovery";
    // Without the CRD in the backup, only discovery data knows the names.
    let Some((_fleet, server, agent)) = start_cluster(test, "exclude = [\"crds\"]\n").await else {
        return;
    };
    populate(&server).await;
    let first = format!("{}@{}", agent.cluster, agent.backup().await);
    assert!(!items(&agent).await.iter().any(|(path, _)| path.contains("CustomResourceDefinition")));
    agent.backup().await;
    let listed = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    assert_eq!(listed[0]["added_bytes"], 0, "an unchanged cluster stores no files");

    // The next manifest is a delta, which inherits the data.
    server
        .create("/api/v1/namespaces/default/secrets", &json!({"metadata": {"name": "two"}}))
        .await;
    let third = format!("{}@{}", agent.cluster, agent.backup().await);
    for kind in ["ms/one", "MICE", "mice.v1.zoo.example.com", "animals"] {
        assert_eq!(planned(&agent, &server, &["--kind", kind]).await, [MOUSE], "{kind}");
    }
    assert_eq!(planned(&agent, &server, &["--include", "ms/one"]).await, [MOUSE]);
    let flags = ["-n", "dock", "--exclude", "cm,secrets", "--exclude", "ns/dock"];
    assert_eq!(planned(&agent, &server, &flags).await, [MOUSE]);
    let unknown = restore(&agent, &server, &["--kind", "mz/one"]).await;
    unknown.assert_refused(
        "an unknown kind",
        Code::NothingMatches,
        &["--kind mz", "kubectl api-resources"],
    );

    let diff = with_key(&agent, &["backup", "diff", &first, &third, "-n", "default,nosuch"]).await;
    assert_eq!((paths(&diff["added"]).len(), warnings(&diff).len()), (1, 1), "{diff}");
    let changes =
        with_key(&agent, &["changes", "--cluster", &agent.cluster, "-n", "dock,nosuch"]).await;
    assert_eq!(warnings(&changes).len(), 1, "{changes}");

    server.delete(&format!("{CRDS}/mice.zoo.example.com")).await;
    until_true("the CRD is gone", async || !server.has("/apis/zoo.example.com/v1").await).await;
    for _ in 0..2 {
        let _ = agent.try_backup().await;
        let secret = json!({"metadata": {"generateName": "more-"}});
        server.create("/api/v1/namespaces/default/secrets", &secret).await;
    }
    let history = ["history", "ms,cm,typo", "one", "--cluster", &agent.cluster];
    let history = with_key(&agent, &history).await;
    assert_eq!(paths(&history["items"]), ["core/ConfigMap/dock/one", MOUSE]);
    assert_eq!(warnings(&history).len(), 1, "{history}");
}

#[tests::second_tier]
async fn kubernetes_label_selectors_choose_objects_in_backups() {
    let test = "kubernetes_label_selectors_choose_objects_in_backups";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let first = format!("{}@{}", agent.cluster, agent.backup().await);
    populate(&server).await;
    let _ = agent.try_backup().await;
    let (cluster, labeled) = (agent.cluster.as_str(), ["core/ConfigMap/dock/one"]);
    let shown = with_key(&agent, &["backup", "show", cluster, "-l", "app in (web,db)"]).await;
    assert_eq!(paths(&shown["contents"]), labeled);
    let diff = with_key(&agent, &["backup", "diff", &first, cluster, "-l", "app=web"]).await;
    assert_eq!(paths(&diff["added"]), labeled);
    let history = ["history", "cm,secret", "one", "--cluster", cluster, "-l", "app!=web"];
    assert_eq!(paths(&with_key(&agent, &history).await["items"]), ["core/Secret/dock/one"]);
}

#[tests::second_tier]
async fn kubernetes_kinds_filter_with_unmatched_label_fails() {
    let test = "kubernetes_kinds_filter_with_unmatched_label_fails";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    populate(&server).await;
    agent.backup().await;
    let nothing = restore(&agent, &server, &["-n", "dock", "--selector", "app=nosuch"]).await;
    nothing.assert_refused("a mistyped label", Code::NothingMatches, &[]);
    let flags = ["--kind", "cm,secret", "-n", "dock,default", "--selector", "app=web"];
    let report = restore(&agent, &server, &flags).await.success().json();
    assert_eq!(report["unmet"], json!(["--kind secret", "-n default"]));
}

#[tests::second_tier]
async fn kubernetes_kinds_in_agent_config_use_kubectl_names() {
    let test = "kubernetes_kinds_in_agent_config_use_kubectl_names";
    let config = "include = [\"ms\", \"cm,secrets\"]\nexclude = [\"configmaps\", \"*/*/nosuch/**\"]\n\
                  keys = [\"secret/one\"]\nstatus = [\"typo\"]\n";
    let Some((_fleet, server, mut agent)) = start_cluster(test, config).await else { return };
    populate(&server).await;
    let in_dock = async |agent: &Agent| {
        let paths = items(agent).await.into_iter().map(|(path, _)| path);
        paths.filter(|path| path.contains("/dock/")).collect::<Vec<_>>()
    };
    // A namespace of the same name keeps the word's literal meaning.
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "configmaps"}})).await;
    agent.backup().await;
    assert_eq!(in_dock(&agent).await, ["core/ConfigMap/dock/one", "core/Secret/dock/one", MOUSE]);
    assert!(items(&agent).await.contains(&("core/Secret/dock/one".to_owned(), true)));
    assert_eq!(finding_kinds(&agent).await, ["source-pattern-unused"]);
    let findings = agent.findings().await.to_string();
    assert!(findings.contains("2 patterns"), "{findings}");

    // Watches resolve the same names.
    agent.kill();
    let config = std::fs::read_to_string(agent.config()).expect("read");
    let config = config.replace("\"configmaps\"", "\"cm\"").replace("on_change = false", "");
    let controller = "[[sources.controllers]]\nname = \"web\"\nworkload = \"deploy/dock/web\"\n\
                      objects = [\"core/Secret/dock/one\", \"core/Secret/dock/typo\"]\n";
    std::fs::write(agent.config(), config + controller).expect("written");
    agent.start().await;
    let mouse =
        json!({"apiVersion": "zoo.example.com/v1", "kind": "Mouse", "metadata": {"name": "two"}});
    server.create("/apis/zoo.example.com/v1/namespaces/dock/mice", &mouse).await;
    let expected = ["core/Secret/dock/one", MOUSE, "zoo.example.com/Mouse/dock/two"];
    until_true("the change is backed up", async || in_dock(&agent).await == expected).await;
    let skipped =
        || std::fs::read_to_string(agent.directory().join("skipped.txt")).unwrap_or_default();
    until_true("the controller's mistyped pattern is reported", async || {
        skipped().contains("controllers.objects: core/Secret/dock/typo")
    })
    .await;
    assert!(!skipped().contains("dock/one"), "{}", skipped());
    let is_reported =
        async || finding_kinds(&agent).await.contains(&"source-kind-excluded".to_owned());
    until_true("the dropped kind is reported", is_reported).await;
}

#[tests::second_tier]
async fn kubernetes_kinds_of_dead_aggregated_api_get_own_finding() {
    let test = "kubernetes_kinds_of_dead_aggregated_api_get_own_finding";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    // The Service does not exist, so the API server has no address to connect to.
    let service = json!({"metadata": {"name": "v1.dns.example.com"}, "spec": {
        "group": "dns.example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "insecureSkipTLSVerify": true, "service": {"name": "nobody", "namespace": "default"}}});
    server.create("/apis/apiregistration.k8s.io/v1/apiservices", &service).await;
    until_true("the backup is incomplete", async || agent.try_backup().await.exit != 0).await;
    assert_eq!(finding_kinds(&agent).await, ["source-api-unavailable"]);
}
