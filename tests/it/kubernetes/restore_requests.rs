//! Tests `Restore` resources, with an agent that has only the permissions that `agent rbac` prints.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};
use tests::host::binary::workspace;
use tests::wait::{until, until_true};
use tests::{Agent, Cli, KubeServer, SharedFleet};

use crate::advice::driver::{Ending, Printed, World, follow};
use crate::kubernetes::backup::account_with_permissions;
use crate::kubernetes::shell::assert_mentions;

const FUNCTIONS: &str = r#"
opt_in() {
    kubectl create namespace $1 --dry-run=client -o yaml | kubectl apply -f -
    kubectl annotate namespace $1 strongroom.internal/restore-owner=$2
    kubectl -n $1 create rolebinding strongroom-restore --clusterrole edit --serviceaccount $1:strongroom-restore
    kubectl -n $1 create rolebinding team --clusterrole admin --user team-$1
    until kubectl -n $1 --as team-$1 auth can-i create restores.strongroom.internal; do sleep 0.2; done
}
set_value() {
    kubectl -n $1 create $2 $3 --from-literal value=$4 --dry-run=client -o yaml | kubectl apply --server-side -f -
}
value() { kubectl -n $1 get configmap $2 -o jsonpath={.data.value}; }
"#;

/// A reduced form of Flux's CRD, which the role `edit` covers.
const FLUX: &str = "---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: kustomizations.kustomize.toolkit.fluxcd.io},
  spec: {group: kustomize.toolkit.fluxcd.io, scope: Namespaced, names: {kind: Kustomization, plural: kustomizations},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [{apiGroups: [kustomize.toolkit.fluxcd.io], resources: ['*'], verbs: ['*']}],
  metadata: {name: flux, labels: {rbac.authorization.k8s.io/aggregate-to-edit: 'true'}}}";

struct Site {
    agent: Agent,
    server: KubeServer,
    kubectl: std::path::PathBuf,
    _fleet: SharedFleet,
}

/// Returns the time that is this many hours ahead.
fn in_hours(hours: i64) -> String {
    (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours)).to_string()
}

impl Site {
    async fn start(test: &str) -> Option<Self> {
        Self::start_with(test, "").await
    }

    /// `objects` are created before the agent starts.
    async fn start_with(test: &str, objects: &str) -> Option<Self> {
        let kubectl = tests::servers::peers::program("kubectl");
        let kubectl = kubectl.map_err(|reason| tests::skip::skip(test, &reason)).ok()?;
        let directory = tempfile::tempdir().unwrap().keep();
        let mut server = KubeServer::start(test, &directory).await?;
        server.start_controllers_with(&["clusterrole-aggregation-controller"]);
        let mut apply = Command::new(&kubectl);
        apply.env("KUBECONFIG", server.kubeconfig("admin")).env("HOME", &directory);
        apply.args(["apply", "-f"]).arg(workspace().join("deploy/kubernetes/restore-crd.yaml"));
        if !objects.is_empty() {
            std::fs::write(directory.join("objects.yaml"), objects).unwrap();
            apply.arg("-f").arg(directory.join("objects.yaml"));
        }
        Cli::finish(apply).await.success();
        let fleet = SharedFleet::fleet().await;
        let (cli, setting) = (fleet.admin_cli(), "restore_requests = true\n");
        let (_, tables) = account_with_permissions(&server, &cli, "agent", setting, &[]).await;
        let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
        Some(Self { agent, server, kubectl, _fleet: fleet })
    }

    async fn attempt(&self, script: &str) -> tests::cli::CliOutput {
        let script = format!("kubectl() {{ {:?} \"$@\"; }}{FUNCTIONS}{script}", self.kubectl);
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", &script]).env("HOME", self.server.directory());
        command.env("KUBECONFIG", self.server.kubeconfig("admin"));
        Cli::finish(command).await
    }

    async fn run(&self, script: &str) -> String {
        self.attempt(script).await.success().stdout
    }

    /// Runs a script, and returns the ID of a backup with its result.
    async fn change(&self, script: &str) -> String {
        self.run(script).await;
        format!("{}@{}", self.agent.cluster, self.agent.backup().await)
    }

