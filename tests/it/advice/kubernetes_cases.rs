//! Failures of Kubernetes restores and undos. The scripts use the shell functions of `kubernetes.rs`.
//!
//! Each case has a namespace `$NS` of its own, with the ConfigMap `other`.

use backup::restore::FailureReason::{self, *};

use super::driver::Ending;

/// A disturbance of the first request after planning that has all of these parts.
pub(super) enum Fault {
    None,
    /// The server responds with this status, so many times.
    Refuse(&'static [&'static str], u16, usize),
    /// Another client runs this script before the request arrives.
    Meanwhile(&'static [&'static str], &'static str),
}

pub(super) struct Case {
    pub(super) name: &'static str,
    /// Runs before the backup.
    pub(super) before: &'static str,
    pub(super) accident: &'static str,
    pub(super) command: &'static str,
    pub(super) fault: Fault,
    /// The reasons that the command reports, and parts of its message and advice.
    pub(super) reasons: &'static [FailureReason],
    pub(super) mentions: &'static [&'static str],
    /// Checks the state after the command.
    pub(super) meanwhile: &'static str,
    /// The number of printed alternatives. Each is followed in a namespace of its own.
    pub(super) alternatives: usize,
    /// The step in another system.
    pub(super) repair: &'static str,
    pub(super) ending: Ending,
    /// Checks the final state, for each alternative.
    pub(super) finally: &'static [&'static str],
}

const CASE: Case = Case {
    name: "",
    before: "",
    accident: "",
    command: "restore -n $NS",
    fault: Fault::None,
    reasons: &[],
    mentions: &[],
    meanwhile: "",
    alternatives: 2,
    repair: "",
    ending: Ending::Success,
    finally: &[],
};

pub(super) const ALL: [&[Case]; 6] = [CHOICES, DELETIONS, REJECTIONS, PASSING, DEPENDENTS, UNDOS];

const DATABASE: &str = r#"make "$(workload StatefulSet db ", replicas: 1, persistentVolumeClaimRetentionPolicy: {whenScaled: Delete},
    volumeClaimTemplates: [$(claim data)]")""#;

