//! Streams the entries of a directory tree in path order, without holding them all in memory.

use backup::source::{Entry, SourceError, StorageClass};
use bundle::ItemKind;

use super::{DirectorySource, WalkResult, entry};

/// A pending step of the walk.
enum WalkStep {
    Entry(Entry),
    /// The contents of a directory. The path ends with `/`.
    Beneath(Vec<u8>),
}

impl WalkStep {
    /// Returns the sort key, under which `a.b` sorts between `a` and `a/b`.
    fn order(&self) -> &[u8] {
        match self {
            Self::Entry(entry) => &entry.path,
            Self::Beneath(path) => path,
        }
    }
}

impl DirectorySource {
    /// Returns whether each path can be evaluated independently. Include patterns require adding
    /// ancestor directories, and a pattern is only known to be a literal name once that file is
    /// found.
    pub(super) fn can_stream(&self) -> bool {
        self.selection.include.is_empty() && !self.selection.exclude.may_mean_names()
    }

    /// Passes every entry to `found` in path order, and returns the rest of the walk's results.
    pub(super) fn walk_in_order(
        &self,
        found: &mut dyn FnMut(Entry),
    ) -> Result<WalkResult, SourceError> {
        let root = rustix::fs::fstat(self.root.fd()).map_err(|error| self.error(error))?;
        let mut walk = WalkResult::default();
        let below = self.list_directory(b"", &mut walk).map_err(|error| self.error(error))?;
        found(entry(Vec::new(), ItemKind::Directory, &root, StorageClass::Config));
        let mut steps = Vec::new();
        add_steps(&mut steps, &mut walk, below);
        while let Some(step) = steps.pop() {
            let path = match step {
                WalkStep::Entry(entry) => {
                    found(entry);
                    continue;
                }
                WalkStep::Beneath(mut path) => {
                    path.pop();
                    path
                }
            };
            let below = match self.list_directory(&path, &mut walk) {
                Ok(below) => below,
                Err(rustix::io::Errno::NOENT) => Vec::new(),
                Err(_) => {
                    walk.listing.note_unknown(path);
                    Vec::new()
                }
            };
            add_steps(&mut steps, &mut walk, below);
        }
        Ok(walk)
    }
}

/// Pushes a directory's entries and subdirectories so that the smallest path is popped first.
fn add_steps(steps: &mut Vec<WalkStep>, walk: &mut WalkResult, below: Vec<Vec<u8>>) {
    let from = steps.len();
    steps.extend(std::mem::take(&mut walk.entries).into_iter().map(WalkStep::Entry));
    steps.extend(below.into_iter().map(|mut path| {
        path.push(b'/');
        WalkStep::Beneath(path)
    }));
    steps[from..].sort_unstable_by(|a, b| b.order().cmp(a.order()));
}
