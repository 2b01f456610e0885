//! Prepares the reinstallation of an agent in a pod: restores its keys, and builds the commands that
//! install it as it was installed before.

use std::path::PathBuf;

use backup::OpenedBackup;
use backup::restore::MissingAgent;
pub use backup::restore::{AgentInstaller, AgentRelease, AgentTarget};
use backup::source::KubeConnection;
use backup::store::BackupSelector;
use backup::text::escape::plain;
use bundle::BundleOrigin;
use proto::v1::ReadPurpose;
use proto_types::{Code, Sequence};
use serde::Serialize;
use serde_json::{Map, Value};
pub use source_kubernetes::restore::write_agent_token;
use source_kubernetes::restore::{agent_location, agent_release, write_agent_keys};
use source_kubernetes::{KubeApi, TOKEN_ENTRY};

use crate::backup::BackupKey;
use crate::keyring::access_log::Tolerance;
use crate::selector::unknown_cluster;
use crate::shell::quoted;
use crate::{Client, Error, Result};

/// The namespace and the Deployment name of an agent that was installed as the manual shows.
pub const DEFAULT_AGENT: &str = "strongroom-agent/strongroom-agent";
const CHART: &str = "deploy/helm/strongroom-agent";
/// Number of earlier backups that are searched for the agent's Helm values. The last backups before
/// its namespace was deleted may lack them.
const EARLIER_BACKUPS_MAX: usize = 10;

/// The result of [`Client::restore_agent_keys`].
#[derive(Debug)]
pub struct AgentKeysView {
    pub release: AgentRelease,
    /// `false` if the agent already has new keys, which are waiting for approval.
    pub is_restored: bool,
}

/// The arguments of the running command that the commands it recommends must repeat.
#[derive(Debug, Clone, Default)]
pub struct RepeatedArgs {
    /// The flags that select the fleet.
    pub fleet: Vec<String>,
    /// The flags that pass the key. A personal key has none, or only `--identity`.
    pub key: Vec<String>,
}

/// Returns whether this is a flag that passes the cluster key or the recovery key.
pub(super) fn is_key_flag(word: &str) -> bool {
    ["--kek", "--recovery-key", "--share", "--shares"].contains(&word)
}

/// The commands that protect a restored cluster again.
#[derive(Debug, Clone, Serialize)]
pub struct AgentInstallView {
    /// Installs the agent with a new token or, if `needs_manifests` is set, only gives it the token.
    pub install_command: String,
    /// Whether the agent's manifests must be applied too, because it was not a Helm release.
    pub needs_manifests: bool,
    /// Approves the agent's new keys. `None` if `install_command` restores the old ones.
    pub approve_command: Option<String>,
    /// The flags with which `cluster enroll` restores the old keys instead.
    #[serde(skip)]
    pub old_keys_flags: String,
}

fn command_line(words: &[String]) -> String {
    words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
}

fn words(all: &[&str]) -> Vec<String> {
    all.iter().map(|word| (*word).to_owned()).collect()
}

/// Returns the flags that select a cluster. Helm has its own name for the context's flag.
fn connection_args(connection: &KubeConnection, context_flag: &str) -> Vec<String> {
    // A list of files comes from `KUBECONFIG`, and neither Helm nor kubectl accepts it as a flag.
    let file = connection.kubeconfig.as_ref().filter(|it| std::env::split_paths(it).count() == 1);
    let file = file.map(|path| words(&["--kubeconfig", &path.display().to_string()]));
    let context = connection.context.as_ref().map(|context| words(&[context_flag, context]));
    file.into_iter().chain(context).flatten().collect()
}

/// Returns the shell command that installs an agent, or that gives the token to one without a Helm
/// release. `token` is not quoted, so it can be a command substitution. The Helm values may contain
/// secrets, so they are written to a private temporary file, which the command names.
pub fn install_command(
    release: &AgentRelease,
    connection: &KubeConnection,
    token: &str,
) -> Result<String> {
    let namespace = release.namespace.as_str();
    Ok(match &release.installer {
        AgentInstaller::Helm { release, values } => {
            let mut helm = words(&["helm", "upgrade", "--install", release, CHART]);
            helm.extend(words(&["-n", namespace, "--create-namespace"]));
            helm.extend(connection_args(connection, "--kube-context"));
            if !values.is_empty() {
                let file = write_values(values).map_err(|error| {
                    let message =
                        format!("cannot write the agent's Helm values to TMPDIR: {error}");
                    Error::new(Code::LocalIo, message)
                })?;
                helm.extend(words(&["-f", &file.display().to_string()]));
            }
            format!("{} --set token={token}", command_line(&helm))
        }
        AgentInstaller::Manifests { token_secret, token_key } => {
            let kubectl = [words(&["kubectl"]), connection_args(connection, "--context")].concat();
            let kubectl = command_line(&kubectl);
            let write = |name: &str, key: &str, flags: &str| {
                let secret = words(&["create", "secret", "generic", name, "-n", namespace]);
                format!(
                    "{kubectl} {} --from-literal={}={token} --dry-run=client -o yaml | {kubectl} \
                     apply{flags} -f -",
                    command_line(&secret),
                    quoted(key)
                )
            };
            // A GitOps tool reverts the mounted Secret, and an older agent reads only that one.
            let identity = format!("{}-identity", release.name);
            let identity = write(&identity, TOKEN_ENTRY, " --server-side --force-conflicts");
            format!("{identity} && {}", write(token_secret, token_key, ""))
        }
    })
}

