//! Tests operator rules against a real API server, with minimal CRDs and no operators.

use serde_json::json;

use crate::kubernetes::restore::{note, outcome};
use crate::kubernetes::shell::{KubeShell, assert_mentions};

const OBJECTS: &str = r"
- {apiVersion: cert-manager.io/v1, kind: CertificateRequest, metadata: {name: a}}
- {apiVersion: external-secrets.io/v1, kind: ExternalSecret, metadata: {name: a}, spec: {refreshPolicy: CreatedOnce}}
- {apiVersion: argoproj.io/v1, kind: Application, metadata: {name: a}, operation: {sync: {}}, status: {reconciledAt: one}}
- {apiVersion: cluster.x-k8s.io/v1, kind: Cluster, metadata: {name: a}, spec: {paused: false}}
- {apiVersion: cluster.x-k8s.io/v1, kind: Machine, metadata: {name: a}}
- {apiVersion: helm.toolkit.fluxcd.io/v1, kind: HelmRelease, metadata: {name: a}, spec: {interval: 1m}}
- {apiVersion: bitnami.com/v1, kind: SealedSecret, metadata: {name: a}}
- {apiVersion: cloud.example.com/v1, kind: Bucket, metadata: {name: a}}
- {apiVersion: example.com/v1, kind: Widget, metadata: {name: a}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: istio-ca-root-cert}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {regex: 'db\.shop\.svc', upper: DB.SHOP.SVC, word: SHOP}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: a, annotations: {traefik.ingress.kubernetes.io/router.middlewares: 'edge-a@kubernetescrd,shop-b@kubernetescrd'}}
  spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}
";

#[tests::second_tier]
async fn kubernetes_operator_rules_adapt_restores_and_copies() {
    let Some(shell) =
        KubeShell::start("kubernetes_operator_rules_adapt_restores_and_copies", &[]).await
    else {
        return;
    };
    for object in &serde_saphyr::from_str::<Vec<serde_json::Value>>(OBJECTS).unwrap()[..9] {
        let (group, kind) = (
            object["apiVersion"].as_str().unwrap().trim_end_matches("/v1"),
            object["kind"].as_str().unwrap(),
        );
        shell.define(group, kind, kind != "Application").await;
    }
    shell.create(OBJECTS).await;
    shell.run("kubectl patch externalsecret/a helmrelease/a --subresource status --type merge -p 'status: {refreshTime: t, syncedResourceVersion: v, storageNamespace: shop}'").await;
    shell.agent.backup().await;
    shell.run("kubectl patch application/a --type merge -p 'status: {reconciledAt: two}'").await;
    assert_eq!(shell.restore("-n shop").await.success().json()["changed"], false);
    let sequence = shell.agent.backup().await;
    for (flags, is_listed) in [(&[][..], false), (&["--include-routine"], true)] {
        let key = shell.agent.kek();
        let command = [
            &["changes", "--cluster", &shell.agent.cluster, "--kek", key.to_str().unwrap()],
            flags,
        ]
        .concat();
        let changes = shell.agent.cli.json(&command).await.to_string();
        assert_eq!(changes.contains("reconciledAt"), is_listed, "{changes}");
    }

    // While an object is missing, operators stay paused. The next run resumes them.
    shell.run("kubectl delete -f objects.yaml").await;
    shell.write("break.yaml", "{version: v1, resourceModifierRules: [{conditions: {groupResource: 'machines.**'}, mergePatches: [{patchData: 'metadata: {labels: {a: not valid}}'}]}]}");
    let failed = shell.restore("-n shop --transform break.yaml").await.json();
    assert_mentions(note(&failed, "cluster.x-k8s.io/Cluster/shop/a"), &["still paused"]);
    assert_mentions(&failed["warnings"], &["without a status: example.com/Widget (1 object)."]);
    assert_eq!(shell.get("cluster/a").await["spec"]["paused"], true);
    assert_eq!(
        shell.get("bucket/a").await["metadata"]["annotations"]["crossplane.io/paused"],
        "true"
    );
    shell.agent.backup().await;
    shell.restore("-n shop").await.assert_refused(
        "a paused backup",
        proto_types::Code::Partial,
        &["unfinished restore"],
    );
    let restore = async |flags: &str| shell.restore(&format!("--backup {sequence} {flags}")).await;
    let report = restore("-n shop").await.success().json();
    assert_mentions(
        &report["rules"],
        &["cluster-api-objects (2 objects)", "flux-reconcilers", "crossplane-resources"],
    );
    let cluster = shell.get("cluster/a").await;
    assert_eq!(
        (&cluster["spec"], &cluster["metadata"]["annotations"]),
        (&json!({"paused": false}), &json!(null))
    );
    for path in
        ["cert-manager.io/CertificateRequest/shop/a", "core/ConfigMap/shop/istio-ca-root-cert"]
    {
        assert_eq!(outcome(&report, path), "skipped");
    }
    assert_eq!(
        shell.get("externalsecret/a").await["status"],
        json!({"refreshTime": "t", "syncedResourceVersion": "v"})
    );
    assert_eq!(shell.get("application/a").await["operation"], json!(null));
    let named = restore("-n shop certificaterequest/a").await.success().json();
    assert_eq!(outcome(&named, "cert-manager.io/CertificateRequest/shop/a"), "created");

    shell.write("rules.yaml", "\u{feff}rules:\r\n- {name: widgets, kinds: [example.com/*], skip: not needed}\r\n- {name: typo, kinds: [a/B]}");
    let copy =
        restore("-n shop --map-namespace shop=lab --rules rules.yaml").await.success().json();
    assert_mentions(
        &copy["warnings"],
        &["kubeseal", "rule typo matches no", "will replace the values"],
    );
    assert_eq!(outcome(&copy, "example.com/Widget/lab/a"), "skipped");
    let release = shell.get("-n lab helmrelease/a").await;
    assert_eq!((&release["spec"]["suspend"], &release["status"]), (&json!(true), &json!(null)));
    assert_eq!(
        shell.get("-n lab cm/a").await["data"],
        json!({"regex": r"db\.lab\.svc", "upper": "DB.lab.SVC", "word": "SHOP"})
    );
    assert_mentions(
        shell.get("-n lab ingress/a").await,
        &["edge-a@kubernetescrd,lab-b@kubernetescrd"],
    );

    let wait = "-n shop --kind widget,helmrelease --wait --wait-timeout 1s";
    let stuck = restore(wait).await;
    stuck.assert_refused(
        "no operator",
        proto_types::Code::NotReady,
        &["HelmRelease/shop/a", "no Ready condition"],
    );
    shell.run("kubectl patch helmrelease/a --subresource status --type merge -p 'status: {conditions: [{type: Ready, status: \"True\", observedGeneration: 99}]}'").await;
    restore(wait).await.assert_refused("outdated", proto_types::Code::NotReady, &["generation 99"]);
    shell.run("kubectl patch helmrelease/a --subresource status --type merge -p 'status: {conditions: [{type: Ready, status: \"True\"}]}'").await;
    let readiness = &restore(wait).await.success().json()["report"]["readiness"];
    assert_eq!(
        (&readiness["ready"], &readiness["unknown"][0]["path"]),
        (&json!(1), &json!("example.com/Widget/shop/a"))
    );
}

