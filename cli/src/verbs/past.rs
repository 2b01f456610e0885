//! What `backup history`, `backup diff` and `changes` share: the points of a cluster, listed and opened through the
//! newest that a key opens; the options that choose items; and the lines of a change on a screen.

use std::collections::BTreeSet;
use std::sync::Arc;

use agent::OpenedPoint;
use agent::heads::KnownHeads;
use agent::history::{self, Named, Reader, Told, Unread, Wanted};
use agent::kubernetes::KindCatalog;
use agent::point_store::{PointInfo, PointSelector};
use agent::shown::plain;
use bundle::Item;
use clap::Args;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{Code, LogTime, Sequence};

use super::opening::{PointKey, to_look_at};
use crate::context::Context;
use crate::error::{CliError, Result};
use crate::listing;
use crate::operator::{self, Operator};
use crate::output::count;

/// Points on a page, where only the newest are wanted.
const PAGE: u64 = 200;

/// Which items.
#[derive(Debug, Args)]
#[group(skip)]
pub struct ItemArgs {
    /// Only objects of this namespace; separate several with commas, or repeat the flag
    #[arg(long, short, value_name = "NAME", value_delimiter = ',')]
    pub namespace: Vec<String>,
    /// Only what is of this source in the agent's config, where it has several
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
}

impl ItemArgs {
    /// The items with this name, which may be a list of Kubernetes kinds.
    pub(crate) fn called(&self, text: &str, kinds: &Arc<KindCatalog>) -> Wanted {
        let named = |term: String| {
            Named::new(&term, self.source.as_deref(), &self.namespace).with_kinds(kinds.clone())
        };
        let terms = kinds.split_list(text).into_iter().chain([text.to_owned()]);
        let names: Vec<Named> = terms.map(named).collect();
        Arc::new(move |item: &Item| names.iter().any(|name| name.is(item)))
    }

    /// The `-n` values that match one of these items.
    pub(crate) fn matched_namespaces<'i>(
        &self,
        items: impl Iterator<Item = &'i Item> + Clone,
    ) -> BTreeSet<String> {
        let is_matched = |namespace: &&String| {
            let named = Named::new("*", self.source.as_deref(), std::slice::from_ref(*namespace));
            items.clone().any(|item| named.is(item))
        };
        self.namespace.iter().filter(is_matched).cloned().collect()
    }

    /// Warns about each `-n` value that is not among `matched`.
    pub(crate) fn warn_unmatched(&self, matched: &BTreeSet<String>, context: &Context) {
        for namespace in self.namespace.iter().filter(|namespace| !matched.contains(*namespace)) {
            context.screen.warn(&format!("-n {namespace} matches nothing"));
        }
    }

    /// Whatever they are called.
    pub(crate) fn all(&self) -> Wanted {
        if !self.namespace.is_empty() {
            return self.called("*", &Arc::default());
        }
        let source = self.source.clone();
        Arc::new(move |item: &Item| source.as_ref().is_none_or(|name| *name == item.key.source))
    }

    /// The refusal of options that choose nothing in `place`; none where none was given.
    pub(crate) fn unmet(&self, place: &str) -> Option<CliError> {
        let source = self.source.iter().map(|source| format!("--source {source}"));
        let options: Vec<_> =
            self.namespace.iter().map(|of| format!("-n {of}")).chain(source).collect();
        let words = format!("nothing in {place} is chosen by {}", options.join(" "));
        let error = CliError::new(Code::NothingMatches, words);
        (!options.is_empty()).then(|| error.with_remedy("`backup show` lists what a point holds"))
    }
}

/// How much of each change.
#[derive(Debug, Args)]
#[group(skip)]
pub struct LineArgs {
    /// Only say what changed, without lines
    #[arg(long, conflicts_with = "full")]
    pub brief: bool,
    /// All lines, however many and long they are; secret values stay hidden
    #[arg(long)]
    pub full: bool,
}

/// The lines of a change, to stand beneath its name.
pub(crate) fn beneath(told: &Told, indent: usize) -> String {
    let more = format!("({} more; --full shows all)", count(told.more_lines as u64, "line"));
    let more = (told.more_lines > 0).then_some(more);
    let note = told.note.as_ref().map(|note| format!("({note})"));
    let lines = told.lines.iter().chain(&more).chain(&note);
    lines.map(|line| format!("{:indent$}{}\n", "", plain(line))).collect()
}

/// An operator's way to the fleet, for any number of clusters.
pub(crate) struct Fleet {
    operator: Operator,
    pub(crate) client: Arc<FleetClient>,
}

