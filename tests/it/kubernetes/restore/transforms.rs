//! Tests transforms and YAML manifests against kubectl and a real API server.

use proto_types::Code;
use serde_json::{Value, json};

use crate::kubernetes::shell::{KubeShell, assert_mentions};

const OBJECTS: &str = "
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web}}
      spec:
        containers:
        - {name: main, image: 'old.io/web:1', args: [a], env: [{name: A, value: a}, {name: B, value: b}, {name: C, value: c}]}
        - {name: mesh, image: 'mesh:1'}
        volumes: [{name: data, emptyDir: {}}]
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data}
  spec: {storageClassName: slow, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- {apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: hunter2}}
";

const STRATEGIC_PATCH: &str = "spec: {template: {spec: {\
    volumes: [{name: data, $retainKeys: [name, secret], secret: {secretName: db}}], \
    containers: [{name: mesh, $patch: delete}, {name: log, image: log, resources: {limits: {cpu: '0.5'}}}, \
    {name: main, args: [b], env: [{name: B, value: null}, {name: D, value: d}]}]}}}";

#[tests::second_tier]
async fn kubernetes_transforms_are_previewed_applied_and_compared() {
    let Some(shell) =
        KubeShell::start("kubernetes_transforms_are_previewed_applied_and_compared", &[]).await
    else {
        return;
    };
    shell.create(OBJECTS).await;
    shell.create("- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: fast}, provisioner: example.com/a}").await;
    shell.agent.backup().await;
    let rules = format!(
        "version: v1\nresourceModifierRules:
- conditions: {{groupResource: deployments.apps, namespaces: [shop]}}
  strategicPatches: [{{patchData: \"{STRATEGIC_PATCH}\"}}]
- conditions: {{groupResource: '*.apps'}}
  patches: [{{operation: replace, path: /spec/replicas, value: '3'}}]
- conditions: {{groupResource: secrets}}
  mergePatches: [{{patchData: 'stringData: {{password: hunter3}}'}}]
- conditions: {{groupResource: pods}}
  patches: [{{operation: remove, path: /spec/priority}}]"
    );
    let flags = "-n shop --map-namespace shop=lab --transform rules.yaml --map-image old.io=new.io/mirror --map-storage-class slow=fast";
    for (from, to, message) in [
        ("replace", "swap", "rules.yaml: line 6"),
        ("/spec/replicas", "/spec/absent", "rules.yaml:5"),
        ("/spec/replicas", "/metadata/name", "cannot change"),
        ("replace, path: /spec/replicas", "add, path: /spec/replica", "field spec.replica "),
        ("args: [b]", "arg: [b]", "field spec.template.spec.containers[].arg "),
        ("stringData", "stringdata", "field stringdata "),
    ] {
        shell.write("rules.yaml", &rules.replace(from, to));
        shell.restore(flags).await.assert_refused(to, Code::InvalidArgument, &[message]);
    }
    shell.write("rules.yaml", &rules);
    let preview = shell.restore(&format!("{flags} --dry-run --diff")).await.success().json();
    assert_mentions(&preview["diff"], &["new.io/mirror/web:1", "fast"]);
    assert!(!preview.to_string().contains("aHVudGVy") && !preview.to_string().contains("hunter"));
    assert_eq!(
        preview["warnings"],
        json!(["rule --transform rules.yaml:9 matches no selected object"])
    );
    assert!(!shell.server.has("/api/v1/namespaces/lab").await);

    shell.restore(flags).await.success();
    assert_eq!(shell.restore(flags).await.success().json()["changed"], false);
    shell.write("patch.yaml", STRATEGIC_PATCH);
    shell.run("kubectl patch deploy/web --patch-file patch.yaml; kubectl scale deploy/web --replicas 3; kubectl set image deploy/web main=new.io/mirror/web:1").await;
    assert_eq!(shell.get("-n lab deploy/web").await["spec"], shell.get("deploy/web").await["spec"]);
    assert_eq!(shell.get("-n lab pvc/data").await["spec"]["storageClassName"], "fast");
    assert_eq!(shell.get("-n lab secret/db").await["data"]["password"], "aHVudGVyMw==");
    let to_directory =
        shell.agent.restore(&["--map-image", "a=b"], &shell.agent.directory().join("out")).await;
    to_directory.assert_refused("a directory", Code::InvalidArgument, &["--map-image"]);
}

#[tests::second_tier]
async fn kubernetes_yaml_manifests_apply_unchanged() {
    let Some(shell) = KubeShell::start("kubernetes_yaml_manifests_apply_unchanged", &[]).await
    else {
        return;
    };
    shell.create(OBJECTS).await;
    // YAML parsers disagree about these strings.
    let words = "yes|y|N|on|no|Off|null|~||0755|089|0o7|0x1F|0b1|1_000|1e3|+.5|.inf|1:30|12:30|9223372036854775808|2026-01-02|=|<<|a: b|#a| a|a |\ta|\ta\nb|\n\ta|a \n |a\n\n| a\nb|a\r\n|a\n---\nb|\n|é\u{2028}\u{85}\u{7f}";
    let texts: Vec<String> =
        words.split('|').map(str::to_owned).chain(["long  line ".repeat(30)]).collect();
    for (index, text) in texts.iter().enumerate() {
        let map = json!({"metadata": {"name": format!("{index:a>253}")}, "data": {"on": text, "1.0": "one\ntwo\n"}});
        shell.server.create("/api/v1/namespaces/shop/configmaps", &map).await;
    }
    shell.agent.backup().await;
    let out = shell.agent.directory().join("out");
    let export = async |flags: &[&str]| {
        shell.agent.restore(&[&["-n", "shop", "--format", "yaml"], flags].concat(), &out).await
    };
    export(&["--kind", "secret"]).await.assert_refused(
        "only Secrets",
        Code::InvalidArgument,
        &["--include-secrets"],
    );
    assert_mentions(&export(&[]).await.success().json()["warnings"], &["1 object omitted"]);
    shell.run("! grep -r aHVudGVy out").await;
    assert_mentions(
        shell.run("cat out/5-workloads/shop/deployment.apps/web.yaml").await,
        &["\nkind: Deployment\n"],
    );
    assert_eq!(
        export(&["--include-secrets"]).await.success().json()["plan"]["totals"]["create"],
        1
    );

    let contents = async || -> Vec<Value> {
        let list = shell.get("cm,secret,deploy").await;
        list["items"].as_array().unwrap().iter().map(|it| json!([it["data"], it["spec"]])).collect()
    };
    let before = contents().await;
    shell.run("kubectl delete cm,secret,deploy --all --wait=false; kubectl apply -R -f out").await;
    assert_eq!(contents().await, before);
}

const INJECTOR: &str = r#"
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}
- apiVersion: admissionregistration.k8s.io/v1beta1
  kind: MutatingAdmissionPolicy
  metadata: {name: mesh}
  spec:
    matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
    reinvocationPolicy: Never
    mutations:
    - patchType: JSONPatch
      jsonPatch: {expression: '[JSONPatch{op: "add", path: "/spec/containers/-", value: {"name": "mesh", "image": "mesh"}}]'}
- {apiVersion: admissionregistration.k8s.io/v1beta1, kind: MutatingAdmissionPolicyBinding, metadata: {name: mesh}, spec: {policyName: mesh}}
"#;

#[tests::second_tier]
async fn kubernetes_transform_avoids_a_second_sidecar() {
    let flags = [
        "--feature-gates=MutatingAdmissionPolicy=true",
        "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
    ];
    let Some(shell) =
        KubeShell::start("kubernetes_transform_avoids_a_second_sidecar", &flags).await
    else {
        return;
    };
    shell.create(INJECTOR).await;
    shell.run("until kubectl run a --image a --dry-run=server -o yaml | grep mesh; do sleep 0.1; done; kubectl run a --image a").await;
    shell.agent.backup().await;
    shell.run("kubectl delete pod/a").await;
    shell.restore("-n shop").await.assert_refused(
        "a second sidecar",
        Code::Partial,
        &["mutating webhook", "--transform"],
    );
    shell.write("rules.yaml", "{version: v1, resourceModifierRules: [{conditions: {groupResource: pods}, patches: [{operation: remove, path: /spec/containers/1}]}]}");
    shell.restore("-n shop --transform rules.yaml").await.success();
}
