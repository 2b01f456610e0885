//! Finds the `restore` flags and the pattern that restore a given item, for suggested commands and
//! error hints. No other module of the client branches on the kind of a source.

use backup::OpenedBackup;
use backup::inspect::item_kind_name;
pub(crate) use backup::patterns::escaped;
use backup::restore::{RestoreTarget, TargetFit, TargetUndo, UndoInputs};
use backup::store::BackupInfo;
use backup::text::escape::plain;
use bundle::{Item, ItemKind};
use neuvector_format::{endpoint, is_replaced_rule, is_rule};
use proto_types::Code;
use source_http::{SnapshotOrigin, is_record_of};
use source_kubernetes::{KubeConnection, ObjectName};
pub(crate) use source_kubernetes::{defined_namespace, object_name};
use source_neuvector::is_key;
use source_neuvector::restore::NeuVectorTarget;
use source_vault::consul::restore::ConsulTarget;
use source_vault::restore::VaultTarget;
use source_vault::{RestorableVersion, is_identity, version_to_restore};
pub(crate) use sources::history::is_deleted;
use vault_format::Product;

use crate::{Error, Result};

/// Returns the flags that restore an item to its origin, or `None` for items that go into a
/// directory. `is_other` means that a different version exists there and should be overwritten.
pub(crate) fn origin_flags(item: &Item, is_other: bool) -> Option<&'static [&'static str]> {
    let options: &[&str] = match item {
        _ if item.kind == ItemKind::Object => &["--to-kubernetes", "--on-conflict", "overwrite"],
        _ if is_record_of(item, Product::Vault) => &["--to-vault", "--on-conflict", "overwrite"],
        _ if is_record_of(item, Product::Consul) => &["--to-consul", "--on-conflict", "overwrite"],
        _ if is_key(item) => &["--to-neuvector", "--on-conflict", "overwrite"],
        _ => return None,
    };
    Some(if is_other { options } else { &options[..1] })
}

/// Returns whether a kind of target is a server, which selects items only by pattern.
pub(crate) fn is_server_target(kind: &str) -> bool {
    !["directory", "kubernetes"].contains(&kind)
}

/// Returns the index of the target that restores a single item best, if any can.
pub(crate) fn target_of(targets: &[Box<dyn RestoreTarget>], item: &Item) -> Option<usize> {
    let home = origin_flags(item, false).and_then(|flags| flags[0].strip_prefix("--to-"));
    let is_copied =
        |it: &dyn RestoreTarget| item.kind != ItemKind::Record && it.fit(item) == TargetFit::Copy;
    (targets.iter().position(|it| Some(it.kind()) == home))
        .or_else(|| targets.iter().position(|it| is_copied(&**it)))
}

/// Returns the `restore` arguments that select one item and its usual target. `has_children` means
/// that the backup has items below its path. For `is_other`, see [`origin_flags`].
pub(crate) fn item_args(
    item: &Item,
    info: &BackupInfo,
    has_children: bool,
    is_other: bool,
) -> Vec<String> {
    let mut args = Vec::new();
    if !item.key.path.is_empty() {
        args.extend(["--include".to_owned(), pattern(item, info)]);
    } else if info.proofs.len() > 1 && origin_flags(item, false).is_none() {
        args.extend(["--source".to_owned(), item.key.source.clone()]);
    }
    // A secret and a folder can have the same name, and the pattern would match both.
    if item.kind == ItemKind::Record && has_children {
        args.extend(["--exclude".to_owned(), pattern(item, info) + "/*"]);
    }
    args.extend(target_args(item, info, is_other));
    if let RestorableVersion::Version(number) = version_to_restore(item) {
        args.extend(["--secret-version".to_owned(), number.to_string()]);
    }
    args
}

/// Returns the `restore` arguments that select the Namespace `item` with its contents.
pub(crate) fn namespace_args(name: &str, item: &Item, info: &BackupInfo) -> Vec<String> {
    [vec!["--namespace".to_owned(), name.to_owned()], target_args(item, info, false)].concat()
}

/// Returns the `restore` arguments that select the usual target of an item.
pub(crate) fn target_args(item: &Item, info: &BackupInfo, is_other: bool) -> Vec<String> {
    let args = match origin_flags(item, is_other) {
        Some(flags) if info.proofs.len() > 1 => [&["--source", &item.key.source], flags].concat(),
        Some(flags) => flags.to_vec(),
        None => vec!["--to", "restored"],
    };
    args.into_iter().map(str::to_owned).collect()
}

/// Returns the flag of the target that suits these items.
pub(crate) fn usual_target_flag<'a>(items: impl Iterator<Item = &'a Item>) -> &'static str {
    let flags = items.filter_map(|item| Some(origin_flags(item, false)?[0]));
    flags.min_by_key(|flag| *flag != "--to-kubernetes").unwrap_or("--to")
}

/// Returns a remedy for a requested item that none of the selected targets accepts, if a snapshot
/// is involved.
pub(crate) fn wrong_target_hint(targets: &[Box<dyn RestoreTarget>], item: &Item) -> Option<String> {
    let path = String::from_utf8_lossy(&item.key.path);
    let servers = [
        (Product::Vault, has_target(targets, "vault")),
        (Product::Consul, has_target(targets, "consul")),
    ];
    match servers.into_iter().find(|(product, _)| is_record_of(item, *product)) {
        Some((_, true)) => None,
        Some((product, false)) => {
            let verb = product.name().to_lowercase();
            Some(format!(
                "{path} is inside a snapshot. Restore it with --to-{verb}, or restore {verb}.snap with \
                 --to and read it with `strongroom {verb} get`"
            ))
        }
        None => (item.kind == ItemKind::File
            && !has_directory(targets)
            && servers.iter().any(|(_, is_named)| *is_named))
        .then(|| {
            format!(
                "{path} is a file. Write it with --to DIR, or omit --include to restore the full snapshot \
                 into the server"
            )
        }),
    }
}

