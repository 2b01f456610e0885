//! Reads a versioned bucket as it was at an earlier time, and recommends that time after damage.

use std::collections::BTreeMap;

use coordinator_core::{AccessRecordName, FleetRecordName, RecordExtent, RecordName};
use proto::detail::BUCKET_URL;
use proto::env::Env;
use proto_types::{Code, LogTime};
use storage_bucket::{StoredVersion, bundle_objects, histories};

use super::bucket_reader::{CATALOG, MARKER, ObjectClient};
use crate::datetime::rfc3339;
use crate::{Error, Result};

/// The runbook for a bucket whose objects were overwritten or deleted.
pub const RUNBOOK: &str = "docs/lost-coordinators.md#damaged-bucket";

impl ObjectClient {
    /// Returns a read-only client for the bucket's state at `time`, and the bucket's versions.
    pub(crate) async fn at(self, time: LogTime) -> Result<(Self, Vec<StoredVersion>)> {
        let versions = self.versions().await?;
        let bucket = self.bucket.at(&versions, time.as_millis());
        Ok((Self { bucket, time: Some(time), ..self }, versions))
    }

    /// Returns a read-only client for one version of one object.
    #[cfg(feature = "server")]
    pub(crate) fn only(&self, version: &StoredVersion) -> Self {
        Self { bucket: self.bucket.at(std::slice::from_ref(version), u64::MAX), ..self.clone() }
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

/// Returns when the damage began that is not repaired, and the last time before the catalog's damage
/// at which a record or the audit log was saved.
fn find_damage(versions: &[StoredVersion]) -> Option<(u64, u64)> {
    let histories = histories(versions, u64::MAX);
    let record = |name: &str| name.strip_prefix(CATALOG)?.get(1..)?.parse::<RecordName>().ok();
    let mut full = Vec::from_iter(histories.keys().filter_map(|name| record(name)));
    full.retain(|it| it.extent == RecordExtent::Full);
    full.sort_unstable();
    let newest_full = BTreeMap::from_iter(full.into_iter().map(|it| (it.cluster, it)));
    let fleet_record = histories.keys().filter_map(|it| it.parse::<FleetRecordName>().ok()).max();
    let fleet_record = fleet_record.map(|it| it.to_string());
    let (mut in_catalog, mut in_bundles) = (Vec::new(), Vec::new());
    for (name, history) in &histories {
        let is_permanent = *name == MARKER || Some(*name) == fleet_record.as_deref();
        // A repair restores the original size, or replaces the record with a newer one.
        let size = history.iter().rfind(|it| !it.is_delete_marker).map(|it| it.bytes);
        let changes = history.iter().filter(|it| is_permanent || !it.is_delete_marker);
        let changed =
            changes.take_while(|it| Some(it.bytes) != size).last().map(|it| it.modified_ms);
        if is_permanent || record(name).is_some_and(|it| Some(&it) >= newest_full.get(&it.cluster))
        {
            in_catalog.extend(changed);
        } else if bundle_objects::parse_path(name).is_some() {
            in_bundles.extend(changed);
        }
    }
    // A bundle is read in its original version at any time.
    let damaged = in_catalog.into_iter().min();
    // Objects with other names, such as renamed records, are an intruder's.
    let is_record = |name: &str| {
        record(name).is_some()
            || name.parse::<FleetRecordName>().is_ok()
            || name.parse::<AccessRecordName>().is_ok()
    };
    let records = histories.values().filter_map(|history| history.last());
    let records = records.filter(|it| is_record(&it.name) && !it.is_delete_marker);
    let intact =
        records.map(|it| it.modified_ms).filter(|time| damaged.is_none_or(|it| *time < it));
    let intact = intact.max()?;
    // The audit log is saved later than the catalog. A deletion in between may be an intruder's.
    let is_needed = |name: &str| match (record(name), name.parse::<FleetRecordName>()) {
        (Some(it), _) => Some(&it) >= newest_full.get(&it.cluster),
        (_, Ok(_)) => Some(name) == fleet_record.as_deref(),
        _ => name.starts_with(CATALOG) || name.ends_with(".segment"),
    };
    let needed = histories.iter().filter(|(name, _)| is_needed(name));
    let changes =
        needed.flat_map(|(_, history)| history.iter().rev().skip(1)).map(|it| it.modified_ms);
    let limit = changes.filter(|time| *time > intact).chain(damaged).min().unwrap_or(u64::MAX);
    let tails = histories.values().filter_map(|history| history.last());
    let tails = tails.filter(|it| it.name.ends_with(".tail") && it.modified_ms < limit);
    let saved = tails.map(|it| it.modified_ms).fold(intact, u64::max);
    Some((damaged.or(in_bundles.into_iter().max())?, saved))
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
                "objects were overwritten or deleted at {damaged}: to read their earlier versions, \
                 pass `--bucket-at {intact}`, which omits any later backups, revocations and audit events"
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
        let names = [1, 2, 3].map(|it| format!("catalog/{}/{it}-0-{it}.full", "1".repeat(32)));
        let [a, b, c] = names.each_ref().map(String::as_str);
        let bundle = &*format!("11/11/{}-1", "1".repeat(64));
        let renamed = &*format!("{b}.locked");
        let tail = "audit/1/0-5-16-ab.tail";
        let usual = [(MARKER, 1, 9), (bundle, 1, 9), (a, 2, 9), (b, 3, 9), (a, 4, 0)];
        for (later, expected) in [
            (&[][..], None),
            (&[(b, 5, 1), (b, 6, 9)], None),
            (&[(b, 5, 1), (b, 7, 0), (MARKER, 8, 0)], Some((5, 3))),
            (&[(b, 5, 0), (MARKER, 6, 0)], Some((6, 3))),
            (&[(b, 5, 0), (renamed, 6, 1), (MARKER, 7, 0)], Some((7, 3))),
            (&[(bundle, 5, 1), (c, 6, 9)], Some((5, 6))),
            (&[(tail, 5, 9), (tail, 7, 1), (b, 8, 1)], Some((8, 5))),
            (&[(b, 5, 0), (tail, 6, 9), (MARKER, 7, 0)], Some((7, 3))),
            (&[(b, 5, 1), (tail, 6, 9)], Some((5, 3))),
            // The first accident is over when the second one begins.
            (&[(b, 5, 1), (bundle, 5, 1), (c, 6, 9), (b, 7, 0), (c, 8, 1)], Some((8, 6))),
            (&[(MARKER, 5, 0), (MARKER, 6, 9), (c, 7, 9), (MARKER, 8, 1)], Some((8, 7))),
        ] {
            let versions: Vec<_> = usual.iter().chain(later).map(version).collect();
            assert_eq!(find_damage(&versions), expected, "{later:?}");
        }
    }
}