impl Fleet {
    pub(crate) fn connect(context: &Context) -> Result<Self> {
        let (operator, client) = operator::connect(context)?;
        Ok(Self { operator, client })
    }

    pub(crate) async fn clusters(&self) -> Result<Vec<v1::Cluster>> {
        listing::clusters(&self.client, false).await
    }

    /// The points of a cluster, newest first; with `since` back to the first that is older.
    pub(crate) async fn points(
        &self,
        cluster: &str,
        since: Option<LogTime>,
    ) -> Result<Vec<PointInfo>> {
        let (cluster_name, page_size) = (cluster.to_owned(), since.map_or(0, |_| PAGE));
        let mut request = v1::ListPointsRequest { cluster_name, page_size, ..Default::default() };
        let mut points = Vec::new();
        loop {
            let listing = self.client.call("listing the recovery points", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            });
            let page = listing.await?;
            for point in page.points {
                let info = PointInfo::from_wire(self.client.fleet(), point)?;
                let is_older = since.is_some_and(|since| info.committed_ms < since);
                points.push(info);
                if is_older {
                    return Ok(points);
                }
            }
            if page.next_page_token.is_empty() {
                return Ok(points);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// What this machine remembers of clusters.
    pub(crate) fn heads(&self) -> Result<KnownHeads> {
        Ok(KnownHeads::load(&self.operator.pins)?)
    }

    /// Opens a point with whichever key is its cluster's. Whoever gets it gives it back.
    pub(crate) async fn open(
        &self,
        (cluster, selector): (&str, PointSelector),
        keys: &[PointKey],
        context: &Context,
    ) -> Result<OpenedPoint> {
        let found = to_look_at(context, self.client.clone(), self.heads()?, cluster, selector);
        found.await?.open_with_any(keys, context).await
    }

    /// Lists the points of a cluster, and opens one through which the others are read.
    pub(crate) async fn past(
        &self,
        cluster: &str,
        since: Option<LogTime>,
        keys: &[PointKey],
        context: &Context,
    ) -> Result<Past> {
        let mut points = self.points(cluster, since).await?;
        // A cluster whose keys were lost has points of several lineages, and the key may be of an older one.
        let older = points.windows(2).filter(|two| two[0].lineage != two[1].lineage);
        let older = older.map(|two| PointSelector::Sequence(two[1].sequence));
        let selectors: Vec<_> =
            points.first().map(|_| PointSelector::Newest).into_iter().chain(older).collect();
        let (heads, mut refused) = (self.heads()?, None);
        for selector in selectors {
            match self.open((cluster, selector), keys, context).await {
                Ok(opened) => {
                    // Only of this one it is checked that no newer one was seen before (invariant K3).
                    if opened.info().sequence > points[0].sequence {
                        points.insert(0, opened.info().clone());
                    }
                    return Ok(Past { opened, heads, points });
                }
                Err(error) if error.code() == Code::WrongKey => refused = refused.or(Some(error)),
                // It was removed since it was listed.
                Err(error) if error.code() == Code::PointNotFound && refused.is_some() => {}
                Err(error) => return Err(error),
            }
        }
        Err(refused.unwrap_or_else(|| {
            CliError::new(Code::PointNotFound, format!("cluster {cluster} has no recovery point"))
        }))
    }

    /// Takes out of `unread` the points that the fleet has removed since it listed them.
    pub(crate) async fn take_removed(
        &self,
        cluster: &str,
        unread: &mut Unread,
    ) -> Result<Vec<Sequence>> {
        match unread.is_empty() {
            true => Ok(Vec::new()),
            false => Ok(history::take_removed(unread, &self.points(cluster, None).await?)),
        }
    }
}

/// The points of one cluster.
pub(crate) struct Past {
    /// Whoever has it gives it back.
    pub(crate) opened: OpenedPoint,
    heads: KnownHeads,
    /// Newest first.
    pub(crate) points: Vec<PointInfo>,
}

impl Past {
    pub(crate) fn reader<'a>(&'a self, keys: &'a [PointKey]) -> Reader<'a> {
        Reader::with(&self.opened, keys.iter().map(PointKey::opener).collect(), &self.heads)
    }
}

/// The path of an item for people.
pub(crate) fn path_of(item: &Item) -> String {
    match item.key.path.as_slice() {
        b"" => ".".to_owned(),
        path => String::from_utf8_lossy(path).into_owned(),
    }
}
