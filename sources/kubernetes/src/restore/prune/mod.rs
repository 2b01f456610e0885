//! Finds the objects that exist in the restored namespaces but are not in the backup, and plans
//! their deletion for `--prune`.

mod extra_rules;
#[cfg(test)]
mod extra_rules_tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use backup::opened::OpenedBackup;
use backup::restore::{ExtraItem, OmissionReason, RestoreAction};
use bundle::{Completeness, Item, ItemKind};
use serde_json::Value;

use self::extra_rules::{
    AGENT_SECRET, BackupScope, ExtraScope, ExtraVerdict, ExtraVerdicts, OWN_OBJECT, SourceScope,
};
use super::consequences::deletion_rules::DeletionRules;
use super::consequences::ownership::OwnershipGraph;
use super::plan::{DeletionTime, KubePlan, PlannedDeletion, PlannedObject};
use super::planner::own_releases::{OwnRelease, has_own_label};
use super::{KubeOptions, consequences};
use crate::api::ApiFailure;
use crate::api::kinds::ServedKind;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::terminating;
use crate::restore::rules::decide;
use crate::restore::rules::helm_record::HelmRecord;
use crate::{CLUSTER_ITEM, KindCatalog, KubeSelectionPolicy};

/// Maximum number of kinds that a warning names.
const KINDS_NAMED_MAX: usize = 5;

/// How a restore handles objects that exist in its namespaces but are not in the backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ExtraObjectPolicy {
    /// Does not look for them, as in drills and automatic restores.
    #[default]
    Ignore,
    /// Names them in the plan.
    List,
    /// Names them, and deletes those that are safe to delete.
    Prune,
}

/// Adds the deletions and warnings to the plan. Returns the objects that are kept.
pub(super) async fn plan_extras(
    plan: &mut KubePlan,
    backup: &OpenedBackup,
    options: &KubeOptions,
    policy: ExtraObjectPolicy,
) -> Vec<ExtraItem> {
    let prunes = policy == ExtraObjectPolicy::Prune;
    // A safety file lacks almost every object.
    if policy == ExtraObjectPolicy::Ignore || backup.is_safety_file() && !prunes {
        return Vec::new();
    }
    let sources = source_scopes(backup, options);
    let scope = extra_scope(plan, backup, options, &sources);
    if scope.namespaces.is_empty() {
        return Vec::new();
    }
    let mut search = ExtraSearch {
        plan: &*plan,
        scope: &scope,
        graph: OwnershipGraph::default(),
        verdicts: ExtraVerdicts::default(),
        warnings: Vec::new(),
    };
    search.list(prunes).await;
    search.keep_partly_deleted(backup, options);
    let objects = if prunes { search.read_prunable().await } else { BTreeMap::new() };
    let ExtraSearch { graph, mut verdicts, warnings, .. } = search;
    plan.warnings.extend(warnings);
    let reasons = scope.namespaces.values().flatten().filter_map(|it| it.source.list_only);
    for reason in reasons.filter(|_| prunes).collect::<BTreeSet<_>>() {
        plan.warnings.push(format!("--prune only lists objects, because {reason}"));
    }
    let proposal = verdicts.proposal();
    let kept = if prunes {
        let deletions = objects.iter().filter_map(|(name, object)| {
            let (time, reason) = (DeletionTime::AfterWrites, "it is not in the backup");
            let kind = plan.kinds.get(&name.kind)?;
            Some((
                name.clone(),
                PlannedDeletion::new(kind, name.clone(), object.clone(), time, reason),
            ))
        });
        consequences::check_deletions(plan, deletions.collect(), proposal).await
    } else {
        DeletionRules::new(&graph, &plan.objects, &proposal).kept()
    };
    verdicts.keep(|name| kept.get(name).cloned());
    let may_exist = |name: &ObjectName| {
        let is_searched =
            name.namespace.as_ref().is_some_and(|it| scope.namespaces.contains_key(it));
        graph.uid(name).is_some() || !is_searched || !graph.listed.contains(&name.kind)
    };
    verdicts.keep_helm_history(&scope.known, |name| {
        let Some(record) = objects.get(name) else { return Some(Vec::new()) };
        let members = HelmRecord::decode(record)?.objects(&plan.kinds)?;
        Some(members.into_iter().filter(may_exist).collect())
    });
    plan.deletions.retain(|it| !matches!(verdicts.0.get(&it.name), Some(ExtraVerdict::Kept(_))));
    let extra = |(name, verdict): (ObjectName, ExtraVerdict)| {
        let is_prunable = matches!(verdict, ExtraVerdict::Prunable);
        let reason = match verdict {
            ExtraVerdict::Prunable if !prunes => {
                let origins = name.namespace.as_ref().and_then(|it| scope.namespaces.get(it));
                let origin = origins.and_then(|it| it.first()).map_or("", |it| &it.namespace);
                format!("to delete it, repeat this restore with -n {origin} --prune")
            }
            ExtraVerdict::Kept(reason) => reason,
            _ => return None,
        };
        Some(ExtraItem { path: name.to_string(), is_deleted: false, reason, is_prunable })
    };
    verdicts.0.into_iter().filter_map(extra).collect()
}

