//! Decides which live objects are reported as not in the backup, and which of them `--prune` may
//! delete. Performs no I/O.

use std::collections::{BTreeMap, HashSet};

use backup::label_selector::LabelSelector;
use backup::restore::RestoreItemSelection;
use bundle::Item;
use serde_json::{Value, json};

use crate::api::kinds::ServedKind;
use crate::api::secret::is_agent_secret;
use crate::config::select::may_match;
use crate::objects::catalog::recorded_selection::RecordedSelection;
use crate::objects::json_fields::text;
use crate::objects::name::ObjectName;
use crate::objects::{normalize, rollout};
use crate::restore::apply::recreate_journal::RECORD_KEY;
use crate::restore::consequences::deletion_rules::DeletionProposal;
use crate::restore::consequences::ownership::OwnershipGraph;
use crate::restore::planner::own_releases::has_own_label;
use crate::restore::rules::filter::matches_labels;
use crate::restore::rules::{decide, helm_record};
use crate::{KindCatalog, KubeSelectionPolicy, OperatorRules};

const RELEASE_NAMESPACE: &str = "meta.helm.sh/release-namespace";
pub(crate) const OWN_OBJECT: &str = "it belongs to strongroom";

/// The decision for a live object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ExtraVerdict {
    /// It is in the backup or outside the selection. It is not reported, and must stay.
    Unrelated,
    /// The cluster generates it. It is not reported, and may be deleted with its owner.
    Generated,
    /// It is generated, if its controller reference is genuine.
    GeneratedIfOwned,
    /// It is reported and kept, for this reason.
    Kept(String),
    /// It is reported, and `--prune` deletes it.
    Prunable,
}

/// One namespace of one source in the backup.
pub(crate) struct BackupScope<'a> {
    /// The namespace's name in the backup.
    pub(crate) namespace: String,
    pub(crate) source: &'a SourceScope,
}

/// The objects that one source would have backed up.
pub(crate) struct SourceScope {
    /// Any object of the source, as a template for the restore's filter.
    item: Item,
    catalog: KindCatalog,
    pub(crate) recorded: RecordedSelection,
    policy: KubeSelectionPolicy,
    labels: LabelSelector,
    /// Why nothing can be pruned with this backup.
    pub(crate) list_only: Option<&'static str>,
    /// The time of the backup, in Unix milliseconds.
    time: i64,
    is_complete: bool,
}

impl SourceScope {
    pub(crate) fn new(item: Item, catalog: KindCatalog, time: i64, is_complete: bool) -> Self {
        let recorded = catalog.selection().cloned();
        let policy = recorded.as_ref().and_then(RecordedSelection::policy);
        let list_only = match (&recorded, &policy) {
            (None, _) => Some("the backup does not record which objects the agent selected"),
            (_, None) => Some("the agent's selection cannot be evaluated"),
            _ => None,
        };
        let (recorded, (policy, labels)) =
            (recorded.unwrap_or_default(), policy.unwrap_or_default());
        Self { item, catalog, recorded, policy, labels, list_only, time, is_complete }
    }

    /// Returns whether an object was certainly created before the backup.
    fn predates(&self, object: &Value) -> bool {
        let created = text(&object["metadata"]["creationTimestamp"]).parse::<jiff::Timestamp>();
        // Creation times are truncated to seconds.
        created.is_ok_and(|created| created.as_millisecond() + 1000 <= self.time)
    }
}

