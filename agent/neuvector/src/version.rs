//! Versions of NeuVector.

use std::fmt;

/// The vendor's advisory about the fixed key.
pub const ADVISORY: &str = "GHSA-h773-7gf7-9m2x";

/// A release. Builds between releases have none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version([u32; 3]);

impl Version {
    /// The first that seals under the store Secret.
    pub const OWN_KEY: Self = Self([5, 4, 7]);
    /// The first that has every endpoint which is known to have a key always.
    pub(crate) const FIVE: Self = Self([5, 0, 0]);

    /// Of `v5.4.7`, `5.4.7` or `5.4.7-s1`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.strip_prefix('v').unwrap_or(text).split(['-', '+']).next()?;
        let numbers: Option<Vec<u32>> = numbers.split('.').map(|part| part.parse().ok()).collect();
        Some(Self(numbers?.try_into().ok()?))
    }

    /// By the tag of an image.
    #[must_use]
    pub fn of_image(image: &str) -> Option<Self> {
        Self::parse(image.split('@').next()?.rsplit_once(':')?.1)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
