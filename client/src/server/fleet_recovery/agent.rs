//! Restores the agent keys of a rebuilt cluster while the recovery key is at hand.

use backup::text::escape::plain;
use coordinator_core::State;
use proto_types::Code;
use source_kubernetes::{KubeApi, KubeConnection};

use super::options::RecoveryOptions;
use super::view::RecoveredAgentView;
use crate::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
use crate::backup::BackupKey;
use crate::connection::user_files::RECOVERY_PUB;
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::restore::agent_reinstall::{self, AgentInstaller, AgentTarget};
use crate::shell::quoted;
use crate::{Client, Error, Result};

const TOKEN_TTL_MS: u64 = 2 * 60 * 60 * 1000;

/// A cluster of the fleet, and the Kubernetes cluster that replaces it.
pub struct AgentRecovery {
    cluster: String,
    target: AgentTarget,
}

impl AgentRecovery {
    /// Resolves the option `cluster`. The clusters' own records are unsigned, so the name and the
    /// signing key must come from `state`.
    pub(super) async fn prepare(options: &RecoveryOptions, state: &State) -> Result<Option<Self>> {
        let Some(name) = &options.cluster else { return Ok(None) };
        let cluster = state.cluster_named(name).ok_or_else(|| {
            let names: Vec<String> = state.clusters().map(|it| plain(&it.name)).collect();
            Error::new(Code::ClusterNotFound, format!("the lost fleet has no cluster {name:?}"))
                .with_remedy(format!("omit --cluster, or pass one of: {}", names.join(", ")))
        })?;
        let mut recovery = Self::connect(&cluster.name, &options.connection).await?;
        recovery.target.signer = Some(cluster.signing_key.fingerprint());
        Ok(Some(recovery))
    }

    /// Selects the Kubernetes cluster that gets the keys of `cluster`.
    #[proto::boxed]
    pub async fn connect(cluster: &str, connection: &KubeConnection) -> Result<Self> {
        let into_cluster = Some(KubeApi::connect(connection).await?.name().to_owned());
        let target = AgentTarget { connection: connection.clone(), into_cluster, signer: None };
        Ok(Self { cluster: cluster.to_owned(), target })
    }

    /// Returns the cluster's name in the fleet and in the kubeconfig.
    pub fn destination(&self) -> (String, String) {
        (self.cluster.clone(), self.target.into_cluster.clone().unwrap_or_default())
    }

    /// Restores the keys and creates the agent's token. A failure is only a warning, because the fleet
    /// is recovered.
    pub(super) async fn run_or_warn(
        self,
        admin: &Client,
        key: LoadedRecoveryKey,
    ) -> Option<RecoveredAgentView> {
        let restored = self.run(admin, key).await;
        restored
            .inspect_err(|error| {
                let (cluster, into) = self.destination();
                admin.observer().warn(&format!(
                    "cannot prepare the agent of {}: {}. To try again, run `strongroom cluster \
                     enroll {} --again --shares --into-cluster {}`",
                    plain(&cluster),
                    error.cli_message(),
                    quoted(&cluster),
                    quoted(&into)
                ));
            })
            .ok()
    }

    /// Restores the keys and creates the agent's token.
    #[proto::boxed]
    pub async fn run(&self, admin: &Client, key: LoadedRecoveryKey) -> Result<RecoveredAgentView> {
        let (public, connection) = (key.secret().public(), &self.target.connection);
        // After a repeated rotation, the backups still need the retired key.
        let is_former = admin
            .describe_keys(false)
            .await?
            .former
            .iter()
            .any(|it| it.fingerprint == public.fingerprint().to_string());
        let public = if is_former { admin.session().enrolled_recovery_key()? } else { public };
        let keys =
            admin.restore_agent_keys(&self.cluster, &BackupKey::from(key), &self.target).await?;
        if !keys.is_restored {
            let approve =
                agent_reinstall::approve_command(&self.cluster, &keys.release, connection, &[]);
            admin.observer().warn(&format!(
                "the agent keeps the new keys that it has already created; a signer approves them \
                 with `{approve}`"
            ));
        }
        let pinned = admin.session().user_dir()?.join(RECOVERY_PUB);
        let issuer =
            EnrollTokenIssuer::new(admin.clone(), Some((pinned.as_path(), public))).await?;
        let wanted = EnrollTokenSpec {
            cluster: self.cluster.clone(),
            again: true,
            count: 1,
            ttl_ms: TOKEN_TTL_MS,
            ..EnrollTokenSpec::default()
        };
        let token = issuer.issue(&wanted).await?.token;
        agent_reinstall::write_agent_token(&keys.release, &self.target, &token).await?;
        Ok(RecoveredAgentView {
            cluster: self.cluster.clone(),
            install_command: agent_reinstall::install_command(&keys.release, connection, &token)?,
            needs_manifests: matches!(keys.release.installer, AgentInstaller::Manifests { .. }),
        })
    }
}
