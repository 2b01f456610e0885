//! `strongroom backup verify`: checks the integrity of one backup, or of the newest backup of many clusters.

use std::path::Path;
use std::sync::Arc;

use agent::escape::plain;
use agent::inspect::{self, VerifyReport};
use agent::point_store::PointSelector;
use agent::progress::{NoProgress, Progress};
use clap::{ArgGroup, Args};
use client::backup::{
    LocatedPoint, PointKey, PointView, find_for_inspection, open_export_file, require_intact,
};
use client::status::health_summary::first_names;
use client::{Error, Result};
use futures::{StreamExt, stream};
use proto::v1;
use proto_types::{ByteCount, Code};
use serde::Serialize;

use super::inspect::BackupSelectionArgs;
use crate::commands::backup_history::{FleetBackupReader, backup_id};
use crate::commands::key_args::SeveralKeyArgs;
use crate::context::Context;
use crate::output::{TextTable, count};
use crate::progress;
use crate::selector::SelectorArgs;

const CLUSTERS_AT_ONCE: usize = 4;

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which")))]
#[command(group(ArgGroup::new("many").args(["all", "selector"]).multiple(true).conflicts_with("which")))]
#[command(after_help = "Examples:
  # Check the checksums and signatures of the newest backup of every cluster
  strongroom backup verify --all
  # Also check that a backup decrypts
  strongroom backup verify harbour@12 --kek kek.key
  # Check and decrypt the newest production backups with the recovery key
  strongroom backup verify -l env=prod --shares")]
pub struct VerifyArgs {
    #[command(flatten)]
    which: BackupSelectionArgs,
    /// Verify the newest backup of every cluster
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    selector: SelectorArgs,
    #[command(flatten)]
    keys: SeveralKeyArgs,
}

/// A backup that passed verification.
#[derive(Serialize)]
struct VerifyView {
    point: String,
    /// Whether its contents were decrypted too, which needs a key.
    decrypted: bool,
    /// Whether every source is complete. An intact backup can be incomplete.
    proved: bool,
    #[serde(flatten)]
    report: VerifyReport,
}

/// Ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum VerifyOutcome {
    Intact,
    Unchecked,
    Damaged,
}

#[derive(Serialize)]
struct ClusterResult {
    cluster: String,
    /// `None` if the cluster has no backup.
    point: Option<String>,
    result: VerifyOutcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<VerifyView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorView>,
}

#[derive(Serialize)]
struct ErrorView {
    code: &'static str,
    message: String,
}

#[derive(Serialize)]
struct SummaryView {
    intact: usize,
    damaged: usize,
    unchecked: usize,
    /// Whether the intact backups were decrypted too.
    decrypted: bool,
    /// Worst last.
    clusters: Vec<ClusterResult>,
}

pub(super) async fn run(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let selector = arguments.selector.parse()?;
    let is_many = arguments.all || !selector.is_empty();
    if !is_many {
        arguments.which.require().map_err(|error| {
            error.and_remedy("to verify several clusters, pass --all or -l SELECTOR")
        })?;
    }
    let keys = arguments.keys.read_optional()?;
    if is_many {
        let fleet = FleetBackupReader::connect(context)?;
        let clusters = selector.select(fleet.clusters().await?)?;
        return verify_clusters(&fleet, &clusters, &keys, context).await;
    }
    let found = match (arguments.which.find(context, false).await, &arguments.which.from) {
        (Err(error), Some(file)) => return Err(add_lost_items(error, file, &keys, context).await),
        (found, _) => found?,
    };
    let (bar, progress) = progress::bar_with_listener(&context.screen);
    let view = verify(found, &keys, progress, context).await;
    bar.finish_and_clear();
    context.screen.show(&view?, VerifyView::describe)
}

