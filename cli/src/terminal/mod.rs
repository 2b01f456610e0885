//! Interacts with the user while a command runs: prompts, hidden input and progress.

pub(crate) mod identity;
pub(crate) mod observer;
pub(crate) mod prompt;
pub(crate) mod share_entry;
