//! Process setup that differs between Linux and macOS.

use std::process::{Command, Stdio};

use rustix::process::Signal;

/// Whether coordinators and agents can run. Their durability is designed for Linux and tested there.
pub const RUNS_SERVERS: bool = cfg!(target_os = "linux");

/// Whether every command raises its open file limit. The default on macOS is only 256.
pub const HAS_LOW_OPEN_FILE_LIMIT: bool = !cfg!(target_os = "linux");

/// Whether a local session always has a desktop. On Linux, environment variables name the display.
pub const ALWAYS_HAS_DISPLAY: bool = !cfg!(target_os = "linux");

/// Upper bound for the open file limit. Kubeconfig exec plugins inherit it, and some close every
/// possible file descriptor. macOS may reject more than `OPEN_MAX`, whatever the hard limit is.
pub(super) const MAX_OPEN_FILES: u64 = if cfg!(target_os = "linux") { 1 << 20 } else { 10_240 };

/// A link to the file of standard error, which lets a server reopen its log. macOS has none.
pub(super) const STDERR_PATH: &str = "/proc/self/fd/2";

/// The signal outside POSIX that terminates a process by default, and its name.
#[cfg(target_os = "linux")]
pub(super) const SYSTEM_SIGNAL: (Signal, &str) = (Signal::POWER, "SIGPWR");
#[cfg(not(target_os = "linux"))]
pub(super) const SYSTEM_SIGNAL: (Signal, &str) = (Signal::EMT, "SIGEMT");

/// Returns the mask of signals that the parent set to be ignored, as `nohup` does. Bit 0 is
/// signal 1.
pub(super) fn ignored_signals() -> u64 {
    if !cfg!(target_os = "linux") {
        return probe_ignored_signals(|| Command::new("/bin/sh"));
    }
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Checks the signals that `nohup` and a shell's `&` ignore. Calling `sigaction` would need unsafe
/// code. A child inherits ignored signals, so it survives sending one to itself.
fn probe_ignored_signals(shell: impl Fn() -> Command) -> u64 {
    let is_ignored = |number: &i32| {
        let mut shell = shell();
        shell.args(["-c", &format!("kill -{number} $$")]);
        let status =
            shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success())
    };
    let numbers = [Signal::HUP, Signal::INT].map(Signal::as_raw);
    numbers.into_iter().filter(is_ignored).map(|number| 1_u64 << (number - 1)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_found_without_procfs() {
        for (flag, expected) in [
            ("--default-signal", 0b00),
            ("--ignore-signal=HUP", 0b01),
            ("--ignore-signal=INT", 0b10),
            ("--ignore-signal=HUP,INT", 0b11),
        ] {
            let shell = || {
                let mut env = Command::new("env");
                env.args(["--default-signal", flag, "/bin/sh"]);
                env
            };
            assert_eq!(probe_ignored_signals(shell), expected, "{flag}");
        }
    }
}
