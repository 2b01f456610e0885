//! `strongroom backup history`: when something changed, in which points, and how each state comes back;
//! and the same search for a restore that finds nothing.

use std::path::PathBuf;
use std::sync::Arc;

use agent::OpenedPoint;
use agent::heads::KnownHeads;
use agent::history::{self, Change, History, Named, Seen, Stretch, Until, Wanted};
use agent::point_store::{PointInfo, PointSelector};
use agent::progress::ProgressEvent;
use agent::shown::{self, plain};
use bundle::{Item, ItemKind};
use clap::Args;
use proto::v1::fleet_client::FleetClient;
use proto::v1::{self, ReadPurpose};
use proto_types::{ByteCount, Code, Sequence};
use serde::Serialize;

use super::points;
use crate::context::Context;
use crate::error::{CliError, Result};
use crate::output::{Rows, count, quoted};
use crate::verbs::opening::{KeyArgs, PointKey, in_file, in_fleet};
use crate::verbs::restore::targets;
use crate::{operator, when};

/// Arguments of `backup history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// What to look for: an object of Kubernetes, as secret/db, `secret db` or core/Secret/shop/db, or a
    /// file or directory by its path
    #[arg(value_name = "OBJECT", required = true, num_args = 1..=2)]
    pub object: Vec<String>,
    /// The cluster whose points are searched [default: the only one there is]
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    pub cluster: Option<String>,
    /// Exported files instead of the fleet; may stand several times. No coordinator is asked
    #[arg(long, value_name = "FILE")]
    pub from: Vec<PathBuf>,
    /// Only objects of this namespace; may stand several times
    #[arg(long, short, value_name = "NAME")]
    pub namespace: Vec<String>,
    /// Only what is of this source in the agent's config, where it has several
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
    #[command(flatten)]
    key: KeyArgs,
}

#[derive(Serialize)]
struct HistoryView {
    cluster: String,
    /// Points that were looked into.
    points: usize,
    items: Vec<ItemView>,
    /// Points of which nothing is known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<UnreadView>,
}

#[derive(Serialize)]
struct ItemView {
    source: String,
    path: String,
    /// Newest first.
    states: Vec<StateView>,
}

