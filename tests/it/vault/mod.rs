//! Tests of Vault backup and restore.

pub(crate) mod access;
pub(crate) mod backup;
mod credentials;
mod damage;
mod files;
mod history;
mod items;
mod kubevault;
mod lost;
mod lost_three_nodes;
mod old_values;
mod openbao;
mod openbao_proof;
mod preview;
mod redaction;
mod seal;
mod secrets;
mod server_file;
mod slow;
mod snapshot_time;
mod snapshot_verification;
mod state;
mod transit_key;
