//! Tests the limits of a request: its namespace, its permissions, one run, and its share of the agent.

use serde_json::{Value, json};
use tests::wait::until_true;

use super::{Site, before_deletion, in_hours, overwrite, with};
use crate::kubernetes::shell::assert_mentions;

#[tests::second_tier]
async fn request_reaches_nothing_outside_its_namespace() {
    let Some(site) = Site::start("request_reaches_nothing_outside_its_namespace").await else {
        return;
    };
    let former = site
        .change(
            "opt_in shop former; set_value shop 'secret generic' foreign-former x
         opt_in lab lab; set_value lab configmap foreign-lab one",
        )
        .await;
    let ended = site.change("kubectl delete namespace shop").await;
    let unowned = site
        .change("kubectl create namespace shop; set_value shop configmap foreign-early x")
        .await;
    // The account may write everything, and its objects refer to cluster-scoped ones.
    let good = site.change(
        "kubectl -n shop delete configmap foreign-early
         kubectl create clusterrolebinding foreign-all --clusterrole cluster-admin --serviceaccount shop:strongroom-restore
         kubectl create clusterrolebinding foreign-binding --clusterrole view --serviceaccount shop:app
         kubectl create clusterrole reader --verb get --resource pods
         kubectl -n shop create serviceaccount app
         kubectl -n shop create rolebinding app --clusterrole reader --serviceaccount shop:app
         kubectl -n shop create configmap ready; set_value shop configmap web one",
    ).await;
    let closed = good;
    let good = site.change("opt_in shop present").await;
    site.change(
        "kubectl delete clusterrole/reader clusterrolebinding/foreign-binding
         kubectl -n shop delete serviceaccount/app rolebinding/app
         set_value shop configmap web two; set_value lab configmap foreign-lab two",
    )
    .await;

    // Even an admin does not hand over the former owner's objects by accident.
    let (kek, kubeconfig) = (site.agent.kek(), site.server.kubeconfig("admin"));
    let command = format!(
        "restore {former} -n shop --to-kubernetes --on-conflict overwrite --kek {} --kubeconfig {}",
        kek.display(),
        kubeconfig.display()
    );
    let command = Vec::from_iter(command.split(' '));
    let refused = site.agent.cli.run(&command).await;
    assert_ne!(refused.exit, 0);
    let advice = "kubectl annotate namespace shop strongroom.internal/restore-owner-";
    assert_mentions(refused.stdout + &refused.stderr, &[advice]);
    assert_ne!(site.attempt("kubectl -n shop get secret foreign-former").await.exit, 0);

    let unknown = format!("{}@99999", site.agent.cluster);
    let mut messages = Vec::new();
    for backup in [former, ended, unowned, closed, unknown] {
        let status = site
            .request("shop", &json!({"backup": backup, "dryRun": true}), "BackupUnavailable")
            .await;
        assert_eq!((&status["backup"], &status["history"]), (&Value::Null, &json!([])));
        messages.push(status["message"].clone());
    }
    assert!(messages.iter().all(|message| *message == messages[0]));
    site.request("shop", &overwrite("other@1", 1), "InvalidSpec").await;
    for entry in [
        "configmap/foreign-lab",
        "namespace/lab",
        "clusterrole/reader",
        "secret/foreign-former",
        "configmap/*",
    ] {
        site.request("shop", &with(overwrite(&good, 1), "include", json!([entry])), "NotInBackup")
            .await;
    }
    for entry in ["secret/foreign-former", "configmap/foreign-early", "configmap/foreign-lab"] {
        for spec in [before_deletion(), json!({"dryRun": true})] {
            site.request("shop", &with(spec, "include", json!([entry])), "NotInBackup").await;
        }
    }
    let dry_run = site.request("shop", &json!({"dryRun": true}), "DryRun").await;
    let history = dry_run["history"].as_array().unwrap();
    assert_mentions(&dry_run["history"], &["changed configmap/web", "deleted serviceaccount/app"]);
    assert_eq!(history.last().unwrap()["changes"], "the earliest state that was found");
    let restored = site.request("shop", &overwrite(&good, 1), "Restored").await;
    assert!(!format!("{dry_run}{restored}").contains("foreign"), "{dry_run:#}{restored:#}");
    assert_eq!(site.run("value shop web; value lab foreign-lab").await, "onetwo");
    assert_ne!(site.attempt("kubectl get clusterrole reader").await.exit, 0);

    site.run("kubectl -n lab delete rolebinding strongroom-restore").await;
    until_true("the account has lost its role", async || {
        let question =
            "kubectl -n lab auth can-i get cm --as system:serviceaccount:lab:strongroom-restore";
        site.attempt(question).await.exit != 0
    })
    .await;
    site.request("lab", &json!({"dryRun": true}), "NotEnabled").await;
    site.run("kubectl annotate namespace lab strongroom.internal/restore-owner-").await;
    site.request("lab", &json!({"dryRun": true}), "NotEnabled").await;
    let log = site
        .agent
        .cli
        .json(&["audit", "list", "--cluster", &site.agent.cluster, "--action", "restore"])
        .await;
    assert_mentions(
        &log,
        &["started", "succeeded", "dry run failed (PERMISSION_DENIED)", "1 overwritten"],
    );
    assert!(!log.to_string().contains("shop"), "{log}");
    // Only the request in the opted-in namespace is recorded.
    assert_eq!(log.to_string().matches("failed (PERMISSION_DENIED)").count(), 1, "{log}");

    site.change(advice).await;
    site.agent.cli.run(&command).await.success();
    site.run("kubectl -n shop get secret foreign-former").await;
}

