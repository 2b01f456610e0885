//! Opens the agent's session, loads the newest backup from the coordinators and detects rollbacks.

use std::sync::Arc;

use backup::encrypt::EncryptError;
use backup::opened::check_head;
use backup::source::findings::{raise, send_batch};
use backup::store::{BackupInfo, RecencyClaim};
use bundle::RecoveryPublic;
use bytes::Bytes;
use proto::fleet_client::FleetClient;
use proto::v1::backup_client::BackupClient;
use proto::v1::catalog_client::CatalogClient;
use proto::{ApiError, v1};
use proto_types::shared_finding_kinds::RECOVERY_KEY_RETIRED;
use proto_types::{ClusterId, Code, Epoch, FleetId, Level, Sequence, SigningPublicKey};

use super::Engine;
use super::keys::UndecryptableParent;
use super::lost_keys::listed_bundles;
use crate::backup::findings::DetectedRollback;
use crate::backup::previous::{BackupHead, BundleLoader, PreviousBackup};
use crate::backup::{BackupError, open_error};
use crate::state_dir::StateDir;

/// Session parameters that the coordinators returned when they made this agent the active one.
pub(super) struct AgentSession {
    pub(super) fleet: FleetId,
    pub(super) cluster: ClusterId,
    pub(super) lineage: u32,
    /// The cluster's registered signing key.
    pub(super) signer: SigningPublicKey,
    /// The newest backup, if this agent cannot decrypt it.
    pub(super) undecryptable_parent: Option<UndecryptableParent>,
    pub(super) epoch: Epoch,
    /// Lower bound for the next sequence number. Restoring the coordinators leaves a gap.
    pub(super) next_sequence: Sequence,
}

impl AgentSession {
    /// Returns a loader for the bundles of this session's cluster.
    pub(super) fn loader<'a>(
        &self,
        state_dir: &'a StateDir,
        client: &'a Arc<FleetClient>,
        cluster_name: &'a str,
    ) -> BundleLoader<'a> {
        BundleLoader { state_dir, client, cluster_name, fleet: self.fleet, cluster: self.cluster }
    }
}

impl Engine {
    /// Makes this agent its cluster's active instance, if it is not already, and loads the newest
    /// backup.
    ///
    /// Fails if the coordinators are unreachable or refuse, or if their keys differ from the pinned
    /// ones.
    #[proto::boxed]
    pub async fn ensure_session(&mut self) -> Result<(), BackupError> {
        self.wait_for_caching().await;
        if self.synced {
            return Ok(());
        }
        let head = match self.session {
            None => self.open_session().await?,
            Some(_) => self.newest_backup().await?,
        };
        self.status.head_sequence = head.as_ref().map_or(0, |head| head.sequence);
        let opened = self.open_or_start_lineage(head.as_ref()).await;
        self.report_key_notices().await;
        self.previous = opened?;
        if let Some(previous) = &self.previous {
            self.state_dir.store_secret().promote_if_acknowledged(&previous.keyring)?;
        }
        self.announce_backup(head.as_ref().map_or(0, |head| head.committed_ms), false);
        self.detect_rollback();
        // An agent may have stopped between a commit and its report.
        if let Some(head) = &head {
            self.check_for_loss(head, None).await;
        }
        self.synced = true;
        Ok(())
    }

    /// Drops a session that the coordinators no longer know, so that the next use opens a new one.
    pub(crate) fn forget_session(&mut self) {
        self.session = None;
        self.synced = false;
        self.client.new_session();
    }

