//! Corruption sweep: injects one fault at a time into one file, and records the outcome.
//!
//! This module generates the faults and tabulates the results. Its submodules read each kind of
//! file with the production code and classify the outcome.

pub mod agent;
pub mod archives;
pub mod coordinator;
pub mod full;
pub mod nodes;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Files up to this length have every byte corrupted in turn.
const WHOLE_BYTES_MAX: usize = 64 << 10;
/// Number of sampled offsets in a longer file, in addition to every byte of its fields.
const SAMPLES: usize = 4_000;

/// A file's new content, or `None` to delete it.
pub type SweepFileChange = (PathBuf, Option<Vec<u8>>);

/// How a reader handled a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CorruptionOutcome {
    /// The reader reported the damage and used nothing from the file.
    Refused,
    /// The reader reported the damage, and fetched the data elsewhere or recreated it.
    Repaired,
    /// The data is unchanged, because the affected bytes are unused or redundant.
    Harmless,
    /// The reader accepted incorrect data.
    Unnoticed(String),
}

/// A file to corrupt.
#[derive(Debug, Clone)]
pub struct SweepTarget {
    pub path: PathBuf,
    /// The original contents.
    pub bytes: Vec<u8>,
    /// Ranges of a long file in which every byte is tested.
    pub fields: Vec<Range<usize>>,
    /// Another file of the same kind, to replace this one or swap with it.
    pub other: Option<(PathBuf, Vec<u8>)>,
    /// Earlier versions of the contents.
    pub older: Vec<Vec<u8>>,
    /// An unused, valid name for a duplicate of the file.
    pub free_name: Option<PathBuf>,
}

impl SweepTarget {
    /// Creates a target with no fields, related files or earlier versions.
    pub fn new(path: &Path, bytes: Vec<u8>) -> Self {
        let path = path.to_owned();
        Self { path, bytes, fields: vec![], other: None, older: vec![], free_name: None }
    }

    /// Returns all faults for this file. Only every `step`-th single-byte fault is included.
    pub fn faults(&self, step: usize) -> Vec<(String, Vec<SweepFileChange>)> {
        let put = |bytes: Vec<u8>| vec![(self.path.clone(), Some(bytes))];
        let mut faults = Vec::new();
        for at in self.offsets().into_iter().step_by(step) {
            let mut bytes = self.bytes.clone();
            bytes[at] ^= 1 << (at % 8);
            faults.push((format!("byte {at}"), put(bytes)));
        }
        for length in truncation_lengths(self.bytes.len()) {
            faults.push((format!("cut to {length}"), put(self.bytes[..length].to_vec())));
        }
        for from in (0..self.bytes.len()).step_by(4096.max(self.bytes.len() / 64)) {
            let mut bytes = self.bytes.clone();
            let end = (from + 4096).min(bytes.len());
            bytes[from..end].fill(0);
            if bytes != self.bytes {
                faults.push((format!("zeros from {from} to {end}"), put(bytes)));
            }
        }
        for (what, more) in [("a zero", vec![0]), ("noise", vec![0xa5; 100])] {
            faults.push((format!("{what} more"), put([&self.bytes[..], &more].concat())));
        }
        faults.push(("gone".to_owned(), vec![(self.path.clone(), None)]));
        if let Some((path, bytes)) = self.other.as_ref().filter(|(_, bytes)| *bytes != self.bytes) {
            let swapped = vec![
                (self.path.clone(), Some(bytes.clone())),
                (path.clone(), Some(self.bytes.clone())),
            ];
            faults.push((format!("swapped with {}", path.display()), swapped));
            faults.push((format!("replaced by {}", path.display()), put(bytes.clone())));
        }
        for older in self.older.iter().filter(|older| **older != self.bytes) {
            faults.push(("replaced by an older one".to_owned(), put(older.clone())));
        }
        if let Some(name) = &self.free_name {
            let twice = vec![(name.clone(), Some(self.bytes.clone()))];
            faults.push((format!("twice, as {}", name.display()), twice));
        }
        faults
    }

    /// Returns the offsets of the bytes to corrupt.
    fn offsets(&self) -> BTreeSet<usize> {
        let length = self.bytes.len();
        if length <= WHOLE_BYTES_MAX {
            return (0..length).collect();
        }
        let mut places: BTreeSet<usize> = (0..length).step_by(length.div_ceil(SAMPLES)).collect();
        places.extend(self.fields.iter().cloned().flatten().filter(|at| *at < length));
        places
    }
}

/// Returns one truncation length of each class: empty, inside and at the end of a header, at block
/// boundaries, and nearly complete.
fn truncation_lengths(length: usize) -> BTreeSet<usize> {
    let mut lengths = BTreeSet::from([0, 1, 8, 31, 63, 64, 65, 511, 512, 513, length / 2]);
    lengths.extend((0..length).step_by(4096.max(length / 32)));
    lengths.extend([1, 2, 8, 57, 512].map(|less| length.saturating_sub(less)));
    lengths.retain(|cut| *cut < length);
    lengths
}

