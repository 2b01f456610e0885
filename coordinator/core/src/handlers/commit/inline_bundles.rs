//! Validates bundles that are stored inline in their commit's log entry (decision 0018).
//!
//! The entry is on a quorum of the voters before it is applied, and so are its bundles (invariant
//! B1). No lease is needed: the commit's parent must still be the head, so the bundles that it
//! depends on cannot have been deleted (B2).

use proto_types::BundleId;

use crate::command::{AddedBundle, CommitBackup};
use crate::limits::INLINE_BYTES_MAX;
use crate::model::{BundleLocation, Field, Limit, Refusal};
use crate::state::State;

/// Checks that an inline bundle matches its ID and size, and claims no other copies.
pub(super) fn check(bundle: &AddedBundle) -> Result<(), Refusal> {
    let carried = &bundle.carried;
    let is_right = carried.is_empty()
        || (carried.len() as u64 == bundle.bytes
            && bundle.holders.is_empty()
            && !bundle.in_bucket
            && BundleId::of(carried) == bundle.id);
    if is_right { Ok(()) } else { Err(Refusal::InvalidField { field: Field::Inline }) }
}

/// Checks that the commit may include inline bundles now. Otherwise the agent must upload them
/// first, as it does for large backups.
pub(super) fn require_inline_allowed(state: &State, command: &CommitBackup) -> Result<(), Refusal> {
    if command.lease.is_some() {
        return Err(Refusal::InvalidField { field: Field::Inline });
    }
    let have = command.inline_bytes();
    if have > INLINE_BYTES_MAX {
        return Err(Refusal::LimitReached { limit: Limit::Inline, have, max: INLINE_BYTES_MAX });
    }
    if state.accepts_inline_bundles() { Ok(()) } else { Err(Refusal::UploadFirst) }
}

impl State {
    /// Returns whether commits may include inline bundles.
    ///
    /// They may not if bundles are stored in the bucket. They also may not during a voter change,
    /// because the log alone would not give them to the new voters.
    pub fn accepts_inline_bundles(&self) -> bool {
        self.location().to == BundleLocation::Disks && self.change().is_none()
    }
}
