//! Signal handling.
//!
//! Servers shut down gracefully on the first termination signal, exit immediately on a second one,
//! and reload on SIGHUP. No routine signal terminates a server silently. CLI commands run their
//! cleanup and then terminate by the signal.
//!
//! The kernel does not apply a signal's default action to PID 1, such as a container's entry point.
//! There, the process exits with code 128 plus the signal number instead, as a shell would report.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use client::{Error, Result};
use proto_types::Code;
use rustix::process::Signal;
use signal_hook::low_level::{emulate_default_handler, exit};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::platform::{SYSTEM_SIGNAL, ignored_signals};

/// Signals within this window count as one. Some programs send a signal twice: `timeout` signals
/// both its child and the process group.
const DEBOUNCE_WINDOW: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SignalAction {
    End,
    /// Reload, after a closed terminal, log rotation or an explicit request.
    Reread,
    /// Log and ignore a signal whose default action is to terminate.
    Nothing,
}

/// The signals that terminate a process by default, except those that report its own faults.
const SIGNAL_ACTIONS: [(Signal, &str, SignalAction); 13] = [
    (Signal::TERM, "SIGTERM", SignalAction::End),
    (Signal::INT, "SIGINT", SignalAction::End),
    (Signal::QUIT, "SIGQUIT", SignalAction::End),
    (SYSTEM_SIGNAL.0, SYSTEM_SIGNAL.1, SignalAction::End),
    (Signal::HUP, "SIGHUP", SignalAction::Reread),
    (Signal::USR1, "SIGUSR1", SignalAction::Reread),
    (Signal::USR2, "SIGUSR2", SignalAction::Nothing),
    (Signal::ALARM, "SIGALRM", SignalAction::Nothing),
    (Signal::VTALARM, "SIGVTALRM", SignalAction::Nothing),
    (Signal::PROF, "SIGPROF", SignalAction::Nothing),
    (Signal::IO, "SIGIO", SignalAction::Nothing),
    (Signal::XCPU, "SIGXCPU", SignalAction::Nothing),
    // The oversized write fails with an error instead.
    (Signal::XFSZ, "SIGXFSZ", SignalAction::Nothing),
];

/// Whether interrupts have their default action. It is cleared when a command starts to handle them.
static USES_DEFAULT_ACTION: LazyLock<Arc<AtomicBool>> =
    LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Makes interrupts terminate the process if it is PID 1, until the command installs its own
/// handlers. This needs no async runtime, so it also works while the command is blocked.
pub fn emulate_default_actions_as_init() -> Result<()> {
    if !is_init() {
        return Ok(());
    }
    for (signal, name, _) in active_interrupts() {
        let condition = Arc::clone(&USES_DEFAULT_ACTION);
        signal_hook::flag::register_conditional_shutdown(
            signal.as_raw(),
            exit_code(signal),
            condition,
        )
        .map_err(|error| listen_error(name, &error))?;
    }
    Ok(())
}

fn is_init() -> bool {
    std::process::id() == 1
}

const fn exit_code(signal: Signal) -> i32 {
    128 + signal.as_raw()
}

/// Terminates the process by `signal`.
pub(super) fn terminate(signal: Signal) -> ! {
    if !is_init() {
        // This returns only for an unknown signal.
        let _ = emulate_default_handler(signal.as_raw());
    }
    exit(exit_code(signal))
}

/// A server's shutdown notifications.
#[derive(Debug, Clone)]
pub struct ShutdownSignal {
    in_order: CancellationToken,
    at_once: CancellationToken,
}

impl ShutdownSignal {
    /// Returns the token that is canceled when a graceful shutdown starts.
    pub fn token(&self) -> CancellationToken {
        self.in_order.clone()
    }

    /// Runs a server until it exits or a second shutdown signal arrives. Exiting early is safe,
    /// because acknowledged data is always on disk.
    pub async fn run_server<E>(
        &self,
        server: impl Future<Output = std::result::Result<(), E>>,
    ) -> Result<()>
    where
        Error: From<E>,
    {
        tokio::select! {
            biased;
            ended = server => Ok(ended?),
            () = self.at_once.cancelled() => Ok(()),
        }
    }
}

/// Installs a server's signal handlers. `reread` is called on a reload signal.
///
/// With `with_stdin`, EOF on standard input also starts a shutdown. This stops the children of
/// `dev` even if `dev` is killed.
pub fn listen(with_stdin: bool, reread: impl Fn() + Send + 'static) -> Result<ShutdownSignal> {
    let mut signals = subscribe(&SIGNAL_ACTIONS)?;
    let ending =
        ShutdownSignal { in_order: CancellationToken::new(), at_once: CancellationToken::new() };
    let shutdown = ending.clone();
    tokio::spawn(async move {
        let mut asked: Option<Instant> = None;
        let stdin_ended = stdin_ended(with_stdin);
        tokio::pin!(stdin_ended);
        loop {
            let (signal, meaning) = tokio::select! {
                Some(signals) = signals.recv() => signals,
                () = &mut stdin_ended, if asked.is_none() => ("the end of standard input", SignalAction::End),
                else => return,
            };
            match (meaning, asked) {
                (SignalAction::End, None) => {
                    tracing::info!(reason = signal, "shutting down");
                    asked = Some(Instant::now());
                    shutdown.in_order.cancel();
                }
                (SignalAction::End, Some(at)) if at.elapsed() < DEBOUNCE_WINDOW => {}
                (SignalAction::End, Some(_)) => {
                    tracing::warn!(
                        reason = signal,
                        "received a second shutdown signal; exiting immediately, acknowledged data is safe"
                    );
                    return shutdown.at_once.cancel();
                }
                (SignalAction::Reread, _) => {
                    tracing::info!(
                        event = "reload",
                        signal,
                        "reopening the log, checking the configuration and reloading the certificate"
                    );
                    reread();
                }
                (SignalAction::Nothing, _) => {
                    tracing::info!(event = "signal_ignored", signal, "ignoring signal");
                }
            }
        }
    });
    Ok(ending)
}