#[derive(Serialize)]
struct StateView {
    change: Change,
    first_point: String,
    last_point: String,
    /// When the first of these points was committed.
    since: String,
    #[serde(skip)]
    since_local: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    /// What brings it back as it was then.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

#[derive(Serialize)]
struct UnreadView {
    point: String,
    reason: String,
}

pub(super) async fn run(arguments: &HistoryArgs, context: &Context) -> Result<()> {
    let key = arguments.key.read()?;
    let text = arguments.object.join("/");
    let named = Named::new(&text, arguments.source.as_deref(), &arguments.namespace);
    let wanted: Wanted = Arc::new(move |item: &Item| named.is(item));
    let Searched { cluster, files, history, mut unread, alike } = match arguments.from.is_empty() {
        true => in_points(arguments, &text, &key, &wanted, context).await?,
        false => in_files(&arguments.from, &text, &key, &wanted, context).await?,
    };
    unread.extend(history.unread.iter().map(|(sequence, reason)| UnreadView {
        point: format!("{cluster}@{sequence}"),
        reason: reason.clone(),
    }));
    let found = history::changes(&history.seen);
    let read = count(history.seen.len() as u64, "recovery point");
    if found.is_empty() {
        let unread = match unread.len() {
            0 => String::new(),
            more => format!(", and {more} more could not be read"),
        };
        let alike = alike.map(|path| format!("; there is {}", plain(&path))).unwrap_or_default();
        let words = format!("nothing in {read} of {cluster} is called {text}{unread}{alike}");
        return Err(CliError::new(Code::NothingMatches, words)
            .with_remedy("`backup show` lists what a point holds"));
    }
    let place = Place { arguments, cluster: &cluster, files: &files };
    let items = found.iter().map(|(item, stretches)| ItemView {
        source: item.key.source.clone(),
        path: path_of(item),
        states: stretches
            .iter()
            .map(|stretch| place.state(item, stretch, &history.seen, context))
            .collect(),
    });
    let view = HistoryView {
        points: history.seen.len(),
        items: items.collect(),
        unread,
        cluster: cluster.clone(),
    };
    context.screen.show(&view, HistoryView::describe)
}

/// What was searched, and what was found.
struct Searched {
    cluster: String,
    /// Files of the points, where they are in files.
    files: Vec<PathBuf>,
    history: History,
    /// Files that could not be read.
    unread: Vec<UnreadView>,
    /// A file with a name that is like the one looked for.
    alike: Option<String>,
}

async fn in_points(
    arguments: &HistoryArgs,
    text: &str,
    key: &PointKey,
    wanted: &Wanted,
    context: &Context,
) -> Result<Searched> {
    let cluster = match &arguments.cluster {
        Some(cluster) => cluster.clone(),
        None => only_cluster(context).await?,
    };
    let (_, client) = operator::connect(context)?;
    let all = points(&client, &cluster, false, u64::MAX).await?;
    // A cluster whose keys were lost has points of several lineages, and the key may be of an older one.
    let mut lineages: Vec<&v1::Point> = Vec::new();
    for point in &all {
        if lineages.last().is_none_or(|last| last.lineage != point.lineage) {
            lineages.push(point);
        }
    }
    let mut refused = None;
    for newest in lineages {
        let selector = match newest.sequence == all[0].sequence {
            true => PointSelector::Newest,
            false => PointSelector::Sequence(Sequence::new(newest.sequence)),
        };
        let found = in_fleet(context, &cluster, selector, ReadPurpose::Drill).await?;
        let store = found.store.clone();
        match found.open(key, context).await {
            Ok(opened) => {
                let searched =
                    search(&opened, key, &all, (wanted, Until::Beginning), context).await;
                store.end().await;
                let alike = history::nearest(text, &opened.manifest().items).map(path_of);
                return Ok(Searched {
                    cluster,
                    files: Vec::new(),
                    history: searched?,
                    unread: Vec::new(),
                    alike,
                });
            }
            Err(error) if error.code() == Code::WrongKey => refused = refused.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Err(refused.unwrap_or_else(|| {
        CliError::new(Code::PointNotFound, format!("cluster {cluster} has no recovery point"))
    }))
}

async fn only_cluster(context: &Context) -> Result<String> {
    let (_, client) = operator::connect(context)?;
    let listed = client
        .call("listing the clusters", |channel| async move {
            FleetClient::new(channel).list_clusters(v1::ListClustersRequest { stale: false }).await
        })
        .await?;
    match &listed.clusters[..] {
        [only] => Ok(only.name.clone()),
        _ => Err(CliError::usage("the cluster is missing").with_remedy("give --cluster NAME")),
    }
}

async fn in_files(
    files: &[PathBuf],
    text: &str,
    key: &PointKey,
    wanted: &Wanted,
    context: &Context,
) -> Result<Searched> {
    let mut seen: Vec<(PathBuf, Seen)> = Vec::new();
    let (mut unread, mut refused, mut alike) = (Vec::new(), None, None);
    for file in files {
        let opened = async { in_file(context, file, false).await?.open(key, context).await };
        match opened.await {
            Ok(opened) => {
                let items = &opened.manifest().items;
                alike = alike.or_else(|| history::nearest(text, items).map(path_of));
                seen.push((file.clone(), Seen::of(&opened, wanted)));
            }
            Err(error) => {
                let reason = error.message().to_owned();
                unread.push(UnreadView { point: shown::path(file), reason });
                refused = refused.or(Some(error));
            }
        }
    }
    if let Some(error) = refused.filter(|_| seen.is_empty()) {
        return Err(error);
    }
    seen.sort_by_key(|(_, seen)| std::cmp::Reverse(seen.info.sequence));
    seen.dedup_by_key(|(_, seen)| seen.info.sequence);
    let (files, seen): (Vec<PathBuf>, Vec<Seen>) = seen.into_iter().unzip();
    if let Some(other) = seen.iter().find(|other| other.info.cluster != seen[0].info.cluster) {
        let (one, other) = (&seen[0].info.cluster_name, &other.info.cluster_name);
        let words = format!("the files are of two clusters, {one} and {other}");
        return Err(CliError::usage(words).with_remedy("give those of one"));
    }
    let cluster = seen.first().map(|seen| seen.info.cluster_name.clone()).unwrap_or_default();
    let history = History { seen, unread: Vec::new() };
    Ok(Searched { cluster, files, history, unread, alike })
}

async fn search(
    opened: &OpenedPoint,
    key: &PointKey,
    points: &[v1::Point],
    what: (&Wanted, Until),
    context: &Context,
) -> Result<History> {
    let fleet = opened.info().fleet;
    let points = points.iter().cloned().map(|point| PointInfo::from_wire(fleet, point));
    let points = points.collect::<std::result::Result<Vec<_>, _>>()?;
    let (operator, _) = operator::connect(context)?;
    let heads = KnownHeads::load(&operator.pins)?;
    let bar = context.screen.count_bar();
    let moved = bar.clone();
    let listener = move |event: ProgressEvent| {
        moved.set_message("manifests");
        moved.set_length(event.bytes_total);
        moved.set_position(event.bytes_done);
    };
    let found = history::search(opened, (key.opener(), &heads), points, what, &listener).await;
    bar.finish_and_clear();
    Ok(found?)
}

/// What the points of the fleet that follow this one have.
pub(crate) async fn since(
    opened: &OpenedPoint,
    key: &PointKey,
    wanted: &Wanted,
    context: &Context,
) -> Result<History> {
    let ((_, client), info) = (operator::connect(context)?, opened.info());
    let mut later = points(&client, &info.cluster_name, false, u64::MAX).await?;
    later.retain(|point| point.sequence > info.sequence.get());
    search(opened, key, &later, (wanted, Until::Beginning), context).await
}

/// What a restore that found nothing was about.
pub(crate) struct Lost<'a> {
    pub(crate) opened: &'a OpenedPoint,
    pub(crate) key: &'a PointKey,
    pub(crate) wanted: Wanted,
    /// The names that were asked for, as they were written.
    pub(crate) names: &'a [String],
    /// Whether the point is an exported file's.
    pub(crate) is_file: bool,
    /// Whether labels were asked for, which are known only of what is opened.
    pub(crate) is_by_label: bool,
}

impl Lost<'_> {
    /// The error of that restore, with where it is.
    pub(crate) async fn explain(&self, error: CliError, context: &Context) -> CliError {
        let info = self.opened.info();
        let cluster = &info.cluster_name;
        let here = Seen::of(self.opened, &self.wanted);
        let is_called_so = !here.items.is_empty();
        let items = &self.opened.manifest().items;
        // What is called so is not chosen for another reason: to name it again would not help.
        let is_called = |name: &str, item: &Item| Named::new(name, None, &[]).is(item);
        let alike =
            |name: &String| history::nearest(name, items).filter(|item| !is_called(name, item));
        let alike = || self.names.iter().find_map(alike);
        if let Some(item) = here.items.values().next().or_else(alike) {
            let path = plain(&path_of(item));
            if self.is_by_label && is_called_so {
                let words = format!("{}; it has {path}, with other labels", error.message());
                return CliError::new(error.code(), words);
            }
            let words = format!("{}; it has {path}", error.message());
            let remedy = format!("--include {} names it", quoted(&pattern(item, info)));
            return CliError::new(error.code(), words).with_remedy(remedy);
        }
        if self.is_file {
            return error.with_remedy(
                "a file holds one point: `strongroom backup history OBJECT` searches those of the fleet, \
                 or several files with --from",
            );
        }
        let found = async {
            let (_, client) = operator::connect(context)?;
            let all = points(&client, cluster, false, u64::MAX).await?;
            search(self.opened, self.key, &all, (&self.wanted, Until::Found), context).await
        };
        let history = match found.await {
            Ok(history) => history,
            Err(failed) => {
                context.screen.note(&format!("other points were not searched: {failed}"));
                return error;
            }
        };
        let newest = history.seen.last().filter(|seen| !seen.items.is_empty());
        let Some((seen, item)) = newest.and_then(|seen| Some((seen, seen.items.values().next()?)))
        else {
            let unread = match history.unread.len() {
                0 => String::new(),
                more => format!("; {more} more could not be read with this key"),
            };
            let is_here = |item: &&Item| self.names.iter().any(|name| is_called(name, item));
            if let Some(item) = items.iter().find(is_here) {
                let (path, source) = (plain(&path_of(item)), plain(&item.key.source));
                let words = format!(
                    "{}; it has {path} in the source {source}, which another option leaves out",
                    error.message()
                );
                return CliError::new(error.code(), words);
            }
            let others = match (history.unread.len(), history.seen.len()) {
                (0, _) => format!("no other recovery point of {cluster} has it either"),
                (_, seen) => format!("it is in none of the {seen} that were read"),
            };
            let words = format!("{}; {others}{unread}", error.message());
            return CliError::new(error.code(), words);
        };
        let path = path_of(item);
        let more = match seen.items.len() {
            1 => String::new(),
            number => format!(" (and {} more)", number - 1),
        };
        let words = format!(
            "{}; {}{more}{} is in {cluster}@{}, of {}: give --point {cluster}@{}",
            error.message(),
            plain(&path),
            if self.is_by_label { ", whatever its labels," } else { "" },
            seen.info.sequence,
            when::local(seen.info.committed_ms, context.now.time_zone()),
            seen.info.sequence,
        );
        let remedy = format!(
            "`strongroom backup history {} --cluster {cluster}`, with the same key, prints when it \
             changed, and what brings back each state",
            quoted(&path)
        );
        CliError::new(error.code(), words).with_remedy(remedy)
    }
}

fn path_of(item: &Item) -> String {
    match item.key.path.as_slice() {
        b"" => ".".to_owned(),
        path => String::from_utf8_lossy(path).into_owned(),
    }
}

/// A pattern that matches this item and nothing beside it.
fn pattern(item: &Item, info: &PointInfo) -> String {
    let path = String::from_utf8_lossy(&item.key.path);
    let is_file = targets::home_of(item, false).is_none();
    let mut pattern = String::new();
    if is_file && info.proofs.len() > 1 {
        pattern.push_str(&format!("/{}", item.key.source));
    }
    // A name alone is looked for at any depth.
    if is_file || !path.contains('/') {
        pattern.push('/');
    }
    for c in path.chars() {
        match c {
            '*' | '?' | '[' | ']' | '{' | '}' | '\\' => pattern.extend(['\\', c]),
            char::REPLACEMENT_CHARACTER => pattern.push('*'),
            c => pattern.push(c),
        }
    }
    pattern
}

/// Where states come back from.
struct Place<'a> {
    arguments: &'a HistoryArgs,
    cluster: &'a str,
    /// The file of each point, where they are exported.
    files: &'a [PathBuf],
}