/// Checks one backup, and releases its read lease.
async fn verify(
    found: LocatedPoint,
    keys: &[PointKey],
    progress: Arc<dyn Progress>,
    context: &Context,
) -> Result<VerifyView> {
    let store = found.store.clone();
    let checked = async {
        let mut report =
            inspect::verify_sealed(&store, &found.heads, &context.env, progress.clone()).await?;
        if !keys.is_empty() {
            let opened = found.open_with_any(keys, &context.session).await?;
            inspect::verify_opened(&opened, &mut report, progress).await?;
        }
        Ok::<_, Error>(report)
    }
    .await;
    store.end().await;
    let PointView { point, proved, .. } = PointView::from(store.point());
    Ok(VerifyView { point, decrypted: !keys.is_empty(), proved, report: checked? })
}

/// Adds the lost items to the error for a damaged file. Their names need a key.
async fn add_lost_items(
    refused: Error,
    file: &Path,
    keys: &[PointKey],
    context: &Context,
) -> Error {
    for key in keys {
        if let Ok(found) = open_export_file(&context.session, file, true).await
            && let Ok(opened) = found.open_without_pinning(key, &context.session).await
            && let Err(lost) = require_intact(&opened)
        {
            return refused.during(lost.message());
        }
    }
    refused
}

async fn verify_clusters(
    fleet: &FleetBackupReader,
    clusters: &[v1::Cluster],
    keys: &[PointKey],
    context: &Context,
) -> Result<()> {
    if clusters.is_empty() {
        return Err(Error::new(
            Code::NothingMatches,
            "nothing to verify: no clusters are enrolled",
        )
        .with_remedy("enroll one with `strongroom cluster enroll NAME`"));
    }
    // A revoked cluster without backups has nothing to verify, and never will.
    let (skipped, clusters): (Vec<&v1::Cluster>, Vec<&v1::Cluster>) =
        clusters.iter().partition(|cluster| cluster.revoked && cluster.head_sequence == 0);
    if !skipped.is_empty() {
        let names: Vec<String> = skipped.iter().map(|cluster| cluster.name.clone()).collect();
        context
            .screen
            .note(&format!("skipping revoked clusters without backups: {}", first_names(&names)));
    }
    let bar = context.screen.count_bar().with_message("clusters");
    bar.set_length(clusters.len() as u64);
    let results = stream::iter(clusters)
        .map(|cluster| verify_cluster(fleet, cluster, keys, context))
        .buffer_unordered(CLUSTERS_AT_ONCE)
        .inspect(|_| bar.inc(1));
    let mut clusters: Vec<ClusterResult> = results.collect().await;
    bar.finish_and_clear();
    clusters.sort_by(|one, other| (one.result, &one.cluster).cmp(&(other.result, &other.cluster)));
    let names = |outcome| -> Vec<String> {
        clusters.iter().filter(|row| row.result == outcome).map(|row| row.cluster.clone()).collect()
    };
    let [intact, damaged, unchecked] =
        [VerifyOutcome::Intact, VerifyOutcome::Damaged, VerifyOutcome::Unchecked].map(names);
    let view = SummaryView {
        intact: intact.len(),
        damaged: damaged.len(),
        unchecked: unchecked.len(),
        decrypted: !keys.is_empty(),
        clusters,
    };
    context.screen.show(&view, SummaryView::describe)?;
    if !damaged.is_empty() {
        let message = format!("the newest backup of {} is damaged", first_names(&damaged));
        return Err(Error::new(Code::Damaged, message).with_remedy(
            "run `strongroom backup now --full` on the agent's host, and check `strongroom status`",
        ));
    }
    if !unchecked.is_empty() {
        let message = format!("could not verify a backup of {}", first_names(&unchecked));
        return Err(Error::new(Code::Partial, message)
            .with_remedy("fix the cause that is shown for each cluster, then verify it again"));
    }
    Ok(())
}

