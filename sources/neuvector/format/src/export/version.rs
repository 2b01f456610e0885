//! Parses and compares NeuVector release versions.

use std::fmt;

/// ID of the vendor's security advisory about the hard-coded key.
pub const ADVISORY: &str = "GHSA-h773-7gf7-9m2x";

/// A NeuVector release version. Development builds have none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NeuVectorVersion([u32; 3]);

impl NeuVectorVersion {
    /// The first release that encrypts with the store Secret.
    pub const OWN_KEY: Self = Self([5, 4, 7]);
    /// The first release that has all mandatory endpoints.
    pub(crate) const FIVE: Self = Self([5, 0, 0]);

    /// Parses `v5.4.7`, `5.4.7` or `5.4.7-s1`.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.strip_prefix('v').unwrap_or(text).split(['-', '+']).next()?;
        let numbers: Option<Vec<u32>> = numbers.split('.').map(|part| part.parse().ok()).collect();
        Some(Self(numbers?.try_into().ok()?))
    }

    /// Parses the version from a container image tag.
    pub fn of_image(image: &str) -> Option<Self> {
        Self::parse(image.split('@').next()?.rsplit_once(':')?.1)
    }
}

impl fmt::Display for NeuVectorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
