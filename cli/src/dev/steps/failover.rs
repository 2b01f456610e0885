//! The demo's failover step: kills the leader between the first byte and the commit of an upload,
//! and checks that the backup is still acknowledged. The coordinators' logs confirm the timing of
//! the kill.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use client::{Error, Result};
use jiff::Timestamp;
use proto_types::{ByteCount, Code};

use super::DemoBackup;
use super::events::{
    BACKUP_COMMITTED, ServerLogEvent, ServerLogs, UPLOAD_PROGRESS, UPLOAD_STARTED,
};
use crate::dev::demo::Demo;
use crate::dev::runner::RunningCliCommand;
use crate::dev::state::COORDINATORS;
use crate::dev::wait;

/// Size of the incompressible file that is added before the third backup.
const BYTES: u64 = 72 << 20;
/// Minimum size that identifies the large upload.
const UPLOAD_BYTES_MIN: u64 = 64 << 20;
/// Upload rate limit, low enough that the kill happens mid-upload even on a fast machine.
const RATE: &str = "12MiB";
/// Timeout for the first uploaded byte, including reading and encryption.
const FIRST_BYTE_DEADLINE: Duration = Duration::from_secs(300);
/// Timeout for the running coordinators to apply an acknowledged backup.
const COMMIT_DEADLINE: Duration = Duration::from_secs(60);
/// Maximum number of attempts for a backup that fails with a retryable error.
const MAX_ATTEMPTS: u32 = 5;