impl BackupScope<'_> {
    /// Returns whether the restore and the agent can both select objects of this kind here.
    pub(crate) fn covers_kind(&self, choice: &RestoreItemSelection, kind: &ServedKind) -> bool {
        let mut globs = choice.include.expanded();
        self.source.policy.lists_served(kind)
            && (choice.include.is_empty() || globs.any(|glob| may_match(glob, &kind.name)))
            && !choice.exclude.matches(kind.name.to_string().as_bytes())
            && choice.matches_name(&self.item(&kind.object(Some(&self.namespace), "any")))
    }

    fn item(&self, name: &ObjectName) -> Item {
        let mut item = self.source.item.clone();
        item.key.path = name.path();
        item
    }

    /// Returns whether the restore's filters select a live object. `original` is the name that it
    /// would have in the backup.
    fn is_selected(
        &self,
        choice: &RestoreItemSelection,
        (name, original): (&ObjectName, &ObjectName),
        object: &Value,
    ) -> bool {
        let item = self.item(original);
        let qualified = backup::restore::qualified_path(&item, true);
        let content = || {
            let mut metadata = object["metadata"].clone();
            if metadata["annotations"][RELEASE_NAMESPACE] == metadata["namespace"] {
                metadata["annotations"][RELEASE_NAMESPACE] = self.namespace.as_str().into();
            }
            metadata["namespace"] = self.namespace.as_str().into();
            normalize::encode(&json!({ "metadata": metadata }))
        };
        (choice.include.is_empty() || choice.include.matches(&item.key.path))
            && ![&item.key.path, &name.path(), &qualified]
                .iter()
                .any(|it| choice.exclude.matches(it))
            && choice.matches_name(&item)
            && (!choice.needs_content() || choice.matches_content(&content()))
    }

    /// Decides on an object that is not in the backup. Returns `None` if it is outside this scope.
    fn classify(
        &self,
        choice: &RestoreItemSelection,
        rules: &OperatorRules,
        name: &ObjectName,
        object: &Value,
    ) -> Option<ExtraVerdict> {
        let SourceScope { policy, labels, catalog, .. } = self.source;
        let original = ObjectName { namespace: Some(self.namespace.clone()), ..name.clone() };
        let is_journal = name.kind.is("coordination.k8s.io", "Lease")
            && object["metadata"]["labels"][RECORD_KEY].is_string();
        // Some built-in objects, such as `default/kubernetes`, are recognized by their namespace.
        let is_built_in = *name != original && {
            let default = KubeSelectionPolicy::default();
            default.selects(&original, object) && !default.selects(name, object)
        };
        if is_journal
            || is_built_in
            || self.source.recorded.is_unlisted(&name.kind)
            || !policy.lists(&name.kind)
            || !self.is_selected(choice, (name, &original), object)
        {
            return None;
        }
        let kept = |reason: &str| Some(ExtraVerdict::Kept(reason.to_owned()));
        let is_revision = rollout::is_stateful_set_revision(&name.kind, object);
        if is_revision || !policy.selects(&original, object) {
            // Anyone who can create an object can also set the marks that keep it out of backups.
            let mut bare = object.clone();
            if is_agent_secret(&name.kind, object) {
                bare["metadata"]["labels"] = Value::Null;
                return kept(AGENT_SECRET).filter(|_| policy.selects(&original, &bare));
            }
            bare["metadata"]["ownerReferences"] = Value::Null;
            if policy.selects(&original, &bare) {
                return Some(ExtraVerdict::GeneratedIfOwned);
            }
            bare["metadata"]["managedFields"] = json!([{"manager": "user"}]);
            return kept("it is marked as an object of the control plane, so backups omit it")
                .filter(|_| !may_be_built_in(name) && policy.selects(&original, &bare));
        }
        let is_old = self.source.predates(object);
        if !matches_labels(labels, object) {
            return kept("its labels exclude it from backups").filter(|_| !is_old);
        }
        let categories = catalog.get(&name.kind).map_or(&[][..], |it| &it.categories);
        let is_copy = *name != original;
        if let Some(reason) = rules.reason_to_keep(&name.kind, categories, object, is_copy) {
            kept(&reason)
        } else if let Some(reason) = self.source.list_only {
            kept(reason)
        } else if let Some(obstacle) = decide::deletion_obstacle(&name.kind, object) {
            kept(&obstacle)
        } else if object["metadata"]["deletionTimestamp"].is_string() {
            kept("it is already being deleted")
        } else if has_own_label(object) {
            kept(OWN_OBJECT)
        } else if decide::is_cluster_specific(name) {
            kept("it configures this cluster")
        } else if self.source.catalog.get(&name.kind).is_none() {
            kept("its kind did not exist at the time of the backup")
        } else if is_old && !(self.source.is_complete && labels.is_empty()) {
            kept("it is older than the backup, which may have missed it or excluded it by label")
        } else {
            Some(ExtraVerdict::Prunable)
        }
    }
}

/// The reason for keeping a Secret with the agent's label.
pub(crate) const AGENT_SECRET: &str =
    "it is labeled as the identity or key of a strongroom agent, so backups omit it";

/// Returns whether the control plane creates objects with such a name.
fn may_be_built_in(name: &ObjectName) -> bool {
    match name.namespace.as_deref() {
        Some("default") => name.name == "kubernetes" && name.kind.is("", "Service"),
        namespace => matches!(namespace, Some("kube-system" | "kube-public")),
    }
}

/// The part of the target that a restore compares with the backup.
pub(crate) struct ExtraScope<'a> {
    pub(crate) choice: &'a RestoreItemSelection,
    /// The user's operator rules and the built-in ones.
    pub(crate) rules: OperatorRules,
    /// For each namespace of the target, the namespaces that are restored into it.
    pub(crate) namespaces: BTreeMap<String, Vec<BackupScope<'a>>>,
    /// The target's names for the objects in the backup and in the plan, whether selected or not.
    pub(crate) known: HashSet<ObjectName>,
}

