//! The demo's failover step: kills the leader during an upload, and restarts it after the backup.

use std::time::Duration;

use client::{Error, Result};
use proto_types::{ByteCount, Code};

use super::{DemoBackup, events};
use crate::dev::demo::Demo;
use crate::dev::state::COORDINATORS;
use crate::dev::wait;

/// Size of the incompressible file that is added before the backup.
const BYTES: usize = 72 << 20;
/// Upload rate limit, low enough that the kill happens mid-upload even on a fast machine.
const RATE: &str = "12MiB";
/// Timeout for the first uploaded byte, including reading and encryption.
const FIRST_BYTE_DEADLINE: Duration = Duration::from_secs(300);
/// Maximum number of attempts for a backup that fails with a retryable error.
const MAX_ATTEMPTS: u32 = 5;

impl Demo<'_> {
    /// Adds a large file to the source, kills the leader during its upload, and restarts that
    /// coordinator once the backup is committed.
    pub(crate) async fn fail_over(&mut self) -> Result<DemoBackup> {
        self.reporter.begin("killing the leader during an upload");
        self.add_large_file()?;
        let earlier_uploads = self.count_uploads();
        let arguments = self.backup_arguments(&["--limit-rate", RATE]);
        let mut running = self.runner.start(&arguments)?;
        wait::until("the first byte of the upload", FIRST_BYTE_DEADLINE, async || {
            Ok((running.has_exited()? || self.count_uploads() > earlier_uploads).then_some(()))
        })
        .await?;
        let leader = self.fleet()?.leader().await?;
        self.fleet()?.kill(leader).await?;
        if running.has_exited()? {
            // Prefer the backup's own error, which is more specific.
            running.finish().await?;
            return Err(Error::new(
                Code::Internal,
                "the backup ended before the leader was killed",
            )
            .with_remedy("run the demo again; this step depends on timing"));
        }
        let mut attempts = 1;
        let backup = loop {
            match running.finish().await {
                Ok(answer) => break DemoBackup::read(answer)?,
                Err(error) if error.code().is_retryable() && attempts < MAX_ATTEMPTS => {
                    attempts += 1;
                    running = self.runner.start(&arguments)?;
                }
                Err(error) => return Err(error),
            }
        };
        let successor = self.fleet()?.leader().await?;
        let how = match attempts {
            1 => "still completed".to_owned(),
            _ => format!("completed on attempt {attempts}"),
        };
        self.reporter.report(&format!(
            "Killed the leader during a backup of {}. {} took over, and backup {} {how}.",
            ByteCount::new(backup.added_bytes),
            COORDINATORS[successor],
            backup.name
        ))?;

        self.reporter.begin("restarting the killed coordinator");
        self.fleet()?.start(leader)?;
        self.fleet()?.wait_caught_up(leader).await?;
        let name = COORDINATORS[leader];
        self.reporter.detail(&format!("Restarted {name}. It caught up with the new leader."))?;
        Ok(backup)
    }

    fn add_large_file(&self) -> Result<()> {
        let path = self.state.path("source/incompressible.bin");
        let mut content = vec![0; BYTES];
        self.context.env.random.fill(&mut content);
        std::fs::write(&path, content).map_err(|error| Error::io("write", &path, &error))
    }

    /// Returns the number of uploads of which a coordinator has logged the first byte.
    fn count_uploads(&self) -> usize {
        let logs = COORDINATORS.map(|name| self.state.log(name));
        logs.iter().map(|log| events::named(log, "upload_progress").len()).sum()
    }
}
