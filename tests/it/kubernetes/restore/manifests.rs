//! Applies YAML manifests to an empty cluster with kubectl, and reads rewritten releases with Helm.

use serde_json::{Map, Value, json};
use tests::{Cli, KubeServer};

use crate::kubernetes::shell::{KubeShell, assert_mentions};

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const BOATS: &str = "/apis/port.example/v1/namespaces/shop/boats";

/// Parts of strings that YAML parsers disagree about, separated by `¦`.
const FRAGMENTS: &str = "\t¦ ¦  ¦\n¦\n¦\n\n¦\r¦\r\n¦\0¦\u{1}¦\u{1b}¦\u{a0}¦-¦- ¦?¦? ¦:¦: ¦,¦[¦]¦{¦}¦#¦ #¦&¦*¦!¦|¦>¦'¦\"¦%¦@¦`¦\\¦\
    ---¦...¦<<¦=¦~¦y¦N¦on¦Off¦null¦true¦0755¦089¦0o7¦0x1F¦0b1¦1_000¦1e3¦+.5¦.inf¦NaN¦1:30¦2026-01-02¦1Gi¦a¦text¦/a.b¦é¦😀";
/// Characters that need a client-side apply.
const SPECIAL: &str = "\u{7f}¦\u{85}¦\u{92}¦\u{2028}¦\u{2029}¦\u{feff}¦\u{fffe}";

const OBJECTS: &str = "
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete,
    claimRef: {namespace: shop, name: data}, csi: {driver: d.example.com, volumeHandle: h}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data}
  spec: {volumeName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: stray}
  spec: {volumeName: gone, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: robot}}
- apiVersion: v1
  kind: Secret
  type: kubernetes.io/service-account-token
  metadata: {name: robot, annotations: {kubernetes.io/service-account.name: robot}}
  stringData: {token: old}
- apiVersion: v1
  kind: Secret
  metadata:
    name: sealed
    ownerReferences: [{apiVersion: bitnami.com/v1alpha1, kind: SealedSecret, name: sealed, uid: '1'}]
";

const DUPLICATE_VARIABLES: &str = "
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web}}
      spec: {containers: [{name: web, image: web, env: [{name: A, value: a}, {name: A, value: b}]}]}
";

/// Creates a custom resource with generated keys and values, and a ConfigMap with those values.
async fn create_generated(server: &KubeServer, name: &str, fragments: &str, seed: u64) {
    let (fragments, mut random) =
        (Vec::from_iter(fragments.split('¦')), fastrand::Rng::with_seed(seed));
    let mut text = || -> String {
        (0..random.usize(0..7)).map(|_| fragments[random.usize(..fragments.len())]).collect()
    };
    let mut fields: Map<String, Value> = (0..1500).map(|_| (text(), text().into())).collect();
    fields
        .extend(fragments.iter().map(|it| ((*it).to_owned(), json!(format!("{it}a\n{it}b{it}")))));
    let data: Map<String, Value> =
        fields.values().enumerate().map(|(at, value)| (at.to_string(), value.clone())).collect();
    server.create(MAPS, &json!({"metadata": {"name": name}, "data": data})).await;
    let spec = json!({"fields": fields, "list": [[text(), text(), {}], fragments, 1e21, -0.5]});
    let boat = json!({"apiVersion": "port.example/v1", "kind": "Boat", "metadata": {"name": name}, "spec": spec});
    server.create(BOATS, &boat).await;
}

/// Writes the manifests of `shop`, and returns the restore's result.
async fn export(shell: &KubeShell, directory: &str) -> Value {
    shell.agent.backup().await;
    let (cluster, kek) = (shell.agent.cluster.as_str(), shell.agent.kek());
    let mut arguments = vec!["restore", cluster, "--to", directory, "--kek", kek.to_str().unwrap()];
    arguments.extend("-n shop --format yaml --include-secrets".split(' '));
    let mut command = shell.agent.cli.command(&arguments);
    command.current_dir(shell.agent.directory());
    Cli::finish(command).await.success().json()
}

async fn assert_equal(servers: [&KubeServer; 2], path: &str) {
    let (original, applied) = (servers[0].get(path).await, servers[1].get(path).await);
    for pointer in ["/data", "/spec/fields", "/spec"] {
        let fields = original.pointer(pointer).and_then(Value::as_object);
        let found = applied.pointer(pointer).unwrap_or(&Value::Null);
        for (key, value) in fields.into_iter().flatten() {
            assert_eq!(&found[key], value, "{path}: {pointer}: {key:?}");
        }
    }
}

