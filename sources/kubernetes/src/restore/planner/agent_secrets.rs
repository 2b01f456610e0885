//! Handles the Secrets that hold an agent's identity and cluster key.
//!
//! They are never restored as objects. If the Secret with the cluster key is missing, as after the
//! agent's namespace was deleted, it is rebuilt from the backup's keys, so that the restored agent
//! can continue its backups.

use std::sync::Arc;

use backup::opened::OpenedBackup;
use backup::restore::{OmissionReason, RestoreAction};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bundle::Keyring;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::KindCatalog;
use crate::api::secret::{AGENT_SECRET_LABEL, is_agent_secret};
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::restore::plan::{KubePlan, PlannedObject};
use crate::restore::{KubeOptions, KubeRestoreError, KubernetesTarget};

/// The reason for skipping the cluster key's Secret when the backup's keyring lacks that key.
pub(crate) const PERSONAL_KEY: &str =
    "a personal key cannot restore the cluster key; pass --kek or the shares";

/// The entries of the cluster key's Secret.
pub(crate) const KEK_ENTRY: &str = "kek.key";
pub(crate) const SIGNING_KEY_ENTRY: &str = "signing.key";

/// Returns the name of the Secret in which the agent that made a backup stores its cluster key.
pub(crate) fn key_secret_name(backup: &OpenedBackup) -> Option<ObjectName> {
    let mut sources = backup.manifest().metadata.values();
    sources.find_map(|metadata| KindCatalog::decode(metadata).cluster_key_secret())
}

/// Returns the cluster key's Secret, in the format in which the agent stores it.
fn key_secret(name: &ObjectName, keyring: &Keyring) -> Arc<Zeroizing<Vec<u8>>> {
    let kek = keyring.keks().find(|(generation, _)| *generation == keyring.kek_generation());
    let data = json!({
        KEK_ENTRY: kek.map(|(_, kek)| BASE64_STANDARD.encode(kek.to_text())),
        SIGNING_KEY_ENTRY: keyring.signing_key().ok().map(|key| BASE64_STANDARD.encode(key.to_text())),
    });
    let labels = json!({AGENT_SECRET_LABEL: "true"});
    let metadata = json!({"name": name.name, "namespace": name.namespace, "labels": labels});
    Arc::new(normalize::encode(&json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "metadata": metadata, "data": data,
    })))
}

/// Adds the cluster key's Secret to `objects` if the selection covers it, and its namespace is
/// restored in place in the original cluster. As a dependency, it is created only if it is missing.
/// A team never gets it, whatever its ServiceAccount may do.
pub(crate) async fn add_key_secret(
    cluster_uid: Option<&str>,
    backup: &OpenedBackup,
    options: &KubeOptions,
    objects: &mut Vec<PlannedObject>,
) -> Result<Option<ObjectName>, KubeRestoreError> {
    if backup.is_safety_file() || options.is_for_team() {
        return Ok(None);
    }
    let manifest = backup.manifest();
    for (source, metadata) in &manifest.metadata {
        let Some(name) = KindCatalog::decode(metadata).cluster_key_secret() else { continue };
        let is_sibling = |object: &&PlannedObject| {
            object.name.namespace == name.namespace && !object.is_copy() && !object.is_dependency
        };
        let mut items = manifest.items.iter();
        let item =
            items.find(|item| item.key.source == *source && item.kind == bundle::ItemKind::Object);
        let (Some(sibling), Some(mut item), Err(index)) = (
            objects.iter().find(is_sibling).cloned(),
            item.cloned(),
            objects.binary_search_by(|object| object.name.cmp(&name)),
        ) else {
            continue;
        };
        item.key.path = name.path();
        let bytes = key_secret(&name, backup.keyring());
        let is_selected = options.choice.selection().chooses(&item.key.path)
            && options.choice.matches_name(&item)
            && options.choice.matches_content(&bytes);
        let Some(uid) = cluster_uid.filter(|_| is_selected) else { continue };
        if !KubernetesTarget::sources_in(backup, uid).await?.contains(source) {
            continue;
        }
        let remark = "rebuilt from the backup's keys";
        let mut secret = sibling.dependency(name.clone(), bytes, remark);
        secret.backup.is_key = true;
        objects.insert(index, secret);
        return Ok(Some(name));
    }
    Ok(None)
}

/// Skips objects that would create or overwrite an agent's Secret. An agent of an older version
/// includes such Secrets in its backups.
pub(crate) fn skip_agent_secrets(objects: &mut [PlannedObject]) {
    let is_secret = |object: &&mut PlannedObject| object.name.kind.is("", "Secret");
    for object in objects.iter_mut().filter(is_secret).filter(|object| !object.is_dependency) {
        let backed_up: Value = backup::json::parse(&object.bytes).unwrap_or_default();
        let live = object.target.live.as_ref().map(|live| live.value()).unwrap_or_default();
        if [backed_up, live].iter().any(|value| is_agent_secret(&object.name.kind, value)) {
            object.exclude(Some("it holds the identity or key of a strongroom agent"));
        }
    }
}

/// Keeps the cluster key's Secret in the plan as a selected object if it is missing and is skipped
/// with its terminating namespace. As a dependency, it would be dropped without a report.
pub(crate) fn report_missing_key_secret(objects: &mut [PlannedObject], name: Option<&ObjectName>) {
    for object in objects.iter_mut().filter(|object| Some(&object.name) == name) {
        if object.left_out == Some(OmissionReason::Ending) && object.target.uid.is_none() {
            object.is_dependency = false;
        }
    }
}

impl KubePlan {
    /// Returns the index of the cluster key's Secret, if the plan creates it.
    pub(crate) fn key_secret_index(&self) -> Option<usize> {
        let name = self.key_secret.as_ref()?;
        let index = self.index_of(name)?;
        (self.objects[index].action == RestoreAction::Create).then_some(index)
    }

    /// Replaces the keys in the cluster key's Secret, or skips it if they are unknown.
    pub(crate) fn set_cluster_keys(&mut self, keyring: Option<&Keyring>) {
        let Some(index) = self.key_secret_index() else { return };
        let object = &mut self.objects[index];
        match keyring {
            Some(keyring) if keyring.is_read_only() => {
                object.exclude(Some(PERSONAL_KEY));
                self.warnings.insert(0, format!("{} is not restored: {PERSONAL_KEY}", object.path));
            }
            Some(keyring) => object.bytes = key_secret(&object.name, keyring),
            None => object.exclude(Some("the current cluster key is unknown")),
        }
    }
}
