//! The interface between a recovery and the place where the new coordinators run.

use coordinator_core::RecordedMember;
use proto_types::{FleetId, NodeId};

use crate::connection::port_forward::PortForwardConfig;
use crate::server::bootstrap::FleetHandoff;
use crate::{Client, Result};

/// How the user's machine reaches the new coordinators.
pub struct TargetAddresses {
    /// The `host:port` of the first coordinator.
    pub first: String,
    /// The addresses to save in the admin's login.
    pub all: Vec<String>,
    /// The Kubernetes cluster through which connections are forwarded, if any.
    pub port_forward: Option<PortForwardConfig>,
}

/// A Helm release or a set of machines. Every method can be repeated after an interruption.
pub trait RecoveryTarget {
    /// Returns the fleet of the first coordinator's files, or `None` if it has no files yet.
    fn installed_fleet(&self) -> impl Future<Output = Result<Option<FleetId>>>;

    /// Has the first coordinator's files written with
    /// [`initialize_recovering`](crate::server::bootstrap::initialize_recovering), and returns when
    /// they exist. `node` is an ID that the old fleet has not used.
    fn install(&self, fleet: &FleetHandoff, node: NodeId) -> impl Future<Output = Result<()>>;

    /// Gives this run's settings to a coordinator that an earlier run has installed, but not restored.
    fn update_settings(&self) -> Result<()> {
        Ok(())
    }

    /// Saves the lost coordinators, if a repeated run needs them. After the restore, the fleet record
    /// lists only the new ones.
    fn save_members(&self, _old: &[RecordedMember]) -> Result<()> {
        Ok(())
    }

    /// Returns the command that starts the first coordinator, unless it starts automatically.
    fn start_command(&self) -> Option<String>;

    /// Returns the coordinators' addresses. Call it after the installation.
    fn addresses(&self) -> impl Future<Output = Result<TargetAddresses>>;

    /// Invites the other coordinators once the state is restored, and returns the total number of
    /// voters to wait for. `old` are the lost coordinators.
    fn invite_others(
        &self,
        admin: &Client,
        old: &[RecordedMember],
    ) -> impl Future<Output = Result<usize>>;
}