#[tests::second_tier]
async fn kubernetes_manifests_apply_with_the_documented_command() {
    let test = "kubernetes_manifests_apply_with_the_documented_command";
    let Some(shell) = KubeShell::start(test, &[]).await else { return };
    let directory = shell.agent.directory().join("empty");
    std::fs::create_dir_all(&directory).unwrap();
    let Some(empty) = KubeServer::start(test, &directory).await else { return };
    let (servers, seed) = ([&shell.server, &empty], tests::seed::seed());
    let apply = async |command: &str| {
        let kubeconfig = empty.kubeconfig("admin");
        shell.run(&format!("export KUBECONFIG='{}'; {command}", kubeconfig.display())).await
    };
    shell.define("port.example", "Boat", false).await;
    shell.create(OBJECTS).await;
    let large = "route via gateway\n".repeat(20_000);
    shell.server.create(MAPS, &json!({"metadata": {"name": "large"}, "data": {"a": large}})).await;
    create_generated(&shell.server, "usual", FRAGMENTS, seed).await;

    let result = export(&shell, "manifests").await;
    let manual = include_str!("../../../../docs/kubernetes-restore.md");
    let documented = manual.lines().find(|line| line.starts_with("kubectl apply")).unwrap();
    let printed = result["report"]["next_commands"][0].as_str().unwrap();
    assert!(printed.ends_with(&format!(" && {documented}")), "{printed}");
    assert_mentions(&result["warnings"], &["core/PersistentVolume/gone: not written"]);
    let applied = apply(printed).await;
    let position = |object: &str| applied.find(object).expect(&applied);
    assert!(position("serviceaccount/robot") < position("secret/robot"), "{applied}");
    apply(documented).await;
    for path in [format!("{MAPS}/large"), format!("{MAPS}/usual"), format!("{BOATS}/usual")] {
        assert_equal(servers, &path).await;
    }
    let volume = empty.get("/api/v1/persistentvolumes/disk").await;
    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    let secret =
        async |name: &str| empty.get(&format!("/api/v1/namespaces/shop/secrets/{name}")).await;
    assert_ne!(secret("robot").await["data"]["token"], "b2xk");
    let annotations = &secret("sealed").await["metadata"]["annotations"];
    assert_eq!(annotations["sealedsecrets.bitnami.com/managed"], "true");

    // Server-side apply cannot write these, and client-side apply cannot write the large ones.
    create_generated(&shell.server, "special", &format!("{FRAGMENTS}¦{SPECIAL}"), seed).await;
    let both = json!({"metadata": {"name": "both"}, "data": {"a": format!("\u{feff}{large}")}});
    shell.server.create(MAPS, &both).await;
    shell.create(DUPLICATE_VARIABLES).await;
    let result = export(&shell, "it's a, b").await;
    apply(result["report"]["next_commands"][0].as_str().unwrap()).await;
    for path in [format!("{MAPS}/both"), format!("{MAPS}/special"), format!("{BOATS}/special")] {
        assert_equal(servers, &path).await;
    }
    assert_equal(servers, "/apis/apps/v1/namespaces/shop/deployments/web").await;
}

#[tests::second_tier]
async fn kubernetes_copied_releases_stay_readable_for_helm() {
    let test = "kubernetes_copied_releases_stay_readable_for_helm";
    let Some(shell) = KubeShell::start(test, &[]).await else { return };
    shell.write("chart/Chart.yaml", "{apiVersion: v2, name: web, version: 1.0.0}");
    shell.write(
        "chart/templates/map.yaml",
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\ndata:\n  tab: \"\\tone\\ntwo\"\n  \
         wrapped: \"one\ntwo\"\n  noted: \"x\"# comment\n",
    );
    shell.run("helm3 install web ./chart -n shop").await;
    shell.agent.backup().await;
    shell.restore("-n shop --map-namespace shop=lab").await.success();
    shell.run("helm3 upgrade web ./chart -n lab").await;
    assert_eq!(shell.get("-n lab cm/web").await["data"], shell.get("cm/web").await["data"]);
    shell.run("helm3 uninstall web -n lab").await;
    assert!(!shell.server.has("/api/v1/namespaces/lab/configmaps/web").await);
}