/// Returns a token that is canceled on SIGTERM, SIGINT or SIGHUP.
pub fn interrupted() -> Result<CancellationToken> {
    let ends = SIGNAL_ACTIONS.map(|(signal, name, _)| (signal, name, SignalAction::End));
    let ends: Vec<_> = ends.into_iter().filter(|(_, name, _)| INTERRUPTS.contains(name)).collect();
    let mut signals = subscribe(&ends)?;
    let token = CancellationToken::new();
    let cancelled = token.clone();
    tokio::spawn(async move {
        if let Some((reason, _)) = signals.recv().await {
            tracing::info!(reason, "shutting down");
        }
        cancelled.cancel();
        // Drain and ignore later signals.
        while signals.recv().await.is_some() {}
    });
    Ok(token)
}

const INTERRUPTS: [&str; 3] = ["SIGTERM", "SIGINT", "SIGHUP"];

/// Runs `last` when the command is interrupted, then terminates by the same signal. A second signal
/// terminates it immediately.
pub(crate) fn on_interrupt(last: impl Future<Output = ()> + Send + 'static) -> Result<()> {
    let ends = active_interrupts();
    if ends.is_empty() {
        return Ok(());
    }
    let mut signals = subscribe(&ends)?;
    tokio::spawn(async move {
        let Some((name, _)) = signals.recv().await else { return };
        let since = Instant::now();
        let again = async {
            while signals.recv().await.is_some() {
                if since.elapsed() >= DEBOUNCE_WINDOW {
                    return;
                }
            }
        };
        tokio::select! {
            () = last => {}
            () = again => {}
        }
        if let Some((signal, _, _)) = ends.iter().find(|(_, of, _)| *of == name) {
            terminate(*signal);
        }
    });
    Ok(())
}

/// The signals that would terminate the process, for a command that handles them all itself.
pub(crate) struct FatalSignals(Option<mpsc::Receiver<(&'static str, SignalAction)>>);

impl FatalSignals {
    /// Installs handlers, except for the signals that the parent set to be ignored.
    pub(crate) fn listen() -> Result<Self> {
        let ignored = ignored_signals();
        let active = SIGNAL_ACTIONS.into_iter().filter(|(signal, ..)| !is_in(ignored, *signal));
        let active: Vec<_> = active.collect();
        Ok(Self(if active.is_empty() { None } else { Some(subscribe(&active)?) }))
    }

    /// Creates a receiver that never gets a signal.
    pub(crate) const fn none() -> Self {
        Self(None)
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Signal {
        if let Some(signals) = &mut self.0
            && let Some((name, _)) = signals.recv().await
            && let Some((signal, ..)) = SIGNAL_ACTIONS.into_iter().find(|(_, of, _)| *of == name)
        {
            return signal;
        }
        std::future::pending().await
    }
}

const fn is_in(mask: u64, signal: Signal) -> bool {
    (mask >> (signal.as_raw() - 1)) & 1 == 1
}

/// Returns the interrupts that the parent did not set to be ignored.
fn active_interrupts() -> Vec<(Signal, &'static str, SignalAction)> {
    let ignored = ignored_signals();
    let is_active = |(signal, name, _): &(Signal, &str, SignalAction)| {
        INTERRUPTS.contains(name) && !is_in(ignored, *signal)
    };
    SIGNAL_ACTIONS.into_iter().filter(is_active).collect()
}

/// Installs handlers for `signals`, which must include every active interrupt.
fn subscribe(
    signals: &[(Signal, &'static str, SignalAction)],
) -> Result<mpsc::Receiver<(&'static str, SignalAction)>> {
    let (sender, receiver) = mpsc::channel(signals.len());
    for (number, name, meaning) in signals.iter().copied() {
        let mut listening = signal(SignalKind::from_raw(number.as_raw()))
            .map_err(|error| listen_error(name, &error))?;
        let sender = sender.clone();
        tokio::spawn(async move {
            while listening.recv().await.is_some() && sender.send((name, meaning)).await.is_ok() {}
        });
    }
    USES_DEFAULT_ACTION.store(false, Ordering::SeqCst);
    Ok(receiver)
}

fn listen_error(name: &str, error: &std::io::Error) -> Error {
    Error::new(Code::Internal, format!("cannot listen for {name}: {error}")).caused_by(error)
}

async fn stdin_ended(is_listened_to: bool) {
    if !is_listened_to {
        return std::future::pending().await;
    }
    let mut input = tokio::io::stdin();
    let mut buffer = [0; 64];
    while matches!(input.read(&mut buffer).await, Ok(1..)) {}
}
