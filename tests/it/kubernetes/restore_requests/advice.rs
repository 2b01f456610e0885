//! Follows the advice in the status of a request.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tests::wait::until;

use super::{Site, before_deletion, in_hours, overwrite, with};
use crate::advice::driver::{Ending, Printed, World, follow};
use crate::kubernetes::consequences::volumes::guard_policy::install_guard;
use crate::kubernetes::shell::assert_mentions;

/// A reduced form of Flux's CRD, which the role `edit` covers.
const FLUX: &str = "---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: kustomizations.kustomize.toolkit.fluxcd.io},
  spec: {group: kustomize.toolkit.fluxcd.io, scope: Namespaced, names: {kind: Kustomization, plural: kustomizations},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [{apiGroups: [kustomize.toolkit.fluxcd.io], resources: ['*'], verbs: ['*']}],
  metadata: {name: flux, labels: {rbac.authorization.k8s.io/aggregate-to-edit: 'true'}}}";

/// The team `shop`, with its last request.
struct Team<'a> {
    site: &'a Site,
    spec: Value,
    requests: i64,
}

impl Team<'_> {
    /// Reads a message, whose instructions name the fields of the next request.
    fn read(message: &str, is_success: bool) -> Printed {
        // Only a command for an admin may have flags.
        let mut parts = message.split('`').filter(|it| !it.starts_with("strongroom restore "));
        assert!(!parts.any(|it| it.contains(" --")), "{message}");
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
                "kubectl -n shop wait nsrestore/{name} --for condition=Finished --timeout 4m"
            ))
            .await;
        let status = self.site.status("shop", &name).await;
        assert!(
            !format!("{}{}", status["objects"], status["warnings"]).contains(" --"),
            "{status:#}"
        );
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
    let spec = with(before_deletion(), "include", json!(["kustomization/web"]));
    site.submit("shop", "stopped", &spec).await.success();
    stall.set_nonblocking(true).unwrap();
    let connection = until("the write is stalled", async || stall.accept().ok()).await;
    site.run("kubectl -n shop delete nsrestore stopped").await;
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

#[tests::second_tier]
async fn request_does_not_let_flux_erase_a_volume() {
    let Some(site) = Site::start_with("request_does_not_let_flux_erase_a_volume", FLUX).await
    else {
        return;
    };
    let backup = site.change(
        "opt_in shop shop; set_value shop configmap values one; kubectl -n shop create -f - <<END
{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: web}, spec: {prune: true}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk}, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi},
  persistentVolumeReclaimPolicy: Delete, csi: {driver: example.com, volumeHandle: disk}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
END
kubectl -n shop wait pvc/data --for 'jsonpath={.status.phase}=Bound'
until kubectl -n shop auth can-i create kustomizations --as system:serviceaccount:shop:strongroom-restore; do sleep 0.2; done").await;
    site.change("set_value shop configmap values two; kubectl -n shop delete kustomization web")
        .await;
    let status = site.request("shop", &overwrite(&backup, 1), "DataLoss").await;
    assert_mentions(
        &status["message"],
        &[
            "volume guard",
            "`strongroom restore configmap/values kustomization",
            "Nothing was changed",
        ],
    );
    assert_eq!(site.run("value shop values").await, "two");

    let values = with(overwrite(&backup, 2), "include", json!(["configmap/values"]));
    let status = site.request("shop", &values, "Restored").await;
    assert_mentions(&status["warnings"], &["may not change PersistentVolumes"]);

    // The agent of a guarded cluster may probe the policy.
    site.run(
        "kubectl create clusterrole probe --verb patch --resource persistentvolumes
         kubectl create clusterrolebinding probe --clusterrole probe --group system:authenticated",
    )
    .await;
    install_guard(&site.server).await;
    let status = site.request("shop", &overwrite(&backup, 3), "Restored").await;
    assert!(!status.to_string().contains("erased"), "{status:#}");
    let state = "kubectl -n shop get kustomization/web pv/disk -o 'jsonpath={..persistentVolumeReclaimPolicy}'";
    assert_eq!(site.run(state).await, "Delete");
}

#[tests::second_tier]
async fn status_names_revived_permissions_and_pods_to_restart() {
    let Some(site) = Site::start("status_names_revived_permissions_and_pods_to_restart").await
    else {
        return;
    };

    let good = site
        .change(
            "opt_in shop shop; set_value shop configmap web one; set_value shop configmap other one
         kubectl -n shop create serviceaccount app
         for name in web other; do
             kubectl -n shop create deployment $name --image web --dry-run=client -o json |
                 jq --arg name $name '.spec.template.spec |= (.serviceAccountName = \"app\" | .containers[0].envFrom = [{configMapRef: {$name}}])' |
                 kubectl create -f -
         done
         until [ $(kubectl -n shop get pods -o name | wc -l) = 2 ]; do sleep 0.2; done
         kubectl -n shop create role reader --verb get --resource secrets
         kubectl -n shop create rolebinding contractor --role reader --user mallory",
        )
        .await;
    site.change("set_value shop configmap web two; kubectl -n shop delete role/reader rolebinding/contractor").await;

    // The role `edit` cannot restore the permissions, so the status claims none, and has the admin's command.
    let status = site.request("shop", &overwrite(&good, 1), "Partial").await;
    let message = status["message"].as_str().unwrap();
    assert!(
        message.contains("restart: web-")
            && !message.contains("other-")
            && !message.contains("restore grants"),
        "{message}"
    );
    assert!(!status.to_string().contains("/team"), "{status:#}");
    let only_rbac =
        with(overwrite(&good, 1), "include", json!(["role/reader", "rolebinding/contractor"]));
    let refused = site.request("shop", &only_rbac, "NotEnabled").await;
    let step = message.split(". ").find(|it| it.starts_with("A cluster admin")).expect(message);
    assert_mentions(&refused["message"], &[step, "not removed on purpose"]);
    let command =
        |program: &str| message.split('`').find(|it| it.starts_with(program)).expect(message);
    site.run(command("kubectl ")).await;
    assert_mentions(site.run("kubectl -n shop get deployment web -o yaml").await, &["restartedAt"]);
    let may_read = "kubectl -n shop auth can-i get secrets --as mallory";
    let terminal = crate::advice::kubernetes::terminal(&site.agent, &site.server, "shop");
    terminal
        .script(&format!("{} $FLAGS; until {may_read}; do sleep 0.2; done", command("strongroom ")))
        .await;

    site.change(
        "kubectl -n shop delete role/reader rolebinding/contractor
         kubectl -n shop create rolebinding more --clusterrole admin --serviceaccount shop:strongroom-restore
         until kubectl -n shop auth can-i create roles --as system:serviceaccount:shop:strongroom-restore; do sleep 0.2; done",
    ).await;
    let spec = with(overwrite(&good, 2), "exclude", json!(["deployment"]));
    for (is_dry_run, reason) in [(true, "DryRun"), (false, "Restored")] {
        let status =
            site.request("shop", &with(spec.clone(), "dryRun", json!(is_dry_run)), reason).await;
        assert_mentions(
            &status["message"],
            &[
                "RoleBinding contractor gives Role reader to User mallory",
                "Role reader allows get on secrets",
            ],
        );
        assert!(!status["message"].to_string().contains("restart"), "{status:#}");
    }
}
