//! Whether a fleet was restored from a snapshot before: its audit log says of which state.

use coordinator::snapshot_file::Usable;
use proto::fleet_client::FleetClient;
use proto::v1;

use super::super::audit::pages;
use crate::error::Result;
use crate::views::EntryView;

/// Acts looked at: between two that were accepted there may be some that were refused.
const ACTS_MAX: u64 = 100;

/// Whether the last restore that came to its end was of this snapshot.
pub(super) async fn has_restored(client: &FleetClient, found: &Usable) -> Result<bool> {
    let Some(finished) = newest(client, "finish-restore", 0).await? else { return Ok(false) };
    // The catalog changes the restored state, but not the end of the snapshot's audit log.
    let audit = found.state.audit().head();
    if audit.number > 0 && finished.subject.text.ends_with(&hex::encode(audit.hash)) {
        return Ok(true);
    }
    let begun = newest(client, "begin-restore", finished.number).await?;
    let state = format!("state {}", hex::encode(found.state_sha256));
    Ok(begun.is_some_and(|begun| begun.subject.text == state))
}

/// The newest act of this kind that was accepted, before the entry of this number; 0: of all.
async fn newest(client: &FleetClient, act: &str, before: u64) -> Result<Option<EntryView>> {
    let request =
        v1::ListActsRequest { act: act.to_owned(), before, ..v1::ListActsRequest::default() };
    let entries = pages(client, request, ACTS_MAX).await?;
    Ok(entries.into_iter().find(|entry| entry.code.is_none()))
}