    /// Opens the session and returns the newest backup.
    async fn open_session(&mut self) -> Result<Option<v1::Point>, BackupError> {
        let response = match self.request_session().await {
            // After many failed writes, coordinators that received none of them treat new writes as
            // stale.
            Err(error) if error.code() == Code::SessionExpired => {
                self.client.new_session();
                self.request_session().await?
            }
            asked => asked?,
        };
        let session = match self.check_session(&response) {
            Err(error @ BackupError::OtherRecoveryKey { pinned, found }) => {
                // With its previous epoch, the agent would conclude that another one has replaced it.
                self.status.epoch = if self.status.epoch == 0 { 0 } else { response.epoch };
                let message = format!(
                    "the agent makes no backups, because it trusts the recovery key {pinned}, and the \
                     coordinators have the key {found}"
                );
                let raised = vec![raise(&RECOVERY_KEY_RETIRED, found.short(), message)];
                let sent = send_batch(&self.client, Epoch::new(response.epoch), raised, Vec::new());
                if let Err(error) = sent.await {
                    tracing::warn!(%error, "cannot report findings");
                }
                return Err(error);
            }
            session => session?,
        };
        let known =
            self.ack_journal.newest_acknowledged(session.cluster).map(|it| it.sequence.get());
        // An agent that stops during a commit has not recorded that backup.
        let possible = known.map(|sequence| sequence + 1);
        if self.status.epoch == 0 && possible < response.head.as_ref().map(|head| head.sequence) {
            // The state is outdated, as after an etcd restore, and may lack requests that have run.
            let path = self.config.state_dir.join(backup::source::REQUEST_LEDGER_FILE);
            if path.exists() {
                backup::files::replace(&path, b"")?;
            }
        }
        self.record_key_requests(response.key_orders, 0);
        self.client.update_members(response.coordinators).await;
        self.has_pending_rewraps = !response.key_bundles_owed.is_empty();
        // Open findings may predate this agent, so report everything again if there are any.
        self.reported = response.without_findings.then(Default::default);
        self.status.epoch = session.epoch.get();
        self.status.cluster = Some(session.cluster);
        tracing::info!(epoch = self.status.epoch, "session_opened");
        self.session = Some(session);
        self.may_have_crash_finding |= !response.without_findings;
        self.report_crashes().await;
        Ok(response.head)
    }

