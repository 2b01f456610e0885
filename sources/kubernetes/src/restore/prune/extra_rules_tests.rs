//! Tests of the decisions on objects that are not in the backup.

use std::collections::HashSet;
use std::sync::Arc;

use backup::patterns::Patterns;
use backup::restore::RestoreItemSelection;
use bundle::ItemKind;
use serde_json::{Value, json};

use super::extra_rules::{BackupScope, ExtraScope, ExtraVerdict, ExtraVerdicts, SourceScope};
use crate::objects::catalog::recorded_selection::RecordedSelection;
use crate::restore::consequences::deletion_rules::DeletionRules;
use crate::restore::consequences::ownership::{OwnershipGraph, OwnershipNode};
use crate::{ApiFailure, KindCatalog, KindName, ObjectFilter, ObjectName, OperatorRules};

/// The time of the backup, 2026-01-01T00:00:00Z.
const BACKUP_MS: i64 = 1_767_225_600_000;

type Object = (ObjectName, Value);

fn name(path: &str) -> ObjectName {
    ObjectName::parse(path.as_bytes()).unwrap()
}

/// Returns an object that is newer than the backup. Its UID is its name.
fn object(path: &str, mut metadata: Value) -> Object {
    let name = name(path);
    metadata["name"] = name.name.as_str().into();
    metadata["uid"] = name.name.as_str().into();
    metadata["namespace"] = json!(name.namespace);
    (name, json!({ "metadata": metadata }))
}

fn plain(path: &str) -> Object {
    object(path, json!({}))
}

fn old(path: &str) -> Object {
    object(path, json!({"creationTimestamp": "2025-12-31T23:59:58Z"}))
}

/// Returns an object whose controller is `GROUP/KIND/UID`.
fn owned(path: &str, owner: &str) -> Object {
    let ObjectName { kind, name: uid, .. } = name(owner);
    let version = format!("{}/v1", kind.group).trim_start_matches('/').to_owned();
    let owner = json!({"apiVersion": version, "kind": kind.kind, "uid": uid, "controller": true});
    object(path, json!({ "ownerReferences": [owner] }))
}

/// A restore of the namespace `shop`.
struct Case {
    selection: Option<RecordedSelection>,
    is_complete: bool,
    choice: RestoreItemSelection,
    target: &'static str,
    backed_up: Vec<&'static str>,
    unlistable: Vec<KindName>,
}

impl Default for Case {
    fn default() -> Self {
        Self {
            selection: Some(RecordedSelection::default()),
            is_complete: true,
            choice: RestoreItemSelection::default(),
            target: "shop",
            backed_up: Vec::new(),
            unlistable: Vec::new(),
        }
    }
}

impl Case {
    fn verdicts(&self, objects: &[Object]) -> ExtraVerdicts {
        let mut catalog = KindCatalog::default();
        catalog.add_kind_of(name("core/Namespace/shop"));
        for (name, _) in objects.iter().filter(|(name, _)| name.kind.group != "new.io") {
            catalog.add_kind_of(name.clone());
        }
        if let Some(selection) = &self.selection {
            catalog.set_selection(selection.clone());
        }
        let catalog = KindCatalog::decode(&catalog.encode());
        let item = backup::testing::item("k", "core/Namespace/shop", ItemKind::Object, 1);
        let source = SourceScope::new(item, catalog, BACKUP_MS, self.is_complete);
        let origin = BackupScope { namespace: "shop".to_owned(), source: &source };
        let scope = ExtraScope {
            choice: &self.choice,
            rules: OperatorRules::default().with_built_in(),
            namespaces: [(self.target.to_owned(), vec![origin])].into(),
            known: self.backed_up.iter().map(|path| name(path)).collect(),
        };
        let (mut graph, mut verdicts) = (OwnershipGraph::default(), ExtraVerdicts::default());
        graph.listed.insert(KindName::new("", "Service"));
        graph.unlisted.extend(self.unlistable.iter().map(|it| (it.clone(), ApiFailure::Gone)));
        for (name, object) in objects {
            graph.insert(name.clone(), OwnershipNode::of(name, object));
            if !scope.known.contains(name) {
                verdicts.0.insert(name.clone(), scope.classify(name, object));
            }
        }
        verdicts.check_generated(&graph);
        let kept = DeletionRules::new(&graph, &[], &verdicts.proposal()).kept();
        verdicts.keep(|name| kept.get(name).cloned());
        verdicts
    }