impl Demo<'_> {
    /// Adds a large file to the source and kills the leader during its upload.
    pub(crate) async fn kill_leader_during_upload(&mut self) -> Result<(DemoBackup, usize)> {
        self.reporter.begin("losing the leader during an upload");
        self.add_incompressible()?;
        let logs = self.coordinator_logs();
        let begun = now();
        let arguments = self.backup_arguments(&["--limit-rate", RATE]);
        let mut running = self.runner.start(&arguments)?;
        let upload = match self.wait_for_first_byte(&logs, begun, &mut running).await {
            Ok(upload) => upload,
            Err(error) => {
                // Prefer the backup's own error, which is more specific.
                if running.has_exited()? {
                    running.finish().await?;
                }
                return Err(error);
            }
        };
        let (leader, term) = self.fleet()?.leader().await?;
        let pid = self.fleet()?.pid(leader).unwrap_or_default();
        self.fleet()?.kill(leader).await?;
        let killed = now();
        let leader_name = COORDINATORS[leader];
        let bytes = ByteCount::new(upload.number("bytes").unwrap_or(0));
        self.reporter.detail(&format!(
            "Killed the leader {leader_name} (PID {pid}, term {term}) with SIGKILL while {} \
             was receiving {bytes}.",
            upload.server
        ))?;
        let (backup, tries) = self.finish_with_retries(running, &arguments).await?;
        let committed = self.wait_for_commit(&logs, begun, &backup).await?;
        require_order(&upload, killed, &committed)?;
        let (successor, _) = self.fleet()?.leader().await?;
        let how = match tries {
            1 => "still completed".to_owned(),
            _ => format!("completed on attempt {tries}"),
        };
        self.reporter.report(&format!(
            "Killed the leader in the middle of a {} upload. {} took over, and backup {} {how}.",
            ByteCount::new(backup.added_bytes),
            COORDINATORS[successor],
            backup.name
        ))?;
        Ok((backup, leader))
    }

    /// Restarts the killed coordinator and waits until it has caught up.
    pub(crate) async fn restart_coordinator(&mut self, killed: usize) -> Result<()> {
        self.reporter.begin("bringing the killed coordinator back");
        self.fleet()?.start(killed)?;
        let applied = self.fleet()?.wait_caught_up(killed).await?;
        self.reporter.detail(&format!(
            "Restarted {}. It caught up to log index {applied} and has every bundle.",
            COORDINATORS[killed]
        ))
    }

    fn add_incompressible(&self) -> Result<()> {
        let source = self.state.path("source");
        let path = free_name(&source, "incompressible");
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(&path)
            .map_err(|error| Error::io("create", &path, &error))?;
        let mut piece = vec![0; 1 << 20];
        for _ in 0..BYTES / (1 << 20) {
            self.context.env.random.fill(&mut piece);
            file.write_all(&piece).map_err(|error| Error::io("write", &path, &error))?;
        }
        Ok(())
    }

    fn coordinator_logs(&self) -> ServerLogs {
        let files = COORDINATORS.iter().map(|name| ((*name).to_owned(), self.state.log(name)));
        ServerLogs::new(files.collect())
    }

    /// Waits until a coordinator logs that it has received data of the large bundle.
    async fn wait_for_first_byte(
        &mut self,
        logs: &ServerLogs,
        begun: Timestamp,
        running: &mut RunningCliCommand,
    ) -> Result<ServerLogEvent> {
        wait::until("the first byte of the upload", FIRST_BYTE_DEADLINE, async || {
            let events = logs.since(begun);
            let found = first_byte(&events);
            if found.is_none() && running.has_exited()? {
                return Err(Error::new(
                    Code::Internal,
                    "cannot test a failover during an upload: the backup finished before the logs \
                     showed that the upload of the demo's large file had started",
                ));
            }
            Ok(found)
        })
        .await
    }

    /// Waits for the interrupted backup to finish, and retries it after retryable errors.
    async fn finish_with_retries(
        &self,
        first: RunningCliCommand,
        arguments: &[std::ffi::OsString],
    ) -> Result<(DemoBackup, u32)> {
        let mut running = first;
        let mut tries = 1;
        loop {
            match running.finish().await {
                Ok(answer) => return Ok((DemoBackup::read(&answer)?, tries)),
                Err(error) if error.code().is_retryable() && tries < MAX_ATTEMPTS => {
                    tries += 1;
                    running = self.runner.start(arguments)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn wait_for_commit(
        &self,
        logs: &ServerLogs,
        begun: Timestamp,
        backup: &DemoBackup,
    ) -> Result<ServerLogEvent> {
        wait::until("the commit in the coordinators' logs", COMMIT_DEADLINE, async || {
            let events = logs.since(begun);
            Ok(events.into_iter().find(|event| {
                event.name == BACKUP_COMMITTED
                    && event.number("sequence") == Some(backup.sequence)
                    && event.text("cluster").is_some_and(|cluster| {
                        cluster == self.cluster.id || cluster == self.cluster.name
                    })
            }))
        })
        .await
    }
}

/// Returns the event for the first data of the large upload.
fn first_byte(events: &[ServerLogEvent]) -> Option<ServerLogEvent> {
    let started = events.iter().find(|event| {
        event.name == UPLOAD_STARTED
            && event.number("bytes").is_some_and(|bytes| bytes >= UPLOAD_BYTES_MIN)
    })?;
    let progress = events.iter().find(|event| {
        event.name == UPLOAD_PROGRESS
            && event.server == started.server
            && event.at >= started.at
            && event.text("lease") == started.text("lease")
            && event.text("bundle") == started.text("bundle")
    })?;
    // Keep the start event's size, because the progress event has only the bytes received so far.
    Some(started.at_time(progress.at))
}

/// Fails unless the kill happened between the first byte and the commit.
fn require_order(
    upload: &ServerLogEvent,
    killed: Timestamp,
    committed: &ServerLogEvent,
) -> Result<()> {
    if upload.at <= killed && killed < committed.at {
        return Ok(());
    }
    Err(Error::new(
        Code::Internal,
        format!(
            "the failover test missed the upload: the leader was killed at {killed}, but the \
             upload started at {} and was committed at {}",
            upload.at, committed.at
        ),
    )
    .with_remedy("run the demo again; this step depends on timing"))
}

/// Returns an unused file name in `directory`.
fn free_name(directory: &std::path::Path, base: &str) -> PathBuf {
    let mut path = directory.join(format!("{base}.bin"));
    let mut count = 1;
    while path.symlink_metadata().is_ok() {
        count += 1;
        path = directory.join(format!("{base}-{count}.bin"));
    }
    path
}

// The logs use the system clock, so the driver must use it too.
fn now() -> Timestamp {
    Timestamp::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dev::steps::events::ServerLogs;

    /// Parses `lines` as one server's log.
    fn events(lines: &[&str]) -> Vec<ServerLogEvent> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        std::fs::write(&path, lines.join("\n")).unwrap();
        ServerLogs::new(vec![("coordinator-1".to_owned(), path)]).since(Timestamp::UNIX_EPOCH)
    }

    const SMALL: &str = r#"{"timestamp":"2026-11-21T14:00:00Z","event":"upload_started","lease":"l","bundle":"s","bytes":900}"#;
    const SMALL_DATA: &str = r#"{"timestamp":"2026-11-21T14:00:01Z","event":"upload_progress","lease":"l","bundle":"s","bytes":900}"#;
    const LARGE: &str = r#"{"timestamp":"2026-11-21T14:00:02Z","event":"upload_started","lease":"l","bundle":"b","bytes":75497472}"#;
    const LARGE_DATA: &str = r#"{"timestamp":"2026-11-21T14:00:03Z","event":"upload_progress","lease":"l","bundle":"b","bytes":1048576}"#;

    #[test]
    fn only_large_bundle_progress_counts_as_first_byte() {
        assert!(first_byte(&events(&[SMALL, SMALL_DATA])).is_none());
        assert!(first_byte(&events(&[SMALL, SMALL_DATA, LARGE])).is_none());
        let found = first_byte(&events(&[SMALL, SMALL_DATA, LARGE, LARGE_DATA])).unwrap();
        assert_eq!(found.at, "2026-11-21T14:00:03Z".parse::<Timestamp>().unwrap());
        assert_eq!(found.number("bytes"), Some(75_497_472));
    }

    #[test]
    fn a_kill_outside_the_upload_is_an_error() {
        let upload = first_byte(&events(&[LARGE, LARGE_DATA])).unwrap();
        let commit = events(&[
            r#"{"timestamp":"2026-11-21T14:00:09Z","event":"point_committed","sequence":3}"#,
        ]);
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        assert!(require_order(&upload, at("2026-11-21T14:00:04Z"), &commit[0]).is_ok());
        assert!(require_order(&upload, at("2026-11-21T14:00:02Z"), &commit[0]).is_err());
        assert!(require_order(&upload, at("2026-11-21T14:00:10Z"), &commit[0]).is_err());
    }
}