    /// Applies a request as the namespace's team.
    async fn submit(&self, namespace: &str, name: &str, spec: &Value) -> tests::cli::CliOutput {
        let request = json!({"apiVersion": "strongroom.internal/v1", "kind": "Restore", "metadata": {"name": name}, "spec": spec});
        self.attempt(&format!(
            "kubectl -n {namespace} --as team-{namespace} apply -f - <<'END'\n{request}\nEND"
        ))
        .await
    }

    async fn status(&self, namespace: &str, name: &str) -> Value {
        let path = format!("/apis/strongroom.internal/v1/namespaces/{namespace}/restores/{name}");
        self.server.get(&path).await["status"].take()
    }

    /// Waits until a request has finished for this reason, and returns its status.
    async fn result(&self, namespace: &str, name: &str, reason: &str) -> Value {
        let status = until("the request has finished", async || {
            let status = self.status(namespace, name).await;
            (status["conditions"][0]["status"] == "True").then_some(status)
        })
        .await;
        assert_eq!(status["reason"], reason, "{status:#}");
        status
    }

    async fn request(&self, namespace: &str, spec: &Value, reason: &str) -> Value {
        let name = format!("r{}", fastrand::u32(..));
        self.submit(namespace, &name, spec).await.success();
        self.result(namespace, &name, reason).await
    }

    /// Makes the writes of restores in `shop` hang until the listener is dropped, and then fail.
    async fn stall_writes(&self) -> TcpListener {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let webhook = json!({"name": "stall.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "timeoutSeconds": 30, "clientConfig": {"url": format!("https://{}", listener.local_addr().unwrap())},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["*"]}],
            "matchConditions": [{"name": "restore",
                "expression": "!request.dryRun && request.userInfo.username.endsWith('shop:strongroom-restore')"}]});
        let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        self.server
            .create(path, &json!({"metadata": {"name": "stall"}, "webhooks": [webhook]}))
            .await;
        listener
    }
}

fn overwrite(backup: &str, hours: i64) -> Value {
    json!({"backup": backup, "onConflict": "overwrite", "expires": in_hours(hours)})
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}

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
        .json(&["audit", "list", "--cluster", &site.agent.cluster, "--act", "restore"])
        .await;
    assert_mentions(
        &log,
        &["started", "succeeded", "dry run failed (PERMISSION_DENIED)", "1 overwritten"],
    );
    assert!(!log.to_string().contains("shop"), "{log}");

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
    assert_eq!((&status["counts"]["skipped"], &status["counts"]["failed"]), (&json!(3), &json!(0)));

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
    let state = "value shop web; kubectl -n shop get statefulset/db pvc/gone pvc/kept -o 'jsonpath={..spec.replicas}{..spec.volumeName}'";
    assert_eq!(site.run(state).await, "one2kept");
    assert_ne!(site.attempt("kubectl -n shop get role reader").await.exit, 0);

    site.run(
        "kubectl -n shop create rolebinding editor --clusterrole edit --user editor
              kubectl -n shop create rolebinding viewer --clusterrole view --user viewer",
    )
    .await;
    for question in [
        "--as editor create restores",
        "--as viewer list restores",
        "--as team-shop patch restores --subresource status",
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
    site.run("kubectl -n shop delete restores --all").await;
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
        let request = json!({"apiVersion": "strongroom.internal/v1", "kind": "Restore",
            "metadata": {"name": format!("flood-{number:02}")}, "spec": overwrite(&good, 1)});
        site.server.create("/apis/strongroom.internal/v1/namespaces/shop/restores", &request).await;
    }
    site.request("lab", &overwrite(&good, 1), "Restored").await;
    site.run("set_value lab configmap later x").await;
    let path = "core/ConfigMap/lab/later";
    until_true("backups continue", async || {
        crate::kubernetes::backup::newest_contains(&site.agent, path).await
    })
    .await;
    assert_eq!(site.run("value lab web; value shop web").await, "onetwo");
    assert_eq!(site.status("shop", "flood-29").await["phase"], "Pending");
}

