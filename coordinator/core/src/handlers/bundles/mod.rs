//! Handlers that track where bundles are stored, and the leases that protect them from deletion.

pub(crate) mod bucket;
pub(crate) mod holders;
pub(crate) mod leases;
pub(crate) mod uploads;
