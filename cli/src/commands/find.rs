//! `strongroom find`: searches the names or contents of objects and files in all clusters and kept backups.

use std::ops::ControlFlow;

use backup::text::escape::plain;
use clap::Args;
use client::backup::{
    ClusterSearchView, ContentMatchView, ContentQuery, FindRequest, FindView, FoundItem, NameFilter,
};
use client::name_list::NAMED_MAX;
use client::{Error, Result};
use proto_types::Code;

use super::backup_sources::vault::SealArgs;
use super::changes::{ORIGIN_UNVERIFIED, cluster_names, cluster_notes};
use super::flags::bucket_args::BucketArgs;
use super::flags::item_args::ItemArgs;
use super::flags::key_args::SeveralKeyArgs;
use super::flags::selector::ClusterSelectorArgs;
use crate::context::Context;
use crate::output::{TextTable, count, is_wide};
use crate::terminal::prompt;

/// Arguments of `find`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Find a deleted namespace and its objects, in any cluster
  strongroom find payments --deleted
  # List everything that was deleted in one cluster
  strongroom find --deleted --cluster harbour
  # Find the Secrets with db in their name in production
  strongroom find db --kind secret --cluster-selector env=prod --shares
  # Show which clusters ran an image, and when
  strongroom find --content nginx:1.26
  # Show where a leaked password is used. The password is read from standard input
  strongroom find --content - --include-secrets")]
pub struct FindArgs {
    /// Part of a name, a glob or KIND/NAME, in any letter case. If you pass several, all must match
    #[arg(value_name = "PATTERN")]
    pattern: Vec<String>,
    /// Show only items that contain or contained this text, in any letter case; - reads it from
    /// standard input
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    content: Option<String>,
    /// With `--content -`, search secret values too, in exact case. The coordinators record this in
    /// the audit log
    #[arg(long, requires = "content")]
    include_secrets: bool,
    /// Search only this cluster; separate several with commas, or repeat the flag
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "selector")]
    cluster: Vec<String>,
    #[command(flatten)]
    selector: ClusterSelectorArgs,
    #[command(flatten)]
    items: ItemArgs,
    /// Show only objects of this kind, such as secret or deploy; separate several with commas
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    kind: Vec<String>,
    /// Show only items that were deleted and have not been created again
    #[arg(long)]
    deleted: bool,
    /// Show at most this many items, best matches first; 0 shows all
    #[arg(long, value_name = "N", default_value_t = 500)]
    limit: usize,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    keys: SeveralKeyArgs,
    #[command(flatten, next_help_heading = "Vault auto-unseal")]
    seal: SealArgs,
}

impl FindArgs {
    fn content_query(&self) -> Result<Option<ContentQuery>> {
        let text = match self.content.as_deref() {
            None => return Ok(None),
            Some("-") => prompt::secret_text("text to find: ")?,
            Some(_) if self.include_secrets => {
                return Err(Error::usage("other users can see a secret on the command line")
                    .with_remedy("pass `--content -`, and give the text on standard input"));
            }
            Some(text) => text.to_owned().into(),
        };
        match text.trim_end_matches(['\r', '\n']) {
            text if text.trim().is_empty() => Err(Error::usage("the text of --content is empty")),
            text if self.include_secrets => Ok(Some(ContentQuery::secret(text))),
            text => Ok(Some(ContentQuery::public(text))),
        }
    }
}

