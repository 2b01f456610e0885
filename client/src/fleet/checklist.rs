//! Reads the production checklist, and accepts its items.

#[doc(hidden)]
pub use coordinator_core::Precaution;
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::Code;
use serde::Serialize;

use crate::{Client, Result};

/// One precaution of the production checklist.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ChecklistItemView {
    pub name: String,
    /// `done`, `missing`, `unknown` or `accepted`.
    pub state: String,
    /// The evidence for that state.
    pub detail: String,
    /// The risk without this precaution.
    pub why: &'static str,
    /// The command or step that takes it.
    pub fix: &'static str,
}

/// Explains the items that a coordinator reported, and adds those that it did not as unknown.
fn explained(reported: &[v1::ChecklistItem]) -> Vec<ChecklistItemView> {
    let absent = Precaution::ALL.iter().filter(|it| reported.iter().all(|row| row.name != it.name));
    let absent = absent.map(|it| v1::ChecklistItem {
        name: it.name.to_owned(),
        state: "unknown".to_owned(),
        detail: "the coordinator is too old to check this".to_owned(),
    });
    let explain = |v1::ChecklistItem { name, state, detail }| {
        let known = Precaution::ALL.iter().find(|it| it.name == name);
        let newer = ("a later release added this item", "see docs/checklist.md of that release");
        let (why, fix) = known.map_or(newer, |it| (it.why, it.fix));
        ChecklistItemView { name, state, detail, why, fix }
    };
    reported.iter().cloned().chain(absent).map(explain).collect()
}

/// Returns the names of the items that are in this state.
pub(crate) fn names_in(state: &str, reported: &[v1::ChecklistItem]) -> Vec<String> {
    explained(reported).into_iter().filter(|it| it.state == state).map(|it| it.name).collect()
}

impl Client {
    /// Returns the production checklist. With `stale`, it needs no quorum.
    #[proto::boxed]
    pub async fn checklist(&self, stale: bool) -> Result<Vec<ChecklistItemView>> {
        let request = v1::GetChecklistRequest { stale };
        match rpc!(self, "getting the checklist", FleetClient::get_checklist, request).await {
            Err(error) if error.code() == Code::UnsupportedVersion => Ok(explained(&[])),
            answer => Ok(explained(&answer?.items)),
        }
    }

    /// Accepts items of the checklist, or ends their acceptance. Requires the admin role.
    #[proto::boxed]
    pub async fn set_checklist_accepted(&self, items: &[String], accepted: bool) -> Result<()> {
        let request = v1::UpdateChecklistRequest { items: items.to_vec(), accepted };
        rpc!(self, "updating the checklist", FleetClient::update_checklist, request).await.map(drop)
    }
}
