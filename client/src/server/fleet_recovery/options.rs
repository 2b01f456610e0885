//! The inputs of a recovery: its options, and the questions that it asks the user.

use std::path::PathBuf;

use backup::source::KubeConnection;
use proto_types::LogTime;

use crate::Result;
use crate::keyring::recovery::LoadedRecoveryKey;

/// Options of [`recover`](super::recover).
#[derive(Debug, Clone, Default)]
pub struct RecoveryOptions {
    /// A coordinator snapshot, for a bucket without a fleet record.
    pub snapshot: Option<PathBuf>,
    /// The name of the fleet record to use instead of the newest.
    pub record: Option<String>,
    /// Recover even if some backups are left out.
    pub partial: bool,
    /// Skip the checks that rely on the bucket to show that no other coordinators are running.
    pub old_fleet_is_off: bool,
    /// The SHA-256 of a root certificate of the fleet, in hexadecimal. It replaces the login's root.
    pub ca_fingerprint: Option<String>,
    /// A rebuilt cluster whose agent keys are restored too.
    pub cluster: Option<String>,
    /// Selects that cluster.
    pub connection: KubeConnection,
    /// Wait until the other coordinators have joined.
    pub wait: bool,
}

/// The state that is about to be restored.
#[derive(Debug)]
pub struct RecoveryPlan {
    /// The fleet's name.
    pub fleet: String,
    /// The name of the fleet record, or the path of the snapshot.
    pub source: String,
    /// The time of the record or snapshot. Later revocations are undone.
    pub written: LogTime,
    /// The number of the CA that issued the record's signer. `None` for a snapshot.
    pub signer_authority: Option<u32>,
    /// The users who are not revoked, each with their role.
    pub users: Vec<String>,
    pub clusters: Vec<String>,
    /// The cluster whose agent keys are restored, and the kubeconfig's name of their destination.
    pub agent: Option<(String, String)>,
}

/// Asks the user for input. An error stops the recovery before it has changed anything.
pub trait RecoveryPrompt {
    /// Confirms the fingerprint of a root certificate that no login or option vouches for.
    fn confirm_root(&self, fingerprint: &str) -> Result<()>;

    /// Returns the recovery key. It is called once.
    fn recovery_key(&self) -> Result<LoadedRecoveryKey>;

    /// Returns whether to recover a state that lacks changes of access which this machine has verified.
    fn accepts_undone_access(&self, _problem: &str) -> bool {
        false
    }

    /// Confirms the recovery. It is not called if the state is already restored.
    fn confirm(&self, plan: &RecoveryPlan) -> Result<()>;
}
