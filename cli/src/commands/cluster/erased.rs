//! `strongroom cluster erased`: shows whether each coordinator has erased the keys of deleted
//! clusters, and which snapshots and exports may still contain them.

use backup::text::escape::plain;
use clap::Args;
use client::Result;
use client::fleet::erasure::{ErasedView, KeyCopyView};

use crate::commands;
use crate::context::Context;
use crate::output::{TextTable, count};

/// Arguments of `cluster erased`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Check that a deleted cluster's keys are erased everywhere
  strongroom cluster erased harbour")]
pub struct ErasedArgs {
    /// Show only deleted clusters with this name
    #[arg(value_name = "CLUSTER")]
    pub name: Option<String>,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Renders the copies as a table, or a message if there are none.
pub(crate) fn copy_rows(copies: &[KeyCopyView], zone: &jiff::tz::TimeZone) -> String {
    if copies.is_empty() {
        return "No known export or snapshot with bundles contains the cluster's keys.\n"
            .to_owned();
    }
    let mut rows = TextTable::new(&["COPY", "CREATED", "BY", "SUBJECT"]);
    for copy in copies {
        let made = crate::views::local(&copy.time, zone);
        // JSON keeps the API's term.
        let subject = match copy.of.strip_prefix("point ") {
            Some(sequence) => format!("backup {sequence}"),
            None => copy.of.clone(),
        };
        rows.push([copy.what.to_owned(), made, plain(&copy.by), plain(&subject)]);
    }
    // The audit log does not record whether these include bundles.
    let is_scheduled = copies.iter().any(|copy| copy.what == "scheduled-snapshot");
    let unless = "A scheduled snapshot contains no keys if `snapshot inspect` shows no bundles.\n";
    format!(
        "These copies may contain the cluster's keys. Anyone with a copy and a matching key can \
         decrypt it:\n\
         {}{}",
        rows.render(),
        if is_scheduled { unless } else { "" }
    )
}

pub(super) async fn run(arguments: &ErasedArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let all = client.list_erasures(arguments.name.as_deref(), arguments.stale).await?;
    context.screen.show(&all, |all| {
        if all.is_empty() {
            return "No erased clusters found.\n".to_owned();
        }
        all.iter()
            .map(|view| describe(view, context.now.time_zone()))
            .collect::<Vec<_>>()
            .join("\n")
    })
}

fn describe(view: &ErasedView, zone: &jiff::tz::TimeZone) -> String {
    let mut text = format!(
        "{} ({})\nerased       {}, requested by {}, approved by {}\n",
        plain(&view.cluster),
        view.cluster_id,
        view.erased,
        plain(&view.requested_by),
        plain(&view.approved_by)
    );
    for node in &view.nodes {
        let description = match (node.state, &node.since) {
            (_, Some(since)) => format!("erasure confirmed at {since}"),
            ("removed", _) => {
                "removed from the fleet before it confirmed the erasure; destroy its disk"
                    .to_owned()
            }
            _ => "erasure not confirmed yet".to_owned(),
        };
        text.push_str(&format!("node {:<8}{description}\n", node.node_id));
    }
    if view.objects_left > 0 {
        text.push_str(&format!(
            "bucket       {} not deleted yet\n\
             No object is deleted until a move of the backups has finished. After a snapshot restore, \
             an admin must finish it as docs/lost-coordinators.md#recover-from-a-snapshot describes.\n",
            count(view.objects_left, "object")
        ));
    }
    text + &copy_rows(&view.copies, zone)
        + "A versioned bucket keeps the keys until their versions and locks expire.\n"
}

/// `cluster delete`: requests the deletion and lists the copies that it cannot erase.
pub(super) async fn delete(name: &str, context: &Context) -> Result<()> {
    let client = context.connect()?;
    commands::fleet_tasks::pending::show_requested(&client.delete_cluster(name).await?, context)
}

#[cfg(test)]
mod tests {
    use super::{ErasedView, describe};

    #[test]
    fn remaining_objects_are_explained() {
        for objects_left in [0, 2] {
            let view = ErasedView {
                cluster: "harbour".to_owned(),
                cluster_id: String::new(),
                act: 1,
                erased: String::new(),
                requested_by: "ann".to_owned(),
                approved_by: "bob".to_owned(),
                complete: objects_left == 0,
                nodes: Vec::new(),
                objects_left,
                copies: Vec::new(),
            };
            let text = describe(&view, &jiff::tz::TimeZone::UTC);
            assert_eq!(text.contains("lost-coordinators.md"), objects_left > 0, "{text}");
        }
    }
}
