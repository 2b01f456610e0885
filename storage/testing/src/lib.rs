//! Test doubles and conformance suites for the `storage` package. Only tests depend on this
//! package.
//!
//! `storage`'s own unit tests cannot use it, because they compile a second copy of `storage` with
//! distinct types. Put such tests in `storage/tests/it`.

pub mod bucket;
pub mod bundle_conformance;
pub mod bundles;
pub mod directory_bucket;
pub mod disk;
pub mod ledger;
pub mod ledger_conformance;
pub mod steps;
