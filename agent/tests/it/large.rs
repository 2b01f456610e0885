//! Helpers that generate large directory trees and measure peak memory.

use std::io::Write;

/// Returns the peak resident set size of this process in MiB.
pub(crate) fn peak_mebibytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

/// Writes a large file that neither compresses nor deduplicates.
pub(crate) fn big(path: &std::path::Path, mebibytes: u64) {
    let mut block = crate::tree::noise(1 << 20, 7);
    let mut file = std::fs::File::create(path).unwrap();
    for number in 0..mebibytes {
        block[..8].copy_from_slice(&number.to_le_bytes());
        file.write_all(&block).unwrap();
    }
}

/// Writes `count` distinct small files, 100 per directory.
pub(crate) fn many(root: &std::path::Path, count: usize) {
    for number in 0..count {
        let directory = root.join(format!("d{:03}", number / 100));
        std::fs::create_dir_all(&directory).unwrap();
        let bytes = crate::tree::noise(1024 + (number * 37) % 3072, number as u64 + 1);
        std::fs::write(directory.join(format!("f{number}")), bytes).unwrap();
    }
}
