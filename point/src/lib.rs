//! The released name of the `backup` package. Do not use it in new code.
//!
//! The SDK's signatures contain types of that package, so released programs depend on this path.

pub use backup::{OpenedBackup as OpenedPoint, *};

pub mod opened {
    pub use backup::opened::{BackupReadError as PointError, OpenedBackup as OpenedPoint, *};
}

pub mod point_store {
    pub use backup::store::{
        BackupInfo as PointInfo, BackupSelector as PointSelector, BackupStore as PointStore,
        SourceStatusInfo as ProofInfo, *,
    };
}
