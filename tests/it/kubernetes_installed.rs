//! Tests the agent manifest in `deploy/kubernetes`: a real API server accepts every object, and its
//! commands enroll and run an agent.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tests::binary::{strongroom, workspace};
use tests::cli::clear_inherited_env;
use tests::metrics::get;
use tests::ports::Port;
use tests::process::Process;
use tests::{BootstrappedFleet, Cli, CoordinatorHost, KubeServer, until};

fn objects() -> Vec<Value> {
    let path = workspace().join("deploy/kubernetes/agent.yaml");
    let text = std::fs::read_to_string(path).expect("the manifest can be read");
    serde_saphyr::from_multiple(&text).expect("it is YAML")
}

fn of_kind(kind: &str) -> Value {
    objects().into_iter().find(|object| object["kind"] == kind).expect("the manifest has one")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

#[tokio::test]
async fn kubernetes_agent_manifest_is_accepted_by_a_real_server() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let test = "kubernetes_agent_manifest_is_accepted_by_a_real_server";
    let Some(server) = KubeServer::start(test, directory.path()).await else { return };
    // Enforce the strictest Pod Security level.
    let restricted = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    let namespace = json!({"metadata": {"name": "strongroom", "labels": restricted}});
    server.create("/api/v1/namespaces", &namespace).await;
    let inside = |group: &str, plural: &str| format!("{group}/namespaces/strongroom/{plural}");
    let (core, apps) = ("/api/v1", "/apis/apps/v1");
    let strictly = "fieldManager=tests&dryRun=All&fieldValidation=Strict";
    for object in objects() {
        let collection = match object["kind"].as_str().expect("a kind") {
            "Namespace" => "/api/v1/namespaces".to_owned(),
            "ConfigMap" => inside(core, "configmaps"),
            "PersistentVolumeClaim" => inside(core, "persistentvolumeclaims"),
            "Deployment" => inside(apps, "deployments"),
            other => panic!("{other}: say where it belongs"),
        };
        let name = object["metadata"]["name"].as_str().expect("a name");
        let path = format!("{collection}/{name}?{strictly}");
        let tried = server.request("PATCH", &path, Some(&object)).await;
        tried.unwrap_or_else(|error| panic!("{path}: {error:?}"));
    }
    let template = &of_kind("Deployment")["spec"]["template"];
    let pod = json!({"metadata": {"name": "agent"}, "spec": template["spec"]});
    let path = format!("{}?{strictly}", inside(core, "pods"));
    server.request("POST", &path, Some(&pod)).await.expect("the pod is admitted");
}

#[tokio::test]
async fn kubernetes_agent_manifest_commands_enroll_and_back_up() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let test = "kubernetes_agent_manifest_commands_enroll_and_back_up";
    let Some(server) = KubeServer::start(test, &directory.path().join("server")).await else {
        return;
    };
    let namespace = json!({"metadata": {"name": "strongroom"}});
    server.create("/api/v1/namespaces", &namespace).await;
    let fleet =
        BootstrappedFleet::bootstrap(|root| vec![CoordinatorHost::on_loopback(root, 1)]).await;

    // Map the pod's paths into the test's directory.
    let at = |name: &str| text(&directory.path().join(name)).to_owned();
    let places = [
        ("/etc/strongroom-enroll", at("enroll")),
        ("/etc/strongroom", at("etc")),
        ("/var/lib/strongroom", at("state")),
        ("/usr/bin/strongroom", text(&strongroom()).to_owned()),
    ];
    for (_, place) in &places[..3] {
        std::fs::create_dir(place).expect("a directory can be made");
    }
    let here = |original: &str| {
        places
            .iter()
            .fold(original.to_owned(), |original, (path, place)| original.replace(path, place))
    };
    let metrics = Port::reserve();
    let kubeconfig = format!("kubeconfig = {:?}", server.kubeconfig("admin"));
    let mut config = here(of_kind("ConfigMap")["data"]["agent.toml"].as_str().expect("a config"));
    for (from, to) in [
        ("\"10.0.0.1:7401\", \"10.0.0.2:7401\"", format!("{:?}", fleet.hosts[0].address())),
        ("0.0.0.0:9464", metrics.address()),
        // Outside a pod there is no ServiceAccount, so use a kubeconfig.
        ("namespace = \"strongroom\"", format!("namespace = \"strongroom\"\n{kubeconfig}")),
        ("kind = \"kubernetes\"", format!("kind = \"kubernetes\"\n{kubeconfig}")),
    ] {
        assert!(config.contains(from), "{from} is not in {config}");
        config = config.replace(from, &to);
    }
    std::fs::write(at("etc/agent.toml"), config).expect("written");
    let made = fleet.json(0, &["cluster", "enroll", "harbour"]).await;
    std::fs::write(at("enroll/token"), made["token"].as_str().expect("a token")).expect("written");

    let pod = &of_kind("Deployment")["spec"]["template"]["spec"];
    let command = |container: &Value| {
        let words = container["command"].as_array().expect("a command");
        let mut words = words.iter().map(|word| here(word.as_str().expect("a word")));
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words);
        clear_inherited_env(&mut command);
        command
    };
    // The pod's second start does not need the token.
    for start in ["first", "second"] {
        let done = Cli::finish(command(&pod["initContainers"][0])).await.success();
        assert_eq!(done.stdout.contains("enrolled"), start == "first", "{}", done.stdout);
    }
    let mut running = command(&pod["containers"][0]);
    running.arg("--stop-with-stdin");
    let _agent = Process::start("agent", &mut running, &directory.path().join("agent.log"));
    let probe = &pod["containers"][0]["livenessProbe"]["httpGet"]["path"];
    let probe = probe.as_str().expect("a path");
    until("the probe is answered", async || get(&metrics.address(), probe).await.ok()).await;
    until("the cluster is backed up", async || {
        let points = fleet.json(0, &["backup", "list", "--cluster", "harbour"]).await;
        (points[0]["proved"] == true).then_some(())
    })
    .await;
    let secret = "/api/v1/namespaces/strongroom/secrets/strongroom-store-secret";
    assert!(server.has(secret).await, "the cluster's key is a Secret");
}
