//! The positional arguments of `restore`: a cluster or backup ID, then objects as `KIND/NAME`.

use std::collections::BTreeSet;
use std::sync::Arc;

use agent::OpenedPoint;
use agent::escape::plain;
use agent::kubernetes::restore::{ObjectReference, default_namespace};
use agent::kubernetes::{KindCatalog, ObjectFilter, ObjectName};
use agent::patterns::Patterns;
use agent::restore::RestoreItemSelection;
use bundle::{Item, ItemKind};
use client::backup::PointKey;
use client::{Error, Result};
use proto_types::{Code, PointName, check_cluster_name};

use super::RestoreArgs;
use super::missing::check_source;
use crate::commands::backup::history::pattern;
use crate::commands::backup::missing_items::UnmatchedRestore;
use crate::context::Context;

/// Whether a positional argument names an object. Cluster names and backup IDs have no slash.
pub(super) fn is_object(operand: &str) -> bool {
    operand.contains('/')
}

/// Validates the positional arguments and turns them into the equivalent flags. Returns the objects.
pub(super) fn apply(arguments: &mut RestoreArgs) -> Result<Vec<ObjectReference>> {
    let mut objects = Vec::new();
    for (index, operand) in arguments.operands.clone().iter().enumerate() {
        let object = ObjectReference::parse(operand);
        match object {
            Some(object) => objects.push(object),
            None if index == 0 && !is_object(operand) => select_backup(arguments, operand)?,
            None => {
                return Err(Error::usage(format!("{operand:?} is not in the form KIND/NAME"))
                    .with_remedy(
                        "pass the cluster or backup ID first, then objects such as secret/db. To restore every \
                         object of a kind, use --kind",
                    ));
            }
        }
    }
    if arguments.cluster.is_none() && arguments.point.is_none() && arguments.from.is_none() {
        return Err(Error::usage("no backup is selected").with_remedy(
            "pass a cluster name, a backup ID such as harbour@12, or --from FILE for an export",
        ));
    }
    let has_service_target =
        arguments.vault.to_vault || arguments.consul.to_consul || arguments.neuvector.to_neuvector;
    let Some(first) = objects.first() else {
        if has_service_target || arguments.to.is_some() || arguments.kubernetes.to_kubernetes {
            return Ok(objects);
        }
        return Err(Error::usage("no restore target is given").with_remedy(
            "pass --to DIR, --to-kubernetes, --to-vault, --to-consul or --to-neuvector, or name Kubernetes \
             objects, as in `strongroom restore harbour secret/db -n shop`",
        ));
    };
    let first = plain(&first.to_string());
    if has_service_target {
        return Err(Error::usage(format!(
            "{first}: KIND/NAME selects Kubernetes objects, and cannot be used with --to-vault, --to-consul or \
             --to-neuvector"
        ))
        .with_remedy("select secrets, keys and rules with --include"));
    }
    let kubernetes = &mut arguments.kubernetes;
    let filters = [
        ("--include", !arguments.include.is_empty()),
        ("--kind", !kubernetes.kind.is_empty()),
        ("--selector", !kubernetes.selector.is_empty()),
        ("more than one namespace", kubernetes.namespace.len() > 1),
    ];
    if let Some((filter, _)) = filters.into_iter().find(|(_, is_given)| *is_given) {
        return Err(Error::usage(format!("{first}: KIND/NAME cannot be used with {filter}"))
            .with_remedy("either name objects in one namespace, or select them with flags"));
    }
    kubernetes.to_kubernetes |= arguments.to.is_none();
    Ok(objects)
}

/// Sets `--cluster` or `--point` from the first positional argument.
fn select_backup(arguments: &mut RestoreArgs, operand: &str) -> Result<()> {
    let is_backup_id = operand.contains('@');
    let conflicts = [
        ("--cluster", arguments.cluster.is_some()),
        ("--from", arguments.from.is_some()),
        ("--backup", is_backup_id && arguments.point.is_some()),
        ("--at", is_backup_id && arguments.at.is_some()),
    ];
    if let Some((flag, _)) = conflicts.into_iter().find(|(_, is_given)| *is_given) {
        let (what, remedy) = match is_backup_id {
            true => ("backup ID", "pass only one of them"),
            false => ("cluster name", "pass only one of them. Name objects as KIND/NAME"),
        };
        let message = format!("the {what} {operand:?} cannot be used with {flag}");
        return Err(Error::usage(message).with_remedy(remedy));
    }
    if is_backup_id {
        operand.parse::<PointName>().map_err(|error| Error::usage(error.to_string()))?;
        arguments.point = Some(operand.to_owned());
    } else if check_cluster_name(operand).is_ok() {
        arguments.cluster = Some(operand.to_owned());
    } else {
        let message = format!("{operand:?} is not a cluster name, a backup ID or KIND/NAME");
        return Err(Error::usage(message).with_remedy("to restore an export, use --from FILE"));
    }
    Ok(())
}