fn write_values(values: &Map<String, Value>) -> std::io::Result<PathBuf> {
    let mut file = tempfile::Builder::new().prefix("agent-values-").suffix(".json").tempfile()?;
    serde_json::to_writer_pretty(&mut file, values)?;
    Ok(file.keep()?.1)
}

/// Returns the command that approves the new keys of an agent. `fleet` are the flags that select the
/// fleet.
pub fn approve_command(
    cluster: &str,
    release: &AgentRelease,
    connection: &KubeConnection,
    fleet: &[String],
) -> String {
    let mut command = words(&["strongroom", "cluster", "approve-lineage", cluster]);
    let agent = format!("{}/{}", release.namespace, release.name);
    if agent != DEFAULT_AGENT {
        command.extend(words(&["--agent", &agent]));
    }
    command.extend(connection_args(connection, "--context"));
    command.extend_from_slice(fleet);
    command_line(&command)
}

impl AgentInstallView {
    /// Builds the commands. They create the token themselves, so the restore needs neither the
    /// coordinators nor the admin role.
    pub(crate) fn new(cluster: &str, agent: &MissingAgent, args: &RepeatedArgs) -> Result<Self> {
        let MissingAgent { release, target } = agent;
        let mut target_args = connection_args(&target.connection, "--context");
        target_args
            .extend(target.into_cluster.iter().flat_map(|it| words(&["--into-cluster", it])));
        target_args
            .extend(target.signer.iter().flat_map(|it| words(&["--fingerprint", &it.to_string()])));
        let mut enroll = words(&["strongroom", "cluster", "enroll", cluster, "--again", "--quiet"]);
        enroll.extend_from_slice(&args.fleet);
        // A personal key cannot restore the agent's keys.
        let restores_keys = args.key.iter().any(|word| is_key_flag(word));
        if restores_keys {
            enroll.extend(args.key.iter().chain(&target_args).cloned());
        }
        let (enroll, connection) = (command_line(&enroll), &target.connection);
        let needs_manifests = matches!(release.installer, AgentInstaller::Manifests { .. });
        // An empty token would go unnoticed. The chart rejects any other text that is not a token.
        let install_command = if needs_manifests {
            format!("TOKEN=$({enroll}) && {}", install_command(release, connection, "\"$TOKEN\"")?)
        } else {
            install_command(release, connection, &format!("\"$({enroll} || echo failed)\""))?
        };
        let approve = || approve_command(cluster, release, &target.connection, &args.fleet);
        Ok(Self {
            install_command,
            needs_manifests,
            approve_command: (!restores_keys).then(approve),
            old_keys_flags: command_line(&[words(&["--shares"]), target_args].concat()),
        })
    }
}