    /// Returns the sorted names of the deleted objects and of the kept ones.
    fn run(&self, objects: &[Object]) -> [String; 2] {
        summary(&self.verdicts(objects))
    }
}

fn summary(verdicts: &ExtraVerdicts) -> [String; 2] {
    let kept = verdicts.0.iter().filter(|(_, it)| matches!(it, ExtraVerdict::Kept(_)));
    let lists: [Vec<&ObjectName>; 2] =
        [verdicts.prunable().collect(), kept.map(|(name, _)| name).collect()];
    lists.map(|names| {
        let mut names: Vec<&str> = names.iter().map(|it| it.name.as_str()).collect();
        names.sort_unstable();
        names.join(" ")
    })
}

#[test]
fn kubernetes_generated_objects_go_with_their_pruned_owner() {
    let mut service = plain("core/Service/shop/door");
    service.1["spec"] = json!({"selector": {"app": "miner"}});
    let objects = [
        plain("apps/Deployment/shop/miner"),
        owned("apps/ReplicaSet/shop/miner-1", "apps/Deployment/miner"),
        owned("core/Pod/shop/miner-1-a", "apps/ReplicaSet/miner-1"),
        service,
        (name("core/Endpoints/shop/door"), json!({"metadata": {"uid": "endpoints"}})),
        plain("core/ConfigMap/shop/kube-root-ca.crt"),
        plain("coordination.k8s.io/Lease/shop/lock"),
        plain("apps/StatefulSet/shop/db"),
        owned("apps/ControllerRevision/shop/db-2", "apps/StatefulSet/db"),
    ];
    let case = Case { backed_up: vec!["apps/StatefulSet/shop/db"], ..Case::default() };
    assert_eq!(case.run(&objects), ["door miner", ""]);
}

#[test]
fn kubernetes_prune_keeps_a_rotated_sealing_key() {
    let labels = json!({"labels": {"sealedsecrets.bitnami.com/sealed-secrets-key": "active"}});
    let objects = [object("core/Secret/shop/key", labels), plain("core/Secret/shop/other")];
    assert_eq!(Case::default().run(&objects), ["other", "key"]);
}

#[test]
fn kubernetes_forged_marks_do_not_hide_an_object() {
    let objects = [
        plain("core/ConfigMap/shop/app"),
        owned("core/Pod/shop/no-owner", "apps/ReplicaSet/absent"),
        owned("core/Pod/shop/odd-owner", "core/ConfigMap/app"),
        owned("core/Pod/shop/wrong-kind", "apps/ReplicaSet/app"),
        owned("rbac.authorization.k8s.io/RoleBinding/shop/binding", "core/ConfigMap/app"),
        object(
            "core/Secret/shop/agent",
            json!({"labels": {crate::api::secret::AGENT_SECRET_LABEL: "1"}}),
        ),
        object("core/Secret/shop/labeled", json!({"labels": {"backup": "no"}})),
        object(
            "core/Secret/shop/managed",
            json!({"labels": {"kube-aggregator.kubernetes.io/automanaged": "true"},
                "managedFields": [{"manager": "kube-apiserver"}]}),
        ),
    ];
    let selection = RecordedSelection { labels: "backup!=no".into(), ..Default::default() };
    let backed_up = vec!["core/ConfigMap/shop/app"];
    let case = Case { selection: Some(selection), backed_up, ..Case::default() };
    assert_eq!(
        case.run(&objects),
        ["binding", "agent labeled managed no-owner odd-owner wrong-kind"]
    );
}

