//! Converts, formats and signs the content of individual API messages and records.

pub mod backup_use;
pub mod bulk_read;
pub mod drill;
pub mod record_signature;
mod verdict;

impl crate::v1::Point {
    /// Returns the backup's ID, such as `harbour@12`.
    pub fn id(&self) -> proto_types::BackupId {
        proto_types::BackupId::new(&self.cluster_name, self.sequence)
    }
}
