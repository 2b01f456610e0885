//! Lists, inspects, verifies and exports backups.

mod info;
mod open;
mod trust;

pub(crate) use self::info::non_empty_hex;
pub use self::info::{BundleView, PointView, ProofView, status_word};
pub use self::open::{
    LocatedPoint, PointKey, find_for_inspection, find_in_fleet, lease_point, open_export_file,
    point_not_found_at, require_intact,
};
pub use self::trust::TrustView;