/// Returns the selected Kubernetes sources by name.
fn source_scopes<'p>(
    backup: &'p OpenedBackup,
    options: &KubeOptions,
) -> BTreeMap<&'p str, SourceScope> {
    let manifest = backup.manifest();
    let time = i64::try_from(backup.info().committed_ms.as_millis()).unwrap_or(i64::MAX);
    let mut sources = BTreeMap::new();
    let objects = manifest.items.iter().filter(|item| item.kind == ItemKind::Object);
    for item in objects.filter(|item| options.choice.matches_source(item)) {
        let name = item.key.source.as_str();
        sources.entry(name).or_insert_with(|| {
            let catalog = manifest.metadata.get(name).map(|it| KindCatalog::decode(it));
            let mut source_statuses = manifest.source_statuses.iter();
            let is_complete =
                source_statuses.any(|it| it.source == name && it.state == Completeness::Complete);
            let mut source =
                SourceScope::new(item.clone(), catalog.unwrap_or_default(), time, is_complete);
            if backup.is_safety_file() {
                source.list_only =
                    Some("a safety file holds only the objects that a restore changed");
            } else if !backup.lost().is_empty() {
                source.list_only = Some("the backup is damaged");
            }
            source
        });
    }
    sources
}

/// Returns the namespace that an object is in, or that it is.
fn namespace_of(name: &ObjectName) -> Option<&String> {
    if name.kind.is("", "Namespace") { Some(&name.name) } else { name.namespace.as_ref() }
}

/// Determines the existing namespaces that the restore covers, and their objects in the backup.
fn extra_scope<'a>(
    plan: &KubePlan,
    backup: &OpenedBackup,
    options: &'a KubeOptions,
    sources: &'a BTreeMap<&str, SourceScope>,
) -> ExtraScope<'a> {
    let (choice, items) = (&options.choice, &backup.manifest().items);
    let objects = items.iter().filter(|item| item.kind == ItemKind::Object);
    let objects: Vec<(&str, ObjectName)> = objects
        .filter_map(|item| Some((item.key.source.as_str(), ObjectName::parse(&item.key.path)?)))
        .collect();
    let selected = plan.objects.iter().filter(|object| !object.is_dependency);
    let selected: HashSet<&String> = selected
        .filter_map(|it| it.backup.copied_from.as_ref().or(namespace_of(&it.name)))
        .collect();
    let is_created = |it: &&PlannedObject| {
        it.name.kind.is("", "Namespace") && it.action == RestoreAction::Create
    };
    let created: HashSet<&String> =
        plan.objects.iter().filter(is_created).map(|it| &it.name.name).collect();
    // Labels and patterns could match anywhere, so they cover only the namespaces in which they
    // select objects of the backup.
    let is_broad = choice.include.is_empty() && !choice.needs_content();
    let backed_up: BTreeSet<(&str, &String)> =
        objects.iter().filter_map(|(source, name)| Some((*source, namespace_of(name)?))).collect();
    let mut namespaces: BTreeMap<String, Vec<BackupScope<'a>>> = BTreeMap::new();
    for (source, namespace) in backed_up {
        let Some(source) = sources.get(source) else { continue };
        let target = options.namespaces.get(namespace).unwrap_or(namespace);
        let scope = BackupScope { namespace: namespace.clone(), source };
        if !created.contains(target)
            && (is_broad || selected.contains(namespace))
            && plan.kinds.listable().any(|kind| kind.namespaced && scope.covers_kind(choice, kind))
        {
            namespaces.entry(target.clone()).or_default().push(scope);
        }
    }
    // Another source of the same cluster may hold objects that the selected ones lack.
    let clusters = items.iter().filter(|item| item.key.path == CLUSTER_ITEM);
    let clusters: Vec<&Item> = clusters.collect();
    let is_selected = |item: &Item| sources.contains_key(item.key.source.as_str());
    let of_cluster = clusters
        .iter()
        .filter(|item| clusters.iter().any(|other| is_selected(other) && other.same_content(item)));
    let of_cluster: HashSet<&str> =
        of_cluster.map(|item| item.key.source.as_str()).chain(sources.keys().copied()).collect();
    let omitted = backup.lost().iter().chain(backup.withheld());
    let omitted = omitted.filter_map(|path| ObjectName::parse(path.as_bytes()));
    let names = objects.iter().filter(|(source, _)| of_cluster.contains(source));
    let origins: HashSet<&String> = namespaces.values().flatten().map(|it| &it.namespace).collect();
    let certain = plan.deletions.iter().filter(|it| it.time != DeletionTime::WithRecreation);
    let known = names
        .map(|(_, name)| name.clone())
        .chain(omitted)
        .filter(|name| name.namespace.as_ref().is_some_and(|it| origins.contains(it)))
        .map(|name| decide::mapped(&name, &options.namespaces))
        .chain(plan.objects.iter().map(|object| object.name.clone()))
        .chain(certain.map(|deletion| deletion.name.clone()))
        .collect();
    ExtraScope { choice, rules: options.rules.with_built_in(), namespaces, known }
}

