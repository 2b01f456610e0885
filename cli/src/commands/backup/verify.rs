//! `strongroom backup verify`: checks the integrity of one backup, or of the newest backup of many clusters.

use backup::text::escape::plain;
use clap::{ArgGroup, Args};
use client::backup::{BackupKey, VerifyOutcome, VerifySummary, VerifyView};
use client::name_list::first_names;
use client::selector::Selector;
use client::{Error, Result};
use proto_types::{ByteCount, Code};

use super::inspect::BackupSelectionArgs;
use crate::commands::backup_sources::vault::SealArgs;
use crate::commands::flags::bucket_args::conflicts_with_file;
use crate::commands::flags::key_args::SeveralKeyArgs;
use crate::commands::flags::selector::SelectorArgs;
use crate::context::Context;
use crate::output::{TextTable, count};

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which")))]
#[command(group(ArgGroup::new("many").args(["all", "selector"]).multiple(true).conflicts_with("which")))]
#[command(after_help = "Examples:
  # Check the checksums and signatures of the newest backup of every cluster
  strongroom backup verify --all
  # Also check that your personal key decrypts a backup
  strongroom backup verify harbour --decrypt
  # Check that a saved cluster key decrypts it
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
    /// Also decrypt the data in memory, with your personal key unless you pass another key
    #[arg(long)]
    decrypt: bool,
    #[command(flatten)]
    keys: SeveralKeyArgs,
    #[command(flatten, next_help_heading = "Vault auto-unseal")]
    seal: SealArgs,
}

pub(super) async fn run(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let context = &arguments.seal.apply_to(context, true)?;
    let selector = arguments.selector.parse()?;
    let is_many = arguments.all || !selector.is_empty();
    if is_many && arguments.which.export_file().is_some() {
        return Err(conflicts_with_file(if arguments.all { "--all" } else { "--selector" }));
    }
    let location = (!is_many).then(|| arguments.which.location()).transpose().map_err(|error| {
        error.and_remedy("to verify several clusters, pass --all or -l SELECTOR")
    })?;
    let context = &context.reading(arguments.which.bucket()).await?;
    // A seal key is of no use without a key to the backup.
    let keys = match arguments.decrypt || !arguments.seal.flags().is_empty() {
        true => arguments.keys.read(context)?,
        false => arguments.keys.read_optional(context)?,
    };
    let Some(location) = location else {
        verify_clusters(&selector, &keys, context).await?;
        return context.require_complete_catalog(&[]);
    };
    let view = client::backup::verify(&context.session, &location, &keys).await?;
    context.screen.show(&view, |view| context.session.adapt_advice(&describe(view)))
}

async fn verify_clusters(selector: &Selector, keys: &[BackupKey], context: &Context) -> Result<()> {
    let repository = context.session.repository()?;
    let clusters = selector.select(repository.clusters().await?)?;
    if clusters.is_empty() {
        return Err(Error::new(
            Code::NothingMatches,
            "nothing to verify: no clusters are enrolled",
        )
        .with_remedy("enroll one with `strongroom cluster enroll NAME`"));
    }
    // A revoked cluster without backups has nothing to verify, and never will.
    let (skipped, clusters): (Vec<_>, Vec<_>) =
        clusters.into_iter().partition(|cluster| cluster.revoked && cluster.head_sequence == 0);
    if !skipped.is_empty() {
        let names: Vec<String> = skipped.iter().map(|cluster| cluster.name.clone()).collect();
        context
            .screen
            .note(&format!("skipping revoked clusters without backups: {}", first_names(&names)));
    }
    let view = repository.verify_clusters(&clusters, keys).await;
    context.screen.show(&view, describe_summary)?;
    let [damaged, unchecked] =
        [VerifyOutcome::Damaged, VerifyOutcome::Unchecked].map(|outcome| view.names(outcome));
    if !damaged.is_empty() {
        let message = format!("the newest backup of {} is damaged", first_names(&damaged));
        return Err(Error::new(Code::Damaged, message).with_remedy(match context.session.bucket() {
            Some(_) => "select an earlier backup from `strongroom backup list`",
            None => "run `strongroom backup now --full` where the agent runs, and check `strongroom status`",
        }));
    }
    if !unchecked.is_empty() {
        let message = format!("could not verify a backup of {}", first_names(&unchecked));
        return Err(Error::new(Code::Partial, message)
            .with_remedy("fix the cause that is shown for each cluster, then verify it again"));
    }
    Ok(())
}

const NOT_DECRYPTED: &str = "not decrypted; pass --decrypt or a key to check decryption";

fn size(view: &VerifyView) -> ByteCount {
    ByteCount::new(view.report.bundles.iter().map(|bundle| bundle.bytes).sum())
}

fn describe(view: &VerifyView) -> String {
    let contents = match view.decrypted {
        false => NOT_DECRYPTED.to_owned(),
        true => format!("{} decrypted", count(view.report.blobs_opened, "chunk")),
    };
    let origin = match view.report.origin_proven {
        true => "verified".to_owned(),
        false => format!("unverified (signing key {} is not pinned)", view.report.signer),
    };
    let freshness = match view.report.freshness_proven {
        Some(true) => "verified",
        Some(false) => "unverified",
        None => "not checked",
    };
    let mut text = format!(
        "{} is intact: the checksums and signatures of {} ({}) are valid\ncontents   {contents}\n\
             origin     {origin}\nfreshness  {freshness}\n",
        plain(&view.point),
        count(view.report.bundles.len() as u64, "bundle"),
        size(view)
    );
    if !view.proved {
        text += "status     not every source is complete; `strongroom backup show` shows why\n";
    }
    text
}

fn describe_summary(view: &VerifySummary) -> String {
    let mut rows = TextTable::new(&["CLUSTER", "BACKUP", "SIZE", "RESULT", "DETAILS"]);
    for row in &view.clusters {
        let mut details: Vec<&str> = row.error.iter().map(|error| &*error.message).collect();
        if let Some(view) = &row.report {
            details.extend((!view.proved).then_some("not every source is complete"));
            details.extend((!view.report.origin_proven).then_some("origin unverified"));
        }
        rows.push([
            row.cluster.clone(),
            row.point.clone().unwrap_or_else(|| "none".to_owned()),
            row.report.as_ref().map_or_else(|| "-".to_owned(), |view| size(view).to_string()),
            match row.result {
                VerifyOutcome::Intact => "intact",
                VerifyOutcome::Unchecked => "unchecked",
                VerifyOutcome::Damaged => "damaged",
            }
            .to_owned(),
            if details.is_empty() { "-".to_owned() } else { details.join("; ") },
        ]);
    }
    let checks = match view.decrypted {
        true => "checks: checksums, signatures and decryption".to_owned(),
        false => {
            format!("checks: checksums and signatures only. Contents were {NOT_DECRYPTED}")
        }
    };
    let VerifySummary { intact, damaged, unchecked, .. } = view;
    format!(
        "{}\n{checks}\n{intact} intact, {damaged} damaged, {unchecked} unchecked\n",
        rows.render()
    )
}
