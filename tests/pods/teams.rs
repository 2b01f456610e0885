//! Two teams share a cluster. One restores its own objects, with only kubectl and the role `admin`.

use serde_json::{Value, json};
use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use crate::fleet::{CLUSTER, items, text};
use crate::scenario::Scenario;

const CONTENTS: &str = "get configmap/web secret/db -o 'jsonpath={..data}'";

/// Runs a script with the permissions of the team of `shop`.
fn as_team(script: &str) -> String {
    format!(
        "kubectl() {{ command kubectl --as alice \"$@\"; }}
         EXPIRES=$(date -u -d '+4 hours' +%FT%TZ)\n{script}"
    )
}

/// Returns the command that sets the values in a namespace's ConfigMap and Secret.
fn set_values(namespace: &str, value: &str) -> String {
    format!(
        "for object in 'configmap web' 'secret generic db'; do
             kubectl create $object --from-literal {namespace}={value} --dry-run=client -o yaml | kubectl -n {namespace} apply -f -
         done"
    )
}

/// Creates a request as the team. Returns its final status, or the API server's refusal.
fn request(scenario: &Scenario, namespace: &str, spec: &Value) -> Value {
    let request = json!({"apiVersion": "strongroom.internal/v1", "kind": "NamespaceRestore",
        "metadata": {"generateName": "try-"}, "spec": spec});
    let output = scenario.attempt(&as_team(&format!(
        "name=$(kubectl -n {namespace} create -o name -f - <<END\n{request}\nEND\n)
         kubectl -n {namespace} wait $name --for condition=Finished --timeout 5m -o jsonpath={{.status}}"
    )));
    if output.exit == 0 {
        output.json()
    } else {
        json!({"reason": "Rejected", "message": output.stderr})
    }
}

#[test]
fn team_restores_its_namespace_and_reaches_no_other() {
    let Some(scenario) = Scenario::start() else { return };
    let page =
        std::fs::read_to_string(workspace().join("docs/restore-requests.md")).expect("a page");
    let commands: Vec<String> = blocks(&page).into_iter().map(|block| block.text).collect();
    let [opt_in, undelete, find, restore] =
        commands.try_into().expect("the page has four command blocks");
    scenario.defer("kubectl delete crd namespacerestores.strongroom.internal");
    scenario.start_fleet(3, "");
    scenario.protect_cluster("--set restoreRequests.enabled=true,volumeGuard.enabled=true");
    for (namespace, user) in [("shop", "alice"), ("lab", "bob")] {
        scenario.create_namespace(namespace);
        scenario.run(&format!(
            "kubectl -n {namespace} create rolebinding team --clusterrole admin --user {user}"
        ));
        scenario.run(&opt_in.replace("shop ", &format!("{namespace} ")).replace("shop", namespace));
        scenario.run(&set_values(namespace, "good"));
    }
    scenario.run("kubectl -n lab create secret generic private --from-literal key=value");
    let contents = |namespace: &str| scenario.run(&format!("kubectl -n {namespace} {CONTENTS}"));
    let good = contents("shop");
    let back_up = || {
        scenario.run("kubectl -n strongroom-agent exec deployment/strongroom-agent -- strongroom backup now --config /var/lib/strongroom/agent/agent.toml")
    };
    back_up();
    scenario.run(&as_team("kubectl -n shop delete secret db"));
    scenario.report(&scenario.run(&as_team(&undelete)));
    assert_eq!(contents("shop"), good);
    back_up();
    scenario.run(&as_team(&set_values("shop", "broken")));
    scenario.run(&set_values("lab", "newer"));
    back_up();
    let (broken, of_lab) = (contents("shop"), contents("lab"));

    // The two objects may have changed in different backups.
    let history = scenario.run(&as_team(&find));
    let lines: Vec<&str> = history.lines().filter(|line| line.starts_with(CLUSTER)).collect();
    let before =
        lines.iter().rposition(|line| line.contains("changed ")).expect("the bad change") + 1;
    let [backup, time] = [0, 1].map(|word| lines[before].split(' ').nth(word).expect("a word"));
    let table = scenario.run(&as_team(&format!("BACKUP={backup}\n{restore}")));
    assert!(table.contains("2 overwritten"), "{history}\n{table}");
    assert_eq!(contents("shop"), good);
    let described = scenario.run(&as_team("kubectl -n shop describe nsrestore before-the-bad-deploy; kubectl explain nsrestore.spec.expires"));
    for part in ["Started", "Restored", "strongroom-agent", "24 hours"] {
        assert!(described.contains(part), "{described}");
    }

    let previous = scenario.json("kubectl -n shop get nsrestore before-the-bad-deploy")["status"]["previousBackup"].clone();
    let spec = |field: &str, value: Value| {
        let mut spec = json!({"onConflict": "overwrite", "expires": "$EXPIRES", field: value});
        if field != "at" && field != "backup" {
            spec["backup"] = backup.into();
        }
        spec
    };
    assert_eq!(request(&scenario, "shop", &spec("backup", previous))["reason"], "Restored");
    assert_eq!(contents("shop"), broken);

    for (field, value, reason) in [
        ("at", json!(time), "Restored"),
        ("at", json!("2020-01-01T00:00:00Z"), "BackupUnavailable"),
        ("backup", json!(format!("{CLUSTER}@1")), "BackupUnavailable"),
        ("backup", json!("lab@1"), "InvalidSpec"),
        ("backup", json!("../lab"), "Rejected"),
        ("include", json!(["secret/private"]), "NotInBackup"),
        ("include", json!(["namespace/lab"]), "NotInBackup"),
        ("include", json!(["secret/*"]), "NotInBackup"),
        ("include", json!(["core/Secret/lab/private"]), "Rejected"),
        ("include", json!(["**"]), "Rejected"),
        ("include", json!(["secrets", "configmaps"]), "Restored"),
        ("dryRun", json!(true), "DryRun"),
        ("onConflict", json!("recreate"), "Rejected"),
        ("expires", json!("2999-01-01T00:00:00Z"), "InvalidSpec"),
        ("namespace", json!("lab"), "Rejected"),
    ] {
        let status = request(&scenario, "shop", &spec(field, value.clone()));
        assert_eq!(status["reason"], reason, "{field}: {value}: {status:#}");
        let is_echo = value.to_string().contains("private")
            || value.to_string().contains("lab")
            || reason == "Rejected";
        assert!(
            is_echo
                || !status.to_string().contains("private") && !status.to_string().contains("/lab"),
            "{status:#}"
        );
    }
    let elsewhere = request(&scenario, "lab", &spec("dryRun", json!(true)));
    assert!(text(&elsewhere["message"]).contains("forbidden"), "{elsewhere}");
    assert_eq!((contents("shop"), contents("lab")), (good, of_lab));
    assert_ne!(scenario.attempt("kubectl -n shop get secret private").exit, 0);

    let log = scenario.json("strongroom audit list --action restore --limit 0");
    let requests = scenario.json("kubectl -n shop get nsrestore");
    let results =
        log.to_string().matches("succeeded").count() + log.to_string().matches("failed (").count();
    assert_eq!(results, items(&requests["items"]).len(), "{log:#}");
    scenario.assert_no_findings();
}