fn object_name(item: &Item) -> Option<ObjectName> {
    ObjectName::parse(&item.key.path).filter(|_| item.kind == ItemKind::Object)
}

/// Narrows the restore to exactly the named objects, as `--include` with their full paths does. Fails unless
/// the backup has every one of them.
pub(super) async fn select(
    references: &[ObjectReference],
    arguments: &mut RestoreArgs,
    choice: &mut RestoreItemSelection,
    (opened, key): (&OpenedPoint, &PointKey),
    context: &Context,
) -> Result<()> {
    if references.is_empty() {
        return Ok(());
    }
    check_source(opened, arguments.source.as_deref())?;
    let mut catalog = KindCatalog::default();
    catalog.add_backup(opened).await?;
    let kubernetes = &arguments.kubernetes;
    // A directory has no default namespace, so the name alone must be unique in the backup.
    let namespace = match kubernetes.namespace.first() {
        None if kubernetes.to_kubernetes => Some(default_namespace(&kubernetes.connection())?),
        namespace => namespace.cloned(),
    };
    let mut include = Vec::new();
    for reference in references {
        let search = ObjectSearch {
            reference: reference.clone(),
            namespace: namespace.clone(),
            source: arguments.source.clone(),
            catalog: catalog.clone(),
        };
        let found = search.find(opened);
        let Some(item) = found.first() else {
            return Err(search.not_found(arguments, opened, key, context).await);
        };
        check_unique(reference, &found)?;
        include.push(pattern(item, opened.info()));
    }
    choice.include = super::patterns("KIND/NAME", Patterns::new(&include))?;
    // Replaces the filter of -n, which kubectl ignores for cluster-scoped objects. It still excludes files.
    choice.filter = Some(Arc::new(ObjectFilter::default()));
    arguments.include = include;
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
struct ObjectSearch {
    reference: ObjectReference,
    /// `None` searches every namespace.
    namespace: Option<String>,
    source: Option<String>,
    catalog: KindCatalog,
}

impl ObjectSearch {
    fn matches(&self, item: &Item) -> bool {
        let is_in_scope = |name: &ObjectName| {
            self.namespace.is_none() || name.namespace.is_none() || name.namespace == self.namespace
        };
        self.source.as_ref().is_none_or(|source| *source == item.key.source)
            && object_name(item).is_some_and(|name| {
                is_in_scope(&name) && self.reference.matches(&name, &self.catalog)
            })
    }

    fn find<'p>(&self, opened: &'p OpenedPoint) -> Vec<&'p Item> {
        opened.manifest().items.iter().filter(|item| self.matches(item)).collect()
    }

    /// Returns the error for a missing object. It names an older backup or another namespace that
    /// has the object.
    async fn not_found(
        self,
        arguments: &RestoreArgs,
        opened: &OpenedPoint,
        key: &PointKey,
        context: &Context,
    ) -> Error {
        let (info, reference) = (opened.info(), self.reference.clone());
        let place = self.namespace.as_ref().map(|name| format!(" in namespace {name}"));
        let message = format!(
            "backup {}@{} has no {reference}{}",
            info.cluster_name,
            info.sequence,
            place.unwrap_or_default()
        );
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
            let is_default = self.namespace.is_some() && arguments.kubernetes.namespace.is_empty();
            is_default.then(|| "to use another namespace than the context's, pass -n".to_owned())
        };
        let lost = UnmatchedRestore {
            opened,
            key,
            wanted: Arc::new(move |item: &Item| self.matches(item)),
            names: &[],
            arguments,
            is_by_label: false,
            unknown_kinds: Vec::new(),
        };
        let error = Error::new(Code::NothingMatches, plain(&message));
        let error = lost.explain(error, context).await;
        match hint {
            Some(hint) => error.and_remedy(&plain(&hint)),
            None => error,
        }
    }
}
