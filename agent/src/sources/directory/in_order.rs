//! Streams the entries of a directory tree in path order, without holding them all in memory.

use bundle::ItemKind;

use super::{DirectorySource, Walk, entry};
use crate::sources::{Entry, Place, SourceError};

/// A pending step of the walk.
enum Step {
    Entry(Entry),
    /// The contents of a directory. The path ends with `/`.
    Beneath(Vec<u8>),
}

impl Step {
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
    pub(super) fn is_in_order(&self) -> bool {
        self.selection.include.is_empty() && !self.selection.exclude.may_mean_names()
    }

    /// Passes every entry to `found` in path order, and returns the rest of the walk's results.
    pub(super) fn walk_in_order(&self, found: &mut dyn FnMut(Entry)) -> Result<Walk, SourceError> {
        let root = rustix::fs::fstat(self.root.fd()).map_err(|error| self.error(error))?;
        let mut walk = Walk::default();
        let below = self.list_directory(b"", &mut walk).map_err(|error| self.error(error))?;
        found(entry(Vec::new(), ItemKind::Directory, &root, Place::Config));
        let mut steps = Vec::new();
        add_steps(&mut steps, &mut walk, below);
        while let Some(step) = steps.pop() {
            let path = match step {
                Step::Entry(entry) => {
                    found(entry);
                    continue;
                }
                Step::Beneath(mut path) => {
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
fn add_steps(steps: &mut Vec<Step>, walk: &mut Walk, below: Vec<Vec<u8>>) {
    let from = steps.len();
    steps.extend(std::mem::take(&mut walk.entries).into_iter().map(Step::Entry));
    steps.extend(below.into_iter().map(|mut path| {
        path.push(b'/');
        Step::Beneath(path)
    }));
    steps[from..].sort_unstable_by(|a, b| b.order().cmp(a.order()));
}
