//! `strongroom neuvector split` and `join`: convert an export between the two formats that
//! NeuVector restores from.

use std::path::PathBuf;

use clap::Args;
use client::Result;
use client::backup::formats::neuvector::convert::{self, NeuVectorWriteView};
use neuvector_format::SECRET_NAME;
use proto_types::count;

use super::KeyArgs;
use crate::context::Context;

/// Arguments of `neuvector split`.
#[derive(Debug, Args)]
pub struct SplitArgs {
    /// Export file, or a directory with a restored backup
    file: PathBuf,
    /// New or empty output directory, to be used as /var/neuvector/config/backup on the controllers
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    #[command(flatten)]
    judged: ExportCheckArgs,
}

/// Arguments of `neuvector join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// NeuVector export file, restored backup directory, or copy of the files on NeuVector's
    /// persistent volume
    file: PathBuf,
    /// Output file to create, such as NV.conf.gz
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    #[command(flatten)]
    judged: ExportCheckArgs,
}

#[derive(Debug, Args)]
struct ExportCheckArgs {
    /// Write the output even if the export fails `strongroom neuvector verify`
    #[arg(long)]
    as_it_is: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

fn describe(view: &NeuVectorWriteView) -> String {
    let mut text = format!("wrote {} to {}\n", count(view.keys as u64, "key"), view.to);
    if !view.needs_keys.is_empty() {
        let numbers = view.needs_keys.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
        let seen = if view.opened { "" } else { "; decryption was not checked" };
        text += &format!(
            "{SECRET_NAME} must contain key {numbers} before the first controller \
                 starts{seen}\n"
        );
    }
    text.extend(
        view.advisory
            .map(|advisory| format!("restore into NeuVector 5.4.7 or later ({advisory})\n")),
    );
    text
}

pub(super) fn split(
    SplitArgs { file, to, judged: checks }: &SplitArgs,
    context: &Context,
) -> Result<()> {
    let view = convert::split(file, to, &checks.keys.keys, checks.as_it_is)?;
    context.screen.show(&view, describe)
}

pub(super) fn join(
    JoinArgs { file, to, judged: checks }: &JoinArgs,
    context: &Context,
) -> Result<()> {
    let view = convert::join(file, to, &checks.keys.keys, checks.as_it_is)?;
    context.screen.show(&view, describe)
}
