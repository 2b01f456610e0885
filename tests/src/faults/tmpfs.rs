//! A small tmpfs for disk-full tests. It requires permission to mount. Without it, tests report
//! that they were skipped.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A mounted tmpfs. It is unmounted on drop.
#[derive(Debug)]
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Creates `path` and mounts a tmpfs of `mebibytes` there. Returns `None` if mounting is not
    /// permitted.
    pub fn mount(path: &Path, mebibytes: u32) -> Option<Self> {
        std::fs::create_dir_all(path).expect("a directory can be made");
        let done = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m,mode=0700"), "tmpfs"])
            .arg(path)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        done.is_ok_and(|status| status.success()).then(|| Self(path.to_owned()))
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Remounts the file system read-only.
    pub fn make_read_only(&self) {
        let done = Command::new("mount").args(["-o", "remount,ro"]).arg(&self.0).status();
        assert!(done.is_ok_and(|status| status.success()), "{} stays writable", self.0.display());
    }

    /// Fills all free space with a file called `name`. Panics on any error other than a full disk.
    pub fn fill(&self, name: &str) {
        use std::io::Write;
        let mut file =
            std::fs::File::options().create(true).append(true).open(self.0.join(name)).expect(name);
        let mut size = 1 << 16;
        let zeros = vec![0; size];
        while size > 0 {
            match file.write_all(&zeros[..size]) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => size /= 2,
                Err(error) => panic!("cannot fill {}: {error}", self.0.display()),
            }
        }
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Unmount lazily, because a server that is being killed may still have a file open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
