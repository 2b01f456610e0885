//! Fills a benchmark fleet with backups by committing them directly through the API, without
//! running an agent. Each is a signed statement that the cluster has not changed since its previous
//! backup.

use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::state_dir::StateDir;
use anyhow::{Context, Result};
use bytes::Bytes;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto::v1::backup_client::BackupClient;
use proto_types::env::{Clock, SystemClock};
use proto_types::{BackupStatement, BundleId, ClusterId, Epoch, FleetId, Sequence};
use tokio::task::JoinSet;

use super::agents::{self, BenchAgentParts};
use super::{CLUSTER_COUNT, simulated_agent};
use crate::process::interrupt;
use crate::strongroom::BenchFleet;

/// Commits unchanged backups for one cluster.
pub(super) struct UnchangedBackupWriter {
    state_dir: StateDir,
    client: Arc<FleetClient>,
    statement: BackupStatement,
    head: v1::Point,
}

impl UnchangedBackupWriter {
    /// Takes over the session of a stopped agent that has at least one backup.
    pub(super) async fn start(
        fleet: &BenchFleet,
        number: usize,
        first: Option<&str>,
    ) -> Result<Self> {
        let BenchAgentParts { state_dir, client, .. } = agents::open(fleet, number, first)?;
        let request = v1::OpenAgentSessionRequest {
            write_id: Some(client.next_write_id()),
            instance_id: state_dir.instance().as_bytes().to_vec().into(),
            agent: Some(simulated_agent::version()),
        };
        let session = client
            .call("opening the session", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).open_agent_session(request).await }
            })
            .await?;
        let cluster = session.cluster.context("a session without a cluster")?;
        let head = session.head.context("the cluster has no backup yet")?;
        let statement = BackupStatement {
            fleet: FleetId::from_slice(&session.fleet_id)?,
            cluster: ClusterId::from_slice(&cluster.cluster_id)?,
            lineage: cluster.lineage,
            sequence: Sequence::new(head.sequence),
            epoch: Epoch::new(session.epoch),
            taken: SystemClock.now(),
            manifest: BundleId::from_slice(&head.manifest_id)?,
            key_bundle: BundleId::from_slice(&head.key_bundle_id)?,
        };
        Ok(Self { state_dir, client, statement, head })
    }

    /// Returns the agent's client.
    pub(super) fn client(&self) -> Arc<FleetClient> {
        self.client.clone()
    }

    /// Returns the epoch of the agent's session.
    pub(super) fn epoch(&self) -> u64 {
        self.statement.epoch.get()
    }

    /// Commits one backup.
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.commit_for_tasks(Vec::new()).await
    }

    /// Commits one backup that ends the agent's runs of these tasks.
    pub(super) async fn commit_for_tasks(&mut self, tasks: Vec<u64>) -> Result<()> {
        self.statement.sequence = self.statement.sequence.next();
        self.statement.taken = SystemClock.now();
        let signature = self.state_dir.signing_key().sign_statement(&self.statement);
        let unchanged = v1::UnchangedPoint { signature: Bytes::copy_from_slice(&signature) };
        let request = v1::CommitPointRequest {
            write_id: Some(self.client.next_write_id()),
            epoch: self.statement.epoch.get(),
            lease_id: Bytes::new(),
            sequence: self.statement.sequence.get(),
            parent_manifest_id: self.head.manifest_id.clone(),
            taken_ms: self.statement.taken.as_millis(),
            content: Some(v1::commit_point_request::Content::Unchanged(unchanged)),
            proofs: self.head.proofs.clone(),
            items: self.head.items,
            logical_bytes: self.head.logical_bytes,
            requested: !tasks.is_empty(),
            tasks,
            skipped_sources: Vec::new(),
            kube_system_uids: Vec::new(),
        };
        self.client
            .call("committing a backup", |channel| {
                let request = request.clone();
                async move { BackupClient::new(channel).commit_point(request).await }
            })
            .await?;
        Ok(())
    }

    /// Commits backups until `until` returns true. Returns the longest interval between two
    /// acknowledgments.
    pub(super) async fn longest_gap(&mut self, until: &dyn Fn() -> bool) -> Result<Duration> {
        let mut longest = Duration::ZERO;
        let mut last = Instant::now();
        loop {
            self.commit().await?;
            let now = Instant::now();
            longest = longest.max(now - last);
            last = now;
            if until() {
                return Ok(longest);
            }
        }
    }
}

/// Commits backups for all clusters until the fleet has `backups` of them.
pub(super) async fn load(fleet: &BenchFleet, backups: usize) -> Result<()> {
    let per_cluster = (backups / CLUSTER_COUNT + 1) as u64;
    let mut tasks = JoinSet::new();
    for number in 0..CLUSTER_COUNT {
        let mut cluster = UnchangedBackupWriter::start(fleet, number, None).await?;
        tasks.spawn(async move {
            while cluster.statement.sequence.get() < per_cluster {
                cluster.commit().await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(task) = tasks.join_next().await {
        interrupt::check()?;
        task.context("loading panicked")??;
    }
    Ok(())
}
