//! Automatic restore of a controller's internal state, performed by its source's restore target
//! while the agent holds the Lease.

use std::sync::Arc;
use std::time::Duration;

use proto_types::Code;

use super::{Guarded, Restored, RestoringError, Work};
use crate::kubernetes::controllers::own::{OwnState, Try};
use crate::kubernetes::controllers::unfinished::{Begun, Unfinished};
use crate::opened::OpenedPoint;
use crate::progress::NoProgress;
use crate::restore::{Choice, Fence, Request, RestoreError, Run};

/// Lease renewal interval, one fifth of its duration. A single step can take minutes.
const RENEWAL: Duration = Duration::from_secs(3);

impl Work {
    pub(super) async fn restore_state(
        &mut self,
        guarded: &Guarded,
        own: &dyn OwnState,
    ) -> Result<Restored, RestoringError> {
        let point = super::open(&guarded.access, self.point, &self.env).await?;
        let fenced = async {
            loop {
                tokio::time::sleep(RENEWAL).await;
                if let Err(why) = guarded.check().await {
                    return RestoreError::Fenced(why);
                }
            }
        };
        let done = tokio::select! {
            done = self.write_state(guarded, own, &point) => done,
            error = fenced => Err(error.into()),
        };
        point.store().end().await;
        // Do not retry after success, or after a conflict with existing state.
        if done.as_ref().map_or_else(|error| error.code() == Code::Conflict, |_| true) {
            self.unfinished = None;
            Begun::at(&self.state_dir).note(&self.label, None)?;
        }
        if done.is_ok()
            && let Err(error) = self.service.back_up_all().await
        {
            tracing::warn!(%error, "cannot back up the restored state yet");
        }
        done
    }

    async fn write_state(
        &mut self,
        guarded: &Guarded,
        own: &dyn OwnState,
        point: &OpenedPoint,
    ) -> Result<Restored, RestoringError> {
        let target = own.target(match &self.unfinished {
            None => Try::First,
            Some(Unfinished { written: 0, .. }) => Try::Again,
            Some(_) => Try::AfterWriting,
        });
        let request = Request {
            choice: Choice { sources: Some([self.source.clone()].into()), ..Choice::default() },
            on_conflict: crate::restore::Policy::Overwrite,
            safety_directory: Some(self.state_dir.clone()),
        };
        let mut part = target.plan(point, request).await?;
        let (begun, begun_ms) = (Begun::at(&self.state_dir), self.env.clock.now().as_millis());
        let first = Unfinished {
            point: self.point,
            safety: self.point,
            left: None,
            written: 0,
            tries: 1,
            begun_ms,
        };
        let unfinished = self.unfinished.get_or_insert(first);
        let run = Run { progress: Arc::new(NoProgress), newest: None, fence: Some(guarded) };
        begun.note(&self.label, Some(unfinished))?;
        run.may_go_on().await?;
        part.keep(&run).await?;
        unfinished.written =
            part.planned().filter(|planned| planned.action.writes()).count().max(1);
        begun.note(&self.label, Some(unfinished))?;
        part.apply(&run).await?;
        let report = part.compare(&run).await?;
        let unlike = report.items.iter().filter(|item| item.outcome.is_bad()).count();
        Ok(Restored { objects: unfinished.written, unlike, safety: self.point })
    }
}
