//! Handlers for fleet-wide commands: initialization, feature levels and time.

mod backup_times;
pub(crate) mod init;
pub(crate) mod levels;
pub(crate) mod time;