#[tests::second_tier]
async fn request_obeys_rbac_and_keeps_volumes() {
    let Some(site) = Site::start("request_obeys_rbac_and_keeps_volumes").await else { return };
    let claim = |name: &str, volume: &str| {
        format!(
            "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {{volumeName: '{volume}', \
            accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}}}"
        )
    };
    let volume = |name: &str| {
        format!(
            "{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: {name}}}, spec: {{accessModes: [ReadWriteOnce], \
            capacity: {{storage: 1Gi}}, hostPath: {{path: /{name}}}}}}}"
        )
    };
    let set = "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 1, selector: {matchLabels: {a: b}}, \
        persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: c}]}}, \
        volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}}";
    let create = |objects: &[String]| {
        format!("kubectl -n shop create -f - <<'END'\n---\n{}\nEND\n", objects.join("\n---\n"))
    };
    let objects = [
        set.to_owned(),
        volume("kept"),
        volume("gone"),
        claim("kept", "kept"),
        claim("gone", "gone"),
    ];
    let good = site.change(&format!(
        "opt_in shop shop; set_value shop configmap web one; kubectl -n shop create role reader --verb get --resource pods
         {}kubectl -n shop wait pvc --all --for jsonpath={{.status.phase}}=Bound",
        create(&objects)
    )).await;

    // Nothing differs, and the RoleBindings that the account may not read raise no alarm.
    let status = site.request("shop", &overwrite(&good, 1), "Restored").await;
    assert_eq!((&status["objects"], &status["counts"]["skipped"]), (&json!([]), &json!(0)));

    site.change(&format!(
        "set_value shop configmap web two; kubectl -n shop delete role/reader pvc/kept pvc/gone; kubectl delete pv gone
         kubectl -n shop scale statefulset db --replicas 2; {}",
        create(&[claim("data-db-1", "")])
    )).await;
    let status = site.request("shop", &overwrite(&good, 2), "DataLoss").await;
    assert_mentions(&status["message"], &["data-db-1", "Nothing was changed"]);
    let some = json!(["cm", "role/reader", "pvc"]);
    let status = site
        .request(
            "shop",
            &json!({"backup": good, "expires": in_hours(1), "include": some}),
            "Conflict",
        )
        .await;
    let texts = format!("{}{}", status["message"], status["objects"]);
    assert!(!texts.contains("--"), "{status:#}");
    assert_eq!(site.run("value shop web").await, "two");

    let status = site.request("shop", &with(overwrite(&good, 2), "include", some), "Partial").await;
    assert_mentions(
        &status["message"],
        &["role.rbac.authorization.k8s.io/reader", "no permission", "strongroom-restore"],
    );
    assert_mentions(&status["warnings"], &["shop/kept stays Pending"]);
    assert_mentions(&status["message"], &["until a cluster admin reattaches 1 volume"]);
    let state = "value shop web; kubectl -n shop get statefulset/db pvc/gone pvc/kept -o 'jsonpath={..spec.replicas}{..spec.volumeName}'";
    assert_eq!(site.run(state).await, "one2kept");
    assert_ne!(site.attempt("kubectl -n shop get role reader").await.exit, 0);

    site.run(
        "kubectl -n shop create rolebinding editor --clusterrole edit --user editor
              kubectl -n shop create rolebinding viewer --clusterrole view --user viewer",
    )
    .await;
    for question in [
        "--as editor create nsrestore",
        "--as viewer list nsrestore",
        "--as team-shop patch nsrestore --subresource status",
    ] {
        assert_eq!(
            site.attempt(&format!("kubectl -n shop auth can-i {question}")).await.stdout.trim(),
            "no"
        );
    }
}

