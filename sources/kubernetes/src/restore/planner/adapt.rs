//! Converts a backed-up object to its form in the target: applies transforms, the namespace mapping
//! and operator rules, in that order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::RestoreAction;
use proto_types::count;
use serde_json::Value;

use super::copies::NamespaceMapper;
use super::patch_schemas::PatchSchemas;
use super::rollouts;
use crate::api::KubeApi;
use crate::api::kinds::ServedKinds;
use crate::objects::catalog::KindCatalog;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::operator_rules::{self, OperatorRule, OperatorRules, status_fields};
use crate::objects::{json_fields, normalize};
use crate::restore::apply::pause::{is_patched, remove_stale_marker};
use crate::restore::plan::{ActionGround, ObjectAdaptation, PlannedObject, TemporaryPatch};
use crate::restore::rules::decide;
use crate::restore::rules::helm_record::{self, HelmRecord};
use crate::restore::{KubeOptions, KubeRestoreError, transform};

/// The inputs for adapting the objects of one restore.
pub(crate) struct ObjectAdapter<'a> {
    backup: &'a OpenedBackup,
    options: &'a KubeOptions,
    api: &'a KubeApi,
    kinds: &'a ServedKinds,
    mapper: &'a NamespaceMapper<'a>,
    rules: OperatorRules,
    catalog: KindCatalog,
    schemas: PatchSchemas,
    /// All namespaces of the backup, if any is mapped.
    namespaces: BTreeSet<String>,
}

impl<'a> ObjectAdapter<'a> {
    pub(crate) async fn new(
        backup: &'a OpenedBackup,
        options: &'a KubeOptions,
        api: &'a KubeApi,
        kinds: &'a ServedKinds,
        mapper: &'a NamespaceMapper<'a>,
    ) -> Result<Self, KubeRestoreError> {
        let mut catalog = kinds.catalog().clone();
        catalog.add_backup(backup).await?;
        let items = backup.manifest().items.iter().filter(|_| !options.namespaces.is_empty());
        let namespaces =
            items.filter_map(|item| ObjectName::parse(&item.key.path)?.namespace).collect();
        let (rules, schemas) = (options.rules.with_built_in(), PatchSchemas::default());
        Ok(Self { backup, options, api, kinds, mapper, rules, catalog, schemas, namespaces })
    }

    /// Adapts a normalized object from the backup's `source`, and its status. Also returns its name in
    /// the target, and notes for the report.
    pub(crate) async fn adapt(
        &mut self,
        source: &str,
        original: &ObjectName,
        object: &mut Value,
        status: &mut Option<Value>,
    ) -> Result<(ObjectAdaptation, ObjectName, Vec<String>), KubeRestoreError> {
        let helm_release = helm_record::release_of(object)
            .map(|(namespace, name)| (namespace.to_owned(), name.to_owned()));
        let mut adapted = ObjectAdaptation { helm_release, ..ObjectAdaptation::default() };
        let mut initial = rollouts::initial_form(
            self.backup,
            source,
            original,
            (object, status.as_ref()),
            &mut adapted,
        )
        .await?;
        if self.options.transforms.names().next().is_some() {
            let mut before = object.clone();
            self.transform(source, original, object, &mut adapted).await?;
            if before != *object {
                self.mapper.apply(original, &mut before);
                adapted.untransformed = Some(Arc::new(normalize::encode(&before)));
            }
            if let Some(initial) = &mut initial {
                self.transform(source, original, initial, &mut adapted).await?;
            }
        }
        let (name, mut notes) = self.mapper.apply(original, object);
        let is_copy = name != *original;
        if is_copy && helm_record::revision_of(original).is_some() {
            self.copy_helm_record(original, object, &mut adapted);
        }
        if !is_copy
            && adapted.helm_release.as_ref().is_some_and(|it| self.mapper.has_original(&it.0))
        {
            adapted.skip =
                Some("it belongs to the original Helm release, not to the copy".to_owned());
        }
        let categories = self.catalog.get(&name.kind).map_or(&[][..], |it| &it.categories);
        if let Some(status) = status.take() {
            object["status"] = status;
        }
        let rules = self.rules.matching(&name.kind, categories, object, is_copy);
        for rule in &rules {
            self.apply_rule(rule, object, &mut adapted, &mut notes)?;
        }
        *status = restored_status(&rules, &name.kind, object, is_copy, &mut adapted);
        plan_pause(&rules, object, &mut adapted);
        if let Some(mut initial) = initial {
            self.mapper.apply(original, &mut initial);
            match rollouts::may_adopt_pods(self.api, self.kinds, &name, object).await {
                true => adapted.warnings.push(rollouts::EXISTING_PODS_WARNING.to_owned()),
                false => adapted.pause = rollouts::temporary_patch(object, &initial),
            }
        }
        if is_patched(object) {
            (adapted.pause, adapted.is_backed_up_paused) = (None, true);
        }
        Ok((adapted, name, notes))
    }

