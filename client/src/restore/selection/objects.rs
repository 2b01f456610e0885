//! Selects the Kubernetes objects to restore, by name or by kind, namespace and labels.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{RestoreFilter, RestoreItemSelection};
use backup::text::escape::plain;
use bundle::Item;
use proto_types::Code;
use source_kubernetes::restore::{ObjectReference, default_namespace};
use source_kubernetes::{KindCatalog, KubeConnection, ObjectFilter, ObjectName, is_category};

use super::missing::check_source;
use super::request::patterns;
use super::search::UnmatchedRestore;
use crate::backup::items::targets::{object_name, pattern};
use crate::backup::require_none_lost;
use crate::restore::{RestoreContext, RestoreRequest};
use crate::selector::Selector;
use crate::{Error, Result};

/// Selects Kubernetes objects. The default does not restrict the restore.
#[derive(Debug, Clone, Default)]
pub struct ObjectQuery {
    /// Exactly these objects, in the first of `namespaces`. They replace the other filters.
    pub names: Vec<ObjectReference>,
    /// Only objects of these kinds.
    pub kinds: Vec<String>,
    /// Only objects in these namespaces.
    pub namespaces: Vec<String>,
    /// Only objects that match all of these label selectors.
    pub selector: Vec<String>,
    /// Only the objects and records of these Helm releases.
    pub helm_releases: Vec<String>,
    /// The kubeconfig context that provides the namespace of `names` if `namespaces` is empty.
    pub default_namespace_from: Option<KubeConnection>,
}

impl ObjectQuery {
    /// Returns the filter for kinds, namespaces and labels.
    pub(crate) fn filter(&self) -> Result<Option<Arc<dyn RestoreFilter>>> {
        self.filter_with(KindCatalog::default())
    }

    /// Returns a message that lists the backup's Helm releases, if it lacks a requested one.
    pub(crate) fn missing_release(&self, backup: &OpenedBackup) -> Option<String> {
        let releases: BTreeSet<(String, String)> =
            backup.manifest().items.iter().filter_map(ObjectFilter::helm_release_of).collect();
        let is_searched =
            |namespace: &String| self.namespaces.is_empty() || self.namespaces.contains(namespace);
        let missing = self.helm_releases.iter().find(|wanted| {
            !releases.iter().any(|(namespace, name)| name == *wanted && is_searched(namespace))
        })?;
        let place = match self.namespaces.is_empty() {
            true => String::new(),
            false => format!(" in namespace {}", self.namespaces.join(" or ")),
        };
        let names: Vec<String> =
            releases.iter().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Some(format!(
            "the backup has no Helm release {missing}{place}; its releases (NAMESPACE/NAME): {names}"
        ))
    }

    /// Lets `--kind`, `--include` and `--exclude` use the names of the kinds in this backup.
    pub(crate) async fn resolve_kinds(
        &self,
        choice: &mut RestoreItemSelection,
        backup: &OpenedBackup,
    ) -> Result<()> {
        if self.kinds.is_empty() && choice.include.is_empty() && choice.exclude.is_empty() {
            return Ok(());
        }
        let mut catalog = KindCatalog::default();
        catalog.add_backup(backup).await?;
        self.apply_catalog(choice, backup, catalog)
    }

    /// Like [`Self::resolve_kinds`], with the kinds in `catalog`.
    pub(crate) fn apply_catalog(
        &self,
        choice: &mut RestoreItemSelection,
        backup: &OpenedBackup,
        catalog: KindCatalog,
    ) -> Result<()> {
        if !catalog.is_empty() {
            choice.add_aliases(backup.manifest(), |glob| catalog.aliases(glob));
        }
        choice.filter = self.filter_with(catalog)?;
        Ok(())
    }

    fn filter_with(&self, catalog: KindCatalog) -> Result<Option<Arc<dyn RestoreFilter>>> {
        if let Some(kind) = self.kinds.iter().find(|kind| is_category(kind)) {
            return Err(Error::usage(format!(
                "--kind {kind} is not supported: name each kind instead. In kubectl, `all` does \
                 not include Secrets, ConfigMaps or volumes"
            ))
            .with_flags()
            .with_remedy(
                "to restore every kind, omit --kind. For kubectl's set, pass --kind \
                 pod,service,deploy,statefulset,daemonset,cronjob,job,hpa",
            ));
        }
        let labels = (*Selector::parse("--selector", &self.selector)?).clone();
        let (kinds, namespaces) = (self.kinds.clone(), self.namespaces.clone());
        let filter = ObjectFilter {
            kinds,
            namespaces,
            labels,
            helm_releases: self.helm_releases.clone(),
            catalog,
        };
        Ok((!filter.is_empty()).then(|| Arc::new(filter) as Arc<dyn RestoreFilter>))
    }
}

/// Narrows the restore to exactly the named objects, as `--include` with their full paths does. Fails unless
/// the backup has every one of them.
pub(crate) async fn select(context: &mut RestoreContext<'_>, opened: &OpenedBackup) -> Result<()> {
    if context.request.objects.names.is_empty() {
        return Ok(());
    }
    check_source(opened, context.request.source.as_deref())?;
    let include = match locate_names(&context.request, opened).await? {
        Ok(include) => include,
        Err(missing) => return Err(missing.not_found(context, opened).await),
    };
    narrow(&mut context.options.choice, &include)?;
    context.request.include = include;
    Ok(())
}

