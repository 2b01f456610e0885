//! Gives a reinstalled agent the keys of a backup and a token, by writing them to its Secrets.

use ::kube::api::{PostParams, Request};
use backup::opened::OpenedBackup;
use backup::restore::{AgentRelease, AgentTarget, RestoreError};
use bundle::Kek;
use k8s_openapi::ByteString;
use proto_types::Code;
use serde_json::json;

use super::planner::agent_secrets::{KEK_ENTRY, PERSONAL_KEY, SIGNING_KEY_ENTRY, key_secret_name};
use super::planner::copies::namespace_exists;
use super::{KubeRestoreError, KubernetesTarget};
use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::{AgentSecret, SecretData, SecretLocation, TOKEN_ENTRY};

const KEY_SECRET_SUFFIX: &str = "-key";

/// Returns the namespace and the Deployment name of the agent that made a backup, or `None` if it
/// did not run in a pod of the backed-up cluster.
pub fn agent_location(backup: &OpenedBackup) -> Option<(String, String)> {
    let secret = key_secret_name(backup)?;
    Some((secret.namespace?, secret.name.strip_suffix(KEY_SECRET_SUFFIX)?.to_owned()))
}

fn error(code: Code, message: String) -> RestoreError {
    RestoreError::Target { code, remedy: None, source: message.into() }
}

/// Writes the cluster key and the signing key of a backup to the agent's Secret, and creates its
/// namespace if necessary. `api` is a client for `target`.
///
/// # Errors
/// Returns `WRONG_CLUSTER` for a cluster that is neither the backed-up one nor named in `target`,
/// and `ALREADY_EXISTS` if the Secret holds a cluster key that the backup does not contain.
#[proto::boxed]
pub async fn write_agent_keys(
    api: &KubeApi,
    backup: &OpenedBackup,
    release: &AgentRelease,
    target: &AgentTarget,
) -> Result<(), RestoreError> {
    let keyring = backup.keyring();
    let kek = keyring.keks().find(|(generation, _)| *generation == keyring.kek_generation());
    let (Some((_, kek)), Ok(signing)) = (kek, keyring.signing_key()) else {
        return Err(error(Code::WrongKey, PERSONAL_KEY.to_owned()));
    };
    check_cluster(api, backup, target).await?;
    create_namespace(api, &release.namespace).await?;
    let location = secret_location(release, target, KEY_SECRET_SUFFIX);
    let secret = AgentSecret::at(api.clone(), &location).excluded_from_backups();
    let entry = |text: &str| ByteString(text.as_bytes().to_vec());
    // Any other key may be the only one that decrypts some backups.
    let is_replaceable = |data: &SecretData| {
        data.get(KEK_ENTRY).is_none_or(|ByteString(bytes)| {
            let found = Kek::from_text(&String::from_utf8_lossy(bytes));
            found.is_ok_and(|found| keyring.generation_of(&found).is_some())
        })
    };
    let write = |data: &mut SecretData| {
        if is_replaceable(data) {
            data.insert(KEK_ENTRY.to_owned(), entry(&kek.to_text()));
            data.insert(SIGNING_KEY_ENTRY.to_owned(), entry(&signing.to_text()));
        }
    };
    secret.update(write).await?;
    if secret.read().await?.get(KEK_ENTRY) == Some(&entry(&kek.to_text())) {
        return Ok(());
    }
    let SecretLocation { namespace, name, .. } = location;
    let message = format!(
        "Secret {namespace}/{name} already holds another cluster key; nothing was changed. Check \
         the kubeconfig context, or save that Secret and delete it"
    );
    Err(error(Code::AlreadyExists, message))
}

/// Writes an enrollment token to the agent's identity Secret. Its namespace must exist.
#[proto::boxed]
pub async fn write_agent_token(
    release: &AgentRelease,
    target: &AgentTarget,
    token: &str,
) -> Result<(), ApiFailure> {
    let api = KubeApi::connect(&target.connection).await?;
    let secret = AgentSecret::at(api, &secret_location(release, target, "-identity"));
    let write = |data: &mut SecretData| {
        data.insert(TOKEN_ENTRY.to_owned(), ByteString(token.as_bytes().to_vec()));
    };
    secret.excluded_from_backups().update(write).await
}

fn secret_location(release: &AgentRelease, target: &AgentTarget, suffix: &str) -> SecretLocation {
    SecretLocation {
        connection: target.connection.clone(),
        namespace: release.namespace.clone(),
        name: format!("{}{suffix}", release.name),
    }
}

async fn check_cluster(
    api: &KubeApi,
    backup: &OpenedBackup,
    target: &AgentTarget,
) -> Result<(), RestoreError> {
    let name = api.name();
    if let Some(expected) = target.into_cluster.clone() {
        let is_named = expected == name;
        let other = KubeRestoreError::OtherName { expected, found: name.to_owned() };
        return if is_named { Ok(()) } else { Err(other.into()) };
    }
    let uid = api.cluster_uid().await?;
    if KubernetesTarget::sources_in(backup, &uid).await.map_err(RestoreError::Backup)?.is_empty() {
        let message = format!(
            "the kubeconfig points to cluster {name:?}, which is not the cluster that was backed \
             up; nothing was changed. Select another --context, or pass --into-cluster {name} if \
             this cluster replaces it"
        );
        return Err(error(Code::WrongCluster, message).with_flags());
    }
    Ok(())
}

async fn create_namespace(api: &KubeApi, name: &str) -> Result<(), ApiFailure> {
    if namespace_exists(api, name).await? {
        return Ok(());
    }
    let operation = RequestDescription { verb: "create", resource: "namespaces".to_owned() };
    let body = json!({"metadata": {"name": name}}).to_string().into_bytes();
    let create = || Request::new("/api/v1/namespaces").create(&PostParams::default(), body.clone());
    match api.request(&operation, create).await {
        Err(ApiFailure::Conflict(_)) if namespace_exists(api, name).await? => Ok(()),
        Err(ApiFailure::Conflict(_)) => Err(ApiFailure::Conflict(format!(
            "the namespace {name} is being deleted: run the command again when it is gone"
        ))),
        created => created.map(drop),
    }
}
