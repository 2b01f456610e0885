//! An agent without sources, for benchmarks with thousands of clusters. It has its own certificate
//! and connections, and makes the same calls as `agent/src/heartbeat.rs` and
//! `agent/src/triggers/requests`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto::v1::backup_client::BackupClient;
use proto::v1::keys_client::KeysClient;
use proto::v1::tasks_client::TasksClient;
use proto_types::Level;
use proto_types::env::{Clock, SystemClock};
use tokio::sync::watch;

use super::agents::BackupWriter;
use super::backups::UnchangedBackupWriter;
use crate::strongroom::BenchFleet;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Delay of the heartbeat that reports new schedules.
const REPORT_DELAY: Duration = Duration::from_millis(250);

/// Returns the version that a simulated agent reports.
pub(super) fn version() -> v1::AgentVersion {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    v1::AgentVersion { version, level: Level::NEWEST.get().into() }
}

/// An agent with an open session and one backup.
pub(super) struct SimulatedAgent {
    writer: UnchangedBackupWriter,
}

impl SimulatedAgent {
    /// Makes the cluster's first backup with the real backup engine, and takes over its session.
    pub(super) async fn start(fleet: &BenchFleet, number: usize) -> Result<Self> {
        drop(BackupWriter::start(fleet, number, None).await?);
        Ok(Self { writer: UnchangedBackupWriter::start(fleet, number, None).await? })
    }

    /// Sends heartbeats, the first after `delay`, and runs backup tasks until a call fails.
    pub(super) async fn run(mut self, delay: Duration) -> Result<Infallible> {
        let (client, (assigned, tasks)) =
            (self.writer.client(), watch::channel(Default::default()));
        tokio::select! {
            failed = send_heartbeats(client, delay, assigned) => failed,
            failed = self.run_tasks(tasks) => failed,
        }
    }

    async fn run_tasks(
        &mut self,
        mut tasks: watch::Receiver<v1::AgentAssignment>,
    ) -> Result<Infallible> {
        let (client, mut handled) = (self.writer.client(), BTreeSet::new());
        loop {
            tasks.changed().await?;
            let (assigned, mut running) = (tasks.borrow_and_update().tasks.clone(), Vec::new());
            for id in assigned.iter().map(|task| task.id).filter(|id| handled.insert(*id)) {
                let request = v1::UpdateTaskRequest {
                    write_id: Some(client.next_write_id()),
                    epoch: self.writer.epoch(),
                    id,
                    error: String::new(),
                };
                let started = client.call("starting a task", |channel| {
                    let request = request.clone();
                    async move { TasksClient::new(channel).update_task(request).await }
                });
                running.extend(started.await?.running.then_some(id));
            }
            if !running.is_empty() {
                self.writer.commit_for_tasks(running).await?;
                confirm(&client).await?;
            }
        }
    }
}

/// Makes the quorum read with which an agent confirms a backup with a second coordinator.
async fn confirm(client: &FleetClient) -> Result<()> {
    let (_, used) = client.channel();
    let other = client.configured_addresses().into_iter().find(|address| **address != *used);
    let other = other.context("the agent has only one coordinator")?;
    let read = client.call_one(&other, |channel| async move {
        KeysClient::new(channel).get_key_status(v1::GetKeyStatusRequest::default()).await
    });
    read.await.context("cannot confirm a backup")?;
    Ok(())
}

/// Sends heartbeats, the first after `delay`, and passes on each response's assignment.
pub(super) async fn send_heartbeats(
    client: Arc<FleetClient>,
    mut delay: Duration,
    assigned: watch::Sender<v1::AgentAssignment>,
) -> Result<Infallible> {
    let random_id = || Bytes::copy_from_slice(&fastrand::u128(..).to_le_bytes());
    let mut process = v1::AgentProcess {
        directory_id: random_id(),
        place_id: random_id(),
        host: "simulated".to_owned(),
        started_ms: SystemClock.now().as_millis(),
        acts: false,
    };
    let own = v1::CronSchedule { pattern: "30 2 * * *".to_owned(), time_zone: "UTC".to_owned() };
    let mut schedules = v1::AgentSchedules { own: Some(own), central: Vec::new() };
    loop {
        tokio::time::sleep(delay).await;
        let request = v1::AttendRequest {
            process: Some(process.clone()),
            agent: Some(version()),
            schedules: Some(schedules.clone()),
            ..Default::default()
        };
        let response = client.call("sending a heartbeat", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).attend(request).await }
        });
        let response = response.await?;
        ensure!(response.held.is_empty(), "an agent is on standby: {}", response.held);
        let assignment = response.assignment.context("the coordinators do not support tasks")?;
        let has_changed = schedules.central != assignment.schedules;
        delay = if has_changed { REPORT_DELAY } else { HEARTBEAT_INTERVAL };
        (process.acts, schedules.central) = (true, assignment.schedules.clone());
        assigned.send_replace(assignment);
    }
}
