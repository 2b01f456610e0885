//! The module paths and method names of the released SDK, which `tests/released_sdk.rs` checks. Do
//! not use them in new code.

pub use crate::access::tokens::{
    bulk as bulk_enrollment, clusters as cluster_tokens, enroll as enroll_token,
    issuer as enroll_token_issuer, join as join_token,
};
pub use crate::access::{audit, authority, keys, login};
pub use crate::backup::formats::{archive, neuvector, vault};
pub use crate::connection::{config, port_forward};
pub use crate::files::{
    config as config_file, keys as key_files, private as private_file, staging,
};
pub use crate::fleet::{
    cluster_detail, clusters, discovery, erasure, findings, listing, lookup, nodes, pending,
    policies, protection, report, status, tasks,
};
pub use crate::keyring::recovery;
pub use crate::restore::drill;
#[cfg(feature = "server")]
pub use crate::server::{
    agent_pod, agent_rbac, bootstrap as fleet_bootstrap, bootstrap_from_snapshot,
    coordinator_files, coordinator_pod, init as fleet_init, joining, offline_renewal,
    quorum_recovery, relocation, snapshots,
};

pub mod enrollment {
    pub use crate::access::enrollment::*;
    #[cfg(feature = "server")]
    pub use crate::server::agent_enrollment::{
        AgentEnrollOptions, CONFIG, EnrolledAgent, STATE, agent,
    };
}

pub mod users {
    pub use crate::access::users::*;
    #[cfg(feature = "server")]
    pub use crate::server::admin_recovery::recover_admin;
}

pub mod operator_files {
    pub use crate::connection::user_files::{UserFiles as OperatorFiles, *};
}

impl crate::Session {
    #[doc(hidden)]
    pub fn operator_dir(&self) -> crate::Result<std::path::PathBuf> {
        self.user_dir()
    }
}

impl findings::FindingView {
    #[doc(hidden)]
    pub fn last_good_point(&self) -> Option<u64> {
        self.last_good_backup()
    }
}