#[tests::second_tier]
async fn kubernetes_second_restore_repairs_field_managers() {
    let Some(shell) =
        KubeShell::start("kubernetes_second_restore_repairs_field_managers", &[]).await
    else {
        return;
    };
    shell.define("example.com", "Widget", false).await;
    let apply = |size: u8| {
        format!(
            "printf 'apiVersion: example.com/v1beta1\nkind: Widget\nmetadata: {{name: a}}\nsize: {size}' | kubectl apply --server-side --field-manager flux -f -"
        )
    };
    shell.run(&apply(1)).await;
    shell.agent.backup().await;
    let convert = async |conversion: &str, is_working: bool| {
        shell.run(&format!("kubectl patch crd widgets.example.com --type merge -p 'spec: {{conversion: {conversion}}}'")).await;
        let has_changed = async || {
            shell
                .server
                .request("GET", "/apis/example.com/v1beta1/namespaces/shop/widgets/a", None)
                .await
                .is_ok()
                == is_working
        };
        tests::wait::until_true("the conversion changes", has_changed).await;
    };
    convert("{strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: shop, name: absent}}}}", false).await;
    shell.server.delete("/apis/example.com/v1/namespaces/shop/widgets/a").await;
    let report = shell.restore("-n shop").await.success().json();
    assert_mentions(
        note(&report, "example.com/Widget/shop/a"),
        &["conversion webhook", "restore it again"],
    );
    convert("{strategy: None, webhook: null}", true).await;
    shell.restore("-n shop").await.success();
    shell.run(&apply(2)).await;

    // A CRD cannot lose a version in which objects were stored.
    shell.run(r#"kubectl patch crd widgets.example.com --type json -p '[{"op": "replace", "path": "/spec/versions/0/storage", "value": false},
        {"op": "replace", "path": "/spec/versions/1/storage", "value": true}, {"op": "replace", "path": "/spec/versions/1/name", "value": "v2"}]'"#).await;
    assert_mentions(
        shell.restore("--kind crd --on-conflict overwrite").await.stderr,
        &["--subresource status"],
    );
}