pub(super) const CHOICES: &[Case] = &[
    Case {
        name: "a changed object",
        before: r#"make "$(map app)""#,
        accident: "edit app new; k delete configmap other",
        reasons: &[Conflict],
        alternatives: 3,
        finally: &[
            "lacks configmap other",
            "[ $(value app)$(value other) = oldold ]",
            "[ $(value app)$(value other) = newold ]",
        ],
        ..CASE
    },
    Case {
        name: "a changed object in a restore that prunes",
        accident: r#"edit other new; make "$(map extra)""#,
        command: "restore -n $NS --prune --yes",
        reasons: &[Conflict, DeletionPostponed],
        alternatives: 3,
        finally: &["value extra", "lacks configmap extra", "lacks configmap extra"],
        ..CASE
    },
    Case {
        name: "an immutable object, which is named",
        before: r#"make "$(map app old ', immutable: true')""#,
        accident: r#"k delete configmap app; make "$(map app new ', immutable: true')""#,
        command: "restore configmap/app configmap/other -n $NS --on-conflict=overwrite",
        reasons: &[Immutable],
        finally: &["[ $(value app) = old ]", "[ $(value app) = new ]"],
        ..CASE
    },
    Case {
        name: "a claim that was recreated",
        before: r#"make "$(claim data)""#,
        accident: r#"k delete pvc data; make "$(claim data ReadWriteMany)""#,
        command: "restore -n $NS --on-conflict overwrite",
        reasons: &[Unrestorable],
        alternatives: 0,
        ending: Ending::Statement,
        ..CASE
    },
    Case {
        name: "a claim that was recreated with another volume, and a changed object",
        before: "bound old",
        accident: "k delete pvc data; bound new; edit other new",
        reasons: &[VolumeDetached, Conflict],
        mentions: &["--on-conflict overwrite --reattach-volumes"],
        alternatives: 4,
        finally: &[
            "k get pvc data | grep $NS-old; [ $(value other) = old ]",
            "k get pvc data | grep $NS-new",
            "k get pvc data | grep $NS-old; [ $(value other) = old ]",
            "k get pvc data | grep $NS-old; [ $(value other) = new ]",
        ],
        ..CASE
    },
    Case {
        name: "a scale-down that deletes a claim",
        before: DATABASE,
        accident: r#"k scale statefulset db --replicas 2; make "$(claim data-db-1)"; k delete configmap other"#,
        command: "restore -n $NS --on-conflict overwrite",
        reasons: &[DataLoss],
        finally: &[
            "value other",
            "value other; [ $(k get statefulset db -o 'jsonpath={.spec.replicas}') = 2 ]",
        ],
        ..CASE
    },
    Case {
        name: "a cluster that the user cannot identify",
        accident: "k delete configmap other; as_tenant; grant configmaps",
        command: "restore -n $NS --kind configmap --kubeconfig $NS.kubeconfig",
        reasons: &[OtherCluster],
        alternatives: 1,
        finally: &["value other"],
        ..CASE
    },
    Case {
        name: "manifests of only Secrets",
        before: r#"make "$(secret db)""#,
        command: "strongroom restore $CLUSTER secret/db -n $NS --to $NS --format yaml $FLAGS",
        reasons: &[SecretsOmitted],
        alternatives: 1,
        finally: &["grep -r 'kind: Secret' $NS"],
        ..CASE
    },
    Case {
        name: "a conflict in a restore that may delete a claim",
        before: DATABASE,
        accident: r#"k scale statefulset db --replicas 2; make "$(claim data-db-1)""#,
        command: "restore -n $NS --allow-data-loss",
        reasons: &[Conflict],
        mentions: &["the cluster will delete any volumes"],
        alternatives: 3,
        ..CASE
    },
    Case {
        name: "a scale-down that deletes a claim, and a changed object",
        before: DATABASE,
        accident: r#"k scale statefulset db --replicas 2; make "$(claim data-db-1)"; edit other new"#,
        reasons: &[DataLoss, Conflict],
        alternatives: 4,
        ..CASE
    },
    Case {
        name: "an object that the newest backup lacks, and one that changed since",
        before: r#"make "$(map app)""#,
        accident: "k delete configmap other; backup; edit app new; backup",
        command: "restore configmap/other configmap/app -n $NS --on-conflict overwrite",
        mentions: &["--deleted --since"],
        alternatives: 1,
        finally: &["value other"],
        ..CASE
    },
    Case {
        name: "a deletion in two steps, with a change in between",
        before: r#"make "$(map a)" "$(map b)" "$(map c)""#,
        accident: "k delete configmap a; edit b new; backup; k delete configmap b c other; backup",
        command: "restore -n $NS --kind configmap -l case=$NS",
        mentions: &["to restore 4 objects"],
        alternatives: 1,
        finally: &["[ $(value b) = new ]"],
        ..CASE
    },
    Case {
        name: "an object that the newest backup lacks",
        accident: "k delete configmap other; backup",
        command: "restore configmap/other -n $NS",
        alternatives: 1,
        finally: &["value other"],
        ..CASE
    },
];

/// Two more namespaces, `$NS-a` and `$NS-b`, whose deletions cannot finish.
const TEAMS: &str = r#"within() { NS=$NS-$1 "${@:2}"; }
    for team in a b; do
        kubectl create namespace $NS-$team; kubectl label namespace $NS-$team team=$team; within $team make "$(secret stuck ', finalizers: [example.com/hold]')" "$(map app)"
    done"#;
/// Deletes them, with changes in between and a backup after each step.
const TEAMS_ARE_DELETED: &str = r#"begin() { kubectl delete namespace $NS-$1 --wait=false; within $1 k delete configmap app --ignore-not-found; backup; }
    begin a; within b edit app new; backup; edit other new; begin b
    for team in a b; do within $team merge '{metadata: {finalizers: null}}' secret stuck; done
    await lacks namespace $NS-a $NS-b; edit other damaged; cp backup.json during.json"#;