impl Place<'_> {
    fn state(&self, item: &Item, stretch: &Stretch, seen: &[Seen], context: &Context) -> StateView {
        let (first, last) = (&seen[stretch.first], &seen[stretch.last]);
        let state = last.items.get(&item.key);
        let point = |seen: &Seen| format!("{}@{}", self.cluster, seen.info.sequence);
        StateView {
            change: stretch.change,
            first_point: point(first),
            last_point: point(last),
            since: when::rfc3339(first.info.committed_ms),
            since_local: when::local(first.info.committed_ms, context.now.time_zone()),
            size: state.map(|item| item.size),
            command: state.map(|item| {
                let is_other = stretch.last > 0 && seen[0].items.contains_key(&item.key);
                self.command(item, stretch.last, last, is_other)
            }),
        }
    }

    /// What brings an item back. `is_other`: the newest point has it in another state.
    fn command(&self, item: &Item, place: usize, seen: &Seen, is_other: bool) -> String {
        let info = &seen.info;
        let mut words = vec!["strongroom".to_owned(), "restore".to_owned()];
        let mut add = |option: &str, value: String| words.extend([option.to_owned(), value]);
        match self.files.get(place) {
            Some(file) => add("--from", file.to_string_lossy().into_owned()),
            None => add("--point", format!("{}@{}", self.cluster, info.sequence)),
        }
        if !item.key.path.is_empty() {
            add("--include", pattern(item, info));
        }
        // A secret and a folder may have the same name, and a pattern for one is for both.
        let folder = [&item.key.path[..], b"/"].concat();
        if item.kind == ItemKind::Record
            && seen.items.keys().any(|key| key.path.starts_with(&folder))
        {
            add("--exclude", pattern(item, info) + "/*");
        }
        match targets::home_of(item, is_other) {
            Some(options) => {
                if info.proofs.len() > 1 {
                    add("--source", item.key.source.clone());
                }
                words.extend(options.iter().map(|option| (*option).to_owned()));
            }
            None => add("--to", "restored".to_owned()),
        }
        words.extend(self.arguments.key.words());
        words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
    }
}