async fn verify_cluster(
    fleet: &FleetBackupReader,
    cluster: &v1::Cluster,
    keys: &[PointKey],
    context: &Context,
) -> ClusterResult {
    let name = &cluster.name;
    let mut point =
        (cluster.head_sequence > 0).then(|| format!("{name}@{}", cluster.head_sequence));
    let checked = async {
        if point.is_none() {
            return Err(Error::new(Code::PointNotFound, "no backups yet"));
        }
        let (client, heads) = (fleet.client.clone(), fleet.heads()?);
        let found =
            find_for_inspection(&context.session, client, heads, name, PointSelector::Newest)
                .await?;
        point = Some(backup_id(found.store.point()));
        verify(found, keys, Arc::new(NoProgress), context).await
    }
    .await;
    let result = match checked.as_ref().map_err(Error::code) {
        Ok(_) => VerifyOutcome::Intact,
        // A bundle is reported as missing only after every coordinator was asked for it.
        Err(Code::Damaged | Code::DigestMismatch | Code::BadSignature | Code::BundleNotFound) => {
            VerifyOutcome::Damaged
        }
        Err(_) => VerifyOutcome::Unchecked,
    };
    let error = checked.as_ref().err();
    let error = error.map(|error| ErrorView {
        code: error.code().as_str(),
        message: error.message().to_owned(),
    });
    ClusterResult { cluster: name.clone(), point, result, report: checked.ok(), error }
}

const NOT_DECRYPTED: &str = "not decrypted; pass --kek or the recovery key to check decryption";

impl VerifyView {
    fn size(&self) -> ByteCount {
        ByteCount::new(self.report.bundles.iter().map(|bundle| bundle.bytes).sum())
    }

    fn describe(&self) -> String {
        let contents = match self.decrypted {
            false => NOT_DECRYPTED.to_owned(),
            true => format!("{} decrypted", count(self.report.blobs_opened, "chunk")),
        };
        let origin = match self.report.origin_proven {
            true => "verified".to_owned(),
            false => format!("unverified (signing key {} is not pinned)", self.report.signer),
        };
        let freshness = match self.report.freshness_proven {
            Some(true) => "verified",
            Some(false) => "unverified",
            None => "not checked",
        };
        let mut text = format!(
            "{} is intact: the checksums and signatures of {} ({}) are valid\ncontents   {contents}\n\
             origin     {origin}\nfreshness  {freshness}\n",
            plain(&self.point),
            count(self.report.bundles.len() as u64, "bundle"),
            self.size()
        );
        if !self.proved {
            text += "status     not every source is complete; `strongroom backup show` shows why\n";
        }
        text
    }
}

impl SummaryView {
    fn describe(&self) -> String {
        let mut rows = TextTable::new(&["CLUSTER", "BACKUP", "SIZE", "RESULT", "DETAILS"]);
        for row in &self.clusters {
            let mut details: Vec<&str> = row.error.iter().map(|error| &*error.message).collect();
            if let Some(view) = &row.report {
                details.extend((!view.proved).then_some("not every source is complete"));
                details.extend((!view.report.origin_proven).then_some("origin unverified"));
            }
            rows.push([
                row.cluster.clone(),
                row.point.clone().unwrap_or_else(|| "none".to_owned()),
                row.report.as_ref().map_or_else(|| "-".to_owned(), |view| view.size().to_string()),
                match row.result {
                    VerifyOutcome::Intact => "intact",
                    VerifyOutcome::Unchecked => "unchecked",
                    VerifyOutcome::Damaged => "damaged",
                }
                .to_owned(),
                if details.is_empty() { "-".to_owned() } else { details.join("; ") },
            ]);
        }
        let checks = match self.decrypted {
            true => "checks: checksums, signatures and decryption".to_owned(),
            false => {
                format!("checks: checksums and signatures only. Contents were {NOT_DECRYPTED}")
            }
        };
        let Self { intact, damaged, unchecked, .. } = self;
        format!(
            "{}\n{checks}\n{intact} intact, {damaged} damaged, {unchecked} unchecked\n",
            rows.render()
        )
    }
}