impl Client {
    /// Writes a cluster's keys to the Secret of its agent, so that a reinstalled agent continues the
    /// cluster's backups without an approval. `key` is the recovery key or the cluster key. The call
    /// can be repeated.
    ///
    /// # Errors
    /// Returns `BAD_SIGNATURE` if the backup's origin is not verified, `WRONG_CLUSTER`
    /// if `target` does not confirm a rebuilt cluster, and `ALREADY_EXISTS` if the Secret holds
    /// unknown keys.
    #[proto::boxed]
    pub async fn restore_agent_keys(
        &self,
        cluster: &str,
        key: &BackupKey,
        target: &AgentTarget,
    ) -> Result<AgentKeysView> {
        let api = KubeApi::connect(&target.connection).await?;
        let mut rows = self.key_status(false).await?.clusters.into_iter();
        let row = rows.find(|row| row.cluster.as_ref().is_some_and(|it| it.name == cluster));
        let row = row.ok_or_else(|| unknown_cluster(cluster))?;
        let selector = if row.unapproved {
            // An impostor may have chosen the unapproved keys. None of their backups is complete.
            let mut backups = self.backup_infos(cluster, None).await?.into_iter();
            let approved = backups.find(|it| it.has_complete_source());
            let missing = || no_keys(Code::PointNotFound, cluster, "it has no complete backup");
            BackupSelector::Sequence(approved.ok_or_else(missing)?.sequence)
        } else {
            BackupSelector::Newest
        };
        let opened = match self.open_backup_for_agent(cluster, selector, key).await {
            // A recovery has lost the newer backups, and the agent that could make another is gone.
            Err(error)
                if error.code() == Code::Rollback
                    && let Some(head) = row
                        .cluster
                        .as_ref()
                        .filter(|it| it.next_sequence > it.head_sequence + 1) =>
            {
                self.observer()
                    .warn(&format!("{}; using the keys of that older backup", error.cli_message()));
                let selector = BackupSelector::Sequence(Sequence::new(head.head_sequence));
                self.open_backup_for_agent(cluster, selector, key).await?
            }
            opened => opened?,
        };
        let registered = row.cluster.as_ref().map(|it| &it.signing_key[..]);
        if !row.unapproved && registered != Some(&opened.signer().as_bytes()[..]) {
            let cause = "no backup has its current signing key";
            return Err(no_keys(Code::WrongKey, cluster, cause));
        }
        self.check_signer(&opened, target).await?;
        let release = self.find_agent_release(&opened, key).await?;
        let is_restored = match write_agent_keys(&api, &opened, &release, target).await {
            Err(error) if row.unapproved && error.code() == Code::AlreadyExists => false,
            written => written.map(|()| true)?,
        };
        Ok(AgentKeysView { release, is_restored })
    }

    /// Returns the installation of the agent that made the newest complete backup, or `None` if it ran
    /// on a host.
    #[proto::boxed]
    pub async fn previous_agent(
        &self,
        cluster: &str,
        key: &BackupKey,
    ) -> Result<Option<AgentRelease>> {
        let mut backups = self.backup_infos(cluster, None).await?.into_iter();
        let missing = || no_keys(Code::PointNotFound, cluster, "it has no complete backup");
        let info = backups.find(|it| it.has_complete_source()).ok_or_else(missing)?;
        let selector = BackupSelector::Sequence(info.sequence);
        let located = self.locate(cluster, selector, ReadPurpose::Read).await?;
        let opened = located.open(key, self.session()).await?;
        match agent_location(&opened) {
            Some(_) => self.find_agent_release(&opened, key).await.map(Some),
            None => Ok(None),
        }
    }

    async fn open_backup_for_agent(
        &self,
        cluster: &str,
        selector: BackupSelector,
        key: &BackupKey,
    ) -> Result<OpenedBackup> {
        self.locate(cluster, selector, ReadPurpose::Restore).await?.open(key, self.session()).await
    }

    /// Checks the origin of a backup. Anyone can encrypt keys of their choice for the recovery key,
    /// and could then decrypt the backups that the agent makes with them.
    async fn check_signer(&self, opened: &OpenedBackup, target: &AgentTarget) -> Result<()> {
        let (info, signer) = (opened.info(), opened.signer());
        let (cluster, found) = (info.cluster_name.as_str(), signer.fingerprint());
        let refuse = |cause: String| no_keys(Code::BadSignature, cluster, &cause);
        if opened.is_signer_replaced() {
            return Err(refuse(format!(
                "its backup is signed by {found}, which has been replaced"
            )));
        }
        match target.signer {
            Some(expected) if expected == found => return Ok(()),
            Some(expected) => {
                return Err(refuse(format!("its backup is signed by {found}, not by {expected}")));
            }
            None if opened.origin() == BundleOrigin::Proven => return Ok(()),
            None => {}
        }
        let log = self.access_log(cluster, Tolerance::Rollback).await?;
        let grants = log.state.grants.values();
        let leaves = grants.flat_map(|grant| log.fetched.leaves_in(grant.clusters));
        let granted: Vec<_> = leaves.filter(|leaf| leaf.id == info.cluster).collect();
        // Grants also list replaced keys, and do not say which key is the current one.
        if !granted.is_empty() && granted.iter().all(|leaf| leaf.signing_key == *signer) {
            return Ok(());
        }
        Err(refuse(format!("neither a pin nor a grant verifies its signing key, {found}"))
            .with_remedy("if that is the fingerprint that you saved, pass it with --fingerprint"))
    }