#[tests::second_tier]
async fn request_never_runs_twice() {
    let Some(mut site) = Site::start("request_never_runs_twice").await else { return };
    let good = site.change("opt_in shop shop; set_value shop configmap web one").await;
    let state = site.agent.directory().to_owned();
    site.agent.stop().await;
    let outdated = ["requests.json", "head.json"]
        .map(|name| (state.join(name), std::fs::read(state.join(name)).unwrap()));
    site.agent.start().await;
    // The request does not wait for a backup of the damage.
    site.run("set_value shop configmap web two").await;
    let spec = overwrite(&good, 4);
    site.submit("shop", "fix", &spec).await.success();
    let first = site.result("shop", "fix", "Restored").await;
    assert_eq!(site.run("value shop web").await, "one");
    site.change("set_value shop configmap web three").await;

    site.submit("shop", "fix", &spec).await.success();
    assert_mentions(
        site.submit("shop", "fix", &overwrite(&good, 5)).await.stderr,
        &["cannot be changed"],
    );
    site.agent.stop().await;
    site.agent.start().await;
    site.request("shop", &spec, "AlreadyRun").await;
    assert_eq!(site.status("shop", "fix").await, first);
    site.request("shop", &overwrite(&good, -1), "Expired").await;
    site.request("shop", &overwrite(&good, 25), "InvalidSpec").await;

    // The agent dies between its first record and its first write.
    let listener = site.stall_writes().await;
    site.submit("shop", "killed", &overwrite(&good, 6)).await.success();
    until_true("the restore writes", async || {
        site.status("shop", "killed").await["previousBackup"].is_string()
    })
    .await;
    site.agent.kill();
    drop(listener);
    site.agent.start().await;
    assert!(site.result("shop", "killed", "Interrupted").await["previousBackup"].is_string());
    site.change("kubectl delete validatingwebhookconfiguration stall").await;

    // An etcd restore takes back the request and the agent's state. The message has a way out.
    site.agent.stop().await;
    outdated.iter().for_each(|(path, content)| std::fs::write(path, content).unwrap());
    site.run("kubectl -n shop delete nsrestore --all").await;
    site.agent.start().await;
    let status = site.request("shop", &spec, "AlreadyRun").await;
    assert_eq!(site.run("value shop web").await, "three");
    let (_, expires) = status["message"].as_str().unwrap().split_once("spec.expires to ").unwrap();
    let expires: jiff::Timestamp = expires.split_once('.').unwrap().0.parse().unwrap();
    until_true("that time is within a day", async || {
        in_hours(24).parse::<jiff::Timestamp>().unwrap() > expires
    })
    .await;
    site.request("shop", &with(spec, "expires", json!(expires.to_string())), "Restored").await;
    assert_eq!(site.run("value shop web").await, "one");
    // This request names no backup, so it may have run with an earlier one.
    site.change("true").await;
    site.change("kubectl -n shop delete configmap web").await;
    site.request("shop", &with(before_deletion(), "include", json!(["cm/web"])), "AlreadyRun")
        .await;
    let items = crate::kubernetes::backup::items(&site.agent).await;
    assert!(items.iter().all(|(path, _)| !path.starts_with("strongroom.internal/")), "{items:?}");
}

#[tests::second_tier]
async fn busy_namespace_never_blocks_another() {
    let Some(site) = Site::start("busy_namespace_never_blocks_another").await else { return };
    let values = |value: &str| {
        format!("set_value shop configmap web {value}; set_value lab configmap web {value}")
    };
    let good = site.change(&format!("opt_in shop shop; opt_in lab lab; {}", values("one"))).await;
    let _listener = site.stall_writes().await;
    site.change(&values("two")).await;
    for number in 0..30 {
        let request = json!({"apiVersion": "strongroom.internal/v1", "kind": "NamespaceRestore",
            "metadata": {"name": format!("flood-{number:02}")}, "spec": overwrite(&good, 1)});
        site.server
            .create("/apis/strongroom.internal/v1/namespaces/shop/namespacerestores", &request)
            .await;
    }
    site.request("lab", &overwrite(&good, 1), "Restored").await;
    site.run("set_value lab configmap later x").await;
    let path = "core/ConfigMap/lab/later";
    until_true("backups continue", async || {
        crate::kubernetes::backup::newest_contains(&site.agent, path).await
    })
    .await;
    assert_eq!(site.run("value lab web; value shop web").await, "onetwo");
    until_true("the status says why the request waits", async || {
        let status = site.status("shop", "flood-29").await;
        assert_eq!(status["phase"], "Pending");
        status["reason"] == "Queued"
    })
    .await;
}
