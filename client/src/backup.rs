//! Takes, lists, inspects, verifies and exports backups.
//!
//! Operations that need the coordinators are methods of [`Client`](crate::Client). Those that also
//! work on a bucket are methods of [`Repository`]. Those that work on local files too are functions
//! that take a [`Session`](crate::Session).
//!
//! ```no_run
#![doc = include_str!("../examples/verify_backup.rs")]
//! ```

mod browse;
mod bucket_catalog;
mod bucket_store;
mod changes;
mod diff;
mod export;
pub(crate) mod filter;
mod history;
mod hold;
mod info;
mod item_id;
pub(crate) mod list;
mod now;
#[cfg(feature = "server")]
mod offline;
#[cfg(feature = "server")]
mod offline_store;
mod open;
pub(crate) mod reader;
mod repository;
mod show;
pub(crate) mod targets;
mod tree;
mod trust;
mod verify;

pub use self::browse::{BackupBrowser, ItemDiff, ItemText, SearchResult};
pub use self::changes::{
    BurstView, ChangeView, ChangesRequest, ChangesView, ClusterChangesView, GroupView,
};
pub use self::diff::{DiffRequest, DiffView};
pub use self::export::ExportView;
pub use self::filter::{DiffOptions, ItemFilter};
pub use self::history::{
    HistoryRequest, HistoryView, ItemHistory, ItemVersionView, UnreadView, history,
};
pub use self::hold::HoldView;
pub(crate) use self::info::non_empty_hex;
pub use self::info::{BundleView, PointView, ProofView, status_word};
pub use self::item_id::ItemId;
pub use self::list::{BackupList, ListOptions};
pub use self::now::{BackupOptions, BackupReport, request_backup};
#[cfg(feature = "server")]
pub use self::offline::{
    ExportedView, IncompleteView, MissingBundleView, OfflineExportRequest, OfflineView,
    export_offline,
};
pub use self::open::{BackupLocation, PointKey};
pub(crate) use self::open::{
    LocatedPoint, find_backup, lease_point, open_export_file, open_safety_file, point_not_found_at,
    require_intact,
};
pub use self::reader::{BackupRef, gaps_note};
pub use self::repository::Repository;
pub use self::show::{ShowOptions, ShowView, show};
pub use self::tree::TreeEntry;
pub use self::trust::TrustView;
pub use self::verify::{
    ClusterVerification, ErrorView, VerifyOutcome, VerifySummary, VerifyView, verify,
};
pub use crate::bucket_reader::BucketReader;
pub use crate::datetime::TimeArgument;