    /// Returns the agent's installation according to this backup, or to one shortly before it.
    async fn find_agent_release(
        &self,
        newest: &OpenedBackup,
        key: &BackupKey,
    ) -> Result<AgentRelease> {
        let (cluster, sequence) = (&newest.info().cluster_name, newest.info().sequence);
        let (namespace, name) = agent_location(newest).ok_or_else(|| {
            Error::usage(format!("the agent of {} did not run in one of its pods", plain(cluster)))
                .with_remedy(
                    "omit the key, and follow docs/start-machines.md#restore-a-lost-machine",
                )
        })?;
        let is_helm = |it: &AgentRelease| matches!(it.installer, AgentInstaller::Helm { .. });
        let mut found = agent_release(newest).await?;
        if !found.as_ref().is_some_and(is_helm) {
            let backups = self.backup_infos(cluster, None).await?.into_iter();
            for info in backups.filter(|it| it.sequence < sequence).take(EARLIER_BACKUPS_MAX) {
                let selector = BackupSelector::Sequence(info.sequence);
                let Ok(opened) = self.open_backup_for_agent(cluster, selector, key).await else {
                    continue;
                };
                let release = agent_release(&opened).await.ok().flatten();
                let release = release.filter(|it| {
                    opened.signer() == newest.signer()
                        && it.namespace == namespace
                        && it.name == name
                });
                if release.as_ref().is_some_and(is_helm) {
                    found = release;
                    break;
                }
                found = found.or(release);
            }
        }
        Ok(found.unwrap_or_else(|| {
            self.observer().warn(
                "the backups do not contain the agent's Helm values; pass them to Helm yourself",
            );
            let values =
                [("fullnameOverride".to_owned(), name.clone().into())].into_iter().collect();
            let installer = AgentInstaller::Helm { release: name.clone(), values };
            AgentRelease { namespace, name, installer }
        }))
    }
}

fn no_keys(code: Code, cluster: &str, cause: &str) -> Error {
    Error::new(code, format!("cannot restore the keys of cluster {}: {cause}", plain(cluster)))
        .with_remedy("to start the agent with new keys, create its token without a key")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use serde_json::json;

    use super::*;

    fn view(installer: AgentInstaller, kubeconfig: &str, key: &[&str]) -> AgentInstallView {
        let release = AgentRelease { namespace: "ops".into(), name: "sr".into(), installer };
        let connection =
            KubeConnection { kubeconfig: Some(kubeconfig.into()), context: Some("my new".into()) };
        let target = AgentTarget { connection, into_cluster: Some("new".into()), signer: None };
        let args = RepeatedArgs { fleet: Vec::new(), key: words(key) };
        AgentInstallView::new("harbour", &MissingAgent { release, target }, &args).unwrap()
    }

    #[test]
    fn install_command_has_the_values_in_a_private_file() {
        let given = json!({"env": {"PASSWORD": "hunter"}});
        let values = given.as_object().unwrap().clone();
        let view = view(AgentInstaller::Helm { release: "a".into(), values }, "/k", &["--shares"]);
        let file = view.install_command.split(' ').skip_while(|it| *it != "-f").nth(1).unwrap();
        assert_eq!(std::fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(serde_json::from_slice::<Value>(&std::fs::read(file).unwrap()).unwrap(), given);
        std::fs::remove_file(file).unwrap();
        assert_eq!(
            view.install_command.replace(file, "FILE"),
            "helm upgrade --install a deploy/helm/strongroom-agent -n ops --create-namespace \
             --kubeconfig /k --kube-context 'my new' -f FILE \
             --set token=\"$(strongroom cluster enroll harbour --again --quiet --shares \
             --kubeconfig /k --context 'my new' --into-cluster new || echo failed)\""
        );
        assert_eq!(view.approve_command, None);
    }

    #[test]
    fn identity_of_a_personal_key_still_needs_approval() {
        let installer =
            AgentInstaller::Helm { release: "a".into(), values: serde_json::Map::new() };
        let view = view(installer, "/k", &["--identity", "key.txt"]);
        assert!(view.install_command.contains("--quiet ||"), "{}", view.install_command);
        assert!(view.approve_command.is_some());
    }

    #[test]
    fn agent_without_helm_release_gets_a_token_secret() {
        let installer =
            AgentInstaller::Manifests { token_secret: "shared".into(), token_key: "t".into() };
        let view = view(installer, "/a:/b", &[]);
        assert_eq!(
            view.install_command,
            "TOKEN=$(strongroom cluster enroll harbour --again --quiet) && \
             kubectl --context 'my new' create secret generic sr-identity -n ops --from-literal=token=\"$TOKEN\" \
             --dry-run=client -o yaml | kubectl --context 'my new' apply --server-side --force-conflicts -f - && \
             kubectl --context 'my new' create secret generic shared -n ops --from-literal=t=\"$TOKEN\" \
             --dry-run=client -o yaml | kubectl --context 'my new' apply -f -"
        );
        let approve =
            "strongroom cluster approve-lineage harbour --agent ops/sr --context 'my new'";
        assert_eq!(view.approve_command.as_deref(), Some(approve));
    }
}