    async fn request_session(&self) -> Result<v1::OpenAgentSessionResponse, ApiError> {
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(self.client.next_write_id()),
            instance_id: Bytes::copy_from_slice(self.state_dir.instance().as_bytes()),
            agent: Some(crate::heartbeat::version()),
        };
        let opening = self.client.call("opening the agent's session", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).open_agent_session(request).await }
        });
        opening.await
    }

    fn check_session(
        &mut self,
        response: &v1::OpenAgentSessionResponse,
    ) -> Result<AgentSession, BackupError> {
        if response.level < u32::from(Level::RUNNING.get()) {
            // The request has ended the previous epoch.
            self.status.epoch = if self.status.epoch == 0 { 0 } else { response.epoch };
            let message = format!(
                "the fleet is at feature level {}, and this agent needs level {}; upgrade the \
                 coordinators first, as docs/operations/upgrade.md describes",
                response.level,
                Level::RUNNING
            );
            return Err(ApiError::new(Code::LevelTooLow, message).into());
        }
        let cluster = response.cluster.as_ref().ok_or(BackupError::Answer("cluster"))?;
        if cluster.name != self.config.cluster {
            return Err(BackupError::OtherCluster {
                expected: self.config.cluster.clone(),
                found: cluster.name.clone(),
            });
        }
        let ours = self.state_dir.signing_key().public();
        let signer = SigningPublicKey::from_slice(&cluster.signing_key)
            .map_err(|_| BackupError::Answer("signing key"))?;
        if signer == ours {
            if self.state_dir.signing_key_is_new() {
                // The new key was registered before a crash.
                self.state_dir.promote_signing_key()?;
            }
        } else if !self.state_dir.signing_key_is_new() {
            let (registered, ours) = (signer.fingerprint(), ours.fingerprint());
            return Err(BackupError::OtherSigningKey { registered, ours });
        }
        let half = |bytes: &[u8]| {
            <[u8; 32]>::try_from(bytes).map_err(|_| BackupError::Answer("recovery key"))
        };
        let found = RecoveryPublic {
            hpke: half(&response.recovery_hpke)?,
            signing: half(&response.recovery_signing)?,
        };
        self.follow_recovery(self.client.fleet(), found, &response.former_recovery_keys)?;
        let fleet = FleetId::from_slice(&response.fleet_id);
        let id = ClusterId::from_slice(&cluster.cluster_id);
        Ok(AgentSession {
            fleet: fleet.map_err(|_| BackupError::Answer("fleet ID"))?,
            cluster: id.map_err(|_| BackupError::Answer("cluster ID"))?,
            lineage: cluster.lineage,
            signer,
            undecryptable_parent: None,
            epoch: Epoch::new(response.epoch),
            next_sequence: Sequence::new(cluster.next_sequence.max(1)),
        })
    }

    /// Fetches the newest backup, after a run whose outcome is unknown.
    async fn newest_backup(&mut self) -> Result<Option<v1::Point>, BackupError> {
        let request = v1::GetPointRequest {
            cluster_name: self.config.cluster.clone(),
            which: Some(v1::get_point_request::Which::Newest(true)),
            stale: false,
        };
        let asked = self
            .client
            .call("fetching the latest backup", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).get_point(request).await }
            })
            .await;
        match asked {
            Ok(response) => {
                // The next sequence number jumps ahead after coordinators were lost.
                if let (Some(session), Some(cluster)) = (&mut self.session, &response.cluster) {
                    session.next_sequence = Sequence::new(cluster.next_sequence.max(1));
                }
                Ok(response.point)
            }
            // There is no backup to fence off, and the session response has the next sequence
            // number.
            Err(error) if error.code() == Code::PointNotFound => self.open_session().await,
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn open_previous(
        &self,
        backup: &v1::Point,
    ) -> Result<PreviousBackup, BackupError> {
        let session = self.session.as_ref().ok_or(EncryptError::Lost)?;
        let info = BackupInfo::from_wire(session.fleet, backup.clone())?;
        let mut previous = self.bundle_loader(session).open(BackupHead::from_wire(backup)?).await?;
        info.check_manifest(previous.current.sequence, &self.state_dir.signing_key().public())
            .map_err(open_error("cannot verify the previous backup"))?;
        let (hints, current) = (self.hints.clone(), previous.current.clone());
        let key = previous.head.manifest;
        let loaded =
            self.env.blocking("load hints", move || hints.load(key, &current.items)).await?;
        let listed = listed_bundles(backup)?;
        let is_short = !previous.needs.is_subset(&listed);
        if is_short {
            tracing::warn!(
                "the previous backup does not list all bundles that it needs; encrypting all data again"
            );
        }
        previous.is_absent = backup.absent_bundles > 0 || is_short;
        // The next commit is relative to the bundles that the coordinators list.
        previous.needs = listed;
        previous.hints = loaded.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot use the cache; reading all data again");
            vec![None; previous.current.items.len()]
        });
        Ok(previous)
    }

    /// Discards the cached newest backup, so that the next run fetches it.
    pub(super) fn forget_previous(&mut self) {
        self.previous = None;
        self.synced = false;
    }

    pub(super) fn bundle_loader<'a>(&'a self, session: &AgentSession) -> BundleLoader<'a> {
        session.loader(&self.state_dir, &self.client, &self.config.cluster)
    }

    /// Detects whether the coordinators have lost or are withholding backups that they acknowledged
    /// to this agent (invariant K3). A rollback needs investigation, but backups continue so that
    /// the cluster stays protected.
    fn detect_rollback(&mut self) {
        let Some(session) = &self.session else { return };
        let Some(seen) = self.ack_journal.newest_acknowledged(session.cluster) else { return };
        let offered = self.previous.as_ref().map(PreviousBackup::seen);
        // A backup that cannot be decrypted is unverified, but it does exist.
        let undecryptable_parent = session
            .undecryptable_parent
            .as_ref()
            .map(|undecryptable_parent| undecryptable_parent.head.sequence);
        let rolled_back = match offered {
            None if undecryptable_parent.is_some_and(|head| head >= seen.sequence) => false,
            None => true,
            Some(offered) => check_head(Some(seen), offered, RecencyClaim::Newest).is_err(),
        };
        if rolled_back {
            let offered = offered.map_or(Sequence::new(0), |offered| offered.sequence);
            tracing::error!(
                code = %Code::Rollback,
                acknowledged = seen.sequence.get(),
                offered = offered.get(),
                "the latest backup that the coordinators report is not the one they acknowledged"
            );
            self.rolled_back = Some(DetectedRollback { acknowledged: seen.sequence, offered });
        }
    }

    /// Records an acknowledged backup for later rollback detection.
    pub(super) async fn record_head(&mut self) {
        let (Some(session), Some(previous)) = (&self.session, &self.previous) else { return };
        let (fleet, cluster, seen) = (session.fleet, session.cluster, previous.seen());
        self.ack_journal.record(fleet, cluster, &self.config.cluster, seen).await;
    }
}
