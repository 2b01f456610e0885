//! On-disk cache of discovered coordinator addresses, because a fleet outlives the address list in
//! a config file.
//!
//! The cache is a file next to the config with one `host:port` per line. These addresses are tried
//! after the configured ones. The cache is not trusted: every server must still prove with its
//! certificate that it belongs to the fleet. If the file is lost or damaged, only the cached
//! addresses are lost.

use std::io;
use std::path::Path;

/// Maximum number of cached addresses, which is more than any fleet has. Further addresses are
/// ignored.
pub(super) const MAX: usize = 64;

/// Returns the valid addresses in the file, or none if it cannot be read.
pub fn read(path: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let is_address = |line: &&str| {
        let port = line
            .rsplit_once(':')
            .map(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        port.unwrap_or(false)
    };
    text.lines().map(str::trim).filter(is_address).take(MAX).map(str::to_owned).collect()
}

/// Replaces the file's contents atomically.
pub(super) fn write(path: &Path, addresses: &[String]) -> io::Result<()> {
    let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
    crate::atomic_file::write(path, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_an_address_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("coordinators.met");
        assert_eq!(read(&path), [""; 0]);
        write(&path, &["a.example:7401".to_owned(), "[::1]:7402".to_owned()]).unwrap();
        assert_eq!(read(&path), ["a.example:7401", "[::1]:7402"]);
        std::fs::write(&path, b"a:1\nb\n:2\nc:port\n d:3 \n").unwrap();
        assert_eq!(read(&path), ["a:1", "d:3"]);
        std::fs::write(&path, [0xff, 0xfe]).unwrap();
        assert_eq!(read(&path), [""; 0]);
    }
}
