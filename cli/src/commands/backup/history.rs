//! `strongroom history`: lists the backed-up versions of a file or Kubernetes object, with
//! the backups that contain each, the changed lines and a restore command.

use std::path::PathBuf;

use backup::history::ItemChangeKind;
use backup::text::escape::plain;
use clap::Args;
use client::backup::{HistoryRequest, HistoryView, gaps_note};
use client::{Error, Result};
use proto_types::ByteCount;

use crate::commands::backup_sources::vault::SealArgs;
use crate::commands::flags::bucket_args::{BucketTimeArgs, bucket_url, conflicts_with_file};
use crate::commands::flags::item_args::{DiffOutputArgs, ItemArgs, ObjectSelectorArgs};
use crate::commands::flags::key_args::KeyArgs;
use crate::context::Context;
use crate::output::{TextTable, count, is_wide};
use crate::views::diff::indented_diff;

/// Arguments of `history`.
#[derive(Debug, Args)]
#[command(override_usage = "strongroom history [OPTIONS] [CLUSTER] <OBJECT>")]
#[command(after_help = "Examples:
  # List every version of a Secret, with the commands that restore them
  strongroom history secret/db -n shop --cluster harbour --kek kek.key -o wide
  # List the changes to the ConfigMaps of one application
  strongroom history cm -l app=web --cluster harbour --kek kek.key
  # Show the history of one file in two exported backups
  strongroom history policies/admin.hcl --from monday.srx --from friday.srx --kek kek.key")]
pub struct HistoryArgs {
    /// A Kubernetes object (secret/db, `secret db` or core/Secret/shop/db), a kind, or the path of a file
    /// or directory. The name of its cluster may come first
    #[arg(value_name = "OBJECT", required = true, num_args = 1..=2)]
    pub object: Vec<String>,
    /// The cluster whose backups to search; required if there are several clusters
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// Search a bucket (s3://BUCKET/PREFIX) or an export file instead of the coordinators; repeat it
    /// for several files
    #[arg(long, value_name = "URL|FILE")]
    pub from: Vec<PathBuf>,
    #[command(flatten)]
    _bucket_time: BucketTimeArgs,
    #[command(flatten)]
    items: ItemArgs,
    #[command(flatten)]
    labels: ObjectSelectorArgs,
    #[command(flatten)]
    lines: DiffOutputArgs,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten, next_help_heading = "Vault auto-unseal")]
    seal: SealArgs,
}

pub(crate) async fn run(arguments: &HistoryArgs, context: &Context) -> Result<()> {
    let context = &arguments.seal.apply_to(context, true)?;
    let labels = arguments.labels.parse()?;
    let url = arguments.from.iter().find_map(|from| bucket_url(from));
    if url.is_some() && arguments.from.len() > 1 {
        return Err(Error::usage("--from takes either one bucket or any number of export files"));
    }
    let files = if url.is_some() { Vec::new() } else { arguments.from.clone() };
    if !files.is_empty() && arguments.cluster.is_some() {
        return Err(conflicts_with_file("--cluster"));
    }
    let context = &context.reading(url).await?;
    let key = arguments.key.read(context)?;
    let (mut cluster, mut object) = (arguments.cluster.clone(), arguments.object.join("/"));
    if let ([first, second], None, []) = (&arguments.object[..], &cluster, &files[..])
        && context.session.repository()?.clusters().await?.iter().any(|it| it.name == *first)
    {
        (cluster, object) = (Some(first.clone()), second.clone());
    }
    let request = HistoryRequest {
        object,
        cluster,
        from: files,
        items: arguments.items.filter(),
        labels,
        lines: arguments.lines.options(),
        key_args: arguments.key.to_args(),
    };
    let mut view = client::backup::history(&context.session, &request, key).await?;
    let states = view.items.iter_mut().flat_map(|item| &mut item.states);
    arguments.seal.append_to(states.filter_map(|state| state.command.as_mut()));
    context.screen.show(&view, describe)?;
    context.require_complete_catalog(&[view.cluster.as_str()])
}

fn describe(view: &HistoryView) -> String {
    let mut text = String::new();
    let is_of_several = view.items.iter().any(|item| item.source != view.items[0].source);
    for item in &view.items {
        text.push_str(&plain(&item.path));
        if is_of_several {
            text.push_str(&format!(" ({})", plain(&item.source)));
        }
        text.push('\n');
        let mut rows = TextTable::new(&["SINCE", "CHANGE", "BACKUPS", "SIZE", "RESTORE COMMAND"])
            .wide_only(&["RESTORE COMMAND"]);
        for state in &item.states {
            let what = match state.change {
                ItemChangeKind::Added if state.or_earlier && state.after.is_none() => "present",
                ItemChangeKind::Added => "added",
                ItemChangeKind::Changed => "changed",
                ItemChangeKind::Attributes => "attributes changed",
                ItemChangeKind::Sealed => "encrypted with new keys",
                ItemChangeKind::Deleted => "deleted",
            };
            let what = match state.attribution.is_empty() {
                true => what.to_owned(),
                false => format!("{what} by {}", plain(&state.attribution.to_string())),
            };
            let backups = match state.first_point == state.last_point {
                true => state.first_point.clone(),
                false => format!("{} to {}", state.first_point, state.last_point),
            };
            rows.push([
                state.since_local.clone(),
                what,
                backups,
                state.size.map(|size| ByteCount::new(size).to_string()).unwrap_or_default(),
                state.command.clone().unwrap_or_default(),
            ]);
            rows.push_details(&indented_diff(&state.told, 4));
            if let Some(caveat) = &state.caveat {
                rows.push_details(&format!("    ({})\n", plain(caveat)));
            }
        }
        text.push_str(&rows.render());
        text.push('\n');
    }
    text.push_str(&format!("{} searched\n", count(view.points as u64, "backup")));
    if view.gaps > 0 {
        text.push_str(&(gaps_note(view.gaps) + "\n"));
    }
    for unread in &view.unread {
        text.push_str(&format!("could not read {}: {}\n", unread.point, plain(&unread.reason)));
    }
    let mut states = view.items.iter().flat_map(|item| &item.states);
    if !is_wide() && states.any(|state| state.command.is_some()) {
        text.push_str("Add -o wide to show the command that restores each version\n");
    }
    text
}