/// The team `shop`, with its last request.
struct Team<'a> {
    site: &'a Site,
    spec: Value,
    requests: i64,
}

impl Team<'_> {
    /// Reads a message, whose instructions name the fields of the next request.
    fn read(message: &str, is_success: bool) -> Printed {
        assert!(!message.contains(" --"), "{message}");
        let sentences = message.split(". ").filter(|it| it.contains("create the request again"));
        let lines = sentences.map(|sentence| {
            let fields = sentence.split('`').skip(1).step_by(2).filter(|it| it.contains(": "));
            format!("{sentence}\n    {{{}}}\n", Vec::from_iter(fields).join(", "))
        });
        Printed {
            is_success,
            message: message.to_owned(),
            advice: lines.collect(),
            ..Printed::default()
        }
    }

    async fn is_suspended(&self) -> bool {
        self.site.run("kubectl -n shop get kustomization web -o jsonpath={.spec.suspend}").await
            == "true"
    }
}

impl World for Team<'_> {
    async fn run(&mut self, fields: &str) -> Printed {
        for (field, value) in serde_saphyr::from_str::<serde_json::Map<_, _>>(fields).unwrap() {
            self.spec[field] = value;
        }
        self.requests += 1;
        self.spec["expires"] = in_hours(self.requests).into();
        let name = format!("try-{}", self.requests);
        self.site.submit("shop", &name, &self.spec).await.success();
        self.site
            .run(&format!(
                "kubectl -n shop wait restore/{name} --for condition=Finished --timeout 4m"
            ))
            .await;
        let status = self.site.status("shop", &name).await;
        assert!(!status.to_string().contains(" --"), "{status:#}");
        Self::read(status["message"].as_str().unwrap(), status["phase"] == "Succeeded")
    }

    async fn repair(&mut self) {
        self.site.run(
            "kubectl -n shop create rolebinding more --clusterrole cluster-admin --serviceaccount shop:strongroom-restore
             until kubectl -n shop auth can-i create roles --as system:serviceaccount:shop:strongroom-restore; do sleep 0.2; done").await;
    }

    async fn inventory(&mut self) -> BTreeSet<String> {
        let uids =
            self.site.run("kubectl -n shop get configmaps,secrets -o jsonpath={..uid}").await;
        uids.split(' ').map(str::to_owned).collect()
    }
}

