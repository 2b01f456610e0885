//! Follows docs/helm.md#gitops with Flux's real source, kustomize and Helm controllers, which run as pods
//! and manage themselves, strongroom and an application from a Git repository.
//!
//! Run them with `tests/peers/install flux` and `tests/prove gitops`.

use serde_json::{Value, json};
use tests::host::binary::workspace;

use crate::bucket::{BUCKET_URL, Minio};
use crate::cluster_lost::{assert_finishes, runbook_commands, start_recovery};
use crate::fleet::{CLUSTER, items, text};
use crate::scenario::{BackgroundScript, Scenario, or_skip};
use crate::start_page::{assert_shop_runs, create_shop, guide_blocks};

const RECONCILERS: &str = "kustomizations,helmreleases";
const RESTORES: &str = "kubectl -n shop get kustomization restores";
const PASSWORD: &str = "kubectl -n shop get secret generated -o jsonpath={.data.password}";

/// Prints the state of Flux, and removes it without pruning.
const UNINSTALL: &str = r#"
kubectl get -A gitrepositories,kustomizations,helmreleases
kubectl -n flux-system delete deployment --all --cascade=foreground
kubectl get -A gitrepositories,helmcharts,kustomizations,helmreleases -o json |
    kubectl patch -f - --type merge -p '{"metadata": {"finalizers": null}}'
kubectl delete -f git/cluster/flux-system/crds.yaml
kubectl delete clusterrolebinding flux
kubectl get crd -o name | grep strongroom | xargs kubectl delete"#;

/// Returns the YAML blocks of the GitOps guide: the HelmReleases, and the Kustomization for requests.
fn documented_manifests() -> [String; 2] {
    let page = tests::cli::runbook::read("helm.md#gitops");
    let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    Vec::from_iter(blocks.map(str::to_owned)).try_into().expect("the guide has two YAML blocks")
}

/// The servers outside the cluster. They use its network, and their data outlives it.
struct Servers {
    minio: Minio,
    _git: BackgroundScript,
}

impl Servers {
    fn start(scenario: &Scenario) -> Option<Self> {
        let minio = Minio::start(scenario)?;
        let node = scenario.node_address();
        let git = scenario.spawn(&format!("exec busybox httpd -f -p {node}:8000 -h www"));
        for name in ["source", "kustomize", "helm"] {
            scenario.cluster().load_archive(&scenario.path(&format!("{name}-controller.tar")));
        }
        Some(Self { minio, _git: git })
    }
}

/// Has Flux install strongroom and the application, and waits for a backup.
fn install(scenario: &Scenario) -> Option<Servers> {
    or_skip(scenario.cluster().require_own())?;
    let flux = or_skip(tests::servers::peers::flux())?;
    let prepare = workspace().join("tests/pods/gitops/prepare");
    scenario.run(&format!("{prepare:?} {flux:?} {}", scenario.node_address()));
    let servers = Servers::start(scenario)?;
    let guide = guide_blocks(scenario, &servers.minio);
    let [create_key, secret, _install, log_in, _protect, _status, grant, ..] = &guide[..] else {
        panic!("docs/start.md has other command blocks than this test runs: {guide:#?}");
    };
    scenario.run(&servers.minio.with_credentials(&format!("{create_key}{secret}")));
    create_shop(scenario);

    let [releases, restores] = documented_manifests();
    let image = scenario.cluster().image.values().replace("image.", "").replace('=', ": ");
    let endpoint = format!("endpoint: 'http://{}', allow_http: true", servers.minio.address);
    let releases = releases
        .replace("repository: registry.example.com/strongroom", &image)
        .replace("s3://BUCKET/PREFIX", BUCKET_URL)
        .replace("region: REGION", &endpoint)
        .replace("RECOVERY_KEY", &json!(scenario.run("cat recovery.pub")).to_string());
    scenario.write("git/cluster/strongroom.yaml", releases);
    scenario.write("git/cluster/restores.yaml", restores);
    // The Deployment moves to Git, and its Secret does not.
    commit(
        scenario,
        "kubectl -n shop delete -f ../web.json; cp ../web.json shop/web.yaml
         mkdir restores; touch restores/.gitkeep",
    );
    scenario.create_namespace("flux-system");
    scenario.defer(UNINSTALL);
    bootstrap(scenario);
    scenario.until_output("kubectl -n strongroom rollout status statefulset/strongroom", "");
    scenario.run(log_in);
    scenario.run(
        r#"token=$(strongroom cluster token create --count 5 --auto-approve --quiet)
           kubectl -n strongroom-agent create secret generic token --from-literal token="$token"
           # The kubelet would take a minute to update the volume.
           kubectl -n strongroom-agent delete pod --all"#,
    );
    scenario.await_backup_after(0);
    scenario.run(grant);
    await_flux(scenario);
    Some(servers)
}