/// A kind of its own, with the objects `stuck` and `app`.
const WIDGETS: &str = r#"make "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: widgets.$NS.example},
      spec: {group: $NS.example, scope: Namespaced, names: {kind: Widget, plural: widgets},
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}"
    widget() { echo "{apiVersion: $NS.example/v1, kind: Widget, metadata: {name: $1 ${2-}}}"; }
    await accepts "$(widget app)"; make "$(widget app)" "$(widget stuck ', finalizers: [example.com/hold]')"
    until backup; strongroom find app -n $NS --cluster $CLUSTER $FLAGS | grep Widget; do sleep 0.1; done"#;

/// Backups and restores during a deletion.
pub(super) const DELETIONS: &[Case] = &[
    Case {
        name: "a backup with a terminating object, after other changes",
        before: r#"make "$(secret stuck ', finalizers: [example.com/hold]')""#,
        accident: r#"k delete secret stuck --wait=false; edit other new; make "$(map newer)"; backup
            merge '{metadata: {finalizers: null}}' secret stuck; edit other damaged; make "$(map extra)""#,
        command: "restore -n $NS --on-conflict overwrite --prune --yes",
        reasons: &[WasTerminating],
        alternatives: 3,
        finally: &[
            "[ $(value other)$(value newer) = newold ]; k get secret stuck",
            "[ $(value other)$(value newer) = newold ]; lacks secret/stuck configmap/extra",
            "k get secret/stuck configmap/extra",
        ],
        ..CASE
    },
    Case {
        name: "two of three namespaces were being deleted",
        before: TEAMS,
        accident: TEAMS_ARE_DELETED,
        command: "restore -n $NS,$NS-a,$NS-b --on-conflict overwrite",
        reasons: &[WasTerminating],
        mentions: &["complete only in an earlier backup"],
        alternatives: 4,
        finally: &[
            "[ $(value other) = new ]",
            "[ $(value other) = new ]",
            "[ $(value other)$(NS=$NS-b value app) = newnew ]",
            "[ $(value other)$(NS=$NS-a value app) = newold ]",
        ],
        ..CASE
    },
    Case {
        name: "both namespaces were being deleted",
        before: TEAMS,
        accident: TEAMS_ARE_DELETED,
        command: "restore -n $NS-a,$NS-b",
        reasons: &[WasTerminating],
        meanwhile: r#"restore -n $NS-a,$NS-b --at before-deletion --dry-run 2>&1 | grep "never undone: namespace $NS-b""#,
        alternatives: 3,
        finally: &[
            "",
            "[ $(NS=$NS-b value app) = new ]",
            // The backup of a terminating namespace lacks objects, which must not be pruned.
            r#"restore -n $NS,$NS-a --kind configmap --on-conflict skip --prune --yes --backup $(jq -e .sequence during.json)
               [ $(NS=$NS-a value app) = old ]"#,
            ],
        ..CASE
    },
    Case {
        name: "a namespace was being deleted, and has been recreated without its labels",
        before: TEAMS,
        accident: "kubectl delete namespace $NS-a --wait=false; within a k delete configmap app --ignore-not-found; backup
            within a merge '{metadata: {finalizers: null}}' secret stuck; await lacks namespace $NS-a; kubectl create namespace $NS-a",
        command: "restore -n $NS,$NS-a --on-conflict overwrite",
        reasons: &[WasTerminating],
        meanwhile: r#"strongroom restore $CLUSTER -n $NS-a --to yaml --format yaml $FLAGS 2>errors || grep "to restore namespace" errors
            restore -n $NS,$NS-a --map-namespace $NS=$NS-c --map-namespace $NS-a=$NS-d --include "/*/*/$NS-a/*" --dry-run"#,
        alternatives: 3,
        finally: &["", "", "kubectl get namespace -l team=a -o name | grep $NS-a"],
        ..CASE
    },
    Case {
        name: "a namespace was being deleted after an object got stuck and another one changed",
        before: TEAMS,
        accident: r#"within a k delete secret stuck --wait=false; backup; within a edit app new; backup; cp backup.json stuck.json
            kubectl delete namespace $NS-a --wait=false; backup
            within a merge '{metadata: {finalizers: null}}' secret stuck; await lacks namespace $NS-a"#,
        command: "restore -n $NS,$NS-a",
        reasons: &[WasTerminating],
        alternatives: 3,
        finally: &["", "",
// The stuck object exists again, and still suspends pruning.
            r#"NS=$NS-a; [ $(value app) = new ]; make "$(map newer)"; restore -n $NS --on-conflict skip --prune --yes --backup $(jq -e .sequence stuck.json); value newer"#,
        ],
        ..CASE
    },
    Case {
        name: "a CRD is being deleted",
        before: WIDGETS,
        accident: "k delete crd widgets.$NS.example --wait=false; await lacks widgets.$NS.example app; await rejects \"$(widget app)\"",
        reasons: &[Terminating],
        repair: "merge '{metadata: {finalizers: null}}' widgets.$NS.example stuck; await lacks crd widgets.$NS.example",
        finally: &["k get widgets.$NS.example app stuck"],
        ..CASE
    },
    Case {
        name: "a CRD was being deleted",
        before: WIDGETS,
        accident: "k delete crd widgets.$NS.example --wait=false; await lacks widgets.$NS.example app; backup; cp backup.json during.json
            merge '{metadata: {finalizers: null}}' widgets.$NS.example stuck; await lacks crd widgets.$NS.example",
        reasons: &[WasTerminating],
        alternatives: 3,
        finally: &[
            "",
            "",
            "restore -n $NS --prune --yes --backup $(jq -e .sequence during.json); k get widgets.$NS.example app stuck",
        ],
        ..CASE
    },
];

