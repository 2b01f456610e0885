//! Keeps the small encrypted bundles of the latest backups in memory, so that loss detection does
//! not download data that the agent has just sent.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use proto_types::BundleId;

/// Number of bundles to keep.
const CAPACITY: usize = 16;
/// Maximum size of a bundle that is worth keeping.
pub(crate) const RECENT_BUNDLE_BYTES_MAX: u64 = 256 << 10;

/// The small bundles that were last sent to the coordinators.
#[derive(Default)]
pub(crate) struct RecentBundles(Mutex<VecDeque<(BundleId, Bytes)>>);

impl RecentBundles {
    pub(crate) fn insert(&self, id: BundleId, bytes: Bytes) {
        let mut bundles = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        bundles.push_front((id, bytes));
        bundles.truncate(CAPACITY);
    }

    /// Returns a range of a bundle. A length of 0 reads to the end.
    pub(crate) fn read(&self, id: BundleId, offset: u64, length: u64) -> Option<Vec<u8>> {
        let bundles = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, bytes) = bundles.iter().find(|(known, _)| *known == id)?;
        let rest = bytes.get(usize::try_from(offset).ok()?..)?;
        let range = if length == 0 { rest } else { rest.get(..usize::try_from(length).ok()?)? };
        Some(range.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_served_until_the_bundle_is_evicted() {
        let (recent, id) = (RecentBundles::default(), BundleId::of(b"abcd"));
        recent.insert(id, Bytes::from_static(b"abcd"));
        assert_eq!(recent.read(id, 1, 2).unwrap(), b"bc");
        assert_eq!(recent.read(id, 1, 0).unwrap(), b"bcd");
        assert_eq!(recent.read(id, 1, 4), None);
        (0..CAPACITY).for_each(|_| recent.insert(BundleId::ZERO, Bytes::new()));
        assert_eq!(recent.read(id, 0, 0), None);
    }
}
