//! An undo in two steps: a preview, and later a run that makes only the previewed changes.

use std::cell::RefCell;

use backup::restore::{Advice, UndoAction};
use proto_types::Code;

use super::{UndoObserver, UndoReport, UndoRequest, UndoTargetView, is_same_plan, undo};
use crate::backup::BackupKey;
use crate::restore::agent_reinstall::RepeatedArgs;
use crate::{Error, Result, Session};

/// The plan and the result of an undo or of its preview, as far as it got.
#[derive(Default)]
pub struct UndoSummary {
    /// Empty if planning failed.
    pub targets: Vec<UndoTargetView>,
    /// Whether the undo started to change the targets.
    pub changed: bool,
    pub error: Option<Error>,
    /// See [`UndoReport::advice`].
    pub advice: Advice,
}

impl UndoSummary {
    /// Returns the number of planned items with this action.
    pub fn count(&self, action: UndoAction) -> usize {
        let items = self.targets.iter().flat_map(|target| &target.plan);
        items.filter(|item| item.action == action).count()
    }

    /// Returns whether this preview describes an undo that can start and would change something.
    pub fn is_actionable(&self) -> bool {
        self.error.is_none()
            && self.count(UndoAction::Conflict) == 0
            && self.count(UndoAction::Revert) + self.count(UndoAction::Delete) > 0
    }
}

/// Previews an undo or, given that preview, runs it unless its plan has changed. `key_args` are the
/// key's flags, for the commands that messages recommend.
#[proto::boxed]
pub async fn summarize_undo(
    session: &Session,
    key: &BackupKey,
    request: UndoRequest,
    preview: Option<&UndoSummary>,
    key_args: &[String],
) -> UndoSummary {
    let recorder = UndoRecorder { preview, key_args, summary: RefCell::default() };
    let request = UndoRequest { is_dry_run: preview.is_none(), ..request };
    let error = undo(session, key, request, &recorder).await.err();
    UndoSummary { error, ..recorder.summary.take() }
}

/// Builds an [`UndoSummary`].
struct UndoRecorder<'a> {
    preview: Option<&'a UndoSummary>,
    key_args: &'a [String],
    summary: RefCell<UndoSummary>,
}

impl UndoObserver for UndoRecorder<'_> {
    fn planned(&self, report: &UndoReport) -> Result<()> {
        let Some(preview) = self.preview else { return Ok(()) };
        let mut pairs = preview.targets.iter().zip(&report.targets);
        if preview.targets.len() == report.targets.len()
            && pairs.all(|(shown, now)| is_same_plan(&shown.plan, &now.plan))
        {
            return Ok(());
        }
        Err(Error::new(Code::Conflict, "the target has changed since the preview")
            .with_remedy("preview the undo again"))
    }

    fn finished(&self, report: &UndoReport) -> Result<()> {
        let (targets, changed) = (report.targets.clone(), report.changed);
        self.summary.replace(UndoSummary {
            targets,
            changed,
            error: None,
            advice: report.advice(),
        });
        Ok(())
    }

    fn repeated_args(&self) -> RepeatedArgs {
        RepeatedArgs { key: self.key_args.to_vec(), ..RepeatedArgs::default() }
    }
}
