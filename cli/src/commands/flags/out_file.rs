//! An output file argument, given either positionally or with `--out` for consistency with other
//! commands.

use std::path::PathBuf;

use clap::Args;

/// The output destination. Exactly one argument is required.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct OutFile {
    /// File to write; it must not exist yet
    file: Option<PathBuf>,
    /// File to write, as an alternative to the positional argument
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl OutFile {
    pub(crate) fn path(&self) -> PathBuf {
        self.file.clone().or_else(|| self.out.clone()).unwrap_or_default()
    }
}