/// Applies the same objects as `flux bootstrap`.
fn bootstrap(scenario: &Scenario) {
    scenario.run(
        "kubectl apply --server-side --field-manager flux -k git/cluster/flux-system
         kubectl wait --for condition=Established -f git/cluster/flux-system/crds.yaml
         kubectl apply --server-side --field-manager flux -f git/cluster/sync.yaml",
    );
}

/// Runs a script in the repository, and commits the result.
fn commit(scenario: &Scenario, script: &str) {
    scenario.run(&format!(
        "cd git\n{script}
         git add . && git -c user.name=test -c user.email=test@example.com commit -qm change"
    ));
}

fn revision(scenario: &Scenario) -> String {
    format!("main@sha1:{}", scenario.run("git -C git rev-parse HEAD"))
}

fn condition<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == name).unwrap_or(&Value::Null)
}

fn is_ready(object: &Value) -> bool {
    let ready = condition(object, "Ready");
    ready["status"] == "True" && ready["observedGeneration"] == object["metadata"]["generation"]
}

/// Waits until all Kustomizations have applied the newest commit, and they and all HelmReleases are
/// ready and not suspended.
fn await_flux(scenario: &Scenario) {
    let revision = revision(scenario);
    scenario.until_json(&format!("kubectl get -A {RECONCILERS}"), |list| {
        let is_done = |object: &Value| {
            let is_current = object["kind"] == "HelmRelease"
                || object["status"]["lastAppliedRevision"] == revision;
            is_current && is_ready(object) && object["spec"]["suspend"] != true
        };
        items(&list["items"]).iter().filter(|object| is_done(object)).count() == 6
    });
}

/// Does the same as `flux reconcile`, for the objects that these arguments of kubectl select.
fn reconcile(scenario: &Scenario, objects: &str) {
    let id = fastrand::u32(..);
    scenario.run(&format!(
        "kubectl annotate {objects} --field-manager flux --overwrite reconcile.fluxcd.io/requestedAt={id}
         kubectl wait {objects} --for jsonpath={{.status.lastHandledReconcileAt}}={id} --timeout 5m"
    ));
}

/// Upgrades the application's Helm release through Git.
fn set_color(scenario: &Scenario, color: &str) {
    commit(scenario, &format!("sed -i 's/color: [a-z]*/color: {color}/' shop/release.yaml"));
    scenario.until_output("kubectl -n shop get configmap theme -o jsonpath={.data.color}", color);
    await_flux(scenario);
}

/// Returns the ID of a backup of the current state.
fn back_up(scenario: &Scenario) -> String {
    scenario.run("kubectl -n strongroom-agent exec deployment/strongroom-agent -- strongroom backup now --config /var/lib/strongroom/agent/agent.toml");
    format!("{CLUSTER}@{}", scenario.await_backup_after(0)["sequence"])
}

/// Commits a request to restore `secret/NAME`, in place of the previous request.
fn commit_request(scenario: &Scenario, name: &str, backup: &str) {
    let expires = scenario.run("date -u -d '+4 hours' +%FT%TZ");
    let request = json!({"apiVersion": "strongroom.internal/v1", "kind": "NamespaceRestore",
        "metadata": {"name": name}, "spec": {"backup": backup, "include": [format!("secret/{name}")],
        "onConflict": "overwrite", "expires": expires}});
    scenario.write("git/restores/request.yaml", request);
    commit(scenario, "");
}