pub(super) const REJECTIONS: &[Case] = &[
    Case {
        name: "a missing permission, for many objects",
        before: r#"make "$(secret a)" "$(secret b)" "$(secret c)" "$(secret d)" "$(secret e)" "$(secret f)""#,
        accident: "k delete configmap/other secret/a; as_tenant; grant configmaps",
        command: "restore -n $NS --kind configmap,secret --into-cluster test --kubeconfig $NS.kubeconfig",
        reasons: &[Forbidden],
        mentions: &["--exclude core/Secret\n"],
        repair: "grant secrets",
        finally: &["k get secret a", "value other"],
        ..CASE
    },
    Case {
        name: "a newer Pod Security level",
        before: r#"make "$(pod app)""#,
        accident: r#"k delete pod app; k label namespace $NS pod-security.kubernetes.io/enforce=restricted
            await rejects "$(pod app)""#,
        command: "restore -n $NS --kind pod,configmap",
        reasons: &[Denied],
        repair: r#"k label namespace $NS pod-security.kubernetes.io/enforce-; await accepts "$(pod app)""#,
        finally: &["k get pod app"],
        ..CASE
    },
    Case {
        name: "a webhook without a backend",
        before: r#"make "$(secret db)""#,
        accident: r#"k delete secret db
            make "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: $NS},
              webhooks: [{name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], namespaceSelector: {matchLabels: {case: $NS}},
              clientConfig: {url: 'https://127.0.0.1:1'}, rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]}]}"
            await rejects "$(secret db)""#,
        reasons: &[WebhookDown],
        repair: r#"k delete validatingwebhookconfiguration $NS; await accepts "$(secret db)""#,
        finally: &["k get secret db"],
        ..CASE
    },
    Case {
        name: "invalid content",
        before: r#"make "$(secret db)""#,
        accident: r#"k delete secret db; echo "{version: v1, resourceModifierRules: [{conditions: {groupResource: secrets},
            mergePatches: [{patchData: 'metadata: {labels: {a: not valid}}'}]}]}" > invalid.yaml"#,
        command: "restore -n $NS --transform invalid.yaml",
        reasons: &[Invalid],
        mentions: &["cannot be restored"],
        alternatives: 1,
        ..CASE
    },
    Case {
        name: "a namespace with another owner",
        before: "k annotate namespace $NS strongroom.internal/restore-owner=old",
        accident: "k annotate --overwrite namespace $NS strongroom.internal/restore-owner=new; k delete configmap other",
        command: "restore -n $NS --on-conflict overwrite",
        reasons: &[Blocked],
        alternatives: 1,
        finally: &["value other"],
        ..CASE
    },
    Case {
        name: "a workload that is not ready",
        before: r#"make "$(workload Deployment web)""#,
        accident: "k delete deployment web",
        command: "restore -n $NS --wait --wait-timeout 1s",
        reasons: &[NotReady],
        alternatives: 1,
        repair: "merge '{status: {observedGeneration: 1, replicas: 1,
            updatedReplicas: 1, readyReplicas: 1, availableReplicas: 1, conditions: [{type: Available, status: \"True\"}]}}' deployment web --subresource status",
        ..CASE
    },
];

const CREATION: &[&str] = &["POST", "/configmaps?"];
const READ: &[&str] = &["GET", "/configmaps/other"];
const ONE_MAP: Case = Case {
    accident: "k delete configmap other",
    command: "restore configmap/other -n $NS",
    alternatives: 1,
    repair: "true",
    finally: &["[ $(value other) = old ]"],
    ..CASE
};

pub(super) const PASSING: &[Case] = &[
    Case {
        name: "an object that is being deleted",
        before: r#"make "$(secret db ', finalizers: [example.com/hold]')""#,
        accident: "k delete secret db --wait=false",
        reasons: &[Terminating],
        mentions: &["Retain"],
        repair: "merge '{metadata: {finalizers: null}}' secret db",
        finally: &["k get secret db"],
        ..CASE
    },
    Case {
        name: "an object that someone creates meanwhile",
        fault: Fault::Meanwhile(CREATION, r#"make "$(map other new)""#),
        reasons: &[Changed],
        ..ONE_MAP
    },
    Case {
        name: "an object that a controller removes",
        fault: Fault::Meanwhile(READ, "k delete configmap other"),
        reasons: &[Overridden],
        mentions: &["a controller or webhook in the cluster deleted"],
        ..ONE_MAP
    },
    Case {
        name: "an object that a controller replaces",
        fault: Fault::Meanwhile(READ, r#"k delete configmap other; make "$(map other new)""#),
        reasons: &[Overridden],
        mentions: &["a controller or webhook in the cluster replaced"],
        ..ONE_MAP
    },
    Case {
        name: "credentials that expire",
        fault: Fault::Refuse(READ, 401, 1),
        reasons: &[Unverified],
        ..ONE_MAP
    },
    Case {
        name: "a server error",
        fault: Fault::Refuse(CREATION, 500, 11),
        reasons: &[Unavailable],
        ..ONE_MAP
    },
];

pub(super) const DEPENDENTS: &[Case] = &[
    Case {
        name: "a leftover Pod",
        before: r#"k create priorityclass $NS; await accepts "$(pod debug ", priorityClassName: $NS")"
            make "$(pod debug ", priorityClassName: $NS")" "{apiVersion: v1, kind: ResourceQuota, metadata: {name: all}, spec: {hard: {services: 5}}}" \
              "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: $NS}, spec: {validations: [{expression: 'true'}],
                matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}}}" \
              "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: $NS}, spec: {policyName: $NS, validationActions: [Deny]}}"
            k label namespace $NS pod-security.kubernetes.io/enforce=baseline; k delete priorityclass $NS"#,
        accident: "k label namespace $NS pod-security.kubernetes.io/enforce-
            k delete pod/debug quota/all validatingadmissionpolicy/$NS validatingadmissionpolicybinding/$NS",
        command: "restore -l case=$NS --on-conflict overwrite",
        reasons: &[MissingDependency],
        meanwhile: r#"k get quota/all validatingadmissionpolicy/$NS validatingadmissionpolicybinding/$NS
            await rejects "$(pod host ', hostPID: true')""#,
        repair: r#"k create priorityclass $NS; await accepts "$(pod debug ", priorityClassName: $NS")""#,
        finally: &["k get pod debug", "lacks pod debug"],
        ..CASE
    },
    Case {
        name: "an unrelated terminating namespace",
        before: r#"k create namespace $NS-stuck; echo "$(secret held ', finalizers: [example.com/hold]')" | kubectl -n $NS-stuck create -f -
            kubectl -n $NS-stuck create configmap gone; k label namespace $NS-stuck case=$NS
            make "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: $NS}, spec: {validations: [{expression: 'true'}],
                matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: ['*']}]}}}""#,
        accident: "k delete namespace/$NS-stuck validatingadmissionpolicy/$NS --wait=false",
        command: "restore --kind validatingadmissionpolicy -l case=$NS",
        alternatives: 0,
        finally: &["k get validatingadmissionpolicy $NS"],
        ..CASE
    },
    Case {
        name: "a webhook whose backend fails",
        before: r#"hook() { echo "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: $NS-$1},
              webhooks: [{name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], failurePolicy: $2, clientConfig: {service: {namespace: $NS, name: $3}}}]}"; }
            service() { echo "{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {selector: {app: $1}, ports: [{port: 443}]}}"; }
            make "$(hook strict Fail hook)" "$(hook lax Ignore hook)" "$(hook intact Fail db)" "$(service hook)" "$(service db)" \
              "$(workload Deployment hook)" "$(workload StatefulSet db)""#,
        accident: r#"k delete deployment,validatingwebhookconfiguration -l case=$NS; quota deployments.apps "$(workload Deployment hook)""#,
        command: "restore -l case=$NS",
        reasons: &[Denied, ControlWithheld],
        mentions: &["the cluster does not enforce 1 admission control", "will stay off"],
        meanwhile: "lacks validatingwebhookconfiguration $NS-strict; k get validatingwebhookconfiguration $NS-lax $NS-intact",
        repair: r#"no_quota "$(workload Deployment hook)""#,
        finally: &["k get validatingwebhookconfiguration $NS-strict", "lacks validatingwebhookconfiguration $NS-strict"],
        ..CASE
    },
    Case {
        name: "a policy whose parameters fail",
        before: r#"make "$(map limits)" "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: $NS},
              spec: {paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: 'true'}],
              matchConstraints: {resourceRules: [{apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}]}}}" \
            "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: $NS},
              spec: {policyName: $NS, validationActions: [Deny], paramRef: {namespace: $NS, name: limits, parameterNotFoundAction: Deny}}}""#,
        accident: r#"k delete configmap/limits validatingadmissionpolicybinding/$NS; quota configmaps "$(map limits)""#,
        command: "restore -l case=$NS",
        reasons: &[Denied, ControlWithheld],
        repair: r#"no_quota "$(map limits)""#,
        finally: &["k get validatingadmissionpolicybinding $NS", "lacks validatingadmissionpolicybinding $NS"],
        ..CASE
    },
    Case {
        name: "an operator whose Secret fails",
        before: r#"flux() { echo "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: $1}, spec: {path: .}}"; }
            make "$(flux web)" "$(flux unrelated)" "$(secret db ', labels: {kustomize.toolkit.fluxcd.io/name: web}')""#,
        accident: r#"k delete kustomizations,secrets --all; quota secrets "$(secret db)""#,
        reasons: &[Denied, LeftPaused],
        mentions: &["the paused objects will be resumed"],
        meanwhile: "[ $(k get kustomizations -o 'jsonpath={.items[?(@.spec.suspend)].metadata.name}') = web ]",
        repair: r#"no_quota "$(secret db)""#,
        finally: &["[ -z $(k get kustomization web -o 'jsonpath={.spec.suspend}') ]"; 2],
        ..CASE
    },
    Case {
        name: "a prune after a failure",
        before: r#"make "$(secret db)""#,
        accident: r#"k delete secret db; make "$(map extra)"; quota secrets "$(secret db)""#,
        command: "restore -n $NS --kind secret,configmap --prune --yes",
        reasons: &[Denied, DeletionPostponed],
        meanwhile: "value extra",
        repair: r#"no_quota "$(secret db)""#,
        finally: &["lacks configmap extra"; 2],
        ..CASE
    },
];