/// Outcomes of all faults for one kind of file.
#[derive(Debug, Clone, Default)]
pub struct SweepRow {
    /// The kind of file.
    pub kind: String,
    /// Number of files tested.
    pub files: u64,
    /// Number of injected faults.
    pub injected: u64,
    /// Number of faults that were detected and rejected.
    pub refused: u64,
    /// Number of faults that were detected and repaired.
    pub repaired: u64,
    /// Number of faults that had no effect.
    pub harmless: u64,
    /// Descriptions of the undetected faults.
    pub unnoticed: Vec<String>,
    /// Number of intact files that were reported as damaged.
    pub false_alarms: u64,
}

impl SweepRow {
    pub fn new(kind: &str) -> Self {
        Self { kind: kind.to_owned(), ..Self::default() }
    }

    /// Records the outcome of one fault.
    pub fn count(&mut self, fault: &str, verdict: CorruptionOutcome) {
        self.injected += 1;
        match verdict {
            CorruptionOutcome::Refused => self.refused += 1,
            CorruptionOutcome::Repaired => self.repaired += 1,
            CorruptionOutcome::Harmless => self.harmless += 1,
            CorruptionOutcome::Unnoticed(what) => self.unnoticed.push(format!("{fault}: {what}")),
        }
    }

    /// Checks the intact file first, then injects each fault in turn.
    pub fn sweep(
        &mut self,
        subject: &SweepTarget,
        step: usize,
        mut look: impl FnMut(&[SweepFileChange]) -> CorruptionOutcome,
    ) {
        self.files += 1;
        if look(&[]) != CorruptionOutcome::Harmless {
            self.false_alarms += 1;
        }
        for (fault, changes) in subject.faults(step) {
            let verdict = look(&changes);
            self.count(&format!("{}: {fault}", subject.path.display()), verdict);
        }
    }

    /// Merges another row for the same kind of file.
    pub fn add(&mut self, other: Self) {
        self.files += other.files;
        self.injected += other.injected;
        self.refused += other.refused;
        self.repaired += other.repaired;
        self.harmless += other.harmless;
        self.unnoticed.extend(other.unnoticed);
        self.false_alarms += other.false_alarms;
    }

    /// Returns whether faults were injected, all were detected or harmless, and there were no false
    /// alarms.
    pub fn is_good(&self) -> bool {
        self.injected > 0 && self.unnoticed.is_empty() && self.false_alarms == 0
    }
}

/// Formats the rows as a table for `docs/proof.md`.
pub fn table(rows: &[SweepRow]) -> String {
    let mut text = "| kind of file | files | faults | refused | repaired | harmless | unnoticed | \
                    false alarms |\n|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for row in rows {
        let _ = writeln!(
            text,
            "| {} | {} | {} | {} | {} | {} | {} | {} |",
            row.kind,
            row.files,
            row.injected,
            row.refused,
            row.repaired,
            row.harmless,
            row.unnoticed.len(),
            row.false_alarms
        );
    }
    text
}

/// Returns all files under a directory with their contents, sorted by path.
pub fn files_below(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = walkdir::WalkDir::new(directory)
        .into_iter()
        .map(|entry| entry.expect("the directory can be read"))
        .filter(|entry| entry.file_type().is_file())
        .map(|entry| {
            let bytes = std::fs::read(entry.path()).expect("the file can be read");
            (entry.into_path(), bytes)
        })
        .collect();
    files.sort();
    files
}

/// Returns a file's content after the changes, or `None` if they remove it.
fn content<'a>(path: &Path, whole: &'a [u8], changes: &'a [SweepFileChange]) -> Option<&'a [u8]> {
    let change = changes.iter().find(|(changed, _)| changed == path);
    change.map_or(Some(whole), |(_, content)| content.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_cover_every_byte_of_short_file() {
        let mut subject = SweepTarget::new(Path::new("a"), vec![1, 2, 3]);
        subject.other = Some(("b".into(), vec![4]));
        subject.older = vec![vec![1, 2]];
        subject.free_name = Some("c".into());
        let faults = subject.faults(1);
        let names: Vec<&str> = faults.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(
            names,
            [
                "byte 0",
                "byte 1",
                "byte 2",
                "cut to 0",
                "cut to 1",
                "cut to 2",
                "zeros from 0 to 3",
                "a zero more",
                "noise more",
                "gone",
                "swapped with b",
                "replaced by b",
                "replaced by an older one",
                "twice, as c"
            ]
        );
        assert_eq!(faults[1].1, [("a".into(), Some(vec![1, 0, 3]))]);
        assert_eq!(faults[10].1, [("a".into(), Some(vec![4])), ("b".into(), Some(vec![1, 2, 3]))]);
    }

    #[test]
    fn faults_cover_fields_and_sample_of_long_file() {
        let mut subject = SweepTarget::new(Path::new("a"), vec![7; 1_000_000]);
        subject.fields = vec![10..20, 999_995..1_000_010];
        let places = subject.offsets();
        assert!((10..20).chain(999_995..1_000_000).all(|at| places.contains(&at)));
        assert_eq!(places.len(), 4_000 + 15);
    }
}