    async fn transform(
        &mut self,
        source: &str,
        name: &ObjectName,
        object: &mut Value,
        adapted: &mut ObjectAdaptation,
    ) -> Result<(), KubeRestoreError> {
        let known = self.catalog.get(&name.kind);
        let resource = format!("{}.{}", known.map_or("", |it| &it.plural), name.kind.group);
        let (resource, transforms) = (resource.trim_end_matches('.'), &self.options.transforms);
        let version = json_fields::text(&object["apiVersion"]);
        let served = self.kinds.in_version(&name.kind, version).or(self.kinds.get(&name.kind));
        let mut schema = None;
        if transforms.needs_schema(resource) {
            self.schemas.load(self.api, self.backup, source, served, resource).await?;
            schema = self.schemas.get(&name.kind, served, resource, version);
        }
        let categories = known.map_or(&[][..], |it| &it.categories);
        let is_copy = decide::mapped(name, &self.options.namespaces) != *name;
        let rules = self.rules.matching(&name.kind, categories, object, is_copy);
        let mut outcome = transforms
            .apply(name, resource, schema, &rules, object)
            .map_err(KubeRestoreError::Transform)?;
        normalize::normalize(&name.kind, object, false);
        outcome.warnings.retain(|it| !adapted.warnings.contains(it));
        adapted.warnings.extend(outcome.warnings);
        adapted.transforms.extend(outcome.applied);
        Ok(())
    }

    fn copy_helm_record(
        &self,
        original: &ObjectName,
        object: &mut Value,
        adapted: &mut ObjectAdaptation,
    ) {
        let mapped = HelmRecord::decode(object).and_then(|mut record| {
            let shared = record.map_namespaces(
                &self.options.namespaces,
                self.kinds,
                self.mapper.has_original(original.namespace.as_deref()?),
            )?;
            Some((record.encode(), shared))
        });
        let Some((record, shared)) = mapped else {
            let reason = "this Helm release record cannot be decoded, so Helm would act on the original namespace";
            adapted.skip = Some(reason.to_owned());
            return adapted.warnings.push(reason.to_owned());
        };
        *object = record;
        if !shared.is_empty() {
            adapted.warnings.push(format!(
                "the copied Helm release omits objects that belong to the original: {}",
                shared.join(", ")
            ));
        }
    }

    fn apply_rule(
        &self,
        rule: &OperatorRule,
        object: &mut Value,
        adapted: &mut ObjectAdaptation,
        notes: &mut Vec<String>,
    ) -> Result<(), KubeRestoreError> {
        // A built-in rule that names images or classes counts only where a mapping uses it.
        let is_listed = rule.images.is_empty() && rule.storage_classes.is_empty() && !rule.gitops;
        if rule.is_from_user || is_listed {
            adapted.rules.push(rule.name.clone());
        }
        adapted.skip = adapted
            .skip
            .take()
            .or(rule.skip.as_ref().map(|reason| format!("{reason} (rule {})", rule.name)));
        adapted.warnings.extend(rule.warn.clone());
        adapted.volatile.extend_from_slice(&rule.volatile);
        adapted.ready_conditions.extend_from_slice(&rule.ready);
        adapted.order = adapted.order.max(rule.order);
        adapted.before_owners |= rule.before_owners;
        adapted.always_resume |= rule.always_resume;
        adapted.kept_status.extend_from_slice(&rule.keep_status);
        adapted.status_generation =
            adapted.status_generation.take().or_else(|| rule.status_generation.clone());
        adapted.related.extend_from_slice(&rule.related);
        for pointer in &rule.drop {
            if transform::IDENTITY_FIELDS.iter().any(|field| field.starts_with(pointer)) {
                return Err(KubeRestoreError::Transform(format!(
                    "rule {} cannot drop {pointer}",
                    rule.name
                )));
            }
            if json_fields::remove(object, pointer) {
                notes.push(format!("{pointer} is not restored (rule {})", rule.name));
            }
        }
        for parts in
            rule.namespace_references.iter().filter_map(|it| operator_rules::reference_parts(it))
        {
            json_fields::for_each_string(object, "", &mut |_, text| {
                let mapped = text.split(',').map(|it| {
                    self.map_reference(it.trim(), parts, notes).unwrap_or_else(|| it.to_owned())
                });
                *text = mapped.collect::<Vec<_>>().join(",");
            });
        }
        Ok(())
    }

