//! `strongroom backup show` and `verify`: looking at points without restoring them. Names
//! of items come only from who gives a key; without one, only what coordinators know is shown.

use std::path::{Path, PathBuf};

use agent::inspect::{self, ShownItem, VerifyReport};
use agent::point_store::PointSelector;
use agent::shown::plain;
use clap::Args;
use proto::v1;
use proto::v1::ReadPurpose;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{ByteCount, PointName};
use serde::Serialize;

use super::super::opening::{
    Found, OptionalKeyArgs, PointKey, TrustView, in_file, in_fleet, point_name, require_whole,
};
use crate::context::Context;
use crate::error::{CliError, Result};
use crate::output::{Rows, count};
use crate::views::PointView;
use crate::{operator, progress};

/// Which point: one of the fleet's, or an exported file.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct WhichArgs {
    /// The point, as `backup list` prints it
    #[arg(value_name = "CLUSTER@NUMBER", value_parser = point_name)]
    pub point: Option<PointName>,
    /// An exported file instead; no coordinator is asked
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
}

/// Arguments of `backup show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    key: OptionalKeyArgs,
}

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    which: WhichArgs,
    #[command(flatten)]
    key: OptionalKeyArgs,
}

impl WhichArgs {
    /// Finds it; of a damaged file what is whole, where `partial` says so.
    async fn find(&self, context: &Context, partial: bool) -> Result<Found> {
        match (&self.from, &self.point) {
            (Some(file), _) => in_file(context, file, partial).await,
            (None, Some(PointName { cluster, sequence })) => {
                let selector = PointSelector::Sequence(*sequence);
                in_fleet(context, cluster, selector, ReadPurpose::Drill).await
            }
            (None, None) => Err(CliError::usage("give a point or --from FILE")),
        }
    }
}

#[derive(Serialize)]
struct ShowView {
    #[serde(flatten)]
    point: PointView,
    #[serde(skip_serializing_if = "Option::is_none")]
    trust: Option<TrustView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    contents: Option<Vec<ShownItem>>,
}

pub(super) async fn show(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let key = arguments.key.read()?;
    let mut view = match &arguments.which.point {
        Some(name) => ShowView { point: get(name, context).await?, trust: None, contents: None },
        None => {
            // Only who opens it can say what it has lost.
            let found = arguments.which.find(context, key.is_some()).await?;
            let safety_file = found.store.is_safety_file();
            let point = PointView { safety_file, ..PointView::from(found.store.point()) };
            ShowView { point, trust: None, contents: None }
        }
    };
    let mut is_whole = Ok(());
    if let Some(key) = key {
        let opened = arguments.which.find(context, true).await?.open(&key, context).await?;
        view.trust = Some(TrustView::of(&opened));
        view.contents = Some(inspect::show(&opened));
        is_whole = require_whole(&opened);
        opened.store().end().await;
    }
    if let Some(trust) = &view.trust {
        trust.warn(&context.screen);
    }
    context.screen.show(&view, |view| {
        let mut text = view.point.describe(context.now.time_zone());
        if let Some(items) = &view.contents {
            text.push('\n');
            text.push_str(&item_rows(items));
        }
        text
    })?;
    is_whole
}

/// The point as the fleet knows it, with who holds its bundles.
async fn get(name: &PointName, context: &Context) -> Result<PointView> {
    let (_, client) = operator::connect(context)?;
    let request = v1::GetPointRequest {
        cluster_name: name.cluster.clone(),
        which: Some(v1::get_point_request::Which::Sequence(name.sequence.get())),
        stale: false,
    };
    let answer = client
        .call("finding the recovery point", |channel| {
            let request = request.clone();
            async move { CatalogClient::new(channel).get_point(request).await }
        })
        .await?;
    Ok(PointView::from(&answer.point.unwrap_or_default()))
}

fn item_rows(items: &[ShownItem]) -> String {
    // Paths are those within their source.
    let has_several = items.iter().any(|item| item.source != items[0].source);
    let heads = ["SOURCE", "KIND", "MODE", "SIZE", "SEALED AS", "PATH"];
    let first = usize::from(!has_several);
    let mut rows = Rows::new(&heads[first..]);
    for item in items {
        let path = match &item.link_target {
            Some(target) => format!("{} -> {}", shown_path(item), plain(target)),
            None => shown_path(item) + &about(item),
        };
        let cells = [
            item.source.clone(),
            item.kind.to_owned(),
            format!("{:04o}", item.mode),
            ByteCount::new(item.size).to_string(),
            if item.secret { "key" } else { "config" }.to_owned(),
            path,
        ];
        rows.push(&cells[first..]);
    }
    rows.render()
}

/// What a record says of itself, to stand behind its path.
pub(super) fn about(item: &ShownItem) -> String {
    item.about.as_ref().map(|about| format!(" ({})", plain(about))).unwrap_or_default()
}

pub(super) fn shown_path(item: &ShownItem) -> String {
    if item.path.is_empty() { ".".to_owned() } else { plain(&item.path) }
}

#[derive(Serialize)]
struct VerifyView {
    point: String,
    #[serde(flatten)]
    report: VerifyReport,
}

pub(super) async fn verify(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let key = arguments.key.read()?;
    let found = match (arguments.which.find(context, false).await, &arguments.which.from, &key) {
        (Err(error), Some(file), Some(key)) => {
            return Err(name_lost(error, file, key, context).await);
        }
        (found, ..) => found?,
    };
    let store = found.store.clone();
    let (bar, progress) = progress::shown(&context.screen);
    let checked = async {
        let (store, heads) = (&found.store, &found.heads);
        let mut report =
            inspect::verify_sealed(store, heads, &context.env, progress.clone()).await?;
        if let Some(key) = &key {
            let opened = found.open(key, context).await?;
            inspect::verify_opened(&opened, &mut report, progress.clone()).await?;
        }
        Ok::<_, CliError>(report)
    }
    .await;
    bar.finish_and_clear();
    store.end().await;
    let point = store.point();
    let view = VerifyView {
        point: format!("{}@{}", point.cluster_name, point.sequence),
        report: checked?,
    };
    context.screen.show(&view, VerifyView::describe)
}

/// The refusal of a damaged file, with the items that are lost: only the key tells their names.
async fn name_lost(refused: CliError, file: &Path, key: &PointKey, context: &Context) -> CliError {
    let Ok(found) = in_file(context, file, true).await else { return refused };
    let Ok(opened) = found.look(key, context).await else { return refused };
    match require_whole(&opened) {
        Ok(()) => refused,
        Err(lost) => refused.during(lost.message()),
    }
}

impl VerifyView {
    fn describe(&self) -> String {
        let bytes = self.report.bundles.iter().map(|bundle| bundle.bytes).sum();
        let opened = match self.report.blobs_opened {
            0 => "not opened: no key was given".to_owned(),
            opened => format!("{} opened", count(opened, "blob")),
        };
        let origin = if self.report.origin_proven {
            "proven".to_owned()
        } else {
            format!("unproven: compare the signer's fingerprint {}", self.report.signer)
        };
        let freshness = match self.report.freshness_proven {
            Some(true) => "proven",
            Some(false) => "unproven",
            None => "not asked: one particular point was checked",
        };
        format!(
            "{} is whole: {} of {}, each with its hash and signature\ncontents   {opened}\n\
             origin     {origin}\nfreshness  {freshness}\n",
            self.point,
            count(self.report.bundles.len() as u64, "bundle"),
            ByteCount::new(bytes)
        )
    }
}