impl ExtraScope<'_> {
    /// Decides on a live object, without regard to other objects.
    pub(crate) fn classify(&self, name: &ObjectName, object: &Value) -> ExtraVerdict {
        if self.known.contains(name) {
            return ExtraVerdict::Unrelated;
        }
        let scopes = name.namespace.as_ref().and_then(|namespace| self.namespaces.get(namespace));
        let mut scopes = scopes.into_iter().flatten();
        let found = scopes.find_map(|scope| scope.classify(self.choice, &self.rules, name, object));
        found.unwrap_or_else(|| {
            let is_generated = rollout::is_stateful_set_revision(&name.kind, object)
                || !KubeSelectionPolicy::default().selects(name, object)
                    && !is_agent_secret(&name.kind, object);
            if is_generated { ExtraVerdict::Generated } else { ExtraVerdict::Unrelated }
        })
    }
}

/// The verdicts by object. An object without one is [`ExtraVerdict::Unrelated`].
#[derive(Debug, Default)]
pub(crate) struct ExtraVerdicts(pub(crate) BTreeMap<ObjectName, ExtraVerdict>);

impl ExtraVerdicts {
    pub(crate) fn prunable(&self) -> impl Iterator<Item = &ObjectName> {
        self.0.iter().filter(|(_, it)| **it == ExtraVerdict::Prunable).map(|(name, _)| name)
    }

    fn is_prunable(&self, name: &ObjectName) -> bool {
        self.0.get(name) == Some(&ExtraVerdict::Prunable)
    }

    /// Keeps each prunable object for which `reason` returns one.
    pub(crate) fn keep(&mut self, reason: impl Fn(&ObjectName) -> Option<String>) {
        let kept = self.prunable().filter_map(|name| Some((name.clone(), reason(name)?)));
        let kept: Vec<(ObjectName, String)> = kept.collect();
        self.0.extend(kept.into_iter().map(|(name, reason)| (name, ExtraVerdict::Kept(reason))));
    }

    /// Determines which objects the cluster really generated.
    pub(crate) fn check_generated(&mut self, graph: &OwnershipGraph) {
        for (name, verdict) in &mut self.0 {
            let is_unverifiable =
                graph.controller_kind(name).is_some_and(|kind| graph.unlisted.contains_key(kind));
            let is_owned = is_unverifiable || graph.controller(name).is_some();
            if graph.is_generated_endpoints(name)
                || is_owned && *verdict == ExtraVerdict::GeneratedIfOwned
            {
                *verdict = ExtraVerdict::Generated;
            } else if *verdict == ExtraVerdict::GeneratedIfOwned {
                let reason = "backups omit it because of its owner reference, but that owner does \
                              not exist or does not create such objects";
                *verdict = ExtraVerdict::Kept(reason.to_owned());
            }
        }
    }

    /// Proposes to delete the prunable objects.
    pub(crate) fn proposal(&self) -> DeletionProposal {
        let kept = self.0.iter().filter_map(|(name, verdict)| match verdict {
            ExtraVerdict::Kept(reason) => Some((name.clone(), reason.clone())),
            _ => None,
        });
        let names = self.prunable().cloned().collect();
        DeletionProposal { names, kept: kept.collect(), ..DeletionProposal::default() }
    }

    /// Keeps Helm's records, unless their release is newer than the backup and is deleted entirely.
    /// `members` returns the existing objects in a record, or `None` if they are unknown.
    pub(crate) fn keep_helm_history(
        &mut self,
        known: &HashSet<ObjectName>,
        members: impl Fn(&ObjectName) -> Option<Vec<ObjectName>>,
    ) {
        let release = |name: &ObjectName| {
            helm_record::revision_of(name).map(|(it, _)| (name.namespace.clone(), it.to_owned()))
        };
        let backed_up: HashSet<_> = known.iter().filter_map(release).collect();
        let has_leftovers = |name: &&ObjectName| {
            let is_deleted =
                |members: Vec<ObjectName>| members.iter().all(|it| self.is_prunable(it));
            release(name).is_some()
                && !(self.is_prunable(name) && members(name).is_some_and(is_deleted))
        };
        let remaining: HashSet<_> =
            self.0.keys().filter(has_leftovers).filter_map(release).collect();
        self.keep(|name| {
            let release = release(name)?;
            if backed_up.contains(&release) {
                return Some(
                    "it is part of the history of a Helm release in the backup".to_owned(),
                );
            }
            let reason = "its Helm release has objects that are not deleted; `helm uninstall` \
                          deletes all of them, including any PVCs";
            remaining.contains(&release).then(|| reason.to_owned())
        });
    }
}