impl HistoryView {
    fn describe(&self) -> String {
        let mut text = String::new();
        let is_of_several = self.items.iter().any(|item| item.source != self.items[0].source);
        for item in &self.items {
            text.push_str(&plain(&item.path));
            if is_of_several {
                text.push_str(&format!(" ({})", plain(&item.source)));
            }
            text.push('\n');
            let mut rows = Rows::new(&["SINCE", "WHAT", "POINTS", "SIZE", "BROUGHT BACK BY"]);
            for state in &item.states {
                let what = match state.change {
                    Change::Added => "added",
                    Change::Changed => "changed",
                    Change::Attributes => "attributes changed",
                    Change::Sealed => "sealed with new keys",
                    Change::Deleted => "deleted",
                };
                let points = match state.first_point == state.last_point {
                    true => state.first_point.clone(),
                    false => format!("{} to {}", state.first_point, state.last_point),
                };
                rows.push([
                    state.since_local.clone(),
                    what.to_owned(),
                    points,
                    state.size.map(|size| ByteCount::new(size).to_string()).unwrap_or_default(),
                    state.command.clone().unwrap_or_default(),
                ]);
            }
            text.push_str(&rows.render());
            text.push('\n');
        }
        text.push_str(&format!("{} searched\n", count(self.points as u64, "point")));
        for unread in &self.unread {
            text.push_str(&format!("not known of {}: {}\n", unread.point, plain(&unread.reason)));
        }
        text
    }
}
