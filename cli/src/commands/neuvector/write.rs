//! `strongroom neuvector split` and `join`: convert an export between the two formats that
//! NeuVector restores from.

use std::path::{Path, PathBuf};

use clap::Args;
use client::staging::StagingDir;
use client::{Error, Result, private_file};
use neuvector_format::{ADVISORY, Export, ExportValidation, SECRET_NAME, VERSION_FILE};
use point::escape;
use proto_types::{Code, count};
use serde::Serialize;

use super::{KeyArgs, verify};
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
    /// An export file, or a directory with either a restored backup or NeuVector's volume
    /// contents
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

#[derive(Serialize)]
struct NeuVectorWriteView {
    to: String,
    keys: usize,
    /// The key numbers that the store Secret must contain.
    needs_keys: Vec<u32>,
    /// Whether the available keys decrypted every field.
    opened: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    advisory: Option<&'static str>,
}

impl ExportCheckArgs {
    fn open(&self, file: &Path, to: &Path) -> Result<(Export, NeuVectorWriteView)> {
        let ([export], mut opener) = self.keys.open([file])?;
        let verdict = ExportValidation::of(&export, &mut opener);
        if !self.as_it_is {
            verify::require_intact(file, &verdict)
                .map_err(|error| error.and_remedy("pass --as-it-is to write it anyway"))?;
        }
        let view = NeuVectorWriteView {
            to: escape::path(to),
            keys: export.pairs.len(),
            needs_keys: verdict.by_key().into_keys().collect(),
            opened: verdict.undecryptable_fields().next().is_none(),
            advisory: (!export.header.has_own_key()).then_some(ADVISORY),
        };
        Ok((export, view))
    }
}

impl NeuVectorWriteView {
    fn describe(&self) -> String {
        let mut text = format!("wrote {} to {}\n", count(self.keys as u64, "key"), self.to);
        if !self.needs_keys.is_empty() {
            let numbers = self.needs_keys.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
            let seen = if self.opened { "" } else { "; decryption was not checked" };
            text += &format!(
                "{SECRET_NAME} must contain key {numbers} before the first controller \
                 starts{seen}\n"
            );
        }
        text.extend(
            self.advisory
                .map(|advisory| format!("restore into NeuVector 5.4.7 or later ({advisory})\n")),
        );
        text
    }
}

pub(super) fn split(SplitArgs { file, to, judged }: &SplitArgs, context: &Context) -> Result<()> {
    let (export, view) = judged.open(file, to)?;
    if !export.header.has_all() && !judged.as_it_is {
        let words = format!(
            "{} does not have all sections, so the controllers would start with a partial \
             configuration",
            escape::path(file)
        );
        return Err(Error::new(Code::Partial, words)
            .with_remedy("export all sections, or pass --as-it-is to write it anyway"));
    }
    // Write the version file last. Controllers that find it treat any missing file as empty.
    let staging = StagingDir::begin(to, VERSION_FILE)?;
    for (name, text) in export.volume() {
        private_file::create(&staging.path().join(name), text.as_bytes())?;
    }
    staging.finish()?;
    context.screen.show(&view, NeuVectorWriteView::describe)
}

pub(super) fn join(JoinArgs { file, to, judged }: &JoinArgs, context: &Context) -> Result<()> {
    let (export, view) = judged.open(file, to)?;
    private_file::create(to, &export.gzip())?;
    context.screen.show(&view, NeuVectorWriteView::describe)
}