pub(crate) async fn run(arguments: &FindArgs, context: &Context) -> Result<()> {
    let pattern = arguments.pattern.join(" ");
    let has_filter =
        arguments.deleted || !arguments.kind.is_empty() || !arguments.items.namespace.is_empty();
    if pattern.trim().is_empty() && !has_filter && arguments.content.is_none() {
        return Err(Error::usage("the pattern is missing").with_remedy(
            "pass part of a name, '*' for all names, or --content, --deleted, -n or --kind",
        ));
    }
    let request = FindRequest {
        names: NameFilter {
            pattern,
            kinds: arguments.kind.clone(),
            only_deleted: arguments.deleted,
        },
        items: arguments.items.filter(),
        clusters: arguments.cluster.clone(),
        selector: arguments.selector.parse()?,
        limit: Some(arguments.limit).filter(|limit| *limit > 0),
        key_args: arguments.keys.to_args(),
    };
    let content = arguments.content_query()?;
    let unsealing =
        arguments.include_secrets.then(|| arguments.seal.apply_to(context, true)).transpose()?;
    let context = &unsealing.as_ref().unwrap_or(context).reading(arguments.bucket.url()).await?;
    let keys = arguments.keys.read(context)?;
    let (repository, go_on) =
        (context.session.repository()?, |_: &dyn Fn() -> FindView| ControlFlow::Continue(()));
    let mut view = repository.search(&request, content.as_ref(), &keys, go_on).await?;
    let commands = view.items.iter_mut().filter_map(|item| item.command.as_mut());
    let unused_seal_flag = arguments.seal.append_to(commands);
    context.screen.show(&view, describe)?;
    view.incomplete.map_or(Ok(()), Err)?;
    let clusters: Vec<&str> = request.clusters.iter().map(String::as_str).collect();
    context.require_complete_catalog(&clusters)?;
    if view.total == 0 {
        return Err(no_match_error(arguments, &request, &view.clusters));
    }
    for flag in &view.unmatched {
        context.screen.warn(&format!("{flag} matches nothing"));
    }
    if let Some(flag) = unused_seal_flag.filter(|_| !arguments.include_secrets) {
        context.screen.warn(&format!("{flag} was not used: no listed item is restored into Vault"));
    }
    Ok(())
}

/// Returns the error for a search without results, with a remedy for the likeliest mistake.
fn no_match_error(
    arguments: &FindArgs,
    request: &FindRequest,
    clusters: &[ClusterSearchView],
) -> Error {
    let (names, items) = (&request.names, &request.items);
    let words = || names.pattern.split_whitespace();
    let mut terms: Vec<String> = words().map(str::to_owned).collect();
    for (flag, values) in [
        ("-n", items.namespace.as_slice()),
        ("--kind", names.kinds.as_slice()),
        ("--source", items.source.as_slice()),
    ] {
        if !values.is_empty() {
            terms.push(format!("{flag} {}", values.join(",")));
        }
    }
    if names.only_deleted {
        terms.push("--deleted".to_owned());
    }
    if arguments.content.is_some() {
        let among = if terms.is_empty() {
            String::new()
        } else {
            format!(" that matches {}", terms.join(" "))
        };
        let message = format!("no searched item{among} contains the text in any kept backup");
        return Error::new(Code::NothingMatches, message).with_remedy(match arguments.include_secrets {
            true => "read any notes about skipped items, and check the letter case",
            false => "Secrets, keys, Vault and Consul were not searched. To include them, pass `--content - --include-secrets`",
        });
    }
    let cluster = words().find(|word| clusters.iter().any(|it| it.cluster == *word));
    let remedy = match cluster {
        Some(name) => format!("to search the cluster of that name, pass --cluster {name}"),
        None if names.pattern.contains(['^', '$', '|']) || names.pattern.contains(".*") => {
            "a pattern is part of a name or a glob such as 'db-*', not a regular expression"
                .to_owned()
        }
        None => "search for a shorter part of the name, or with fewer filters. To search inside \
            objects and files, pass --content TEXT"
            .to_owned(),
    };
    let scope = if words().next().is_some() { "; only names were searched" } else { "" };
    let message = format!("no item in the kept backups matches {}{scope}", terms.join(" "));
    Error::new(Code::NothingMatches, message).with_remedy(remedy)
}

