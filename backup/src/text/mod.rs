//! Prepares text for display to users.

pub mod escape;
pub mod stored_text;
pub(crate) mod suggestions;
