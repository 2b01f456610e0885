//! Lists, by 8-byte ID prefixes, the bundles that the previous backup requires and a newly
//! committed one does not.
//!
//! A repack can drop up to a hundred bundles at once, and the log entry must stay under 4 KiB.

use std::collections::BTreeSet;
use std::fmt;

use imbl::OrdSet;
use proto_types::BundleId;

/// The first eight bytes of a bundle ID.
///
/// An accidental collision among a backup's hundred or so bundles is negligible. If a prefix is
/// ambiguous, the commit is rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BundlePrefix([u8; 8]);

impl BundlePrefix {
    /// Length in bytes.
    pub const LEN: usize = 8;

    pub const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }
    /// Returns the prefix of a bundle ID.
    pub fn of(bundle: &BundleId) -> Self {
        let mut bytes = [0; Self::LEN];
        bytes.copy_from_slice(&bundle.as_bytes()[..Self::LEN]);
        Self(bytes)
    }
    pub const fn as_bytes(&self) -> &[u8; 8] {
        &self.0
    }

    /// Returns the bundle in `among` with this prefix, or `None` unless there is exactly one.
    pub(crate) fn resolve(self, among: &OrdSet<BundleId>) -> Option<BundleId> {
        let mut first = [0; BundleId::LEN];
        let mut last = [0xff; BundleId::LEN];
        first[..Self::LEN].copy_from_slice(&self.0);
        last[..Self::LEN].copy_from_slice(&self.0);
        let mut found = among.range(BundleId::from_bytes(first)..=BundleId::from_bytes(last));
        let bundle = found.next().copied();
        bundle.filter(|_| found.next().is_none())
    }
}

impl fmt::Display for BundlePrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for BundlePrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BundlePrefix({self})")
    }
}

/// The bundles that the parent requires and the new backup does not. Build it by collecting bundle
/// IDs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DroppedBundles(Vec<BundlePrefix>);

impl DroppedBundles {
    /// Creates the list from decoded prefixes.
    pub fn from_prefixes(prefixes: Vec<BundlePrefix>) -> Self {
        Self(prefixes)
    }
    /// Returns the prefixes in their original order.
    pub fn prefixes(&self) -> &[BundlePrefix] {
        &self.0
    }
    /// Returns whether the prefixes match exactly `bundles`, in any order.
    pub(crate) fn matches_exactly(&self, bundles: &[BundleId]) -> bool {
        let these: BTreeSet<BundlePrefix> = self.0.iter().copied().collect();
        self.0.len() == bundles.len() && these == bundles.iter().map(BundlePrefix::of).collect()
    }
}

impl FromIterator<BundleId> for DroppedBundles {
    fn from_iter<I: IntoIterator<Item = BundleId>>(bundles: I) -> Self {
        Self(bundles.into_iter().map(|bundle| BundlePrefix::of(&bundle)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{BundleId, BundlePrefix, OrdSet};

    fn id(prefix: u8, rest: u8) -> BundleId {
        let mut bytes = [rest; 32];
        bytes[..8].copy_from_slice(&[prefix; 8]);
        BundleId::from_bytes(bytes)
    }

    #[test]
    fn prefixes_resolve_only_when_unique() {
        let among = OrdSet::from_iter([id(1, 0), id(2, 0), id(2, 9), id(3, 0xff), id(4, 7)]);
        let resolve = |prefix| BundlePrefix::from_bytes([prefix; 8]).resolve(&among);
        assert_eq!(resolve(0), None);
        assert_eq!(resolve(1), Some(id(1, 0)));
        assert_eq!(resolve(2), None, "two begin so");
        assert_eq!(resolve(3), Some(id(3, 0xff)));
        assert_eq!(resolve(4), Some(id(4, 7)));
        assert_eq!(resolve(5), None);
    }
}
