//! Tests that restored workloads run, with the templates that their pods had.

use serde_json::{Value, json};

use crate::fleet::{CLUSTER, items, text};
use crate::scenario::Scenario;

/// Prints the application and the template version of each pod in `shop`.
const PODS: &str = "kubectl -n shop get pods -o json | jq -r '.items[].metadata | select(.deletionTimestamp == null)
    | .labels | .app + (.[\"apps.kubernetes.io/pod-index\"] // \"\") + \"=\" + .version' | sort | xargs";

fn workload(scenario: &Scenario, kind: &str, name: &str, mut spec: Value) -> Value {
    let container = json!({"name": "main", "image": scenario.cluster().pause_image(), "imagePullPolicy": "Never"});
    spec["template"] = json!({"metadata": {"labels": {"app": name, "version": "old"}},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}});
    match kind {
        "Job" => spec["template"]["spec"]["restartPolicy"] = "Never".into(),
        _ => spec["selector"] = json!({"matchLabels": {"app": name}}),
    }
    let version = if kind == "Job" { "batch/v1" } else { "apps/v1" };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Restores a release over a newer revision, and checks that Helm can still upgrade it.
fn check_helm_rollback(scenario: &Scenario, restore: &str, expected: &str) {
    let upgrade = "helm -n shop upgrade web chart --wait";
    let upgraded = expected.replace("web=old", "web=new");
    scenario.run(r#"sed -i 's/"old"/"new"/' chart/templates/web.yaml"#);
    for history in ["2 superseded 1 deployed", "4 superseded 1 deployed"] {
        scenario.run(upgrade);
        scenario.until_output(PODS, &upgraded);
        scenario.run(&format!("{restore} --helm-release web --on-conflict overwrite --wait"));
        assert_eq!(scenario.run(PODS), expected);
        let statuses = "helm -n shop history web -o json | jq -r '.[].status' | uniq -c | xargs";
        assert_eq!(scenario.run(statuses), history);
    }
}

/// Applies a custom resource as Flux does, which fails if another manager owns its size.
fn apply_widget(scenario: &Scenario, size: u8) {
    let widget = json!({"apiVersion": "example.com/v1beta1", "kind": "Widget", "metadata": {"name": "a"}, "size": size});
    scenario.write("widget.json", widget);
    scenario.run("kubectl apply --server-side --field-manager flux -f widget.json");
}

/// Restores an object while its conversion webhook is down, and again afterward.
fn check_field_ownership(scenario: &Scenario, restore: &str) {
    let convert = |conversion: &str, outcome: &str| {
        scenario.run(&format!(
            "kubectl patch -f crd.json --type merge -p 'spec: {{conversion: {conversion}}}'"
        ));
        scenario.until_output(
            "kubectl get --raw /apis/example.com/v1beta1/widgets/a || echo failed",
            outcome,
        );
    };
    convert(
        "{strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: shop, name: absent}}}}",
        "failed",
    );
    scenario.run("kubectl delete --raw /apis/example.com/v1/widgets/a");
    let output = scenario.run(restore);
    assert!(output.contains("conversion webhook"), "{output}");
    convert("{strategy: None, webhook: null}", "\"size\":1");
    scenario.run(restore);
    apply_widget(scenario, 2);
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn restored_workloads_run_or_name_the_cause() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(1, "");
    scenario.create_namespace("shop");
    let on_delete = json!({"updateStrategy": {"type": "OnDelete"}});
    for (kind, name, spec) in [
        (
            "StatefulSet",
            "canary",
            json!({"replicas": 3, "updateStrategy": {"rollingUpdate": {"partition": 2}}}),
        ),
        ("StatefulSet", "manual", on_delete.clone()),
        ("DaemonSet", "node", on_delete),
        ("Deployment", "paused", json!({})),
        ("ReplicaSet", "set", json!({})),
        ("Job", "job", json!({})),
    ] {
        scenario.write(&format!("{name}.json"), workload(&scenario, kind, name, spec));
    }
    scenario.write("web", workload(&scenario, "Deployment", "web", json!({})));
    scenario.run(
        "kubectl label namespace shop pod-security.kubernetes.io/enforce-
         for name in canary manual node paused set job; do kubectl -n shop create -f $name.json; done
         mkdir -p chart/templates; mv web chart/templates/web.yaml
         echo '{apiVersion: v2, name: web, version: 1.0.0}' > chart/Chart.yaml
         helm -n shop install web chart --wait
         kubectl -n shop rollout status sts/canary deploy/paused
         kubectl -n shop rollout pause deploy/paused
         kubectl -n shop patch sts/canary sts/manual ds/node -p 'spec: {template: {metadata: {labels: {version: new}}}}'",
    );
    scenario.until_output(PODS, "canary2=new");
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let versions = ["v1", "v1beta1"].map(
        |name| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema}),
    );
    scenario.write("crd.json", json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"kind": "Widget", "plural": "widgets"}, "versions": versions}}));
    scenario.run("kubectl create -f crd.json");
    scenario.defer("kubectl delete -f crd.json");
    scenario.until_output("kubectl api-resources -o name", "widgets.example.com");
    apply_widget(&scenario, 1);
    scenario.protect_cluster("");
    scenario.save_cluster_key();
    let sequence = scenario.back_up_a_change()["sequence"].clone();
    let restore =
        format!("strongroom restore {CLUSTER}@{sequence} --to-kubernetes -n shop --kek kek.key");

    scenario.run("kubectl delete namespace shop");
    let output = scenario.run(&format!("{restore} --wait"));
    println!("{output}");
    let expected = "canary0=old canary1=old canary2=new job=old manual0=new node=new paused=old set=old web=old";
    assert_eq!(scenario.run(PODS), expected);
    assert!(output.contains("7 ready, 0 not ready, 0 unknown; time to ready"));
    for path in ["StatefulSet/shop/manual", "DaemonSet/shop/node"] {
        assert!(output.contains(&format!("{path} (its rollout was incomplete")));
    }
    scenario.run("kubectl -n shop wait pod --all --for condition=Ready --timeout 0");
    assert_eq!(scenario.json("kubectl -n shop get deploy/paused")["spec"]["paused"], true);
    assert!(scenario.run(&restore).contains("Readiness was not checked"));

    // Pods that survived their StatefulSet keep running.
    let uids = "kubectl -n shop get pods -l app=canary -o 'jsonpath={.items[*].metadata.uid}'";
    let before = scenario.run(uids);
    scenario.run(&format!("kubectl -n shop delete sts/canary --cascade=orphan; {restore} --wait"));
    assert_eq!(scenario.run(uids), before);

    check_helm_rollback(&scenario, &restore, expected);
    check_field_ownership(&scenario, &restore.replace("-n shop", "--kind widget"));

    scenario.create_namespace("shop-copy");
    scenario.run("kubectl label namespace shop-copy pod-security.kubernetes.io/enforce-");
    let copy = format!("{restore} --map-namespace shop=shop-copy --wait");
    scenario.run(&format!("{copy} --helm-release web; helm -n shop-copy uninstall web --wait"));
    assert_eq!(scenario.run("kubectl -n shop-copy get deploy -o name"), "");
    assert_eq!(scenario.run(PODS), expected);

    let hook = json!({"name": "down.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "shop", "name": "absent"}},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "shop-copy"}},
        "objectSelector": {"matchLabels": {"app": "node"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}]});
    scenario.write("hook.json", json!({"apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "down"}, "webhooks": [hook]}));
    scenario.run("kubectl create -f hook.json");
    scenario.defer("kubectl delete -f hook.json");
    let rule = |name: &str, path: &str, value: Value| {
        json!({
        "conditions": {"groupResource": "*.apps", "resourceNameRegex": name},
        "patches": [{"operation": "add", "path": format!("/spec/template/spec/{path}"), "value": value.to_string()}]})
    };
    let rules = [
        rule("web", "containers/0/image", json!("localhost/absent:1")),
        rule(
            "set",
            "volumes",
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "lost"}}]),
        ),
    ];
    scenario.write("break.yaml", json!({"version": "v1", "resourceModifierRules": rules}));
    let stuck = scenario.attempt(&format!(
        "{copy} --kind deploy,rs,ds --transform break.yaml --wait-timeout 30s -o json"
    ));
    assert_eq!(stuck.exit, 10, "{stuck:?}");
    let not_ready = &stuck.json()["report"]["readiness"]["not_ready"];
    println!("{not_ready:#}");
    assert_eq!(items(not_ready).len(), 3);
    for (object, cause) in
        items(not_ready).iter().zip(["down.example.com", "ErrImageNeverPull", "\"lost\" not found"])
    {
        assert!(text(&object["reason"]).contains(cause));
    }
}