/// Returns a pattern for each named object, or the search for the first one that is missing.
async fn locate_names(
    request: &RestoreRequest,
    opened: &OpenedBackup,
) -> Result<std::result::Result<Vec<String>, ObjectSearch>> {
    let mut catalog = KindCatalog::default();
    catalog.add_backup(opened).await?;
    let mut include = Vec::new();
    for search in ObjectSearch::all(request, &catalog)? {
        let found = search.find(opened);
        let Some(item) = found.first() else { return Ok(Err(search)) };
        check_unique(&search.reference, &found)?;
        include.push(pattern(item, opened.info()));
    }
    Ok(Ok(include))
}

fn narrow(choice: &mut RestoreItemSelection, include: &[String]) -> Result<()> {
    choice.include = patterns("KIND/NAME", Patterns::new(include))?;
    // Replaces the filter of -n, which kubectl ignores for cluster-scoped objects. It still excludes files.
    choice.filter = Some(Arc::new(ObjectFilter::default()));
    Ok(())
}

fn check_unique(reference: &ObjectReference, found: &[&Item]) -> Result<()> {
    let names: BTreeSet<ObjectName> = found.iter().filter_map(|item| object_name(item)).collect();
    let Some(first) = names.first().filter(|_| names.len() > 1) else { return Ok(()) };
    let remedy = match names.iter().all(|name| name.kind == first.kind) {
        true => "choose a namespace with -n",
        false => "add the API group, as in KIND.GROUP/NAME",
    };
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let message = format!("{reference} is ambiguous: it matches {}", names.join(", "));
    Err(Error::usage(plain(&message)).with_remedy(remedy))
}

/// Looks for one named object in backups.
#[derive(Clone)]
pub(crate) struct ObjectSearch {
    pub(crate) reference: ObjectReference,
    /// `None` searches every namespace.
    namespace: Option<String>,
    source: Option<String>,
    catalog: KindCatalog,
}

impl ObjectSearch {
    /// Returns a search for each object that the request names.
    pub(crate) fn all(request: &RestoreRequest, catalog: &KindCatalog) -> Result<Vec<Self>> {
        let query = &request.objects;
        // A directory has no default namespace, so the name alone must be unique in the backup.
        let namespace = match (query.namespaces.first(), &query.default_namespace_from) {
            (None, Some(connection)) => Some(default_namespace(connection)?),
            (namespace, _) => namespace.cloned(),
        };
        let search = |reference: &ObjectReference| Self {
            reference: reference.clone(),
            namespace: namespace.clone(),
            source: request.source.clone(),
            catalog: catalog.clone(),
        };
        Ok(query.names.iter().map(search).collect())
    }

    pub(crate) fn matches(&self, item: &Item) -> bool {
        let is_in_scope = |name: &ObjectName| {
            self.namespace.is_none() || name.namespace.is_none() || name.namespace == self.namespace
        };
        self.source.as_ref().is_none_or(|source| *source == item.key.source)
            && object_name(item).is_some_and(|name| {
                is_in_scope(&name) && self.reference.matches(&name, &self.catalog)
            })
    }

    fn find<'p>(&self, opened: &'p OpenedBackup) -> Vec<&'p Item> {
        opened.manifest().items.iter().filter(|item| self.matches(item)).collect()
    }

    /// Returns the error for a missing object. It names an older backup or another namespace that
    /// has the object.
    async fn not_found(self, context: &RestoreContext<'_>, opened: &OpenedBackup) -> Error {
        let lost =
            opened.lost_items().iter().zip(opened.lost()).filter(|(item, _)| self.matches(item));
        if let Err(damage) = require_none_lost(&Vec::from_iter(lost.map(|(_, path)| path.clone())))
        {
            return damage;
        }
        let (info, reference) = (opened.info(), self.reference.clone());
        let place = self.namespace.as_ref().map(|name| format!(" in namespace {name}"));
        let message =
            format!("backup {} has no {reference}{}", info.id(), place.unwrap_or_default());
        let anywhere = Self { namespace: None, ..self.clone() }.find(opened);
        let namespaces: BTreeSet<String> =
            anywhere.into_iter().filter_map(|item| object_name(item)?.namespace).collect();
        let hint = if !self.reference.has_known_kind(&self.catalog) {
            Some(format!(
                "this backup has no Kubernetes kind {:?}. To select files or full paths, use --include",
                reference.kind
            ))
        } else if !namespaces.is_empty() {
            let flags: Vec<String> = namespaces.iter().map(|name| format!("-n {name}")).collect();
            Some(format!("this backup has {reference} with {}", flags.join(" or ")))
        } else {
            let is_default =
                self.namespace.is_some() && context.request.objects.namespaces.is_empty();
            is_default.then(|| "to use another namespace than the context's, pass -n".to_owned())
        };
        let lost = UnmatchedRestore {
            opened,
            wanted: Arc::new(move |item: &Item| self.matches(item)),
            names: &[],
            context,
            is_by_label: false,
            unknown_kinds: Vec::new(),
        };
        let error = Error::new(Code::NothingMatches, plain(&message));
        let error = lost.explain(error).await;
        // The remedy may end with a command.
        let Some(hint) = hint else { return error };
        let remedy = error.cli_remedy().map(|remedy| format!("; {remedy}")).unwrap_or_default();
        error.with_remedy(plain(&hint) + &remedy)
    }
}
