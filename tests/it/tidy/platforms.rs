//! Keeps the differences between Linux and macOS in each package's `platform.rs`.

use super::workspace_sources;

/// Conditional compilation, and the paths and calls that only Linux has.
const SIGNS: [&str; 17] = [
    "target_os",
    "target_vendor",
    "target_family",
    "consts::OS",
    "os::linux",
    "os::macos",
    "\"/proc/",
    "\"/sys/",
    "\"/dev/shm/",
    "openat2",
    "syncfs",
    "fadvise",
    "fs::fdatasync",
    "OFlags::PATH",
    "OFlags::TMPFILE",
    "Errno::NODATA",
    "mimalloc::",
];

#[test]
fn tidy_platform_differences_stay_in_platform_modules() {
    let exempt = [
        "tests/",
        "benches/",
        "fuzz/",
        "storage/testing/",
        // Only the binary may choose the allocator, so this cannot be in the library's module.
        "cli/src/allocator.rs",
    ];
    let mut found = Vec::new();
    for (shown, text) in workspace_sources() {
        let is_test = shown.contains("/tests/") || shown.ends_with("tests.rs");
        let is_exempt = exempt.iter().any(|prefix| shown.starts_with(prefix));
        if is_test || is_exempt || shown.ends_with("/platform.rs") {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            if SIGNS.iter().any(|sign| line.contains(sign)) {
                found.push(format!("{shown}: {}", line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "move this code to the package's platform.rs: {found:#?}");
}
