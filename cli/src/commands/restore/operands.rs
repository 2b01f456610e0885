//! The positional arguments of `restore`: a cluster or backup ID, then objects as `KIND/NAME`.

use backup::text::escape::plain;
use client::{Error, Result};
use proto_types::{BackupId, check_cluster_name};
use source_kubernetes::restore::ObjectReference;

use super::RestoreArgs;
use crate::commands::flags::bucket_args::conflicts_with_file;

/// Whether a positional argument names an object. Cluster names and backup IDs have no slash.
pub(super) fn is_object(operand: &str) -> bool {
    operand.contains('/')
}

/// Validates the positional arguments and turns them into the equivalent flags. Returns the objects.
pub(super) fn apply(arguments: &mut RestoreArgs) -> Result<Vec<ObjectReference>> {
    let selectors = [
        ("--cluster", &arguments.cluster),
        ("--at", &arguments.at),
        ("--backup", &arguments.backup),
    ];
    if let Some((flag, _)) = selectors.into_iter().find(|(_, value)| value.is_some())
        && arguments.export_file().is_some()
    {
        return Err(conflicts_with_file(flag));
    }
    if (arguments.loss.is_some() || arguments.deleted) && arguments.export_file().is_some() {
        return Err(conflicts_with_file(if arguments.deleted { "--deleted" } else { "--loss" }));
    }
    if arguments.partial && (arguments.loss.is_some() || arguments.deleted) {
        return Err(Error::usage(
            "--partial reads one backup, so it cannot be used with --deleted or --loss",
        ));
    }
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
                         object of a kind, use --kind. Select files with --include",
                    ));
            }
        }
    }
    let has_service_target =
        arguments.vault.to_vault || arguments.consul.to_consul || arguments.neuvector.to_neuvector;
    let Some(first) = objects.first() else {
        if has_service_target || arguments.to.is_some() || arguments.kubernetes.to_kubernetes {
            return Ok(objects);
        }
        if arguments.deleted {
            (arguments.kubernetes.to_kubernetes, arguments.is_target_implied) = (true, true);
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
        ("--helm-release", !kubernetes.helm_release.is_empty()),
        ("--selector", !kubernetes.selector.is_empty()),
        ("--prune", kubernetes.prune),
        ("more than one namespace", kubernetes.namespace.len() > 1),
    ];
    if let Some((filter, _)) = filters.into_iter().find(|(_, is_given)| *is_given) {
        return Err(Error::usage(format!("{first}: KIND/NAME cannot be used with {filter}"))
            .with_remedy("either name objects in one namespace, or select them with flags"));
    }
    kubernetes.to_kubernetes |= arguments.to.is_none();
    Ok(objects)
}

/// Sets `--cluster` or `--backup` from the first positional argument.
fn select_backup(arguments: &mut RestoreArgs, operand: &str) -> Result<()> {
    let is_backup_id = operand.contains('@');
    let conflicts = [
        ("--cluster", arguments.cluster.is_some()),
        ("--from FILE", arguments.export_file().is_some()),
        ("--backup", is_backup_id && arguments.backup.is_some()),
        ("--at", is_backup_id && arguments.at.is_some()),
        ("--deleted", is_backup_id && arguments.deleted),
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
        operand.parse::<BackupId>().map_err(|error| Error::usage(error.to_string()))?;
        arguments.backup = Some(operand.to_owned());
    } else if check_cluster_name(operand).is_ok() {
        arguments.cluster = Some(operand.to_owned());
    } else {
        let message = format!("{operand:?} is not a cluster name, a backup ID or KIND/NAME");
        return Err(Error::usage(message).with_remedy("to restore an export, use --from FILE"));
    }
    Ok(())
}
