//! The arguments that select a Vault or Consul snapshot: a file, or a source in a backup.

use std::path::PathBuf;

use backup::text::escape;
use clap::Args;
use client::backup::BackupRef;
use client::backup::formats::backed_up_snapshot::BackedUpSnapshot;
use client::{Error, Result};
use vault_format::Product;

use crate::commands::flags::bucket_args::BucketArgs;
use crate::commands::flags::key_args::KeyArgs;
use crate::context::Context;

// The snapshot that `get` and `list` read.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct SnapshotArgs {
    /// A snapshot file or, if no file has that name, a cluster name for its newest backup or a
    /// backup ID such as harbour@12
    #[arg(value_name = "FILE|CLUSTER|BACKUP")]
    pub(super) file: PathBuf,
    /// The source to read, if the backup has several of this kind
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    key: KeyArgs,
}

impl SnapshotArgs {
    /// Reads the snapshot from the selected backup. Returns `None` if a file is selected.
    pub(super) async fn read_backup(
        &self,
        product: Product,
        context: &Context,
    ) -> Result<Option<BackedUpSnapshot>> {
        let is_file = self.file.symlink_metadata().is_ok() && !self.file.is_dir();
        let name = self.file.to_str().filter(|_| !is_file);
        let Some(backup) = name.and_then(|name| BackupRef::parse(name).ok()) else {
            if self.source.is_none() && self.bucket.url().is_none() && self.key.to_args().is_empty()
            {
                return Ok(None);
            }
            let message = format!("{} names a file, not a backup", escape::path(&self.file));
            return Err(Error::usage(message).with_remedy(
                "to read a backup, pass its ID, such as harbour@12. To read a file, omit --source, \
                 --from, --kek and the recovery key",
            ));
        };
        let context = &context.reading(self.bucket.url()).await?;
        let key = self.key.read(context)?;
        let repository = context.session.repository()?;
        repository.read_snapshot(&backup, product, self.source.clone(), &key).await.map(Some)
    }
}
