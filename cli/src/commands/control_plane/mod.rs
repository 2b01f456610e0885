//! The commands that `--help` lists under "Control plane".

pub mod coordinator;
pub mod fleet;
pub mod node;
pub mod snapshot;
