//! Flags that several commands share.

pub mod bucket_args;
pub mod item_args;
pub mod key_args;
pub mod out_file;
pub(crate) mod recipient_args;
pub(crate) mod selector;
pub mod size;
