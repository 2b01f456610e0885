//! `strongroom ui`: serves the web interface on loopback, with this user's credentials.

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use backup::text::escape::plain;
use clap::Args;
use client::{Config, Error, Observer, Result};
use proto_types::Code;
use tempfile::NamedTempFile;
use tokio_util::sync::CancellationToken;
use ui::{UiOptions, UiServer};

use super::backup_sources::vault::SealArgs;
use super::flags::key_args::{SeveralKeyArgs, personal_key};
use crate::context::Context;
use crate::process::signals;

/// Arguments of `ui`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Open the UI in your browser, and decrypt backups with your personal key
  strongroom ui
  # Only print the address, and decrypt with a cluster key
  strongroom ui --no-browser --listen 127.0.0.1:8080 --kek harbour.key")]
pub struct UiArgs {
    /// Loopback address to listen on [default: 127.0.0.1 with a random port]
    #[arg(long, value_name = "ADDRESS", value_parser = ui::parse_listen_address)]
    listen: Option<SocketAddr>,
    /// Print the address without opening a browser
    #[arg(long)]
    no_browser: bool,
    /// Kubeconfig whose contexts you can restore into [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten, next_help_heading = "Keys")]
    keys: SeveralKeyArgs,
    #[command(flatten, next_help_heading = "Vault auto-unseal")]
    seal: SealArgs,
}

/// Prints the server's messages immediately and unwrapped, in every output format.
pub(crate) struct TerminalMessages;

impl Observer for TerminalMessages {
    fn warn(&self, message: &str) {
        self.note(&format!("warning: {message}"));
    }

    fn note(&self, message: &str) {
        // A closed terminal must not stop a restore.
        let _ = writeln!(std::io::stderr(), "{}", plain(message));
    }
}

pub(crate) async fn run(arguments: UiArgs, context: &Context) -> Result<()> {
    // `VAULT_ADDR` and `VAULT_TOKEN` describe the target of a restore.
    let context = &arguments.seal.apply_to(context, false)?;
    Config::load(&context.session.user_dir()?)?;
    if arguments.kubeconfig.is_some() {
        client::restore::list_contexts(arguments.kubeconfig.clone())?;
    }
    let mut keys = arguments.keys.read_optional(context)?;
    if keys.is_empty() && context.session.personal_key_file()?.is_some() {
        keys.push(personal_key(context)?);
    }
    let options = UiOptions {
        session: context.session.with_observer(Arc::new(TerminalMessages)),
        keys,
        key_args: arguments.keys.to_args(),
        seal_args: arguments
            .seal
            .flags()
            .into_iter()
            .flat_map(|(flag, value)| [flag.into(), value])
            .collect(),
        kubeconfig: arguments
            .kubeconfig
            .or_else(|| std::env::var_os("KUBECONFIG").map(PathBuf::from)),
        working_dir: std::env::current_dir()
            .map_err(|error| Error::io("resolve", ".".as_ref(), &error))?,
        parse_restore: super::restore::parse_request,
    };
    let interrupted = signals::interrupted()?;
    let server = UiServer::bind(arguments.listen, options).await?;
    let url = server.sign_in_url();
    context.screen.show(&serde_json::json!({ "url": url }), |_| {
        format!("The UI is running. This link signs in one browser:\n\n  {url}\n\nPress Ctrl-C to stop.\n")
    })?;
    let launcher = (!arguments.no_browser).then(|| open_browser(&url));
    if let Some(Err(error)) = &launcher {
        context.screen.note(&format!("cannot open a browser: {error}; open the link yourself"));
    }
    serve(server, &interrupted).await
}

/// Serves until the first signal and the end of all restores. A second signal interrupts them.
pub(crate) async fn serve(server: UiServer, interrupted: &CancellationToken) -> Result<()> {
    let second_signal = async {
        interrupted.cancelled().await;
        signals::interrupted()?.cancelled().await;
        Err(Error::new(Code::Partial, "interrupted during shutdown")
            .with_remedy("if a restore was running, run it again to resume"))
    };
    tokio::select! {
        served = server.serve(interrupted.cancelled()) => served,
        failed = second_signal => failed,
    }
}

/// Opens `url` through a private file, because other users can read a browser's command line. The
/// file is deleted when the result is dropped.
fn open_browser(url: &str) -> std::io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix("strongroom-ui-").suffix(".html").tempfile()?;
    write!(file, "<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\">")?;
    open::that_detached(file.path())?;
    Ok(file)
}
