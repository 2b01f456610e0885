//! Reads facts about the host from Linux, the only system on which agents run.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Changes at every boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Identifies the current boot of this machine.
pub(crate) fn boot_id() -> Option<Vec<u8>> {
    /// 2020-01-01. Machines without a hardware clock all boot at the same earlier time.
    const PLAUSIBLE_SECONDS_MIN: i64 = 1_577_836_800;
    // Sandboxes such as systemd's `ProcSubset=pid` hide /proc/sys. The root of sysfs is created at boot.
    std::fs::read(BOOT_ID).ok().or_else(|| {
        let is_sysfs = Path::new("/sys/kernel").is_dir();
        let root = std::fs::metadata("/sys").ok();
        let root = root.filter(|root| is_sysfs && root.ctime() >= PLAUSIBLE_SECONDS_MIN)?;
        Some([root.ctime().to_be_bytes(), root.ctime_nsec().to_be_bytes()].concat())
    })
}

/// Returns the name of this machine.
pub(crate) fn host_name() -> Option<String> {
    // A sandbox may hide /proc/sys.
    let mut files = ["/proc/sys/kernel/hostname", "/etc/hostname"].into_iter();
    files.find_map(|path| std::fs::read_to_string(path).ok())
}
