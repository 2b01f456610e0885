//! Uses the audit log to detect whether a fleet has already been restored from a given coordinator
//! snapshot.

use coordinator_snapshot::RestorableSnapshot;
use proto::v1;

use crate::access::audit::entry::EntryView;
use crate::{Client, Result};

/// Number of audit events to search, since rejected ones may come between accepted ones.
const EVENTS_MAX: u64 = 100;

/// Returns whether the last completed restore used this snapshot.
pub(super) async fn has_restored(client: &Client, found: &RestorableSnapshot) -> Result<bool> {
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

/// Returns the latest accepted `action` event before entry number `before`, or overall if `before`
/// is 0.
async fn newest(client: &Client, action: &str, before: u64) -> Result<Option<EntryView>> {
    let request =
        v1::ListActsRequest { act: action.to_owned(), before, ..v1::ListActsRequest::default() };
    let entries = client.audit_pages(request, EVENTS_MAX).await?;
    Ok(entries.into_iter().find(|entry| entry.code.is_none()))
}