pub(super) const UNDOS: &[Case] = &[
    Case {
        name: "only a claim was restored",
        before: r#"make "$(claim data)""#,
        accident: "k delete pvc data; restore -n $NS",
        command: "undo",
        reasons: &[HoldsData],
        mentions: &["nothing was undone", "PersistentVolumeClaim"],
        alternatives: 0,
        ending: Ending::Statement,
        finally: &["k get pvc data"],
        ..CASE
    },
    Case {
        name: "restored objects are now used, and one owns a claim",
        before: r#"k create serviceaccount db; make "$(map owner)""#,
        accident: r#"k delete serviceaccount/db configmap/other configmap/owner; restore -n $NS
            make "$(pod app ', serviceAccountName: db')" "$(claim data)"
            uid=$(k get configmap owner -o 'jsonpath={.metadata.uid}')
            merge "{metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: owner, uid: $uid}]}}" pvc data"#,
        command: "undo",
        reasons: &[NotDeleted, HoldsData],
        mentions: &["reason for keeping it (core/Pod/"],
        alternatives: 1,
        finally: &["lacks serviceaccount/db configmap/other; k get configmap/owner pvc/data"],
        ..CASE
    },
    Case {
        name: "a restored object was edited",
        before: r#"make "$(map app)""#,
        accident: "k delete configmap app other; restore -n $NS; edit app new",
        command: "undo",
        reasons: &[Conflict, DeletionPostponed],
        // After the rest, the result offers to undo the edited object too.
        finally: &["lacks configmap app other"; 2],
        ..CASE
    },
    Case {
        name: "a restored object was edited, and a scale-down would delete a claim",
        before: r#"make "$(workload StatefulSet db ", replicas: 2, persistentVolumeClaimRetentionPolicy: {whenScaled: Delete},
            volumeClaimTemplates: [$(claim data)]")""#,
        accident: r#"k scale statefulset db --replicas 1; k delete configmap other; restore -n $NS --on-conflict overwrite
            make "$(claim data-db-1)"; edit other new"#,
        command: "undo",
        reasons: &[DataLoss, Conflict],
        alternatives: 1,
        finally: &[
            "lacks configmap other; [ $(k get statefulset db -o 'jsonpath={.spec.replicas}') = 2 ]",
        ],
        ..CASE
    },
    Case {
        name: "someone deletes an object that the restore failed to prune",
        before: r#"make "$(secret db)""#,
        accident: r#"k delete secret/db configmap/other; make "$(map intruder)"; quota secrets "$(secret db)"
            restore -n $NS --kind secret,configmap --prune --yes || k delete configmap intruder"#,
        command: "undo",
        reasons: &[Conflict, DeletionPostponed],
        mentions: &["it was deleted after the restore"],
        meanwhile: "lacks configmap intruder",
        ..CASE
    },
    Case {
        name: "someone repairs an object that the restore failed to overwrite",
        before: r#"make "$(secret db)""#,
        accident: r#"k delete secret db; edit other leaked; as_tenant; grant secrets
            k create role read --verb get,list --resource configmaps; k create rolebinding read --role read --user $NS
            await k auth can-i list configmaps --as $NS
            restore -n $NS --kind secret,configmap --on-conflict overwrite --into-cluster test --kubeconfig $NS.kubeconfig || edit other old"#,
        command: "undo --kubeconfig $KUBECONFIG",
        reasons: &[Conflict, DeletionPostponed],
        mentions: &["it changed after the restore"],
        meanwhile: "[ $(value other) = old ]",
        ..CASE
    },
    Case {
        name: "a pruned object cannot be put back",
        accident: r#"k delete configmap other; make "$(secret db)"; restore -n $NS --prune --yes; quota secrets "$(secret db)""#,
        command: "undo",
        reasons: &[Denied, DeletionPostponed],
        repair: r#"no_quota "$(secret db)""#,
        finally: &["lacks configmap other; k get secret db"; 2],
        ..CASE
    },
    Case {
        name: "a restore that only resumed an operator",
        before: r#"make "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: web}, spec: {path: .}}" \
            "$(secret db ', labels: {kustomize.toolkit.fluxcd.io/name: web}')""#,
        accident: r#"k delete kustomization/web secret/db; quota secrets "$(secret db)"
            restore -n $NS || restore -n $NS --exclude core/Secret"#,
        command: "undo",
        reasons: &[Unrestorable],
        mentions: &["nothing was undone", "pause it"],
        alternatives: 0,
        ending: Ending::Statement,
        ..CASE
    },
];
