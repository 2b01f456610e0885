//! Takes, lists, inspects, verifies and exports backups.
//!
//! Operations that need the coordinators are methods of [`Client`](crate::Client). Those that also
//! work on a bucket are methods of [`Repository`]. Those that work on local files too are functions
//! that take a [`Session`](crate::Session).
//!
//! ```no_run
#![doc = include_str!("../../examples/verify_backup.rs")]
//! ```

mod api_server;
pub(crate) mod compare;
pub(crate) mod deletions;
mod export;
pub mod formats;
mod hold;
mod info;
pub(crate) mod items;
pub(crate) mod readings;

pub(crate) mod list;
mod now;
#[cfg(feature = "server")]
mod offline;
#[cfg(feature = "server")]
mod offline_store;
mod show;
pub(crate) mod store;
mod trust;
mod verify;

pub use backup::items::content_query::ContentQuery;

pub use self::api_server::{ApiServerOptions, BackupApiServer};
pub use self::compare::changes::{
    BurstView, ChangeView, ChangesRequest, ChangesView, ClusterChangesView, GroupView,
    ItemRestoreView, NamespaceDeletionView,
};
pub use self::compare::deleted_namespaces::DeletedNamespace;
pub use self::compare::diff::{DiffRequest, DiffView};
pub use self::compare::find::{
    ClusterSearchView, ContentMatchView, FindRequest, FindView, FoundItem, PeriodView,
};
pub use self::compare::history::{
    HistoryRequest, HistoryView, ItemHistory, ItemVersionView, UnreadView, history,
};
pub use self::export::ExportView;
pub use self::hold::HoldView;
pub(crate) use self::info::non_empty_hex;
pub use self::info::{BackupView, BundleView, SourceStatusView, status_word};
pub use self::items::browse::{BackupBrowser, ItemDiff, ItemText, SearchResult};
pub use self::items::filter::{DiffOptions, ItemFilter, NameFilter};
pub use self::items::id::ItemId;
pub use self::items::targets::item_title;
pub use self::items::tree::TreeEntry;
pub use self::list::{BackupList, ListOptions};
pub use self::now::{BackupOptions, BackupReport, request_backup};
#[cfg(feature = "server")]
pub use self::offline::{
    ExportedView, IncompleteView, MissingBundleView, OfflineExportRequest, OfflineView,
    export_offline,
};
pub use self::show::{ShowOptions, ShowView, show};
pub use self::store::open::{BackupKey, BackupLocation};
pub(crate) use self::store::open::{
    LocatedBackup, backup_not_found_at, find_backup, lease_backup, open_export_file,
    open_safety_file, require_intact, require_none_lost,
};
pub use self::store::reader::{BackupRef, gaps_note};
pub use self::store::repository::Repository;
pub use self::trust::TrustView;
pub use self::verify::{
    ClusterVerification, ErrorView, VerifyOutcome, VerifySummary, VerifyView, verify,
};
pub use crate::connection::bucket_reader::BucketReader;
pub use crate::datetime::TimeArgument;