    /// Maps a reference such as `shop-auth@provider`, unless it could name several namespaces.
    fn map_reference(
        &self,
        text: &str,
        [prefix, separator, suffix]: [&str; 3],
        notes: &mut Vec<String>,
    ) -> Option<String> {
        let reference = text.strip_prefix(prefix)?.strip_suffix(suffix)?;
        let name_in = |namespace: &String| {
            reference.strip_prefix(namespace.as_str())?.strip_prefix(separator)
        };
        let (name, to) =
            self.options.namespaces.iter().find_map(|(from, to)| Some((name_in(from)?, to)))?;
        if self.namespaces.iter().filter_map(name_in).count() > 1 {
            notes.push(format!("{text} may still refer to the original namespace"));
            return None;
        }
        Some(format!("{prefix}{to}{separator}{name}{suffix}"))
    }
}

/// Removes the status from an object, and returns the part of it to restore.
fn restored_status(
    rules: &[&OperatorRule],
    kind: &KindName,
    object: &mut Value,
    is_copy: bool,
    adapted: &mut ObjectAdaptation,
) -> Option<Value> {
    if let Some(field) = &adapted.status_generation
        && adapted.untransformed.is_some()
        && let Some(status) = object.get_mut("status")
    {
        status_fields::set_generation(status, field, status_fields::OUTDATED);
        adapted.warnings.push("its operator will process the transform as a change".to_owned());
    }
    let kept = operator_rules::kept_status(rules, object);
    let whole = object.as_object_mut()?.remove("status");
    let of_user = || rules.iter().filter(|rule| rule.is_from_user);
    let is_narrowed = of_user().any(|rule| !rule.keep_status.is_empty());
    let consequence = rules.iter().find_map(|rule| rule.without_status.as_deref());
    let warnings = &mut adapted.creation_warnings;
    match (consequence.or(is_narrowed.then_some("keep_status has no effect")), &whole) {
        (None, _) => {}
        (Some(consequence), _) if is_copy => warnings.push(format!("a copy gets no status, so {consequence}")),
        (Some(consequence), None) => warnings.push(format!(
            "its status is not in the backup, so {consequence}; to back it up, set `status = [\"{kind}\"]` in the agent's source"
        )),
        (Some(consequence), Some(status)) => {
            for rule in of_user() {
                let missing = rule.keep_status.iter().filter(|it| status_fields::get(status, it).is_none());
                warnings.extend(missing.map(|field| {
                    format!("its status in the backup has no field {field}, which rule {} keeps", rule.name)
                }));
            }
            if kept.is_none() {
                warnings.push(format!("its status in the backup has none of the fields to keep, so {consequence}"));
            }
        }
    }
    if is_narrowed { kept } else { whole }
}

fn plan_pause(rules: &[&OperatorRule], object: &mut Value, adapted: &mut ObjectAdaptation) {
    if rules.iter().all(|rule| rule.pause.is_empty()) {
        return;
    }
    remove_stale_marker(object, rules.iter().map(|rule| Value::from(rule.pause.clone())));
    let mut paused = object.clone();
    rules.iter().for_each(|rule| json_patch::merge(&mut paused, &rule.pause.clone().into()));
    if paused == *object {
        adapted.stays_paused = true;
    } else if rules.iter().any(|rule| rule.keep_paused) {
        adapted.warnings.push(format!(
            "it stays paused by {}",
            json_fields::merge_patch_between(object, &paused)
        ));
        let mut fields = json_fields::merge_patch_between(object, &paused);
        set_leaves_to_null(&mut fields);
        adapted.without_pause = Some(fields);
        (*object, adapted.stays_paused) = (paused, true);
    } else {
        adapted.pause = Some(TemporaryPatch::between(object, &paused, false));
    }
}

