//! Reports the data and backups that cannot be restored from a damaged coordinator snapshot, or
//! from one whose bundles are missing.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use coordinator_snapshot::{RestorableSnapshot, SnapshotFileError, SnapshotInspection};
use proto::env::Env;
use proto::input_file;
use proto_types::{BundleId, Code, count};
use serde::Serialize;

use super::file_error;
use crate::{Error, Observer, Result};

/// Maximum number of backups named in a message. The rest are counted.
const NAMED_MAX: usize = 20;

/// The data that could not be restored from a damaged snapshot.
#[derive(Debug, Serialize)]
pub struct DamageView {
    /// Number of bundles lost from the file.
    pub lost_bundles: u64,
    /// IDs of the backups that need a lost bundle.
    pub lost_points: Vec<String>,
    /// Whether the state is verified to be as the coordinators saved it.
    pub state_is_proved: bool,
}

impl DamageView {
    /// Returns `None` for an intact snapshot. `is_lost` selects the lost bundles that have no other
    /// copy.
    pub(super) fn new(
        found: &RestorableSnapshot,
        is_lost: impl Fn(&BundleId) -> bool,
    ) -> Option<Self> {
        let damage = found.damage.as_ref()?;
        let lost: BTreeSet<BundleId> =
            damage.lost.iter().copied().filter(|id| is_lost(id)).collect();
        Some(Self {
            lost_bundles: lost.len() as u64,
            lost_points: found.backups_with(&lost),
            state_is_proved: damage.is_state_verified,
        })
    }

    /// Returns whether nothing was lost and the state is verified.
    pub fn is_harmless(&self) -> bool {
        self.lost_bundles == 0 && self.state_is_proved
    }

    /// Summarizes the damage in one sentence.
    pub(super) fn describe(&self, backups: u64) -> String {
        let lost = self.lost_points.len() as u64;
        let backups = count(backups, "backup");
        let mut text = match lost {
            0 => format!("nothing was lost from its {backups}"),
            _ => format!(
                "{lost} of its {backups} cannot be fully restored: {}",
                format_names(&self.lost_points)
            ),
        };
        if !self.state_is_proved {
            text.push_str(
                "; the end of the file is missing, so its backup metadata cannot be verified",
            );
        }
        text
    }

    /// Converts the damage into the `PARTIAL` error that ends the command.
    pub fn into_error(self, backups: u64) -> Error {
        Error::new(Code::Partial, format!("the snapshot was damaged: {}", self.describe(backups)))
            .with_remedy(
                "back up every cluster now; another copy of the snapshot, or an older one, may \
             contain the missing data",
            )
    }
}

/// Returns the `DAMAGED` error for a completed restore that left these backups without all bundles.
pub(super) fn missing_bundles_error(backups: &[String]) -> Error {
    let message = format!(
        "the snapshot is restored, but bundles are missing, so {} cannot be restored: {}",
        count(backups.len() as u64, "backup"),
        backup::text::escape::plain(&format_names(backups))
    );
    Error::new(Code::Damaged, message).with_remedy(
        "run this command again with --bundles-from DIR, where DIR is an old coordinator's data \
         directory, or with a snapshot that includes the bundles. If you have neither, back up \
         every cluster now. `strongroom backup list --limit 0` marks every damaged backup",
    )
}

fn format_names(backups: &[String]) -> String {
    let more = backups.len().saturating_sub(NAMED_MAX);
    let named = backups[..backups.len() - more].join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

/// Reads and verifies an entire snapshot. If it is damaged, the error explains what can be restored
/// and how.
pub(super) fn inspect(path: &Path) -> Result<SnapshotInspection> {
    read(path).map_err(|error| diagnose(&error, path).0)
}

fn read(path: &Path) -> std::result::Result<SnapshotInspection, SnapshotFileError> {
    let file = File::open(path).map_err(|source| SnapshotFileError::Io { what: "open", source })?;
    coordinator_snapshot::inspect(BufReader::with_capacity(1 << 20, file))
}

/// Returns the error to report, and the salvageable part of the file if there is one.
fn diagnose(error: &SnapshotFileError, path: &Path) -> (Error, Option<RestorableSnapshot>) {
    let refused = file_error(error, path);
    if !error.is_damage() {
        return (refused, None);
    }
    let salvaged = input_file::open_regular(path)
        .ok()
        .and_then(|file| coordinator_snapshot::salvage(file).ok());
    let Some(usable) = salvaged else {
        let remedy = "if this is an exported backup, restore it as one. If it is a snapshot, use \
                      another copy or an older snapshot";
        return (refused.with_remedy(remedy), None);
    };
    let backups = usable.counts.points;
    let whole = DamageView::new(&usable, |_| true)
        .map(|damage| damage.describe(backups))
        .unwrap_or_default();
    let refused = refused.with_remedy(format!(
        "use another copy; if there is none, pass --partial to `strongroom fleet init \
         --from-snapshot` and `strongroom snapshot restore` to restore the intact part: {whole}"
    ));
    (refused, Some(usable))
}

/// Opens a snapshot for a restore. A damaged file is accepted only with `partial`, and yields its
/// intact part.
#[proto::boxed]
pub async fn open(
    path: &Path,
    partial: bool,
    env: &Env,
    observer: &dyn Observer,
) -> Result<RestorableSnapshot> {
    let (path, shown) = (path.to_owned(), backup::text::escape::path(path).to_string());
    let opened = env.blocking("inspect a snapshot", move || match read(&path) {
        Ok(found) => Ok(RestorableSnapshot::from(found)),
        Err(error) => match diagnose(&error, &path) {
            (_, Some(usable)) if partial => Ok(usable),
            (refused, _) => Err(refused),
        },
    });
    let opened = opened.await.map_err(|error| Error::new(Code::Internal, error.to_string()))??;
    if let Some(damage) = DamageView::new(&opened, |_| true) {
        let whole = damage.describe(opened.counts.points);
        observer.warn(&format!("{shown} is damaged: {whole}"));
    }
    Ok(opened)
}
