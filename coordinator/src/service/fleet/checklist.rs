//! Reports the production checklist, and records which of its items an admin accepts.

use coordinator_core::{AuditSubject, ChecklistFacts, ClearFinding, Command, Precaution, State};
use proto::{ApiError, v1};

use crate::service::ServiceContext;
use crate::service::request::{cluster_limit, convert};

impl ServiceContext {
    pub(super) fn checklist(&self, state: &State) -> Vec<v1::ChecklistItem> {
        let (aged, now) = self.raft.state_for_ages(state);
        let is_bucket_versioned = self.bundle_manager.is_bucket_versioned();
        let facts = ChecklistFacts { state: &aged, now, is_bucket_versioned };
        let item = |precaution: &Precaution| {
            let (state, detail) = match cluster_limit::current(state) {
                Some(_) => ("unknown", "shown only to users without a cluster limit".to_owned()),
                None => precaution.evaluate(&facts),
            };
            v1::ChecklistItem { name: precaution.name.to_owned(), state: state.to_owned(), detail }
        };
        Precaution::ALL.iter().map(item).collect()
    }

    /// Changes only the items that differ, so a retry is harmless.
    pub(super) async fn set_accepted(
        &self,
        names: &[String],
        accepted: bool,
    ) -> Result<(), ApiError> {
        let known = Vec::from_iter(Precaution::ALL.iter().map(|it| it.name));
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            let known = known.join(", ");
            return Err(convert::invalid(format!(
                "the checklist has no item {name:?}; use {known}"
            )));
        }
        let state = self.view(false).await?.state;
        for item in Precaution::ALL {
            if item.is_accepted(&state) == accepted || !names.iter().any(|it| it == item.name) {
                continue;
            }
            let key = item.acceptance_key(&state);
            let (action, command) = match accepted {
                true => ("accept-precaution", item.accept(&state).into()),
                false => ("reopen-precaution", Command::ClearFinding(ClearFinding { key })),
            };
            self.record_event(action, AuditSubject::text(item.name)).await?;
            self.write(None, command).await?;
        }
        Ok(())
    }
}
