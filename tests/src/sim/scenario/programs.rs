//! Runs `strongroom` command lines in a simulation instead of starting processes.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cli::args::{self, ParseOutcome};
use cli::commands::agent::AgentCommand;
use cli::commands::control_plane::coordinator::CoordinatorCommand;
use cli::error::ErrorExt;
use cli::global_args::Format;
use client::Error;
use coordinator::StorageBackends;
use futures::future::BoxFuture;
use proto::env::Env;
use proto_types::LogTime;
use proto_types::env::Clock;
use rustix::process::Signal;
use storage::spawn::Driver;
use storage_testing::ledger::MemoryLedger;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Scenario;
use crate::sim::host::SimHost;

/// The parts of a [`Command`] that the simulation supports.
struct Invocation {
    arguments: Vec<OsString>,
    home: Option<PathBuf>,
    /// The offset that libfaketime would apply.
    clock_offset_ms: Option<i64>,
}

impl Invocation {
    /// Panics if the command needs a real process.
    fn of(command: &Command) -> Self {
        let program = command.get_program();
        let is_supported =
            program == crate::host::binary::strongroom() && command.get_current_dir().is_none();
        assert!(is_supported, "a simulated test cannot run {command:?}");
        let arguments = [program].into_iter().chain(command.get_args()).map(Into::into).collect();
        let mut invocation = Self { arguments, home: None, clock_offset_ms: None };
        for (name, value) in command.get_envs().filter_map(|(name, value)| Some((name, value?))) {
            match name.to_str() {
                Some("HOME") => invocation.home = Some(value.into()),
                // A simulated command keeps its state under `HOME`, or none.
                Some("XDG_STATE_HOME") => {}
                Some("FAKETIME") => {
                    let hours = value.to_str().and_then(|it| it.strip_suffix('h')?.parse().ok());
                    let hours: i64 = hours.expect("an offset in hours");
                    invocation.clock_offset_ms = Some(hours * 3_600_000);
                }
                _ => panic!("a simulated test cannot set {name:?} for {command:?}"),
            }
        }
        invocation
    }
}

struct OffsetClock(Arc<dyn Clock>, i64);

impl Clock for OffsetClock {
    fn now(&self) -> LogTime {
        LogTime::from_millis(self.0.now().as_millis().saturating_add_signed(self.1))
    }
    fn elapsed_millis(&self) -> u64 {
        self.0.elapsed_millis()
    }
}

fn exited(code: u8) -> ExitStatus {
    ExitStatus::from_raw(i32::from(code) << 8)
}

impl Scenario {
    /// Starts a CLI command on the test's host. Dropping the handle interrupts it.
    pub(crate) fn run_command(&self, command: &Command) -> AbortOnDropHandle<Output> {
        let Invocation { arguments, home, clock_offset_ms } = Invocation::of(command);
        let clock = Arc::new(OffsetClock(self.env.clock.clone(), clock_offset_ms.unwrap_or(0)));
        let running = cli::embedded::run(arguments, Env { clock, ..self.env.clone() }, home);
        AbortOnDropHandle::new(tokio::task::spawn_local(async move {
            let (code, output) = running.await;
            Output { status: exited(code), stdout: output.stdout, stderr: output.stderr }
        }))
    }

