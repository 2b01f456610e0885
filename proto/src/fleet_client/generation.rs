//! Fleet generations, which protect clients from coordinators of a superseded fleet.
//!
//! A fleet that is restored from a snapshot keeps its ID and certificates, so only the generation
//! distinguishes its coordinators from lost ones that reappear. Every response carries the
//! generation, and a client that has seen a newer one rejects responses from an older one.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use proto_types::LogTime;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

use crate::atomic_file::write_atomically;
use crate::error::ApiError;

/// The gRPC metadata key, set on every response including errors.
const KEY: &str = "strongroom-generation";

/// Identifies a fleet's position in a series of snapshot restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Generation {
    /// Number of times that the fleet was restored from a snapshot.
    pub number: u32,
    /// Time of the last restore, if known.
    pub restored: Option<LogTime>,
}

impl Generation {
    /// Returns `true` if this generation was superseded by `other`. A fleet that was restored later
    /// is not superseded, even if it used an older snapshot and so has a lower number.
    pub fn is_before(self, other: Self) -> bool {
        self.number < other.number && !self.was_restored_after(other)
    }

    fn was_restored_after(self, other: Self) -> bool {
        matches!((self.restored, other.restored), (Some(at), Some(other)) if at > other)
    }

    /// Reads the generation from response metadata. Returns `None` for a fleet that is still empty.
    pub fn of(answer: &MetadataMap) -> Option<Self> {
        answer.get(KEY)?.to_str().ok()?.parse().ok()
    }

    /// Adds the generation to response metadata.
    pub fn add_to_metadata(self, answer: &mut MetadataMap) {
        if let Ok(value) = MetadataValue::<Ascii>::try_from(self.to_string()) {
            answer.insert(KEY, value);
        }
    }

    /// Reads the saved generation. Returns the default if the file is missing or damaged.
    pub(crate) fn read(path: &Path) -> Self {
        let Ok(text) = std::fs::read_to_string(path) else { return Self::default() };
        let kept = match &*text.lines().collect::<Vec<_>>() {
            [line, again] if line == again => line.parse().ok(),
            _ => None,
        };
        kept.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "the saved fleet generation is damaged and is ignored");
            Self::default()
        })
    }

    /// Saves the generation durably. The line is written twice to detect corruption, because one
    /// wrong digit could lock out the current fleet.
    pub(crate) fn write(self, path: &Path) -> Result<(), ApiError> {
        write_atomically(path, format!("{self}\n{self}\n").as_bytes())
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number)?;
        match self.restored {
            Some(at) => write!(f, " {}", at.as_millis()),
            None => Ok(()),
        }
    }
}

impl FromStr for Generation {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let mut words = text.split_whitespace();
        let number = words.next().and_then(|word| word.parse().ok()).ok_or(())?;
        let restored = words.next().map(|word| word.parse().map(LogTime::from_millis));
        match words.next() {
            None => Ok(Self { number, restored: restored.transpose().map_err(|_| ())? }),
            Some(_) => Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(number: u32, restored: u64) -> Generation {
        let restored = (restored > 0).then(|| LogTime::from_millis(restored));
        Generation { number, restored }
    }

    #[test]
    fn generation_with_lower_number_is_older_unless_restored_later() {
        for (ours, theirs, expected) in [
            (of(0, 0), of(0, 0), false),
            (of(0, 0), of(1, 0), true),
            (of(0, 0), of(1, 70), true),
            (of(1, 70), of(0, 0), false),
            (of(1, 70), of(1, 90), false),
            (of(1, 70), of(2, 90), true),
            // Restored again, from a snapshot that predates the first restore.
            (of(1, 95), of(2, 90), false),
            (of(2, 90), of(1, 95), false),
        ] {
            assert_eq!(ours.is_before(theirs), expected, "{ours} {theirs}");
            let mut answer = MetadataMap::new();
            ours.add_to_metadata(&mut answer);
            assert_eq!(Generation::of(&answer), Some(ours));
        }
        assert_eq!(Generation::of(&MetadataMap::new()), None);
    }

    #[test]
    fn generation_persists_and_damaged_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("generation.met");
        assert_eq!(Generation::read(&path), Generation::default());
        of(3, 70).write(&path).unwrap();
        assert_eq!(Generation::read(&path), of(3, 70));
        for text in
            ["", "x\nx", "-1\n-1", "1 x\n1 x", "1 2 3\n1 2 3", "3", "3\n7\n", "3 70\n3 70\n3 70"]
        {
            std::fs::write(&path, text).unwrap();
            assert_eq!(Generation::read(&path), Generation::default(), "{text:?}");
        }
    }
}
