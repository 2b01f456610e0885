//! Runs a command inside another program, with an injected environment and captured output. The
//! simulator uses this to run commands in virtual time.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::CommandFactory;
use client::{Error, Result};
use futures::future::LocalBoxFuture;
use proto::env::Env;

use crate::args::{self, Cli, ParseOutcome};
use crate::context::Context;
use crate::error::ErrorExt;
use crate::global_args::Format;
use crate::output::{CapturedOutput, Screen};

/// Runs a command line, which starts with the program's name, for a user whose home directory is
/// `home`. Returns the exit code and the output.
///
/// Servers are refused, because they change the state of the whole process.
pub fn run(
    arguments: Vec<OsString>,
    env: Env,
    home: Option<PathBuf>,
) -> LocalBoxFuture<'static, (u8, CapturedOutput)> {
    Box::pin(async move {
        match args::parse(arguments) {
            ParseOutcome::Print(text) => {
                let screen = Screen::capturing(Format::Table);
                finish(screen.text(&text), &screen)
            }
            ParseOutcome::Refused(error, format) => finish(Err(error), &Screen::capturing(format)),
            ParseOutcome::Run(cli) => {
                let screen = Screen::capturing(cli.global.output);
                if crate::is_server(&cli) {
                    return finish(
                        Err(Error::usage("this command needs its own process")),
                        &screen,
                    );
                }
                let context = Context::new(&cli.global, screen.clone(), env, home, Cli::command);
                finish(crate::run(*cli, &context).await, &screen)
            }
        }
    })
}

fn finish(result: Result<()>, screen: &Screen) -> (u8, CapturedOutput) {
    let error = result.err();
    let report = screen.final_report(error.as_ref()).unwrap_or_default();
    let mut output = screen.captured().map(|mut it| std::mem::take(&mut *it)).unwrap_or_default();
    output.stderr.extend(report.into_bytes());
    (error.map_or(0, |error| error.exit_code()), output)
}
