//! Sets up, runs and repairs coordinators and agents. Requires the default feature `server`, which
//! links both servers.
//!
//! ```no_run
#![doc = include_str!("../examples/initialize_fleet.rs")]
//! ```
