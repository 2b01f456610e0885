//! `strongroom coordinator recover` and `move`: manual operations on a coordinator's own host, for
//! when the other coordinators are lost or its address changes.

use std::io::{BufRead, Read};
use std::path::PathBuf;

use clap::Args;
use client::coordinator_files::parse_reachable_address;
use client::quorum_recovery::{RecoveredView, require_recovery_needed};
use client::{Error, Result, datetime};
use coordinator::config::Config;
use coordinator::recover::{ForcedRecoveryPlan, ResponsivePeer, examine, force, responsive_peers};
use coordinator::relocate::announce;
use point::escape::plain;
use proto_types::Code;

use crate::context::Context;
use crate::output::count;

/// Arguments of `coordinator recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Coordinator config file
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Make this coordinator the only voter. Use this only if quorum is permanently lost
    #[arg(long, required = true)]
    pub force_single: bool,
    /// Skip the confirmation prompt by passing this coordinator's name from its config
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
    let config = Config::load(&arguments.config)?;
    let plan = examine(&config, &context.env).await?;
    if plan.is_alone() && !plan.has_diverged {
        return show(&plan, None, context);
    }
    let there = responsive_peers(&config, &context.env, &plan).await?;
    require_recovery_needed(&plan, &there)?;
    for line in confirmation_warnings(&plan, &there, context) {
        match context.screen.is_json() {
            true => context.screen.warn(line.trim()),
            false => context.screen.note(&line),
        }
    }
    let typed = match &arguments.yes_i_lost_the_others {
        Some(name) => name.clone(),
        None => prompt_for_name(&plan, context).await?,
    };
    if typed.trim() != plan.member.name {
        return Err(Error::new(
            Code::Conflict,
            format!("{:?} is not the name of this coordinator: nothing was changed", typed.trim()),
        )
        .with_remedy("to confirm the recovery, run the command again and enter the exact name"));
    }
    let index = force(&config, &context.env, &plan).await?;
    show(&plan, Some(index.get()), context)
}

/// Longer than any coordinator name.
const ANSWER_BYTES_MAX: u64 = 1024;

async fn prompt_for_name(plan: &ForcedRecoveryPlan, context: &Context) -> Result<String> {
    context.screen.note(&format!(
        "To continue, type the name of this coordinator ({}):",
        plain(&plan.member.name)
    ));
    let reading = context.env.blocking("ask", || {
        let mut line = String::new();
        std::io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut line).map(|_| line)
    });
    reading.await.map_err(|error| Error::new(Code::Internal, error.to_string()))?.map_err(|error| {
        Error::new(Code::LocalIo, format!("cannot read the confirmation: {error}"))
    })
}

/// Returns the warnings to show before asking for confirmation.
fn confirmation_warnings(
    plan: &ForcedRecoveryPlan,
    there: &[ResponsivePeer],
    context: &Context,
) -> Vec<String> {
    let others: Vec<String> = plan
        .others
        .iter()
        .map(|(id, member)| {
            format!("{} (node {id}, {})", plain(&member.name), plain(&member.address))
        })
        .collect();
    let mut lines = vec![
        format!(
            "{} (node {}) will become the fleet's only coordinator. These will be permanently \
             removed: {}.",
            plain(&plan.member.name),
            plan.node,
            others.join(", ")
        ),
        format!(
            "Its log ends at index {} ({}). Any later writes that the others acknowledged will be \
             lost.",
            plan.last_index,
            datetime::local(plan.log_time, context.now.time_zone())
        ),
    ];
    let forced = plan.last_index.get().saturating_sub(plan.committed_index.get());
    if forced > 0 {
        lines.push(format!(
            "Its last {} not known to be committed, and will be treated as committed.",
            if forced == 1 { "entry is".to_owned() } else { format!("{forced} entries are") }
        ));
    }
    if plan.lost_bundles > 0 {
        lines.push(format!(
            "It is missing {}: {} of {} backups cannot be fully restored unless you find their \
             bundles on an old disk.",
            count(plan.lost_bundles, "bundle"),
            plan.lost_points,
            plan.points
        ));
    }
    for other in there {
        let better = (other.term, other.last_index) > (plan.last_term, plan.last_index.get());
        lines.push(format!(
            "Node {} is still running, and its log ends at index {} in term {}: {}",
            other.node,
            other.last_index,
            other.term,
            if better {
                "recover that node instead, because its log is newer."
            } else {
                "stop and wipe it."
            }
        ));
    }
    lines.push(
        "Make sure that the other coordinators stay shut down. If one restarts with its old disk \
         and cannot reach this one, you will have two fleets (split brain)."
            .to_owned(),
    );
    lines
}

fn show(plan: &ForcedRecoveryPlan, index: Option<u64>, context: &Context) -> Result<()> {
    let view = RecoveredView::new(plan, index);
    context.screen.show(&view, |view| {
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
    let config = Config::load(&arguments.config)?;
    announce(&config, &context.env, &arguments.address).await?;
    let view = serde_json::json!({
        "node_id": config.node_id.get(),
        "name": config.name,
        "address": arguments.address,
    });
    context.screen.show(&view, |_| {
        format!(
            "The address of {} is now {}. Set `listen` in its config to this address, then start \
             it there.\n",
            plain(&config.name),
            plain(&arguments.address)
        )
    })
}
