//! `strongroom key verify`: checks that recovery key shares decrypt the keys of a real backup, from
//! an export or a coordinator's disk. It writes nothing, not even pinned signing keys.

use std::path::PathBuf;

use clap::Args;
use client::Result;
use client::access::keys::verify::{KeyVerifyView, verify_key};

use super::super::flags::key_args::RecoveryArgs;
use crate::context::Context;
use crate::output::count;

/// Arguments of `key verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Backup file from `strongroom backup export`. Also accepts a key bundle: the file in a
    /// coordinator's storage that holds a backup's keys
    #[arg(long, value_name = "FILE")]
    pub file: PathBuf,
    /// Only needed if --file is a key bundle: the file that holds that bundle's own key in
    /// encrypted form. An export already includes it
    #[arg(long, value_name = "FILE")]
    pub wraps: Option<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

pub(super) async fn run(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let recovery = arguments.recovery.require(context)?;
    let view =
        verify_key(&arguments.file, arguments.wraps.as_deref(), recovery, &context.session).await?;
    context.screen.show(&view, describe)
}

fn describe(view: &KeyVerifyView) -> String {
    let what = match &view.point {
        Some(backup) => backup::text::escape::plain(backup),
        None => format!("a key bundle of cluster {}", view.cluster_id),
    };
    let with = match &view.set {
        Some(set) => format!("The shares of set {set} decrypt"),
        None => "The recovery key decrypts".to_owned(),
    };
    format!(
        "{with} {what}\n\
         keys         {}, {}\n\
         fingerprint  {}\n\
         signing key  {} (compare with `strongroom agent keys`)\n",
        count(view.keks as u64, "cluster key"),
        count(view.deks as u64, "data key"),
        view.fingerprint,
        view.signer
    )
}
