//! `strongroom status --watch`: polls the status, and redraws or prints it when it changes.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use backup::text::escape::plain;
use client::fleet::status::{StatusFailure, StatusReportView};
use client::selector::Selector;
use client::{Error, Result, datetime};
use serde_json::{Value, json};

use super::{StatusArgs, show};
use crate::context::Context;
use crate::process::signals;
use crate::views::StatusText;

const INTERVAL: Duration = Duration::from_secs(2);
/// Interval for renewing the user's certificate if it is due and reloading it, since a watch can
/// outlive the certificate.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(600);
/// Moves the cursor to the top left, and clears the screen from there.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

pub(super) async fn run(
    arguments: &StatusArgs,
    selector: &Selector,
    context: &Context,
) -> Result<()> {
    let interrupted = signals::interrupted()?;
    tokio::select! {
        () = interrupted.cancelled() => Ok(()),
        result = poll(arguments, selector, context) => result,
    }
}

/// Returns only on an error that retrying cannot fix.
async fn poll(arguments: &StatusArgs, selector: &Selector, context: &Context) -> Result<()> {
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    let redraws = !context.screen.is_json() && std::io::stdout().is_terminal() && !is_dumb;
    let (mut client, mut connected) = (context.connect()?, Instant::now());
    let mut printed = Value::Null;
    loop {
        let (view, error) = match client.fleet_status(arguments.options(context)).await {
            Ok(status) => (Some(arguments.report(status, selector, context)?), None),
            Err(StatusFailure { error, .. }) if !error.code().is_retryable() => return Err(error),
            Err(StatusFailure { error, partial }) => (
                partial.and_then(|status| arguments.report(*status, selector, context).ok()),
                Some(error),
            ),
        };
        let facts = match (&view, &error) {
            (Some(view), None) => json!([view.standing.summary, view.status.watched_facts()]),
            // The message varies between attempts during one outage.
            _ => json!("unavailable"),
        };
        if redraws {
            // If this write fails, the next one also fails and reports the error.
            let _ = std::io::stdout().write_all(CLEAR_SCREEN);
        } else if facts != printed && !printed.is_null() && !context.screen.is_json() {
            context.screen.line("")?;
        }
        if redraws || facts != printed {
            print(view.as_ref(), error.as_ref(), arguments.all, context)?;
        }
        printed = facts;
        if error.is_none() && connected.elapsed() >= RECONNECT_INTERVAL {
            context.session.renew_if_due(true).await;
            (client, connected) = (context.connect()?, Instant::now());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn print(
    view: Option<&StatusReportView>,
    error: Option<&Error>,
    all: bool,
    context: &Context,
) -> Result<()> {
    let screen = &context.screen;
    if !screen.is_json() {
        let now = datetime::local(context.log_now(), context.now.time_zone());
        screen.line(&format!("updated      {now}"))?;
    }
    view.map_or(Ok(()), |view| show(view, all, context))?;
    let Some(error) = error else { return Ok(()) };
    let (code, message) = (error.code().as_str(), error.cli_message());
    screen.show(&json!({"error": {"code": code, "message": message}}), |_| {
        format!("error[{code}]: {}; retrying\n", plain(message))
    })
}
