//! `strongroom coordinator recover` and `move`: manual operations on a coordinator's own host, for
//! when the other coordinators are lost or its address changes.

use std::io::{BufRead, Read};
use std::path::PathBuf;

use backup::text::escape::plain;
use clap::Args;
use client::server::coordinator_files::parse_reachable_address;
use client::server::quorum_recovery::{RecoveredView, RecoveryPrompt, force_single};
use client::server::relocation::announce_address;
use client::{Error, Result};
use proto_types::Code;

use crate::context::Context;
use crate::terminal::prompt::must_ask;

/// Arguments of `coordinator recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Coordinator config file
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Make this coordinator the only voter. Use this only if quorum is permanently lost
    #[arg(long, required = true)]
    pub force_single: bool,
    /// Skip the confirmation prompt. NAME must match the name in this coordinator's config
    #[arg(long, value_name = "NAME")]
    pub yes_i_lost_the_others: Option<String>,
}

/// Arguments of `coordinator move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Coordinator config file
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// New address at which the other coordinators reach this one
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable_address)]
    pub address: String,
}

pub(super) async fn recover(arguments: &RecoverArgs, context: &Context) -> Result<()> {
    let confirm = async |prompt: RecoveryPrompt| {
        for line in &prompt.warnings {
            match context.screen.is_json() {
                true => context.screen.warn(line.trim()),
                false => context.screen.note(line),
            }
        }
        match &arguments.yes_i_lost_the_others {
            Some(name) => Ok(name.clone()),
            None => prompt_for_name(&prompt.name, context).await,
        }
    };
    show(&force_single(&arguments.config, confirm, &context.session).await?, context)
}

/// Longer than any coordinator name.
const ANSWER_BYTES_MAX: u64 = 1024;

async fn prompt_for_name(name: &str, context: &Context) -> Result<String> {
    must_ask(&context.screen, false, "the recovery").map_err(|error| {
        error.with_remedy(format!("to confirm it, add --yes-i-lost-the-others {}", plain(name)))
    })?;
    context
        .screen
        .note(&format!("To continue, type the name of this coordinator ({}):", plain(name)));
    let reading = context.env.blocking("ask", || {
        let mut line = String::new();
        std::io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut line).map(|_| line)
    });
    reading.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?.map_err(|error| {
        Error::new(Code::LocalIo, format!("cannot read the confirmation: {error}"))
    })
}

fn show(view: &RecoveredView, context: &Context) -> Result<()> {
    context.screen.show(view, |view| {
        if view.recovered {
            format!(
                "{} is now the only voter. Start it, add coordinators with `strongroom node \
                 token`, and check `strongroom finding list`.\n",
                plain(&view.name)
            )
        } else {
            format!("{} is already the only voter. Start it as usual.\n", plain(&view.name))
        }
    })
}

pub(super) async fn relocate(arguments: &MoveArgs, context: &Context) -> Result<()> {
    let view = announce_address(&arguments.config, &arguments.address, &context.env).await?;
    context.screen.show(&view, |view| {
        format!(
            "The address of {} is now {}. Set `listen` in its config to this address, then start \
             it there.\n",
            plain(&view.name),
            plain(&view.address)
        )
    })
}
