//! Reads a versioned bucket as it was at an earlier time, and recommends that time after damage.

use proto::detail::BUCKET_URL;
use proto::env::Env;
use proto_types::{Code, LogTime};
use storage_bucket::{StoredVersion, bundle_objects, histories};

use super::bucket_reader::{CATALOG, MARKER, ObjectClient};
use crate::datetime::rfc3339;
use crate::{Error, Result};

/// The runbook for a bucket whose objects were overwritten or deleted.
pub const RUNBOOK: &str = "docs/operations/bucket-damaged.md";

impl ObjectClient {
    /// Returns a read-only client for the bucket's state at `time`, and the bucket's versions.
    pub(crate) async fn at(self, time: LogTime) -> Result<(Self, Vec<StoredVersion>)> {
        let versions = self.versions().await?;
        let bucket = self.bucket.at(&versions, time.as_millis());
        Ok((Self { bucket, time: Some(time), ..self }, versions))
    }

    async fn versions(&self) -> Result<Vec<StoredVersion>> {
        if !self.url().starts_with("s3:") {
            return Err(Error::usage("--bucket-at requires an s3:// bucket")
                .with_flags()
                .with_remedy(format!(
                    "restore the earlier versions with the store's own tools; see {RUNBOOK}"
                )));
        }
        let versions = self.run(|bucket| bucket.versions()).await?;
        if versions.iter().all(|it| it.id == "null" || it.id.is_empty()) {
            let message = format!("{} has no earlier object versions", self.url());
            return Err(Error::new(Code::NothingMatches, message).with_remedy(
                "check the prefix. If the bucket has no versioning, only its current state can be \
                 read; omit --bucket-at, or use a replica or an export",
            ));
        }
        Ok(versions)
    }
}

/// Returns when objects were first overwritten or deleted in a way that coordinators do not, and the
/// last earlier time at which the catalog got a new record.
fn find_damage(versions: &[StoredVersion]) -> Option<(u64, u64)> {
    let histories = histories(versions, u64::MAX);
    let changes = histories.iter().filter_map(|(name, history)| {
        let mut written = history.iter().rev().filter(|it| *name == MARKER || !it.is_delete_marker);
        let is_written_once = *name == MARKER
            || name.starts_with(CATALOG)
            || bundle_objects::parse_path(name).is_some();
        // A repair restores the original size.
        let (original, last) = (written.next()?, written.clone().next_back()?);
        let changed = written.next().filter(|_| is_written_once && last.bytes != original.bytes);
        changed.map(|it| it.modified_ms)
    });
    let damaged = changes.min()?;
    let records = histories.values().filter_map(|history| history.last());
    let records = records.filter(|it| it.name.starts_with(CATALOG) && !it.is_delete_marker);
    Some((damaged, records.map(|it| it.modified_ms).filter(|time| *time < damaged).max()?))
}

/// Recommends `--bucket-at` if `error` is about missing or damaged objects in the bucket at `url`.
/// `time` is the flag's current value.
#[proto::boxed]
pub async fn advise(error: Error, url: &str, time: Option<LogTime>, env: &Env) -> Error {
    match error.code() {
        Code::Damaged | Code::BundleNotFound => {}
        Code::Rollback if time.is_none() => {}
        code if code != Code::Unavailable && error.detail(BUCKET_URL).is_some() => {}
        _ => return error,
    }
    let versions = async { ObjectClient::open(url, env)?.versions().await }.await;
    let step = match versions.map(|versions| find_damage(&versions)) {
        Ok(Some((damaged, intact))) if time != Some(LogTime::from_millis(intact)) => {
            let [damaged, intact] = [damaged, intact].map(|it| rfc3339(LogTime::from_millis(it)));
            format!(
                "objects were overwritten or deleted at {damaged}: to read the bucket as it was \
                 before, pass `--bucket-at {intact}`"
            )
        }
        _ if time.is_some() => {
            "pass a --bucket-at time that follows the backup and precedes the damage".to_owned()
        }
        Err(cause) if cause.code() == Code::NothingMatches => return error,
        _ if url.starts_with("s3:") => {
            "if objects were overwritten or deleted, read their earlier versions with --bucket-at TIME".to_owned()
        }
        _ => "if objects were overwritten or deleted, restore their earlier versions".to_owned(),
    };
    error.and_remedy(&format!("{step} ({RUNBOOK})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_and_repairs_are_not_damage() {
        let version = |&(name, modified_ms, bytes): &(&str, u64, u64)| StoredVersion {
            name: name.to_owned(),
            id: String::new(),
            modified_ms,
            bytes,
            is_latest: false,
            is_delete_marker: bytes == 0,
        };
        let usual = [(MARKER, 1, 9), ("catalog/a", 2, 9), ("catalog/b", 3, 9), ("catalog/a", 4, 0)];
        for (later, expected) in [
            (&[][..], None),
            (&[("catalog/b", 5, 1), ("catalog/b", 6, 9)], None),
            (&[("catalog/b", 5, 1), ("catalog/c", 6, 9), ("catalog/b", 7, 0)], Some((5, 3))),
            (&[("catalog/b", 5, 0), (MARKER, 6, 0)], Some((6, 3))),
        ] {
            let versions: Vec<_> = usual.iter().chain(later).map(version).collect();
            assert_eq!(find_damage(&versions), expected, "{later:?}");
        }
    }
}
