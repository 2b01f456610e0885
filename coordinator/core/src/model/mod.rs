//! The data types of the state machine: the rows of the state, outcomes and rejections.
//!
//! They are plain data. The command handlers enforce the rules.

mod access;
mod audit;
mod backups;
mod clusters;
mod findings;
mod fleet;
mod notifications;
mod outcome;
mod pending_changes;
mod policy;
mod refusal;
mod retention;
mod sessions;
mod tasks;

pub use access::authority::*;
pub use access::cluster_limit::*;
pub use access::enrollment::*;
pub use access::grants::*;
pub use access::keys::*;
pub use access::sso::*;
pub use audit::*;
pub use backups::backup_row::*;
pub use backups::bundles::*;
pub use backups::dropped_bundles::*;
pub use backups::history::*;
pub use backups::leases::*;
pub use clusters::*;
pub use findings::*;
pub use fleet::identity::*;
pub use fleet::members::*;
pub use fleet::snapshots::*;
pub use fleet::time::*;
pub use fleet::voters::*;
pub use notifications::*;
pub use outcome::*;
pub use pending_changes::*;
pub use policy::*;
pub use refusal::*;
pub use retention::*;
pub use sessions::*;
pub use tasks::*;