fn content_table(items: &[FoundItem]) -> String {
    let mut rows =
        TextTable::new(&["ITEM", "FIELD", "VALUE", "FIRST SEEN", "UNTIL", "LAST BACKUP"]);
    for (item, found) in items.iter().flat_map(|item| item.matches.iter().map(move |it| (item, it)))
    {
        let ContentMatchView {
            field,
            value,
            first_seen_local,
            ended_local,
            last_point: last_backup,
            ..
        } = found;
        rows.push([&item.id.name(), field, value, first_seen_local, ended_local, last_backup]);
    }
    rows.render()
}

fn table(items: &[FoundItem]) -> String {
    let mut rows =
        TextTable::new(&["ITEM", "FIRST SEEN", "DELETED", "LAST BACKUP", "RESTORE COMMAND"])
            .wide_only(&["RESTORE COMMAND"]);
    // Items that differ only in their source are adjacent if they have the same state.
    let is_ambiguous = |index: usize| {
        let (item, near) = (&items[index], &items[index.saturating_sub(1)..]);
        let is_twin = |other: &FoundItem| {
            other.path == item.path && other.cluster == item.cluster && other.source != item.source
        };
        near.iter().take(3).any(is_twin)
    };
    for (index, item) in items.iter().enumerate() {
        let name = match is_ambiguous(index) {
            true => format!("{} ({})", item.id.name(), item.source),
            false => item.id.name(),
        };
        for (age, period) in item.periods.iter().enumerate() {
            let no_deletion = if item.state == "unknown" { "unknown" } else { "-" };
            rows.push([
                name.as_str(),
                period.first_seen_local.as_str(),
                period.deleted_local.as_deref().unwrap_or(no_deletion),
                if age == 0 { item.last_point.as_str() } else { period.last_point.as_str() },
                item.command.as_deref().filter(|_| age == 0).unwrap_or_default(),
            ]);
        }
        if let Some(caveat) = &item.caveat {
            rows.push_details(&format!("    ({})\n", plain(caveat)));
        }
    }
    rows.render()
}

fn describe(view: &FindView) -> String {
    let mut text = match view.items.first() {
        None => String::new(),
        Some(first) if first.matches.is_empty() => table(&view.items) + "\n",
        Some(_) => content_table(&view.items) + "\n",
    };
    let read = view.clusters.iter().filter(|cluster| cluster.error.is_none()).count();
    let of = if read < view.clusters.len() { format!("{read} of ") } else { String::new() };
    let backups: usize = view.clusters.iter().map(|cluster| cluster.points).sum();
    text.push_str(&format!(
        "{} in {}; {of}{} read\n",
        count(view.total as u64, "item"),
        count(backups as u64, "backup"),
        count(view.clusters.len() as u64, "cluster"),
    ));
    if view.items.len() < view.total {
        text.push_str(&format!(
            "showing the first {}; use --limit 0 to show all\n",
            view.items.len()
        ));
    }
    let most = if is_wide() { usize::MAX } else { NAMED_MAX };
    let unverified = view.clusters.iter().filter(|of| of.origin == Some("unproven"));
    let unverified: Vec<&str> = unverified.map(|of| of.cluster.as_str()).collect();
    text.push_str(&cluster_names(ORIGIN_UNVERIFIED, &unverified, most));
    let gaps =
        view.clusters.iter().map(|of| (&*of.cluster, &*of.notes, &*of.unread, of.error.as_ref()));
    text.push_str(&cluster_notes(gaps, most));
    let first = view.items.iter().find_map(|item| Some((item, item.command.as_ref()?)));
    if let Some((item, command)) = first.filter(|(item, _)| !is_wide() && item.matches.is_empty()) {
        let contents = if item.is_namespace { " with its contents" } else { "" };
        let (name, command) = (plain(&item.id.name()), plain(command));
        text.push_str(&format!("To restore {name}{contents}:\n  {command}\n"));
        if view.items.len() > 1 {
            text.push_str("Add -o wide to show the command that restores each item\n");
        }
    }
    text
}