#[tests::second_tier]
async fn team_follows_advice_and_nothing_stays_paused() {
    let Some(site) = Site::start_with("team_follows_advice_and_nothing_stays_paused", FLUX).await
    else {
        return;
    };
    let good = site.change(
        "opt_in shop shop; set_value shop configmap app one; kubectl -n shop create rolebinding web --clusterrole view --user guest
         kubectl -n shop create secret generic db; kubectl -n shop label secret db kustomize.toolkit.fluxcd.io/name=web
         echo '{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: web}, spec: {}}' | kubectl -n shop create -f -
         until kubectl -n shop auth can-i create kustomizations --as system:serviceaccount:shop:strongroom-restore; do sleep 0.2; done").await;
    let mut team = Team { site: &site, spec: json!({"backup": good}), requests: 0 };

    // The team stops a request while it writes, and then follows the Event.
    let stall = site.stall_writes().await;
    site.run("kubectl patch validatingwebhookconfiguration stall --type json -p \
        '[{op: replace, path: /webhooks/0/failurePolicy, value: Ignore}, {op: replace, path: /webhooks/0/rules/0, value:
          {apiGroups: [kustomize.toolkit.fluxcd.io], apiVersions: [v1], resources: [kustomizations], operations: [CREATE]}}]'").await;
    site.change("kubectl -n shop delete kustomization web").await;
    site.submit("shop", "stopped", &overwrite(&good, 20)).await.success();
    stall.set_nonblocking(true).unwrap();
    let connection = until("the write is stalled", async || stall.accept().ok()).await;
    site.run("kubectl -n shop delete restore stopped").await;
    drop((connection, stall));
    let event = until("there is an Event", async || {
        let message = site.run("kubectl -n shop get events --field-selector reason=Interrupted -o jsonpath={..message}").await;
        Some(message).filter(|it| !it.is_empty())
    }).await;
    assert!(event.starts_with("1 object may still be paused") && !event.contains("web"), "{event}");
    assert!(team.is_suspended().await);
    assert_eq!(follow(&mut team, Team::read(&event, false), 0).await, Ending::Success);
    assert!(!team.is_suspended().await);

    // A quota rejects a Secret that the Kustomization manages.
    site.change("kubectl -n shop delete kustomization/web secret/db; kubectl -n shop create quota none --hard count/secrets=0
        until kubectl -n shop get quota none -o jsonpath={.status.used} | grep secrets; do sleep 0.2; done").await;
    let printed = team.run("{}").await;
    assert!(team.is_suspended().await, "{printed:#?}");
    assert_eq!(follow(&mut team, printed, 1).await, Ending::Success);
    assert!(!team.is_suspended().await);

    // The team may not restore a RoleBinding, and has changed a ConfigMap.
    site.change("kubectl -n shop delete kustomization/web rolebinding/web quota/none; set_value shop configmap app two").await;
    team.spec = json!({"backup": good});
    let conflict = team.run("{}").await;
    let fields = conflict.advice.lines().nth(1).expect(&conflict.message).to_owned();
    let printed = team.run(&fields).await;
    assert!(!printed.is_success && !team.is_suspended().await, "{printed:#?}");
    assert_eq!(follow(&mut team, printed, 0).await, Ending::Success);
    assert_eq!(site.run("value shop app").await, "one");
}

#[tests::second_tier]
async fn request_leaves_volumes_to_an_admin_and_gives_the_command() {
    let Some(site) = Site::start("request_leaves_volumes_to_an_admin_and_gives_the_command").await
    else {
        return;
    };
    let bind = |volume: &str| {
        format!(
            "kubectl -n shop create -f - <<END
---
{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: {volume}}}, spec: {{accessModes: [ReadWriteOnce], capacity: {{storage: 1Gi}},
  persistentVolumeReclaimPolicy: Delete, csi: {{driver: example.com, volumeHandle: {volume}}}}}}}
---
{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: data, finalizers: [kubernetes.io/hold]}},
  spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}}}
END
kubectl -n shop wait pvc/data --for 'jsonpath={{.status.phase}}=Bound'"
        )
    };
    let release = "kubectl -n shop delete pvc data --wait=false; kubectl -n shop patch pvc data -p '{\"metadata\": {\"finalizers\": null}}'";
    let backup = site.change(&format!("opt_in shop alice; {}", bind("old"))).await;
    let command_in = |text: &Value| text.as_str().unwrap().split('`').nth(1).unwrap().to_owned();
    let as_admin = async |command: String| {
        let terminal = crate::advice::kubernetes::terminal(&site.agent, &site.server, "shop");
        terminal.script(&format!("{command} $FLAGS; k wait pvc/data --for 'jsonpath={{.status.phase}}=Bound'; k get pvc data | grep old")).await
    };
    let state = "kubectl get pv -o 'jsonpath={..persistentVolumeReclaimPolicy} {..claimRef.uid}'";

    site.change("kubectl -n shop delete pvc data --wait=false").await;
    let before = site.run(state).await;
    let status = site.request("shop", &overwrite(&backup, 1), "Partial").await;
    assert_eq!(site.run(state).await, before);
    let retain = command_in(&status["message"]);
    assert!(retain.starts_with("kubectl patch pv old "), "{status:#}");

    // The request creates the PVC, but cannot free its volume.
    site.change(&format!("{retain}; {release}")).await;
    let status = site.request("shop", &overwrite(&backup, 2), "Restored").await;
    as_admin(command_in(&status["warnings"][0])).await;

    site.change(&format!(
        "{release}; {}",
        bind("new").replace(", finalizers: [kubernetes.io/hold]", "")
    ))
    .await;
    let before = site.run(state).await;
    let status = site.request("shop", &overwrite(&backup, 3), "Partial").await;
    assert_mentions(&status["message"], &["volume new", "backup, old"]);
    assert_eq!(site.run(state).await, before);
    as_admin(command_in(&status["message"])).await;
}
