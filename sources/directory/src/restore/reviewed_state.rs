//! Records the state of the entries that a plan overwrites, to detect changes after a review.

use std::io::{self, Read};
use std::path::Path;

use backup::restore::{RestoreAction, ReviewedState};
use rustix::fs::{AtFlags, FileType};
use zeroize::Zeroizing;

use super::plan::TreePlan;
use crate::safe_open::{ConfinedRoot, file_in, split};
use crate::{attributes_of, stat};

/// Reads every entry that the plan overwrites. Timestamps are ignored.
pub(super) fn read(plan: &TreePlan, to: &Path) -> ReviewedState {
    let mut state = ReviewedState::default();
    let Ok(root) = ConfinedRoot::open(to) else { return state };
    for planned in plan.items.iter().filter(|item| item.action == RestoreAction::Overwrite) {
        // An entry that cannot be read cannot be saved either, so it is not overwritten.
        let entry = describe(&root, &planned.path).unwrap_or_else(|error| error.to_string());
        state.insert(&planned.path, entry.as_bytes());
    }
    state
}

fn describe(root: &ConfinedRoot, path: &[u8]) -> io::Result<String> {
    let (parent, name) = if path.is_empty() { (path, &b"."[..]) } else { split(path) };
    let parent = root.open_for_traversal(parent)?;
    let raw = rustix::fs::statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let (kind, found) = (FileType::from_raw_mode(raw.st_mode), stat(&raw));
    let mut content = blake3::Hasher::new();
    let attributes = match kind {
        FileType::RegularFile => {
            let mut file = file_in(&parent, name)?;
            let mut buffer = Zeroizing::new(vec![0; 64 << 10]);
            while let read @ 1.. = file.read(&mut buffer)? {
                content.update(&buffer[..read]);
            }
            attributes_of(&file).ok()
        }
        FileType::Symlink => {
            content.update(rustix::fs::readlinkat(&parent, name, Vec::new())?.as_bytes());
            None
        }
        _ => root.directory(path).ok().and_then(|directory| attributes_of(directory).ok()),
    };
    let (mode, uid, gid) = (found.mode, found.uid, found.gid);
    Ok(format!("{kind:?} {mode:o} {uid}:{gid} {attributes:?} {}", content.finalize()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn content_and_mode_count_but_timestamps_do_not() {
        let temp = tempfile::tempdir().unwrap();
        let (file, link) = (temp.path().join("file"), temp.path().join("link"));
        let root = ConfinedRoot::open(temp.path()).unwrap();
        let state = |path: &str| describe(&root, path.as_bytes()).unwrap();
        fs::write(&file, "one").unwrap();
        symlink("here", &link).unwrap();
        let [reviewed, reviewed_link, reviewed_root] = ["file", "link", ""].map(state);

        fs::File::open(&file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(state("file"), reviewed);
        fs::write(&file, "two").unwrap();
        assert_ne!(state("file"), reviewed);
        fs::write(&file, "one").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o751)).unwrap();
        assert_ne!(state("file"), reviewed);

        fs::remove_file(&link).unwrap();
        symlink("there", &link).unwrap();
        assert_ne!(state("link"), reviewed_link);
        assert_eq!(state(""), reviewed_root);
    }
}
