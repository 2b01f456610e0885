//! Names, selects and browses the items of one backup.

pub(crate) mod browse;
pub(crate) mod filter;
pub(crate) mod id;
pub(crate) mod targets;
pub(crate) mod tree;
