//! Deletes the namespace of a database, lets Git create it again, and gets the rows back.

use serde_json::Value;
use tests::cli::CliOutput;

use crate::fleet::{items, text};
use crate::scenario::Scenario;

/// What Git has. The database refuses its files if the password differs from the one in them.
pub(crate) const MANIFESTS: &str = r#"
{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: PASSWORD}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: db}, data: {tuning: none}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: db}}
---
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: db}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: IMAGE
        imagePullPolicy: Never
        command: [sh, -ec, 'cd /data; [ -e password ] || echo $password > password; grep -x $password password; touch rows; exec sleep 9999']
        envFrom: [{secretRef: {name: db}}]
        volumeMounts: [{name: data, mountPath: /data}]
"#;

pub(crate) const SYNC: &str = "kubectl label namespace shop pod-security.kubernetes.io/enforce-
    { echo ---; sed s/PASSWORD/p$RANDOM$RANDOM/ git.yaml; } | kubectl -n shop apply -f -; kubectl -n shop rollout status sts/db";
pub(crate) const INSERT: &str = "for pod in db-0 db-1; do kubectl -n shop exec $pod -- sh -c \"echo order-$pod > /data/rows\"; done";
pub(crate) const ROWS: &str =
    "for pod in db-0 db-1; do kubectl -n shop exec $pod -- cat /data/rows; done | xargs";

/// Returns the first command that a failed restore recommends.
#[track_caller]
fn next_command(output: &CliOutput) -> String {
    let mut lines = output.stderr.lines().map(str::trim);
    lines
        .find(|it| it.starts_with("strongroom restore "))
        .unwrap_or_else(|| panic!("{output:#?}"))
        .to_owned()
}

/// Returns the restore that a finding recommends.
fn remedy_command(finding: &Value) -> String {
    let remedy = text(&finding["remedy"]);
    let command = remedy.split('`').find(|it| it.starts_with("strongroom restore "));
    format!("{} --kek kek.key", command.expect("a command"))
}

/// Returns a loss that is not confirmed yet.
fn pending(findings: &Value) -> Option<&Value> {
    items(findings).iter().find(|it| text(&it["message"]).contains("becomes a warning"))
}

#[test]
fn database_gets_its_rows_back_after_git_recreated_it() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(3, "");
    scenario.create_namespace("shop");
    scenario.write("git.yaml", MANIFESTS.replace("IMAGE", scenario.cluster().pause_image()));
    scenario.run(SYNC);
    scenario.run(INSERT);
    scenario.protect_cluster("");
    scenario.save_cluster_key();

    scenario.run("kubectl delete namespace shop");
    let has_loss =
        |findings: &Value| items(findings).iter().find(|it| !it["loss"].is_null()).cloned();
    let findings = scenario.until_json("strongroom finding list", |it| has_loss(it).is_some());
    scenario.run(&format!("kubectl create namespace shop; {SYNC}"));
    assert_eq!(scenario.run(ROWS), "");

    let refused = scenario.attempt(&remedy_command(&has_loss(&findings).unwrap()));
    println!("{}\n{}", refused.stdout, refused.stderr);
    println!("{}", scenario.run(&next_command(&refused)));
    scenario.run("kubectl -n shop rollout status sts/db");
    scenario.until_output(ROWS, "order-db-0 order-db-1");

    let is_over = |findings: &Value| {
        items(findings).iter().all(|it| it["loss"].is_null() || it["severity"] == "info")
            && pending(findings).is_none()
    };
    scenario.until_json("strongroom finding list", is_over);

    // In the second accident, the pods still run.
    scenario.run("strongroom volumes put-back; kubectl -n shop delete pvc --all --wait=false");
    let findings = scenario.until_json("strongroom finding list", |it| pending(it).is_some());
    let refused = scenario.attempt(&remedy_command(pending(&findings).unwrap()));
    println!("{}\n{}", refused.stdout, refused.stderr);
    println!("{}", scenario.run(&next_command(&refused)));
    scenario.run("kubectl -n shop wait pvc --all --for 'jsonpath={.status.phase}=Bound'");
    scenario.until_output(ROWS, "order-db-0 order-db-1");
}