/// One search of the target.
struct ExtraSearch<'a> {
    plan: &'a KubePlan,
    scope: &'a ExtraScope<'a>,
    graph: OwnershipGraph,
    verdicts: ExtraVerdicts,
    warnings: Vec<String>,
}

impl ExtraSearch<'_> {
    /// Lists and classifies the live objects.
    async fn list(&mut self, prunes: bool) {
        let (plan, scope) = (self.plan, self.scope);
        let (mut wanted, mut checked, mut incomplete) = (Vec::new(), HashSet::new(), Vec::new());
        for kind in plan.kinds.listable().filter(|kind| kind.namespaced) {
            let mut scopes = scope.namespaces.values().flatten();
            match scopes.find(|it| it.covers_kind(scope.choice, kind)) {
                Some(it) if it.source.recorded.is_unlisted(&kind.name) => {
                    incomplete.push(kind.resource());
                }
                Some(_) => {
                    checked.insert(&kind.name);
                    wanted.push(kind.clone());
                }
                None => {}
            }
        }
        // Services identify generated Endpoints, and strongroom's workloads the objects they need.
        let has_endpoints = checked.contains(&KindName::new("", "Endpoints"));
        let is_needed = |kind: &&ServedKind| {
            has_endpoints && kind.name.is("", "Service")
                || prunes && OwnRelease::is_workload(&kind.name)
        };
        let others = plan.kinds.listable().filter(|kind| !checked.contains(&kind.name));
        wanted.extend(others.filter(is_needed).cloned());
        let namespaces: BTreeSet<String> = scope.namespaces.keys().cloned().collect();
        let inspect = |name: &ObjectName, object: &Value| {
            let verdict = scope.classify(name, object);
            let is_own = has_own_label(object) && OwnRelease::is_workload(&name.kind);
            // Whether Endpoints are generated depends on their Service.
            let is_open = name.kind.is("", "Endpoints") && !scope.known.contains(name);
            (is_own || is_open || verdict != ExtraVerdict::Unrelated)
                .then(|| (name.clone(), verdict, is_own))
        };
        let mut workloads = Vec::new();
        for (name, verdict, is_own) in
            self.graph.add_kinds(&plan.api, wanted, &namespaces, inspect).await
        {
            workloads.extend(is_own.then(|| name.clone()));
            self.verdicts.0.insert(name, verdict);
        }
        self.list_controllers(&namespaces).await;
        self.verdicts.check_generated(&self.graph);
        self.keep_own_releases(workloads).await;

        let (mut forbidden, mut failed) = (Vec::new(), Vec::new());
        for (name, failure) in self.graph.unlisted.iter().filter(|(it, _)| checked.contains(it)) {
            let is_forbidden = matches!(failure, ApiFailure::Forbidden { .. });
            let names = if is_forbidden { &mut forbidden } else { &mut failed };
            names.extend(plan.kinds.get(name).map(ServedKind::resource));
        }
        let is_unfiltered = scope.choice.include.is_empty();
        let groups = plan.kinds.unavailable_groups();
        let groups = groups.filter(|it| is_unfiltered && KubeSelectionPolicy::default().lists(it));
        failed.extend(groups.map(ToString::to_string));
        self.warn_unchecked(&incomplete, "the backup did not list them completely");
        self.warn_unchecked(&forbidden, "you have no permission to list them");
        self.warn_unchecked(&failed, "the API server failed to list them");
    }

    /// Lists the remaining kinds that the objects' controller references name.
    async fn list_controllers(&mut self, namespaces: &BTreeSet<String>) {
        let graph = &self.graph;
        let is_open = |verdict: &ExtraVerdict| {
            matches!(verdict, ExtraVerdict::GeneratedIfOwned | ExtraVerdict::Prunable)
        };
        let open = self.verdicts.0.iter().filter(|(_, verdict)| is_open(verdict));
        let kinds: BTreeSet<&KindName> = open
            .filter_map(|(name, _)| graph.controller_kind(name))
            .filter(|kind| !graph.listed.contains(*kind) && !graph.unlisted.contains_key(*kind))
            .collect();
        let kinds: Vec<ServedKind> =
            kinds.into_iter().filter_map(|kind| self.plan.kinds.get(kind)).cloned().collect();
        self.graph.add_kinds(&self.plan.api, kinds, namespaces, |_, _| None::<()>).await;
    }

    fn warn_unchecked(&mut self, kinds: &[String], reason: &str) {
        if kinds.is_empty() {
            return;
        }
        let mut names = kinds[..kinds.len().min(KINDS_NAMED_MAX)].join(", ");
        if kinds.len() > KINDS_NAMED_MAX {
            names += &format!(" and {} more", kinds.len() - KINDS_NAMED_MAX);
        }
        self.warnings.push(format!(
            "these kinds were not checked for objects that are not in the backup, because \
             {reason}: {names}"
        ));
    }

    /// Keeps the objects that an installation of strongroom needs. Its identity is not reported.
    async fn keep_own_releases(&mut self, workloads: Vec<ObjectName>) {
        for (name, object) in self.plan.read_live(workloads).await {
            let Some(release) = object.ok().and_then(|it| OwnRelease::of(name, it)) else {
                continue;
            };
            self.verdicts.keep(|name| release.needs(name).then(|| OWN_OBJECT.to_owned()));
            self.verdicts.0.retain(|name, verdict| {
                !(matches!(verdict, ExtraVerdict::Kept(reason) if reason == AGENT_SECRET)
                    && release.needs(name))
            });
        }
    }

    /// Keeps the objects of namespaces and kinds that were partly deleted at the time of the backup.
    fn keep_partly_deleted(&mut self, backup: &OpenedBackup, options: &KubeOptions) {
        let plan = self.plan;
        let is_ending = |object: &&PlannedObject| {
            object.left_out == Some(OmissionReason::Ending)
                || object.backup.was_terminating
                    && (object.name.namespace.is_none()
                        || object.action == RestoreAction::Unchanged)
        };
        let planned = plan.objects.iter().filter(is_ending).filter_map(|it| namespace_of(&it.name));
        // A selection of kinds or paths may leave the Namespace itself out of the plan.
        let marked = backup.manifest().items.iter().filter(|item| terminating::is_marked(item));
        let marked: Vec<_> = marked.filter_map(|item| ObjectName::parse(&item.key.path)).collect();
        let namespaces = marked.iter().filter(|name| name.kind.is("", "Namespace"));
        let namespaces = namespaces.map(|name| decide::mapped(name, &options.namespaces).name);
        let ending: HashSet<String> = planned.cloned().chain(namespaces).collect();
        let crds: HashSet<&String> =
            marked.iter().filter(|it| it.kind.is_crd()).map(|it| &it.name).collect();
        self.verdicts.keep(|name| {
            let is_ending = crds.contains(&plan.kinds.get(&name.kind)?.resource());
            is_ending.then(|| "the backup was taken while its CRD was being deleted".to_owned())
        });
        let reason = "the backup was taken while objects in its namespace were being deleted";
        self.verdicts
            .keep(|name| ending.contains(name.namespace.as_ref()?).then(|| reason.to_owned()));
    }

    /// Reads the whole prunable objects, and checks that they are still the ones that were listed.
    async fn read_prunable(&mut self) -> BTreeMap<ObjectName, Value> {
        let mut objects = BTreeMap::new();
        for (name, object) in self.plan.read_live(self.verdicts.prunable().cloned().collect()).await
        {
            let verdict = match object {
                Ok(object)
                    if object["metadata"]["uid"].as_str() == self.graph.uid(&name)
                        && self.scope.classify(&name, &object) == ExtraVerdict::Prunable =>
                {
                    objects.insert(name, object);
                    continue;
                }
                // An operator rule may depend on fields that the list omitted.
                Ok(object) => match self.scope.classify(&name, &object) {
                    kept @ ExtraVerdict::Kept(_) => kept,
                    _ => ExtraVerdict::Kept("it changed during planning".to_owned()),
                },
                Err(ApiFailure::NotFound) => ExtraVerdict::Generated,
                Err(failure) => ExtraVerdict::Kept(format!("it cannot be saved: {failure}")),
            };
            self.verdicts.0.insert(name, verdict);
        }
        objects
    }
}
