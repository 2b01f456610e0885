//! Gives a restore the Vault unseal keys that it needs from the cluster's other backups.

use backup::OpenedBackup;
use backup::history::items::of_source;
use bundle::Completeness;
use source_http::{KEYS, SnapshotOrigin};
use source_vault::restore::OtherKeyFiles;

use super::RestoreContext;
use crate::backup::formats::unseal_keys::find;
use crate::backup::items::targets::has_vault;

/// Adds the keys for a snapshot that has none, and the newest keys, with which a full restore compares the
/// live data. A failure is only a warning, because the user may have passed the keys.
#[proto::boxed]
pub(super) async fn attach(context: &RestoreContext<'_>, opened: OpenedBackup) -> OpenedBackup {
    let (choice, mut files) = (&context.options.choice, OtherKeyFiles::default());
    if context.backup.is_file() || !has_vault(&context.request.targets) {
        return opened;
    }
    for status in &opened.manifest().source_statuses {
        let items = of_source(&opened.manifest().items, &status.source);
        let root = items.first().filter(|it| choice.matches_source(it));
        let Some(origin) = root.and_then(SnapshotOrigin::of) else { continue };
        let Some(generation) = origin.generation.clone() else { continue };
        let has_keys = items.iter().any(|it| it.key.path == KEYS.as_bytes());
        // A complete backup without keys is of a Vault that uses auto-unseal.
        let is_needed = match has_keys {
            true => choice.selects_everything(),
            false => status.state != Completeness::Complete,
        };
        if !is_needed {
            continue;
        }
        match find(context.session, (&opened, context.key), (&status.source, &origin), has_keys)
            .await
        {
            Ok(found) => files.0.extend([(generation, found)]),
            Err(error) => context.session.observer().warn(&format!(
                "cannot search the other backups for unseal keys: {}",
                error.cli_message()
            )),
        }
    }
    let mut keys = opened.external_keys().clone();
    keys.insert(files);
    opened.with_external_keys(keys)
}