/// Returns a pattern that matches only this item.
pub(crate) fn pattern(item: &Item, info: &BackupInfo) -> String {
    let path = &item.key.path;
    let is_file = origin_flags(item, false).is_none();
    let mut pattern = String::new();
    if is_file && info.proofs.len() > 1 {
        pattern.push_str(&format!("/{}", plain(&item.key.source)));
    }
    // A bare name would match at any depth, even with the trailing slash of a mount.
    if is_file || path.split(|byte| *byte == b'/').filter(|part| !part.is_empty()).count() < 2 {
        pattern.push('/');
    }
    pattern + &escaped(path)
}

/// Plans the undo of a target that recorded its changes in a journal.
pub(crate) async fn plan_undo<'p>(
    kind: &str,
    inputs: UndoInputs<'p>,
) -> Result<Box<dyn TargetUndo + 'p>> {
    match kind {
        "directory" => Ok(source_directory::restore::plan_undo(inputs).await?),
        "kubernetes" => Ok(source_kubernetes::restore::plan_undo(inputs).await?),
        _ => Err(Error::new(
            Code::UnsupportedVersion,
            format!("cannot undo a restore to the {} target", plain(kind)),
        )
        .with_remedy("use the version of strongroom that ran the restore")),
    }
}

/// The credentials with which an undo connects to servers. The addresses in them are ignored.
#[derive(Default)]
pub struct ServerAccess {
    pub vault: VaultTarget,
    pub consul: ConsulTarget,
    pub neuvector: NeuVectorTarget,
}

impl ServerAccess {
    /// Returns the target that reaches a server at the addresses in a safety file. `is_replaced` is
    /// set if the restore may have changed the server's identity.
    pub(crate) fn target(
        &self,
        kind: &str,
        connection: KubeConnection,
        is_replaced: bool,
    ) -> Option<Box<dyn RestoreTarget>> {
        Some(match kind {
            "vault" => Box::new(VaultTarget {
                addresses: Vec::new(),
                app_binding: None,
                connection,
                may_be_another: is_replaced,
                ..self.vault.clone()
            }),
            "consul" => {
                let mut target = ConsulTarget { address: None, connection, ..self.consul.clone() };
                target.overrides.other_cluster = is_replaced;
                Box::new(target)
            }
            "neuvector" => Box::new(NeuVectorTarget {
                addresses: Vec::new(),
                connection,
                ..self.neuvector.clone()
            }),
            _ => return None,
        })
    }
}

/// Returns whether a safety file finds its server through a cluster, and cannot verify that cluster.
pub(crate) fn needs_context(file: &OpenedBackup) -> bool {
    let mut origins = file.manifest().items.iter().filter_map(SnapshotOrigin::of);
    origins.any(|origin| origin.app_binding.is_some())
}

/// Returns whether one of the targets is a directory.
pub(crate) fn has_directory(targets: &[Box<dyn RestoreTarget>]) -> bool {
    has_target(targets, "directory")
}

/// Returns whether one of the targets is a Kubernetes cluster.
pub(crate) fn has_cluster(targets: &[Box<dyn RestoreTarget>]) -> bool {
    has_target(targets, "kubernetes")
}

/// Returns whether one of the targets is a Vault.
pub(crate) fn has_vault(targets: &[Box<dyn RestoreTarget>]) -> bool {
    has_target(targets, "vault")
}

/// Returns whether one of the targets is a cluster or a server, which acts on the data that it gets.
pub(crate) fn has_server(targets: &[Box<dyn RestoreTarget>]) -> bool {
    targets.iter().any(|target| target.kind() != "directory")
}

fn has_target(targets: &[Box<dyn RestoreTarget>], kind: &str) -> bool {
    targets.iter().any(|target| target.kind() == kind)
}

/// Returns whether other items of its backup hold a part of an item, such as a rule's position or
/// an entity's groups.
pub(crate) fn is_spread(item: &Item) -> bool {
    is_key(item) || is_identity(item)
}

/// Returns the folder of a Vault's storage, if an item is the Consul key that holds its keyring.
pub(crate) fn vault_storage_folder(item: &Item) -> Option<&[u8]> {
    let folder = item.key.path.strip_suffix(b"core/keyring")?;
    (is_record_of(item, Product::Consul) && folder.ends_with(b"/")).then_some(folder)
}

/// Returns the key of a NeuVector rule. A new rule can get the ID, and so the path, of a deleted one.
pub(crate) fn rule_key(item: &Item) -> Option<String> {
    endpoint::key_of(str::from_utf8(&item.key.path).ok()?).filter(|key| is_rule(key))
}

/// Returns whether a change of an item's content is a deletion, after which another item took its
/// path. Returns `None` if that is unknown.
pub(crate) fn is_replaced(item: &Item, old: &[u8], new: &[u8]) -> Option<bool> {
    is_replaced_rule(&rule_key(item)?, old, new)
}

/// Returns the kind and name of a Kubernetes object, such as `Deployment shop/web`, or the path of
/// any other item. `kind` is that of the item, or of the target to which it is restored.
pub fn item_title(kind: &str, path: &str) -> String {
    let is_object = [item_kind_name(ItemKind::Object), "kubernetes"].contains(&kind);
    match ObjectName::parse(path.as_bytes()).filter(|_| is_object) {
        Some(ObjectName { kind, namespace: Some(at), name }) => {
            format!("{} {at}/{name}", kind.kind)
        }
        Some(ObjectName { kind, name, .. }) => format!("{} {name}", kind.kind),
        None => path.to_owned(),
    }
}