fn recover_lost_cluster(is_flux_first: bool) {
    let Some(scenario) = Scenario::start() else { return };
    let Some(servers) = install(&scenario) else { return };
    set_color(&scenario, "green");
    let password = scenario.run(PASSWORD);
    let history = "helm -n shop history shop -o json | jq -r '.[] | [.revision, .updated] | @tsv'";
    let revisions = scenario.run(history);
    assert_eq!(revisions.lines().count(), 2, "{revisions}");
    let fleet_id = scenario.json("strongroom status")["fleet_id"].clone();
    let last = back_up(&scenario);
    let read = format!("strongroom restore {last} --from {BUCKET_URL} --to check && echo done");
    scenario.until_output(&servers.minio.with_credentials(&read), "done");

    scenario.cluster().replace();
    drop(servers);
    let servers = Servers::start(&scenario).expect("they have started before");
    if is_flux_first {
        bootstrap(&scenario);
        scenario.until_json("kubectl -n shop get helmrelease shop", is_ready);
        assert_ne!(scenario.run(PASSWORD), password);
    } else {
        // Only the restored inventory tells Flux to prune this object.
        commit(&scenario, "rm shop/obsolete.yaml");
    }
    let [restore, recover, ..] = runbook_commands();
    // The new coordinators have claimed static PVs that were free in the backup.
    let restore = restore.trim_end().to_owned() + if is_flux_first { " --exclude pv" } else { "" };
    let output = scenario.attempt(&servers.minio.with_credentials(&format!(
        "CLUSTER={CLUSTER} BUCKET_URL={BUCKET_URL} NEW=pods\n{restore}"
    )));
    println!("{}\n{}", output.stdout, output.stderr);
    assert_eq!(output.exit, 0);
    let recover = format!("{} --old-fleet-is-off", recover.trim_end());
    let (_running, recovered) = start_recovery(&scenario, &servers.minio, &recover);
    println!("{recovered}");
    assert_finishes(&scenario);
    let status = scenario
        .until_json("strongroom status", |it| it["clusters"][0]["verdict"]["protected"] == true);
    assert_eq!((&status["fleet_id"], items(&status["clusters"]).len()), (&fleet_id, 1));

    // Flux neither prunes nor recreates a restored object.
    await_flux(&scenario);
    let objects = "kubectl -n shop get deployments,secrets,configmaps -o jsonpath={..metadata.uid}";
    let uids = scenario.run(objects);
    reconcile(&scenario, &format!("-A --all {RECONCILERS}"));
    await_flux(&scenario);
    let remaining = scenario.run(objects);
    assert!(uids.split(' ').all(|uid| remaining.contains(uid)), "{uids}\n{remaining}");
    assert_shop_runs(&scenario);
    assert_eq!(scenario.run(PASSWORD), password);
    let all = scenario.run(&format!("kubectl get -A {RECONCILERS} -o yaml"));
    assert!(!all.contains("strongroom.internal/restoring"), "{all}");
    let releases = scenario.json("helm list -A");
    assert_eq!(Vec::from_iter(items(&releases).iter().map(|it| &it["status"])), ["deployed"; 3]);
    let manifest = scenario.run("helm -n shop get manifest shop");
    assert!(manifest.contains(&password), "{manifest}");
    if is_flux_first {
        // Flux upgrades once, because it has not created the restored revision.
        let current = scenario.run(history);
        assert!(current.starts_with(&revisions) && current.lines().count() == 3, "{current}");
    } else {
        assert_eq!(scenario.run(history), revisions, "Flux must not install or upgrade again");
        assert_eq!(scenario.run("kubectl -n shop get configmap obsolete --ignore-not-found"), "");
    }

    set_color(&scenario, "blue");
    assert_eq!(scenario.run(PASSWORD), password);
    scenario.run(&format!("strongroom restore {} --to out", back_up(&scenario)));
}

#[test]
#[ignore = "needs Flux; see docs/proof.md"]
fn restore_into_empty_cluster_resumes_flux() {
    recover_lost_cluster(false);
}

#[test]
#[ignore = "needs Flux; see docs/proof.md"]
fn restore_after_flux_bootstrap_replaces_generated_secrets() {
    recover_lost_cluster(true);
}

