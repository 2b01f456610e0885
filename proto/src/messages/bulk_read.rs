//! Limits of `Catalog.OpenBackup` and `Catalog.ReadRanges`, which coordinators and clients share.

/// Maximum number of ranges in one request. They fit in the request size limit.
pub const RANGES_MAX: usize = 4096;
/// Maximum size of one range, and of all the bundles that `OpenBackup` returns.
pub const MESSAGE_BYTES_MAX: u64 = 256 << 10;
/// Maximum size of all the ranges that `ReadRanges` returns.
pub const STREAM_BYTES_MAX: u64 = 8 << 20;
