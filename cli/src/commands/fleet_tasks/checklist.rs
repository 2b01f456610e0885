//! `strongroom checklist`: explains the precautions that a production fleet should take, and
//! accepts those that it does without.

use backup::text::escape::plain;
use clap::{Args, Subcommand};
use client::Result;
use client::fleet::checklist::ChecklistItemView;
use serde_json::json;

use crate::context::Context;
use crate::output::labeled_rows;

/// Arguments of `checklist`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Show which precautions are missing, and how to take them
  strongroom checklist")]
pub struct ChecklistArgs {
    #[command(subcommand)]
    command: Option<ChecklistCommand>,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    stale: bool,
}

#[derive(Debug, Subcommand)]
enum ChecklistCommand {
    /// Accept items, so that `status` no longer lists them (requires the admin role)
    #[command(after_help = "Examples:
  # Confirm that the shares are distributed, and that you alert through Prometheus
  strongroom checklist accept shares receiver")]
    Accept(ItemArgs),
    /// End the acceptance of items (requires the admin role)
    #[command(after_help = "Examples:
  # Require a notification receiver again
  strongroom checklist reopen receiver")]
    Reopen(ItemArgs),
}

#[derive(Debug, Args)]
struct ItemArgs {
    /// Name of an item, as shown by `checklist`
    #[arg(value_name = "ITEM", required = true)]
    items: Vec<String>,
}

pub(crate) async fn run(arguments: ChecklistArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let (verb, accepted, ItemArgs { items }) = match arguments.command {
        Some(ChecklistCommand::Accept(items)) => ("accepted", true, items),
        Some(ChecklistCommand::Reopen(items)) => ("reopened", false, items),
        None => {
            let items = client.checklist(arguments.stale).await?;
            return context.screen.show(&json!({"items": items}), |_| describe(&items));
        }
    };
    client.set_checklist_accepted(&items, accepted).await?;
    context.screen.show(&json!({verb: items}), |_| format!("{verb} {}\n", items.join(", ")))
}

fn describe(items: &[ChecklistItemView]) -> String {
    let (mut rows, mut footer) = (Vec::new(), "");
    for item in items {
        rows.push((plain(&item.state), plain(&format!("{}: {}", item.name, item.detail))));
        if !matches!(&*item.state, "done" | "accepted") {
            let lines = [format!("why: {}", item.why), format!("fix: {}", item.fix)];
            rows.extend(lines.map(|line| (String::new(), line)));
            footer = "\nto do without an item, run `strongroom checklist accept ITEM`\n";
        }
    }
    labeled_rows(&Vec::from_iter(rows.iter().map(|(state, text)| (&**state, &**text)))) + footer
}
