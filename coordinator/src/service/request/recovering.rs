//! Restricts a coordinator that `fleet recover` has created, until its state is restored. Before that,
//! it knows no revocations, and must not become a fleet of its own (decision 0039).

use coordinator_core::finding_kinds::FLEET_SUPERSEDED;
use coordinator_core::{FindingHandle, State};
use proto::ApiError;
use proto::identity::Principal;
use proto_types::Code;

use crate::auth::Caller;
use crate::service::ServiceContext;
use coordinator_config::RECOVERY_ADMIN;

fn recovering_error() -> ApiError {
    ApiError::new(
        Code::Unavailable,
        "the fleet is being recovered; wait for `strongroom fleet recover` to finish, or run it \
         again if it was interrupted",
    )
}

impl ServiceContext {
    /// Returns whether this coordinator still waits for `fleet recover` to restore its state.
    pub(crate) fn is_recovering(&self, state: &State) -> bool {
        self.is_for_recovery && state.fleet().is_none_or(|fleet| fleet.generation == 0)
    }

    /// Refuses all callers but the recovery's temporary admin and the new coordinators.
    pub(crate) fn require_served(&self, caller: &Caller, state: &State) -> Result<(), ApiError> {
        let is_exempt = match caller.party() {
            Principal::Operator { name, .. } => name == RECOVERY_ADMIN && caller.generation() == 0,
            // The old coordinators have lower IDs. After a restart, this node may need the newer ones
            // to learn that the restore was committed.
            Principal::Coordinator(node) => *node >= self.config.node_id,
            Principal::Agent(_) => false,
        };
        if is_exempt || !self.is_recovering(state) { Ok(()) } else { Err(recovering_error()) }
    }

    /// Refuses to issue a certificate before a recovery has finished, or after one has replaced this
    /// fleet. The recovered fleet would accept it.
    pub(crate) fn require_issuing(&self) -> Result<(), ApiError> {
        let state = self.raft.local().state;
        if self.is_recovering(&state) {
            return Err(recovering_error());
        }
        self.bundle_manager.require_not_superseded()?;
        // After a restart, the finding applies until the claims have been listed again.
        match FindingHandle::of_node(&FLEET_SUPERSEDED, self.config.node_id).open_finding(&state) {
            Some(finding) => Err(ApiError::new(Code::Unavailable, finding.message.clone())),
            None => Ok(()),
        }
    }
}
