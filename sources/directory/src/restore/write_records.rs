//! Records the attributes that a directory restore could not set, and file metadata that shows
//! whether a file changed after it was saved or verified. Later comparisons consult both.

use std::collections::{BTreeMap, BTreeSet};

use crate::{FileStat, StatTimestamp};

/// Unapplied attributes by path. The post-restore comparison ignores exactly these.
pub(crate) type UnappliedByPath = BTreeMap<Vec<u8>, UnappliedAttributes>;

/// The attributes of one item that could not be applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UnappliedAttributes {
    /// The owner could not be set.
    pub(crate) owner: bool,
    /// The hard link could not be created.
    pub(crate) link: bool,
    /// Names of the extended attributes that could not be set.
    pub(crate) attributes: BTreeSet<Vec<u8>>,
    /// The directory's final mode is not set yet.
    pub(crate) is_mode_deferred: bool,
    /// The rounded modification time that was read back after the exact one was set.
    pub(crate) modified: Option<StatTimestamp>,
}

/// Files that only root can read once their mode is set, keyed by device and inode. They were
/// verified through the writing descriptor before the mode was set.
pub(crate) type VerifiedFiles = BTreeMap<(u64, u64), FileFingerprint>;

/// Metadata that shows whether a file is unchanged since it was saved or verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileFingerprint {
    pub(super) device: u64,
    pub(super) inode: u64,
    pub(super) size: u64,
    pub(super) modified: StatTimestamp,
    /// `None` for hard-linked files, because removing any one link updates the `ctime`.
    pub(super) changed: Option<StatTimestamp>,
}

impl FileFingerprint {
    pub(crate) fn of(stat: &FileStat) -> Self {
        let changed = (stat.links <= 1).then_some(stat.changed);
        let FileStat { device, inode, size, modified, .. } = *stat;
        Self { device, inode, size, modified, changed }
    }

    pub(crate) fn matches(&self, stat: &FileStat) -> bool {
        self.matches_after_rename(stat)
            && self.changed.is_none_or(|changed| changed == stat.changed)
    }

    /// Compares the metadata except `ctime`, which a rename updates.
    pub(super) fn matches_after_rename(&self, stat: &FileStat) -> bool {
        (self.device, self.inode, self.size, self.modified)
            == (stat.device, stat.inode, stat.size, stat.modified)
    }
}