#[test]
#[ignore = "needs Flux; see docs/proof.md"]
fn kustomization_reports_the_result_of_a_request() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(_servers) = install(&scenario) else { return };
    let backup = back_up(&scenario);
    let await_failure = |status: &str| {
        let revision = revision(&scenario);
        let found = scenario.until_json(RESTORES, |it| {
            assert_ne!(it["status"]["lastAppliedRevision"], revision, "{it:#}");
            it["status"]["lastAttemptedRevision"] == revision
                && condition(it, "Ready")["reason"] == "HealthCheckFailed"
        });
        let message = text(&condition(&found, "Ready")["message"]);
        assert!(message.contains(&format!("status: '{status}'")), "{message}");
        scenario.report(&message);
    };

    // The documented timeout is longer than this test waits, so Flux must fail early.
    commit_request(&scenario, "unknown", &backup);
    await_failure("Failed");
    let failed = scenario.json("kubectl -n shop get namespacerestore unknown");
    assert_eq!(failed["status"]["reason"], "NotInBackup");
    commit(
        &scenario,
        "rm restores/request.yaml
         sed -i 's/timeout: 10m/timeout: 30s/; s/retryInterval: 1m/retryInterval: 5s/' cluster/restores.yaml",
    );
    await_flux(&scenario);

    let set_password = |value: &str| {
        let patch = json!({"stringData": {"password": value}});
        scenario.run(&format!("kubectl -n shop patch secret db -p '{patch}'"));
    };
    set_password("broken");
    scenario.run(
        "kubectl -n strongroom-agent scale deployment/strongroom-agent --replicas 0
         kubectl -n strongroom-agent wait --for delete pod --all --timeout 2m",
    );
    commit_request(&scenario, "db", &backup);
    await_failure("InProgress");
    scenario.run("kubectl -n strongroom-agent scale deployment/strongroom-agent --replicas 1");
    await_flux(&scenario);
    assert_shop_runs(&scenario);

    // Neither a reconciliation, a new commit nor the recreation of the request restores again.
    let request = "kubectl -n shop get namespacerestore db";
    let finished = scenario.json(request);
    assert_eq!(finished["status"]["phase"], "Succeeded");
    set_password("newer");
    reconcile(&scenario, "-n shop kustomization/restores");
    set_color(&scenario, "green");
    assert_eq!(scenario.json(request), finished);
    scenario.run("kubectl -n shop delete namespacerestore db");
    reconcile(&scenario, "-n shop kustomization/restores");
    let recreated =
        scenario.until_json(request, |it| condition(it, "Finished")["status"] == "True");
    assert_eq!(recreated["status"]["reason"], "AlreadyRun", "{recreated:#}");
    scenario.until_json(RESTORES, |it| condition(it, "Ready")["status"] == "False");
    let current = "kubectl -n shop get secret db -o jsonpath={.data.password} | base64 -d";
    assert_eq!(scenario.run(current), "newer");
}

/// Creates two volumes that the controller manager can erase, and adds their PVCs to Git.
const CREATE_VOLUMES: &str = r#"
disks=$(dirname "$(kubectl get pv volume-01 -o jsonpath={.spec.local.path})")
for name in uploads cache; do
    mkdir "$disks/$name"; echo rows >"$disks/$name/rows"; ln -s "$disks/$name" ../$name
    shared="storageClassName: disks, accessModes: [ReadWriteOnce]"
    kubectl create -f - <<<"---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: $name}, spec: {$shared, capacity: {storage: 1Gi},
  persistentVolumeReclaimPolicy: Delete, hostPath: {path: $disks/$name}}}"
    printf '%s\n' 'apiVersion: v1' 'kind: PersistentVolumeClaim' "metadata: {name: $name}" \
        "spec: {$shared, volumeName: $name, resources: {requests: {storage: 1Gi}}}" >shop/$name.yaml
done
kubectl label pv cache strongroom.internal/erasure=immediate"#;

#[test]
#[ignore = "needs Flux; see docs/proof.md"]
fn pruning_everything_leaves_the_guard_and_its_volumes() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(_servers) = install(&scenario) else { return };
    commit(&scenario, CREATE_VOLUMES);
    await_flux(&scenario);
    scenario.until_output("kubectl get pv -l strongroom.internal/erasure=delayed", "uploads");

    // In the worst order, Helm has uninstalled the agent before the first PVC is deleted.
    commit(&scenario, "rm cluster/strongroom.yaml");
    let releases = "kubectl get helmreleases -A --field-selector metadata.namespace!=shop";
    scenario.until_json(releases, |it| items(&it["items"]).is_empty());
    scenario
        .until_json("kubectl -n strongroom-agent get pods", |it| items(&it["items"]).is_empty());
    commit(&scenario, "rm cluster/tenants.yaml cluster/restores.yaml");
    scenario
        .run("kubectl wait --for delete namespace/{shop,strongroom,strongroom-agent} --timeout 8m");

    // The unguarded volume shows that Kubernetes would have erased the other.
    scenario.run("kubectl wait --for delete pv/cache --timeout 2m; [ ! -e cache/rows ]");
    assert_eq!(scenario.run("cat uploads/rows"), "rows");
    let listed = scenario.json("strongroom volumes list");
    let states = items(&listed["volumes"]).iter().map(|it| [text(&it["name"]), text(&it["state"])]);
    assert_eq!(Vec::from_iter(states), [["uploads", "held"]]);
}