    /// Starts `coordinator run` or `agent run` on a host of its own.
    pub(crate) fn start_server(&self, name: &str, command: &Command, log: &Path) -> SimServer {
        let invocation = Invocation::of(command);
        let ParseOutcome::Run(parsed) = args::parse(invocation.arguments) else {
            panic!("invalid arguments: {command:?}");
        };
        let is_coordinator = matches!(parsed.command, args::Command::Coordinator(_));
        let (program, config): (ServerProgram, _) = match parsed.command {
            args::Command::Coordinator(CoordinatorCommand::Run(arguments)) => {
                (run_coordinator, arguments.config.expect("a config file"))
            }
            args::Command::Agent(AgentCommand::Run(arguments)) => (run_agent, arguments.config),
            _ => panic!("a simulated test cannot start {command:?} as a server"),
        };
        let server = self.server(name, log);
        let mut state = server.lock();
        if is_coordinator {
            self.network.add_coordinator(state.host.id);
        }
        let shutdown = CancellationToken::new();
        (state.format, state.shutdown, state.status) =
            (parsed.global.output, shutdown.clone(), None);
        state.host.set_clock_offset(invocation.clock_offset_ms.unwrap_or(0));
        state.host.telemetry().log_to(log);
        state.host.start(self.now.get(), |env| program(config, env, shutdown));
        drop(state);
        server
    }
}

type ServerProgram = fn(PathBuf, Env, CancellationToken) -> BoxFuture<'static, Result<(), Error>>;

fn run_coordinator(
    config: PathBuf,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    // sled and the log's writer have their own threads, which would not follow virtual time.
    let storage = StorageBackends {
        driver: Driver::Inline,
        open_ledger: |_| Ok(Arc::new(MemoryLedger::new())),
        witness: super::OBSERVER.with_borrow(Clone::clone),
        ..StorageBackends::system()
    };
    Box::pin(async move {
        let config = coordinator::config::Config::load(&config)?;
        let ended = coordinator::run_on(config, env, storage, shutdown).await;
        ended.map_err(|error| Error::new(error.code(), error.message()))
    })
}

fn run_agent(
    config: PathBuf,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let file = agent::ConfigFile::new(&config);
        Ok(agent::run_with_reload(file.load()?, file, env, shutdown).await?)
    })
}

/// A coordinator or an agent in a simulation. Clones share their state.
#[derive(Clone)]
pub(crate) struct SimServer(Arc<Mutex<SimServerState>>);

struct SimServerState {
    host: SimHost<Result<(), Error>>,
    /// The format in which the server reports its last error.
    format: Format,
    shutdown: CancellationToken,
    status: Option<ExitStatus>,
}

impl std::fmt::Debug for SimServer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SimServer")
    }
}

impl SimServer {
    pub(super) fn new(host: SimHost<Result<(), Error>>) -> Self {
        let (format, shutdown) = (Format::Table, CancellationToken::new());
        Self(Arc::new(Mutex::new(SimServerState { host, format, shutdown, status: None })))
    }

    fn lock(&self) -> MutexGuard<'_, SimServerState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the server up to the virtual time `to`.
    pub(super) fn run(&self, to: u64) {
        let mut state = self.lock();
        let Some(result) = state.host.run(to) else { return };
        let error = result.err();
        let report = error.as_ref().and_then(|error| error.render(state.format));
        state.host.telemetry().write_log(report.unwrap_or_default().as_bytes());
        state.status = Some(exited(error.map_or(0, |error| error.exit_code())));
    }

    /// Returns the exit status if the server has exited.
    pub(crate) fn exit_status(&self) -> Option<ExitStatus> {
        self.lock().status
    }

    /// Ends the server as SIGKILL does.
    pub(crate) fn kill(&self) {
        let mut state = self.lock();
        state.host.kill(true);
        state.status.get_or_insert(ExitStatus::from_raw(Signal::KILL.as_raw()));
    }

    /// Delivers SIGTERM, SIGSTOP or SIGCONT. Panics on other signals.
    pub(crate) fn signal(&self, signal: Signal) {
        let mut state = self.lock();
        match signal {
            Signal::TERM => state.shutdown.cancel(),
            Signal::STOP => state.host.pause(),
            Signal::CONT => state.host.resume(super::current().expect("a simulation").now.get()),
            _ => panic!("a simulated test cannot send {signal:?}"),
        }
    }

    /// Sets the offset of the server's wall clock while it runs.
    pub(crate) fn set_clock_offset(&self, millis: i64) {
        self.lock().host.set_clock_offset(millis);
    }
}