#[test]
fn kubernetes_prune_never_cascades_to_objects_that_stay() {
    let mut finalized = owned("x.io/Table/shop/table", "x.io/Database/database");
    finalized.1["metadata"]["finalizers"] = json!(["x.io/drop"]);
    let token = json!({"annotations": {"kubernetes.io/service-account.uid": "robot"}});
    let objects = [
        plain("apps/StatefulSet/shop/set"),
        owned("core/Pod/shop/set-0", "apps/StatefulSet/set"),
        owned("core/PersistentVolumeClaim/shop/claim", "core/Pod/set-0"),
        plain("x.io/Database/shop/database"),
        finalized,
        owned("core/Secret/shop/password", "x.io/Database/database"),
        plain("core/ConfigMap/shop/adopter"),
        owned("core/ConfigMap/shop/app", "core/ConfigMap/adopter"),
        plain("core/ServiceAccount/shop/robot"),
        object("core/Secret/shop/token", token),
        plain("x.io/Database/shop/parent"),
        owned("core/Secret/shop/child", "x.io/Database/parent"),
        owned("core/ConfigMap/shop/cycle-a", "core/ConfigMap/cycle-b"),
        owned("core/ConfigMap/shop/cycle-b", "core/ConfigMap/cycle-a"),
    ];
    let backed_up = vec!["core/ConfigMap/shop/app", "core/Secret/shop/token"];
    let mut case = Case { backed_up, ..Case::default() };
    assert_eq!(
        case.run(&objects),
        ["child cycle-a cycle-b parent", "adopter claim database password robot set table"]
    );
    case.choice.exclude = Patterns::new(&["child"]).unwrap();
    assert_eq!(case.run(&objects)[0], "cycle-a cycle-b");
    case.unlistable = vec![KindName::new("", "PersistentVolumeClaim")];
    assert_eq!(case.run(&objects)[0], "");
}

#[test]
fn kubernetes_prune_stays_within_the_recorded_selection() {
    let objects = [
        plain("core/ConfigMap/shop/new"),
        old("core/ConfigMap/shop/old"),
        plain("core/Secret/shop/excluded"),
        plain("apps/Deployment/shop/unlisted"),
        plain("new.io/Widget/shop/widget"),
    ];
    let selection = RecordedSelection {
        exclude: vec!["core/Secret".into()],
        unlisted: vec!["apps/*".into()],
        ..Default::default()
    };
    let mut case = Case { selection: Some(selection), ..Case::default() };
    assert_eq!(case.run(&objects), ["new old", "widget"]);
    case.is_complete = false;
    assert_eq!(case.run(&objects), ["new", "old widget"]);
    for selection in [None, Some(RecordedSelection { labels: "n>1".into(), ..Default::default() })]
    {
        case.selection = selection;
        assert_eq!(case.run(&objects), ["", "excluded new old unlisted widget"]);
    }
}

#[test]
fn kubernetes_prune_filters_a_copy_by_its_original_names() {
    let of_release = |path: &str| {
        let annotations = json!({"meta.helm.sh/release-name": "web",
            "meta.helm.sh/release-namespace": "default"});
        object(path, json!({ "annotations": annotations }))
    };
    let objects = [
        of_release("core/ConfigMap/default/a"),
        of_release("core/ConfigMap/default/b"),
        of_release("core/ConfigMap/default/c"),
        plain("core/ConfigMap/default/d"),
        plain("core/Service/default/kubernetes"),
        plain("core/ConfigMap/shop/original"),
    ];
    let mut case = Case { target: "default", ..Case::default() };
    case.choice.exclude = Patterns::new(&["*/*/shop/a", "*/*/default/b"]).unwrap();
    assert_eq!(case.run(&objects), ["c d", ""]);
    let (namespaces, helm_releases) = (vec!["shop".to_owned()], vec!["web".to_owned()]);
    let filter = ObjectFilter { namespaces, helm_releases, ..ObjectFilter::default() };
    case.choice.filter = Some(Arc::new(filter));
    assert_eq!(case.run(&objects), ["c", ""]);
}

#[test]
fn kubernetes_helm_records_go_only_with_a_whole_new_release() {
    let record = |release: &str| format!("core/Secret/shop/sh.helm.release.v1.{release}");
    let mut objects =
        ["old.v2", "new.v1", "part.v1", "part.v2"].map(|it| plain(&record(it))).to_vec();
    objects.push(plain("core/ConfigMap/shop/member"));
    let mut verdicts = Case::default().verdicts(&objects);
    verdicts.keep_helm_history(&HashSet::from([name(&record("old.v1"))]), |record| {
        let is_partial = record.name.ends_with("part.v2");
        Some(vec![name(if is_partial { "x.io/Global/left" } else { "core/ConfigMap/shop/member" })])
    });
    assert_eq!(
        summary(&verdicts).map(|names| names.replace("sh.helm.release.v1.", "")),
        ["member new.v1", "old.v2 part.v1 part.v2"]
    );
}