fn set_leaves_to_null(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(set_leaves_to_null),
        _ => *value = Value::Null,
    }
}

/// Applies the effects that depend on each object's planned action.
pub(crate) fn finish(objects: &mut [PlannedObject], options: &KubeOptions) {
    for object in objects {
        if let Some(reason) = object.adapted.skip.clone()
            && !object.is_explicitly_selected(&options.choice.include)
        {
            object.skip(ActionGround::Omission, &reason);
        }
        let adapted = &mut object.adapted;
        if let Some(pause) = &mut adapted.pause {
            pause.is_applied = object.action == RestoreAction::Create || !pause.is_rollout;
        }
        if object.action == RestoreAction::Skip
            && object.target.live.is_some()
            && object.target.is_paused
        {
            object
                .backup
                .left_behind
                .push("an earlier restore left it paused; overwrite it to resume it".to_owned());
        }
        if object.action == RestoreAction::Create {
            adapted.warnings.append(&mut adapted.creation_warnings);
        } else if !object.action.writes() {
            adapted.warnings.clear();
        } else if adapted.status_generation.is_some() {
            adapted.warnings.append(&mut adapted.creation_warnings);
            if object.backup.status.is_some() && adapted.untransformed.is_none() {
                let text = "its operator will treat it as already processed, so also restore the objects that it generates";
                adapted.warnings.push(text.to_owned());
            }
        } else if adapted.pause.as_ref().is_some_and(|pause| pause.is_rollout) {
            adapted.warnings.push(rollouts::EXISTING_PODS_WARNING.to_owned());
        }
        if object.action.writes()
            && let Some(live) = &object.target.live
        {
            adapted.warnings.extend(rollouts::stuck_pods_warning(
                &object.name,
                live,
                &object.bytes,
            ));
        }
        object.backup.left_behind.extend_from_slice(&adapted.warnings);
    }
}

/// Returns the number of objects that each rule and transform applies to.
pub(crate) fn usage(objects: &[PlannedObject]) -> BTreeMap<&String, u64> {
    let mut counts = BTreeMap::new();
    for name in objects.iter().flat_map(|it| it.adapted.rules.iter().chain(&it.adapted.transforms))
    {
        *counts.entry(name).or_default() += 1;
    }
    counts
}

/// Returns the plan's warnings about adapted objects, unused rules and lost status.
pub(crate) fn warnings(objects: &[PlannedObject], options: &KubeOptions) -> Vec<String> {
    let mut by_text: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
    let mut without_status: BTreeMap<&KindName, u64> = BTreeMap::new();
    for object in objects {
        object
            .adapted
            .warnings
            .iter()
            .for_each(|text| by_text.entry(text).or_default().push(&object.path));
        if object.action == RestoreAction::Create
            && object.backup.status.is_none()
            && object.adapted.rules.is_empty()
            && object.name.kind.is_extension()
            && object.kind.as_ref().is_none_or(|kind| kind.has_status)
        {
            *without_status.entry(&object.name.kind).or_default() += 1;
        }
    }
    let mut warnings: Vec<String> = by_text
        .iter()
        .map(|(text, paths)| match paths.len() {
            1 => format!("{}: {text}", paths[0]),
            number => format!("{} and {} more: {text}", paths[0], number - 1),
        })
        .collect();
    let used = usage(objects);
    let is_override = |name: &String| operator_rules::BUILT_IN.names().any(|it| it == name);
    let requested = options.transforms.names().chain(options.rules.names().cloned());
    let unused = requested.filter(|name| !used.contains_key(name) && !is_override(name));
    warnings.extend(unused.map(|name| format!("rule {name} matches no selected object")));
    if !without_status.is_empty() {
        let kinds: Vec<String> = without_status
            .iter()
            .map(|(kind, number)| format!("{kind} ({})", count(*number, "object")))
            .collect();
        warnings.push(format!(
            "these custom resources have no operator rule and are created without a status: {}. If their operator \
             cannot rebuild it, add the kind to `status` in the agent's source", kinds.join(", ")));
    }
    warnings
}
