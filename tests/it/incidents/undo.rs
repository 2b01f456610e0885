//! A restore of the wrong backup, which is then reversed with the command that it printed.

use tests::cli::CliOutput;
use tests::host::tree::Tree;

use super::installation::{Installation, recommended};

/// Prints the contents of the namespace `shop`.
const CONTENTS: &str = "kubectl get configmaps,secrets,deployments,rolebindings -n shop \
    -o jsonpath='{range .items[*]}{.kind} {.metadata.name} {.data} {.spec} {.subjects}{\"\\n\"}{end}'";

const MONDAY: &str = r#"
for name in shop archive bulk; do kubectl create namespace $name; done
kubectl config set-context --current --namespace shop
kubectl create configmap settings --from-literal=day=monday
kubectl create secret generic database --from-literal=password=monday
kubectl create deployment web --image=web:monday
kubectl create deployment retired --image=retired
kubectl create configmap obsolete
kubectl create configmap frozen --from-literal=day=monday
kubectl -n archive create deployment reports --image=reports
kubectl create -f - <<END
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: old-data},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
END
for n in $(seq 300); do
  printf -- '---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c%s}}\n' $n
done | kubectl -n bulk create -f -
"#;

const FRIDAY: &str = r#"
kubectl patch configmap settings -p '{"data": {"day": "friday", "added": "yes"}}'
kubectl patch secret database -p '{"stringData": {"password": "friday"}}'
kubectl patch configmap frozen -p '{"data": {"day": "friday"}, "immutable": true}'
kubectl set image deployment/web web=web:friday
kubectl delete deployment/retired configmap/obsolete pvc/old-data
kubectl create rolebinding new-team --clusterrole=view --user=alice
kubectl create secret generic new-certificate --from-literal=key=only-copy
kubectl delete namespace archive bulk
"#;

/// Returns the names of the objects in an undo's plan that have this action.
fn planned(done: &CliOutput, action: &str) -> String {
    let report = done.json();
    let items = report["targets"][0]["plan"].as_array().expect("a plan").iter();
    let paths = items.filter(|item| item["action"] == action).map(|item| &item["path"]);
    let mut names: Vec<&str> = paths.filter_map(|path| path.as_str()?.rsplit('/').next()).collect();
    names.sort_unstable();
    names.join(" ")
}

#[track_caller]
fn assert_exit(done: &CliOutput, exit: i32) {
    assert_eq!(done.exit, exit, "{}{}", done.stdout, done.stderr);
}

#[tests::second_tier]
async fn incident_wrong_restore_is_undone() {
    let test = "incident_wrong_restore_is_undone";
    let Some(mut site) = Installation::prepare_with_kubernetes(test).await else { return };
    site.install().await;
    site.run(MONDAY).await;
    let restore = format!("strongroom restore harbour@{} --to-kubernetes", site.back_up().await);
    site.run(FRIDAY).await;
    let friday = site.run(CONTENTS).await;

    let rollback = format!("{restore} -n shop,archive --on-conflict recreate --prune --yes");
    let undo = recommended(&site.run(&rollback).await, "undo");
    let monday = site.run(CONTENTS).await;
    assert!(monday.contains("web:monday") && !monday.contains("new-team"), "{monday}");
    let journals = site.home().join(".local/state/strongroom/undo");
    assert!(Tree::read(&journals).len() >= 4);
    let exposed = site
        .run(&format!(
            "grep -rlE 'friday|settings|new-team' {0} || true; find {0} -perm /077",
            journals.display()
        ))
        .await;
    assert_eq!(exposed, "");

    // Nothing changes without confirmation.
    assert_exit(&site.try_run(&undo).await, 2);
    let preview = site.try_run(&format!("{undo} --dry-run -o json")).await.success();
    assert_eq!(
        planned(&preview, "revert"),
        "database frozen new-certificate new-team settings web"
    );
    assert_eq!(planned(&preview, "keep"), "old-data", "{}", preview.stdout);
    assert_eq!(planned(&preview, "conflict"), "", "{}", preview.stdout);
    assert_eq!(site.run(CONTENTS).await, monday);

    // A colleague edits two of the restored objects, and adds one to the restored namespace.
    site.run(
        r#"kubectl patch configmap settings -p '{"data": {"day": "hotfix"}}'
           kubectl label configmap obsolete needed=yes
           kubectl -n archive create configmap notes"#,
    )
    .await;
    let edited = site.run(CONTENTS).await;
    let stopped = site.try_run(&format!("{undo} --yes -o json")).await;
    assert_exit(&stopped, 8);
    assert_eq!(planned(&stopped, "conflict"), "obsolete settings");
    assert_eq!(site.run(CONTENTS).await, edited);

    // The journal needs neither the working directory nor the restore's safety file.
    let forced = format!("rm -f *.strongroom; cd /; {undo} --yes --on-conflict overwrite -o json");
    let done = site.try_run(&forced).await.success();
    assert_eq!(planned(&done, "keep"), "archive old-data");
    assert_eq!(site.run(CONTENTS).await, friday);
    let left = site
        .run("kubectl get -A deployments,pvc -o name; kubectl -n archive get cm/notes -o name")
        .await;
    assert_eq!(left, "deployment.apps/web\npersistentvolumeclaim/old-data\nconfigmap/notes\n");
    assert_exit(&site.try_run("strongroom undo --yes").await, 5);
    let saved = done.json()["targets"][0]["safety_files"][0].clone();
    let saved = site
        .run(&format!(
            "strongroom restore --from {saved} --to saved >&2; cat saved/core/ConfigMap/shop/*"
        ))
        .await;
    assert!(saved.contains("hotfix"));
    let audit = site.json("strongroom audit list harbour --limit 0").await;
    let results = |action: &str, result: &str| -> Vec<String> {
        let entries =
            audit.as_array().expect("a list").iter().filter(|entry| entry["act"] == action);
        let texts = entries.filter_map(|entry| entry["subject"]["text"].as_str());
        texts.filter(|text| text.starts_with(result)).map(str::to_owned).collect()
    };
    assert_eq!(
        ["restore", "undo"].map(|action| results(action, "succeeded").len()),
        [1, 1],
        "{audit}"
    );
    let refused = results("undo", "failed");
    assert_eq!(refused.iter().filter(|text| text.contains(" 0 overwritten")).count(), 3, "{audit}");

    // A restore is killed as soon as it has created its namespace.
    site.run(&format!(
        "{restore} -n bulk > /dev/null & restore=$!
         until kubectl get namespace bulk || ! kill -0 $restore; do :; done
         kill -KILL $restore || true; wait"
    ))
    .await;
    let done =
        site.try_run("strongroom undo --yes --on-conflict overwrite -o json").await.success();
    assert!(planned(&done, "delete").starts_with("bulk"), "{}", done.stdout);
    site.run("kubectl wait --for=delete namespace/bulk --timeout=120s").await;
    assert_eq!(site.run(CONTENTS).await, friday);
}
