//! What a server does at signals. None that a service meets in its life ends it without a word: it ends in order when
//! it is asked to, at once when it is asked again, and looks at its files anew when it is told to. A person's program
//! ends as any other, after what it has to do before.

use std::time::{Duration, Instant};

use proto_types::Code;
use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::error::{CliError, Result};

/// Some programs send the same signal twice (`timeout`: to its child, and to its group): within this time it is one.
const TWICE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    End,
    /// A closed terminal, log rotation, a reload.
    Reread,
    /// A program that does not listen would end.
    Nothing,
}

/// All that end a process which does not listen, but for those that tell of its own faults.
const MEANINGS: [(Signal, &str, Meaning); 13] = [
    (Signal::TERM, "SIGTERM", Meaning::End),
    (Signal::INT, "SIGINT", Meaning::End),
    (Signal::QUIT, "SIGQUIT", Meaning::End),
    (Signal::POWER, "SIGPWR", Meaning::End),
    (Signal::HUP, "SIGHUP", Meaning::Reread),
    (Signal::USR1, "SIGUSR1", Meaning::Reread),
    (Signal::USR2, "SIGUSR2", Meaning::Nothing),
    (Signal::ALARM, "SIGALRM", Meaning::Nothing),
    (Signal::VTALARM, "SIGVTALRM", Meaning::Nothing),
    (Signal::PROF, "SIGPROF", Meaning::Nothing),
    (Signal::IO, "SIGIO", Meaning::Nothing),
    (Signal::XCPU, "SIGXCPU", Meaning::Nothing),
    // The write that was too long fails, and says so.
    (Signal::XFSZ, "SIGXFSZ", Meaning::Nothing),
];

/// How a server learns that it is to end.
#[derive(Debug, Clone)]
pub struct Ending {
    in_order: CancellationToken,
    at_once: CancellationToken,
}

impl Ending {
    /// Cancelled when the server is to end in order.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.in_order.clone()
    }

    /// Runs a server to its end, or until it was asked to end a second time. What it acknowledged is on its disk at
    /// each moment.
    ///
    /// # Errors
    /// Those of the server.
    pub async fn of<E>(
        &self,
        server: impl Future<Output = std::result::Result<(), E>>,
    ) -> Result<()>
    where
        CliError: From<E>,
    {
        tokio::select! {
            biased;
            ended = server => Ok(ended?),
            () = self.at_once.cancelled() => Ok(()),
        }
    }
}

/// Listens to all of them from now on. `reread` has the server look at its files anew. It also ends with standard
/// input where `with_stdin`: when started by `dev`, that comes even if `dev` itself was killed.
///
/// # Errors
/// When the process cannot listen for signals.
pub fn listen(with_stdin: bool, reread: impl Fn() + Send + 'static) -> Result<Ending> {
    let mut heard = hear(&MEANINGS)?;
    let ending = Ending { in_order: CancellationToken::new(), at_once: CancellationToken::new() };
    let told = ending.clone();
    tokio::spawn(async move {
        let mut asked: Option<Instant> = None;
        let stdin_ended = stdin_ended(with_stdin);
        tokio::pin!(stdin_ended);
        loop {
            let (signal, meaning) = tokio::select! {
                Some(heard) = heard.recv() => heard,
                () = &mut stdin_ended, if asked.is_none() => ("the end of standard input", Meaning::End),
                else => return,
            };
            match (meaning, asked) {
                (Meaning::End, None) => {
                    tracing::info!(reason = signal, "shutting down");
                    asked = Some(Instant::now());
                    told.in_order.cancel();
                }
                (Meaning::End, Some(at)) if at.elapsed() < TWICE => {}
                (Meaning::End, Some(_)) => {
                    tracing::warn!(
                        reason = signal,
                        "received a second shutdown signal; exiting immediately, acknowledged data is safe"
                    );
                    return told.at_once.cancel();
                }
                (Meaning::Reread, _) => {
                    tracing::info!(
                        event = "reload",
                        signal,
                        "reopening the log, checking the configuration and reloading the certificate"
                    );
                    reread();
                }
                (Meaning::Nothing, _) => {
                    tracing::info!(event = "signal_ignored", signal, "ignoring signal");
                }
            }
        }
    });
    Ok(ending)
}

/// A token that is cancelled when a person's program should end, also with its terminal.
///
/// # Errors
/// When the process cannot listen for signals.
pub fn interrupted() -> Result<CancellationToken> {
    let ends = MEANINGS.map(|(signal, name, _)| (signal, name, Meaning::End));
    let ends: Vec<_> = ends.into_iter().filter(|(_, name, _)| INTERRUPTS.contains(name)).collect();
    let mut heard = hear(&ends)?;
    let token = CancellationToken::new();
    let cancelled = token.clone();
    tokio::spawn(async move {
        if let Some((reason, _)) = heard.recv().await {
            tracing::info!(reason, "shutting down");
        }
        cancelled.cancel();
        // Those that come later are heard, and change nothing.
        while heard.recv().await.is_some() {}
    });
    Ok(token)
}

const INTERRUPTS: [&str; 3] = ["SIGTERM", "SIGINT", "SIGHUP"];

/// Has a person's program do this first when it is interrupted. Then it ends by that signal, as one that does not
/// listen; at a second one it ends at once.
///
/// # Errors
/// When the process cannot listen for signals.
pub(crate) fn before_interrupted(last: impl Future<Output = ()> + Send + 'static) -> Result<()> {
    let ignored = ignored();
    let is_heard = |(signal, name, _): &(Signal, &str, Meaning)| {
        INTERRUPTS.contains(name) && (ignored >> (signal.as_raw() - 1)) & 1 == 0
    };
    let ends: Vec<_> = MEANINGS.into_iter().filter(is_heard).collect();
    if ends.is_empty() {
        return Ok(());
    }
    let mut heard = hear(&ends)?;
    tokio::spawn(async move {
        let Some((name, _)) = heard.recv().await else { return };
        let since = Instant::now();
        let again = async {
            while heard.recv().await.is_some() {
                if since.elapsed() >= TWICE {
                    return;
                }
            }
        };
        tokio::select! {
            () = last => {}
            () = again => {}
        }
        let signal = ends.iter().find(|(_, of, _)| *of == name).map(|(signal, _, _)| signal);
        // It comes back only from a signal that it does not know.
        let _ = signal.map(|signal| emulate_default_handler(signal.as_raw()));
    });
    Ok(())
}

/// The signals that whoever started this program has it ignore, as `nohup` does: bit 0 is the first.
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

fn hear(
    signals: &[(Signal, &'static str, Meaning)],
) -> Result<mpsc::Receiver<(&'static str, Meaning)>> {
    let (sender, receiver) = mpsc::channel(signals.len());
    for (number, name, meaning) in signals.iter().copied() {
        let mut listening = signal(SignalKind::from_raw(number.as_raw())).map_err(|error| {
            CliError::new(Code::Internal, format!("cannot listen for {name}: {error}"))
        })?;
        let sender = sender.clone();
        tokio::spawn(async move {
            while listening.recv().await.is_some() && sender.send((name, meaning)).await.is_ok() {}
        });
    }
    Ok(receiver)
}

async fn stdin_ended(is_listened_to: bool) {
    if !is_listened_to {
        return std::future::pending().await;
    }
    let mut input = tokio::io::stdin();
    let mut buffer = [0; 64];
    while matches!(input.read(&mut buffer).await, Ok(1..)) {}
}
