//! Converts a snapshot or export that a server wrote into a temporary backup, so that it is restored
//! with the same plan, checks, safety file and undo as any other.

use std::sync::Arc;

use bundle::{BundleIdentity, Completeness, Kek, RecoverySecret, SourceStatus};
use proto::env::Env;
use proto_types::{BundleId, ClusterId, Epoch, FleetId, LogTime, Sequence};

use super::safety::new_key_files;
use super::{RestoreError, SafetyFile};
use crate::export::{ExportBackupStore, ExportKind};
use crate::progress::{NoProgress, Progress};
use crate::source::Source;
use crate::store::BackupInfo;

/// Encrypts `source` with `kek` as the backup `NAME@1`, in a temporary file that is deleted at once.
#[proto::boxed]
pub async fn convert_server_file(
    (name, taken): (&str, LogTime),
    source: Arc<dyn Source>,
    kek: &Kek,
    env: &Env,
) -> Result<ExportBackupStore, RestoreError> {
    let (fleet, cluster) = (FleetId::ZERO, ClusterId::ZERO);
    let (lineage, sequence, epoch) = (1, Sequence::new(1), Epoch::new(1));
    let identity = BundleIdentity { fleet, cluster, lineage, sequence, epoch, created: taken };
    let info = BackupInfo {
        fleet,
        cluster,
        cluster_name: name.to_owned(),
        sequence,
        original_sequence: None,
        manifest: BundleId::ZERO,
        base: None,
        key_bundle: BundleId::ZERO,
        wraps: BundleId::ZERO,
        committed_ms: taken,
        taken_ms: taken,
        epoch,
        lineage,
        items: 0,
        logical_bytes: 0,
        added_bytes: 0,
        statement: None,
        proofs: Vec::new(),
        bundles: Vec::new(),
    };
    // The format needs a recovery key. This one is discarded.
    let recovery = RecoverySecret::generate(&*env.random).public();
    let keys = new_key_files(kek, &recovery, &identity, &*env.random)
        .map_err(|error| RestoreError::SafetyEncrypt(error.into()))?;
    let status = SourceStatus { source: source.name().to_owned(), state: Completeness::Complete };
    let out = std::env::temp_dir().join(format!("strongroom-{:016x}.tmp", env.random.next_u64()));
    let (content, progress) =
        ((ExportKind::Backup, status), Arc::new(NoProgress) as Arc<dyn Progress>);
    let file = SafetyFile::new(env, (info, identity), keys, content, out, &progress);
    let written =
        env.blocking("convert a server's file", move || file.write_source(source)).await?;
    let path = written.map_err(|error| {
        let cause = std::error::Error::source(&error).unwrap_or(&error);
        let source = format!("cannot write a temporary copy of the file: {cause}").into();
        let remedy = Some("set TMPDIR to a directory with free space for twice the file's size");
        RestoreError::Target { code: error.code(), remedy, source }
    })?;
    let store = ExportBackupStore::open(&path, env).await;
    let _ = std::fs::remove_file(&path);
    store.map_err(RestoreError::SafetyWrite)
}
