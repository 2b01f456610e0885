//! Encrypted temporary storage for a Vault or Consul snapshot during validation. The file is
//! unnamed, so it disappears however the process exits.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use proto_types::env::SystemRandom;
use vault_format::SnapshotBytes;
use vault_format::spool::{SpoolKey, SpoolWriter};

use super::file::SharedFileReader;

/// A snapshot spool that is being written.
pub(crate) struct Spool(SpoolWriter<File>);

struct SpooledSnapshot {
    file: Arc<File>,
    key: SpoolKey,
}

impl Spool {
    pub(crate) fn begin(directory: &Path) -> io::Result<Self> {
        Ok(Self(SpoolWriter::new(tempfile::tempfile_in(directory)?, &SystemRandom)))
    }

    pub(crate) fn finish(self) -> io::Result<Arc<dyn SnapshotBytes>> {
        let (file, key) = self.0.finish()?;
        Ok(Arc::new(SpooledSnapshot { file: Arc::new(file), key }))
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.add(bytes).map(|()| bytes.len())
    }

    /// Does nothing: the spool is never read before it is finished or after a crash.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotBytes for SpooledSnapshot {
    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(self.key.decrypting_reader(Box::new(SharedFileReader::of(self.file.clone()))))
    }
}
