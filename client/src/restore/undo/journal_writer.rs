//! Writes the undo journal of a running restore. A failure is only a warning, so that a machine
//! without a writable home directory can still restore.

use std::cell::RefCell;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use backup::OpenedBackup;
use backup::restore::{
    JournalRecord, RestoreError, RestoreJournal, RestoreOutcome, SafetyCopy, SafetyFile,
    TargetRestore, WriteLog,
};
use futures::future::LocalBoxFuture;
use source_kubernetes::{KubeConnection, list_contexts};

use super::journal::{
    CREATED_FILE, Journal, JournalFile, JournalState, JournalTarget, UndoCommand,
};
use crate::restore::RestoreContext;
use crate::{Error, Result};

/// The targets that a restore changes, as [`RestoreJournal::before_writes`] gets them.
type ChangedTargets<'a> = Vec<(usize, &'a dyn TargetRestore, Option<&'a SafetyCopy>)>;

pub(crate) struct JournalWriter<'a> {
    context: &'a RestoreContext<'a>,
    opened: &'a OpenedBackup,
    log: &'a WriteLog,
    /// Set once the journal is durable.
    journal: RefCell<Option<Journal>>,
    /// The flags with which an undo logs in to the servers.
    credential_args: RefCell<Vec<String>>,
}

impl<'a> JournalWriter<'a> {
    pub(crate) fn new(
        context: &'a RestoreContext<'a>,
        opened: &'a OpenedBackup,
        log: &'a WriteLog,
    ) -> Self {
        let credential_args = RefCell::new(context.observer.credential_args());
        Self { context, opened, log, journal: RefCell::default(), credential_args }
    }

    /// Closes the journal, and returns the command that undoes the restore. If the restore changed
    /// nothing, the journal is deleted.
    pub(crate) async fn finish(&self, outcome: Option<&RestoreOutcome<'_>>) -> Option<UndoCommand> {
        let mut journal = self.journal.take()?;
        if !self.log.has_changes() {
            journal.remove();
            return None;
        }
        self.log.finish_created();
        if let Err(error) = self.record_end(&mut journal, outcome).await {
            self.warn("cannot update the undo journal", &error);
        }
        self.command(&journal)
    }

    async fn record_end(
        &self,
        journal: &mut Journal,
        outcome: Option<&RestoreOutcome<'_>>,
    ) -> Result<()> {
        let directory = &journal.directory;
        for target in &mut journal.header.targets {
            // A server's items have no UIDs, so the confirmed writes show which were created.
            if JournalFile::Written.path(directory, target.index).exists() {
                let writes = self.log.snapshot();
                let written = writes.written.iter().filter(|item| item.to == target.to);
                let mut record = JournalRecord::default();
                record.set_index(&Vec::from_iter(written.map(|item| &item.path)))?;
                self.store(record, JournalFile::Result, directory, target.index).await?;
            }
            // A target that did not exist yet saves its data later than the others.
            if let Some(outcome) = outcome.filter(|_| !target.has_record) {
                let report = outcome.outputs.get(target.index).and_then(|it| it.report.as_ref());
                target.safety_file = report.and_then(|it| it.safety_file()).map(absolute);
            }
        }
        let now = self.opened.env().clock.now();
        outcome.map_or(Ok(()), |_| journal.save(JournalState::Restored, now))
    }

    /// Returns the undo command, unless it could reverse nothing.
    fn command(&self, journal: &Journal) -> Option<UndoCommand> {
        let mut args = self.context.observer.repeated_args();
        args.key.extend_from_slice(&self.credential_args.borrow());
        let is_covered = journal.header.targets.iter().any(JournalTarget::is_covered);
        is_covered.then(|| UndoCommand::new(&journal.header.id, &args))
    }

    fn warn(&self, consequence: &str, error: &Error) {
        self.context.session.observer().warn(&format!("{consequence}: {}", error.cli_message()));
    }

    async fn begin(&self, root: &Path, parts: ChangedTargets<'_>) -> Result<Journal> {
        let (session, backup) = (self.context.session, self.opened.info().id().to_string());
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
            part.adapt_undo_args(&mut self.credential_args.borrow_mut());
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
            let target = self.context.request.targets.iter().find(|it| it.kind() == part.target());
            let KubeConnection { kubeconfig, context } =
                target.and_then(|it| it.kube_connection()).map(resolved).unwrap_or_default();
            journal.header.targets.push(JournalTarget {
                index,
                kind: part.target().to_owned(),
                to: to.unwrap_or_else(|| part.destination()),
                has_record: record.is_some(),
                safety_file,
                kubeconfig,
                context,
            });
            if let Some(record) = record {
                self.store(record, JournalFile::Record, &journal.directory, index).await?;
            }
        }
        let path = journal.directory.join(CREATED_FILE);
        let created = File::options()
            .create_new(true)
            .append(true)
            .mode(0o600)
            .open(&path)
            .map_err(|error| Error::io("create", &path, &error))?;
        self.log.log_created_to(created);
        journal.save(JournalState::Unfinished, self.opened.env().clock.now())
    }

    async fn record_result(
        &self,
        directory: &Path,
        index: usize,
        part: &dyn TargetRestore,
    ) -> Result<()> {
        let Some(record) = part.journal_result().await? else { return Ok(()) };
        let role = if record.written.is_some() { JournalFile::Record } else { JournalFile::Result };
        self.store(record, role, directory, index).await
    }

    /// Encrypts a record with the keys of the restored backup.
    async fn store(
        &self,
        mut record: JournalRecord,
        role: JournalFile,
        directory: &Path,
        index: usize,
    ) -> Result<()> {
        let rename =
            |file: std::result::Result<PathBuf, RestoreError>, role: JournalFile| -> Result<()> {
                let file = file.map_err(|error| {
                    // The error's own message is about a safety file, and says that the restore has stopped.
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    Error::new(error.code(), cause.unwrap_or_else(|| error.to_string()))
                })?;
                Ok(backup::files::move_durably(&file, &role.path(directory, index))?)
            };
        if let Some(items) = record.written.take() {
            let file = SafetyFile::of_source(self.opened, directory, "journal", items).await;
            rename(file, JournalFile::Written)?;
        }
        rename(SafetyFile::of_record(self.opened, directory, "journal", record).await, role)
    }
}

/// Returns a connection that does not depend on the working directory or the current context.
fn resolved(connection: &KubeConnection) -> KubeConnection {
    let contexts = list_contexts(connection.kubeconfig.clone()).unwrap_or_default();
    let current = contexts.into_iter().find(|it| it.is_current).map(|it| it.name);
    KubeConnection {
        kubeconfig: connection.kubeconfig.as_deref().map(absolute),
        context: connection.context.clone().or(current),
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
                    self.command(&journal).inspect(|undo| self.context.observer.journaled(undo));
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
