//! Entry point. Parses the command line, sets up logging, the TLS provider and the runtime, runs
//! the command and sets the exit code.

mod allocator;

use std::io::Write;
use std::panic::AssertUnwindSafe;
use std::process::ExitCode;

use clap::CommandFactory;
use cli::args::{self, Cli, ParseOutcome};
use cli::context::Context;
use cli::error::ErrorExt;
use cli::global_args::Format;
use cli::output::Screen;
use cli::process::log_file::LogWriter;
use cli::process::{open_file_limit, platform, telemetry};
use client::{Error, Result};
use proto::env::Env;
use proto_types::Code;

fn main() -> ExitCode {
    if let Some(answer) = cli::completion::complete_if_requested() {
        // Ignore errors if the shell has stopped reading.
        let _ = std::io::stdout().write_all(&answer).and_then(|()| std::io::stdout().flush());
        return ExitCode::SUCCESS;
    }
    match args::parse(std::env::args_os()) {
        ParseOutcome::Print(text) => {
            let screen = Screen::for_process(Format::Table);
            report_and_exit_code(screen.text(&text), &screen)
        }
        ParseOutcome::Refused(error, format) => {
            report_and_exit_code(Err(error), &Screen::for_process(format))
        }
        ParseOutcome::Run(cli) => {
            let screen = Screen::for_process(cli.global.output);
            if cli::is_server(&cli) || cli::restores_objects(&cli) || cli::reads_history(&cli) {
                allocator::reexec_with_options();
            }
            let done = std::panic::catch_unwind(AssertUnwindSafe(|| start(*cli, screen.clone())));
            report_and_exit_code(done.unwrap_or_else(|_| Err(panic_error())), &screen)
        }
    }
}

fn start(cli: Cli, screen: Screen) -> Result<()> {
    cli::check_platform(&cli, platform::RUNS_SERVERS)?;
    cli::process::signals::emulate_default_actions_as_init()?;
    let usual = if cli::is_server(&cli) { "info" } else { "error" };
    telemetry::start(cli.global.log, cli.global.log_level.as_deref(), usual)?;
    if platform::HAS_LOW_OPEN_FILE_LIMIT {
        open_file_limit::raise();
    }
    proto::tls::install_crypto_provider();
    let mut runtime = if cli::restores_objects(&cli) {
        // A single thread avoids a cross-thread wakeup for each of the many small requests.
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    let runtime = runtime.enable_all().build().map_err(|error| {
        Error::new(Code::Internal, format!("cannot start the async runtime: {error}"))
            .caused_by(&error)
    })?;
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
    let home = home.map(std::path::PathBuf::from);
    let context = Context::new(&cli.global, screen, Env::system(), home, Cli::command)
        .with_state_home(std::env::var_os("XDG_STATE_HOME").map(Into::into));
    let done = runtime.block_on(cli::run(cli, &context));
    // All required work is done. Do not wait for a thread that is blocked on standard input, as
    // under `dev`.
    runtime.shutdown_background();
    let arguments: Vec<_> = std::env::args_os().collect();
    done.map_err(|error| args::outage_hint::with_bucket_command(error, &arguments, &context))
}

fn report_and_exit_code(result: Result<()>, screen: &Screen) -> ExitCode {
    let error = result.err();
    if let Some(text) = screen.final_report(error.as_ref()) {
        // A failure to write to standard error cannot be reported.
        let _ = LogWriter.write_all(text.as_bytes());
    }
    error.map_or(0, |error| error.exit_code()).into()
}

fn panic_error() -> Error {
    Error::new(Code::Internal, "strongroom crashed because of a bug; see the log above")
}
