//! Runs a program in the foreground, and ends this process in the same way as the program.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use signal_hook::low_level::exit;
use tokio::process::Child;

use crate::process::signals::{FatalSignals, terminate};

/// Time that a program has to exit after a signal was passed to it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a foreground program, or the preparation for it, has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ChildEnding {
    Exited(ExitStatus),
    /// This process received a signal.
    Signaled(Signal),
}

impl ChildEnding {
    pub(crate) fn is_success(self) -> bool {
        matches!(self, Self::Exited(status) if status.success())
    }

    /// Exits with the same code or by the same signal. A signal that would dump this process's
    /// memory, which has keys, becomes the exit code that a shell reports for it.
    pub(crate) fn pass_on(self) -> ! {
        let number = match self {
            Self::Signaled(signal) => signal.as_raw(),
            Self::Exited(status) => match status.signal() {
                Some(number) => number,
                None => exit(status.code().unwrap_or(1)),
            },
        };
        let without_dump = [Signal::HUP, Signal::INT, Signal::KILL, Signal::PIPE, Signal::TERM];
        match without_dump.into_iter().find(|signal| signal.as_raw() == number) {
            Some(signal) => terminate(signal),
            None => exit(128 + number),
        }
    }
}

/// Waits until the program exits or this process must stop. The terminal sends Ctrl-C and
/// Ctrl-\ to the program too, which decides what they mean.
pub(crate) async fn wait(child: &mut Child, signals: &mut FatalSignals) -> io::Result<ChildEnding> {
    loop {
        tokio::select! {
            status = child.wait() => return status.map(ChildEnding::Exited),
            signal = signals.next() => {
                if signal != Signal::INT && signal != Signal::QUIT {
                    return Ok(ChildEnding::Signaled(signal));
                }
            }
        }
    }
}

/// Sends a signal to the program, and kills it if it does not exit.
pub(crate) async fn stop(child: &mut Child, signal: Signal) {
    // These fail only if the program has already exited.
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = kill_process(pid, signal);
    }
    if tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}
