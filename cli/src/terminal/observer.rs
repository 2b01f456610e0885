//! Shows the messages and progress of client workflows on the terminal. If the command is
//! interrupted, releases its read leases, which keep backups from being deleted while they are
//! read.

use std::io::Write;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use client::restore::{CommandLine, UndoCommand, WriteLog};
use client::{Observer, ProgressIndicator, ProgressUnit, ReadLeases, Result};
use indicatif::ProgressBar;

use crate::output::Screen;
use crate::process::signals::{self, FatalSignals};
use crate::views::restore::write_lines;

/// Maximum time to wait for the coordinators when releasing leases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the signal handler is installed. Until then, signals have their default effect.
static HAS_HANDLER: Mutex<bool> = Mutex::new(false);
/// The message to print on an interrupt.
static INTERRUPT_MESSAGE: OnceLock<&'static str> = OnceLock::new();
/// The writes of the running restore.
static RESTORE_WRITES: Mutex<Option<WriteLog>> = Mutex::new(None);
/// The command that resumes the running restore.
static RESUME_COMMAND: OnceLock<CommandLine> = OnceLock::new();
/// The command that undoes the running restore.
static UNDO_COMMAND: OnceLock<UndoCommand> = OnceLock::new();

/// Makes an interrupt print the items that a restore has changed, and the command that resumes it.
pub(crate) fn report_writes_on_interrupt(log: &WriteLog, resume: CommandLine) {
    RESUME_COMMAND.get_or_init(|| resume);
    *RESTORE_WRITES.lock().unwrap_or_else(PoisonError::into_inner) = Some(log.clone());
}

impl Observer for Screen {
    fn warn(&self, message: &str) {
        Self::warn(self, message);
    }

    fn note(&self, message: &str) {
        Self::note(self, message);
    }

    fn start_progress(&self, unit: ProgressUnit) -> Arc<dyn ProgressIndicator> {
        let bar = match unit {
            ProgressUnit::Bytes => self.byte_bar(),
            ProgressUnit::Items => self.count_bar(),
        };
        Arc::new(TerminalProgress { bar, screen: self.clone() })
    }

    fn prepare_for_interrupt(
        &self,
        leases: &ReadLeases,
        message: Option<&'static str>,
    ) -> Result<()> {
        let mut has_handler = HAS_HANDLER.lock().unwrap_or_else(PoisonError::into_inner);
        // Signals belong to the program that captures the output.
        if !*has_handler && self.captured().is_none() {
            signals::on_interrupt(clean_up(self.clone(), leases.clone()))?;
            *has_handler = true;
        }
        if let Some(message) = message {
            INTERRUPT_MESSAGE.get_or_init(|| message);
        }
        Ok(())
    }
}

/// Makes the caller responsible for all signals, and for releasing the read leases after one.
pub(crate) fn claim_interrupts(screen: &Screen) -> Result<FatalSignals> {
    // Signals belong to the program that captures the output.
    if screen.captured().is_some() {
        return Ok(FatalSignals::none());
    }
    *HAS_HANDLER.lock().unwrap_or_else(PoisonError::into_inner) = true;
    FatalSignals::listen()
}

async fn clean_up(screen: Screen, leases: ReadLeases) {
    if let Some(message) = INTERRUPT_MESSAGE.get() {
        // Start a new line after the progress bar and the terminal's `^C`.
        screen.note("");
        match RESUME_COMMAND.get() {
            Some(command) => screen.note(&format!("{message}; to resume it, run `{command}`")),
            None => screen.note(message),
        }
    }
    release_leases(&leases).await;
    // This must come last, because it can block the threads that other tasks need.
    let log = RESTORE_WRITES.lock().unwrap_or_else(PoisonError::into_inner).take();
    let Some(writes) = log.map(|log| log.freeze()) else { return };
    if screen.is_json() {
        let json = backup::text::escape::plain_json(
            &serde_json::json!({ "writes": writes, "undo": UNDO_COMMAND.get() }).to_string(),
        );
        let _ = writeln!(std::io::stderr(), "{json}");
    }
    write_lines(&writes).lines().for_each(|line| screen.note(line));
    screen.note(&writes.summary());
    if let Some(undo) = UNDO_COMMAND.get() {
        screen.note(&undo.instruction());
    }
}

/// Makes an interrupt print the command that undoes the restore.
pub(crate) fn report_undo_on_interrupt(undo: &UndoCommand) {
    UNDO_COMMAND.get_or_init(|| undo.clone());
}

/// Releases the read leases before the process exits.
pub(crate) async fn release_leases(leases: &ReadLeases) {
    if tokio::time::timeout(RELEASE_TIMEOUT, leases.release_all()).await.is_err() {
        tracing::warn!(
            "cannot release the read leases: the coordinators did not respond; the leases expire within minutes"
        );
    }
}

struct TerminalProgress {
    bar: ProgressBar,
    screen: Screen,
}

impl ProgressIndicator for TerminalProgress {
    fn update(&self, phase: &str, done: u64, total: u64) {
        self.bar.set_message(phase.to_owned());
        self.bar.set_length(total);
        self.bar.set_position(done);
    }

    fn note(&self, message: &str) {
        self.bar.suspend(|| self.screen.note(message));
    }

    fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
