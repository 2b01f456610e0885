//! A coordinator's persistent storage: the Raft log and vote, snapshot files, bundle files, the
//! ledger, the data directory, and object stores. Object stores are the crate's only network
//! access. It cannot decrypt bundles.
//!
//! All durable file I/O goes through [`disk::Disk`], so that crash tests and the simulation run the
//! same code on a simulated disk. The only exception is sled, which does its own file I/O.
//! That is one reason why it stores only the ledger (decision 0001).

pub mod audit;
pub mod bundles;
pub mod data_dir;
pub mod disk;
mod identity;
pub mod ledger;
pub mod log;
pub mod raft;
pub mod snapshots;
pub mod space;
pub mod spawn;

pub use storage_bucket as bucket;
