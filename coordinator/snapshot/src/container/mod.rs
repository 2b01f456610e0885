//! The byte streams below the tar archive: zstd frames, parity, and the pipe between threads.

pub(crate) mod frames;
pub(crate) mod parity;
pub(crate) mod pipe;
pub(crate) mod unpack;
