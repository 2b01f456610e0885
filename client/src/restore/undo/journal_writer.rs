//! Writes the undo journal of a running restore. A failure is only a warning, so that a machine
//! without a writable home directory can still restore.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use futures::future::LocalBoxFuture;
use point::OpenedPoint;
use point::restore::{
    JournalRecord, RestoreJournal, RestoreOutcome, SafetyCopy, SafetyFile, TargetRestore, WriteLog,
};

use super::journal::{self, Journal, JournalState, JournalTarget, UndoCommand};
use crate::Result;
use crate::backup::store::reader::backup_id;
use crate::restore::RestoreContext;

/// The targets that a restore changes, as [`RestoreJournal::before_writes`] gets them.
type ChangedTargets<'a> = Vec<(usize, &'a dyn TargetRestore, Option<&'a SafetyCopy>)>;

pub(crate) struct JournalWriter<'a> {
    context: &'a RestoreContext<'a>,
    opened: &'a OpenedPoint,
    /// Set once the journal is durable.
    journal: RefCell<Option<Journal>>,
}

impl<'a> JournalWriter<'a> {
    pub(crate) fn new(context: &'a RestoreContext<'a>, opened: &'a OpenedPoint) -> Self {
        Self { context, opened, journal: RefCell::default() }
    }

    /// Closes the journal, and returns the command that undoes the restore. If the restore changed
    /// nothing, the journal is deleted.
    pub(crate) fn finish(
        &self,
        outcome: Option<&RestoreOutcome<'_>>,
        log: &WriteLog,
    ) -> Option<UndoCommand> {
        let mut journal = self.journal.take()?;
        if log.snapshot().is_empty() {
            journal.remove();
            return None;
        }
        if let Some(outcome) = outcome {
            // A target that did not exist yet saves its data later than the others.
            for target in journal.header.targets.iter_mut().filter(|target| !target.has_record) {
                let report = outcome.outputs.get(target.index).and_then(|it| it.report.as_ref());
                target.safety_file = report.and_then(|it| it.safety_file()).map(absolute);
            }
            if let Err(error) = journal.save(JournalState::Restored, self.opened.env().clock.now())
            {
                self.warn("cannot update the undo journal", &error);
            }
        }
        Some(self.command(&journal))
    }

    fn command(&self, journal: &Journal) -> UndoCommand {
        UndoCommand::new(&journal.header.id, &self.context.observer.repeated_args())
    }

    fn warn(&self, consequence: &str, error: &crate::Error) {
        self.context.session.observer().warn(&format!("{consequence}: {}", error.cli_message()));
    }

    async fn begin(&self, root: &Path, parts: ChangedTargets<'_>) -> Result<Journal> {
        let (session, backup) = (self.context.session, backup_id(self.opened.info()));
        let mut journal = Journal::create(session, root, backup, self.context.has_coordinators())?;
        match self.record_targets(&mut journal, parts).await {
            Ok(()) => Ok(journal),
            Err(error) => {
                journal.remove();
                Err(error)
            }
        }
    }

    async fn record_targets(&self, journal: &mut Journal, parts: ChangedTargets<'_>) -> Result<()> {
        for (index, part, kept) in parts {
            let record = part.journal_plan().await?;
            let safety_file = match kept {
                Some(SafetyCopy::File(file))
                    if record.as_ref().is_none_or(|it| it.needs_safety_file) =>
                {
                    Some(absolute(file))
                }
                _ => None,
            };
            let to = record.as_ref().and_then(|record| record.destination.clone());
            journal.header.targets.push(JournalTarget {
                index,
                kind: part.target().to_owned(),
                to: to.unwrap_or_else(|| part.destination()),
                has_record: record.is_some(),
                safety_file,
            });
            if let Some(record) = record {
                let path = journal::record_path(&journal.directory, index);
                self.store(record, &journal.directory, &path).await?;
            }
        }
        journal.save(JournalState::Unfinished, self.opened.env().clock.now())
    }

    async fn record_result(
        &self,
        directory: &Path,
        index: usize,
        part: &dyn TargetRestore,
    ) -> Result<()> {
        let Some(record) = part.journal_result().await? else { return Ok(()) };
        self.store(record, directory, &journal::result_path(directory, index)).await
    }

    /// Encrypts a record with the keys of the restored backup.
    async fn store(&self, record: JournalRecord, directory: &Path, path: &Path) -> Result<()> {
        let file = SafetyFile::of_record(self.opened, directory, "journal", record).await;
        let file = file.map_err(|error| {
            // The error's own message is about a safety file, and says that the restore has stopped.
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            crate::Error::new(error.code(), cause.unwrap_or_else(|| error.to_string()))
        })?;
        Ok(point::files::move_durably(&file, path)?)
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

impl RestoreJournal for JournalWriter<'_> {
    fn before_writes<'a>(&'a self, parts: ChangedTargets<'a>) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let root = self.context.session.undo_directory().filter(|_| !parts.is_empty());
            let Some(root) = root else { return };
            match self.begin(root, parts).await {
                Ok(journal) => {
                    self.context.observer.journaled(&self.command(&journal));
                    self.journal.replace(Some(journal));
                }
                Err(error) => {
                    self.warn("`strongroom undo` is not available for this restore", &error)
                }
            }
        })
    }

    fn after_writes<'a>(
        &'a self,
        index: usize,
        part: &'a dyn TargetRestore,
    ) -> LocalBoxFuture<'a, ()> {
        let is_recorded =
            |journal: &&Journal| journal.header.targets.iter().any(|it| it.index == index);
        let directory =
            self.journal.borrow().as_ref().filter(is_recorded).map(|it| it.directory.clone());
        Box::pin(async move {
            if let Some(directory) = directory
                && let Err(error) = self.record_result(&directory, index, part).await
            {
                self.warn("cannot complete the undo journal", &error);
            }
        })
    }
}
