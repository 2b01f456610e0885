//! Vault restore target. Selected secrets are restored through the Vault API. Without a selection,
//! the snapshot replaces the entire state, or is loaded into uninitialized nodes.

mod comparison;
mod config_items;
mod connection;
mod decide;
mod kv;
mod nodes;
mod preflight;
mod private_file;
mod seal_version;
mod secrets;
mod state;
mod stuck_nodes;
mod unsupported;

use std::collections::BTreeMap;
use std::path::PathBuf;

use backup::opened::OpenedBackup;
use backup::restore::{
    ConflictPolicy, RestoreOptions, RestoreStep, RestoreTarget, TargetFit, TargetRestore,
};
use bundle::Item;
use proto_types::Code;
use source_http::{BackedUpSource, SnapshotOrigin, TlsFiles, refusal};
use source_kubernetes::KubeConnection;
use vault_format::vault::UnsealKeySet;
use zeroize::Zeroizing;

use super::name_list::list;
use super::{BindingName, KIND, PortForwarding};

/// Options for restoring into Vault. Unset options default to the values in the backup.
#[derive(Clone, Default)]
pub struct VaultTarget {
    /// Address of one node, or of every node.
    pub addresses: Vec<String>,
    /// The target's AppBinding. In a full restore, its unsealer receives the unseal keys.
    pub app_binding: Option<BindingName>,
    /// Connection to the cluster that has the AppBinding or the Service.
    pub connection: KubeConnection,
    /// The cluster in which ports may be forwarded.
    pub forwarding: PortForwarding,
    /// TLS settings.
    pub tls: TlsFiles,
    /// Vault token. If `None`, the root token stored with the unseal keys is used.
    pub token: Option<Zeroizing<String>>,
    /// Unseal keys to use in addition to those in the backup.
    pub keys: UnsealKeySet,
    /// New file to which a full restore writes the unseal keys.
    pub keys_to: Option<PathBuf>,
    /// Version of each selected secret to restore, or `None` for the newest.
    pub version: Option<u64>,
    /// Whether the target may differ from the Vault that was backed up.
    pub may_be_another: bool,
    /// Whether a full restore may delete the pod of a stuck KubeVault node.
    pub may_restart_pods: bool,
    /// The oldest version that the nodes run, for a full restore into nodes that do not report it.
    pub server_version: Option<String>,
}

/// The key files from a cluster's other backups, by the generation of the snapshot that is restored. The
/// first file suits it best. A restore looks for them among the backup's external keys.
#[derive(Default)]
pub struct OtherKeyFiles(pub BTreeMap<String, Vec<Zeroizing<Vec<u8>>>>);

fn is_vault_origin(origin: &SnapshotOrigin) -> bool {
    !origin.vault.is_empty()
}

impl RestoreTarget for VaultTarget {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn supports_policy(&self, policy: ConflictPolicy) -> bool {
        policy != ConflictPolicy::Recreate
    }

    fn fit(&self, item: &Item) -> TargetFit {
        source_http::fit(item, is_vault_origin)
    }

    fn kube_connection(&self) -> Option<&KubeConnection> {
        Some(&self.connection)
    }

    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        self.plan_from(backup, request, Vec::new())
    }

    fn plan_versions<'a>(
        &'a self,
        mut versions: Vec<(&'a OpenedBackup, RestoreOptions)>,
    ) -> Option<RestoreStep<'a, Box<dyn TargetRestore + 'a>>> {
        let (backup, request) = versions.pop()?;
        Some(self.plan_from(backup, request, versions))
    }
}

impl VaultTarget {
    /// Plans the restore of a backup, with the selected items of the `earlier` ones, oldest first.
    fn plan_from<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
        earlier: Vec<(&'a OpenedBackup, RestoreOptions)>,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let source = BackedUpSource::of(backup, request, is_vault_origin)?;
            let kept = source.file(secrets::FILE).await?;
            let is_whole = source.is_whole() && kept.is_none();
            let unfit = match is_whole {
                true => self.version.map(|_| "--secret-version applies to individual secrets, but none are selected"),
                false => self.keys_to.as_ref().map(|_| "--keys-to does not apply, because restoring individual secrets does not change \
                 the unseal keys"),
            };
            if let Some(message) = unfit {
                let remedy =
                    "use --secret-version only with --include, and --keys-to only without it";
                return Err(refusal(Code::InvalidArgument, message, remedy).with_flags());
            }
            Ok(match is_whole {
                true => Box::new(state::plan(self, source).await?) as Box<dyn TargetRestore>,
                false => Box::new(secrets::plan(self, source, kept, earlier).await?),
            })
        })
    }
}
