//! The ownership marker `strongroom.json`, which identifies the fleet that a bucket belongs to.
//!
//! The marker is written only for a new fleet or on an admin's command, and every use of the bucket
//! checks it. An unmounted share or a wrong endpoint is therefore neither mistaken for an emptied bucket nor
//! written to.

use proto::ApiError;
use proto_types::{Code, FleetId};
use serde::{Deserialize, Serialize};
use storage::bucket::Bucket;

use super::catalog;
use super::probe::{PROBE_PREFIX, failed};

/// Name of the marker object.
pub(super) const MARKER: &str = "strongroom.json";
/// An object name that never exists.
const NONEXISTENT_OBJECT: &str = "strongroom.none";
const FORMAT: &str = "strongroom bucket";
const MARKER_BYTES_MAX: usize = 4096;
const VERSION: u32 = 2;
const EARLIER_VERSIONS: &str =
    "--bucket-at can read their earlier versions; see docs/lost-coordinators.md#damaged-bucket";

#[derive(Debug, Serialize, Deserialize)]
struct BucketMarker {
    format: String,
    version: u32,
    fleet: FleetId,
}

/// Checks that the bucket has this fleet's marker. The error is always `Unavailable`, so that the
/// client retries later or on another node.
pub(crate) fn find(bucket: &Bucket, fleet: FleetId) -> Result<(), ApiError> {
    let found = read(bucket)?.ok_or_else(|| {
        ApiError::new(
            Code::Unavailable,
            format!(
                "{bucket} is not recognized as this fleet's bucket: it has no {MARKER} file. \
                 Check the [bucket] section of the config. If the bucket is a directory, mount \
                 the network share that holds it. If objects were deleted, {EARLIER_VERSIONS}. \
                 Otherwise, run `strongroom fleet bundles --to bucket` again"
            ),
        )
        .with_flags()
        .with_metadata(proto::detail::CONFIG_SECTION, "bucket")
    })?;
    check(bucket, &found, fleet)
        .map_err(|error| ApiError::new(Code::Unavailable, error.to_string()))
}

/// Checks that the bucket is unmarked or already belongs to this fleet.
pub(crate) fn require_free(bucket: &Bucket, fleet: FleetId) -> Result<(), ApiError> {
    require_listable(bucket)?;
    read(bucket)?.map_or(Ok(()), |found| check(bucket, &found, fleet))
}

/// The owner of a bucket.
pub(crate) struct BucketOwner {
    /// `None` if the marker is missing or damaged.
    pub(crate) fleet: Option<FleetId>,
}

/// Returns the owner of a bucket, or `None` if the new fleet `own` may use it. A marker that `own`
/// wrote before an interruption does not count, unless the bucket also has data.
pub(crate) fn bucket_owner(
    bucket: &Bucket,
    own: Option<FleetId>,
) -> Result<Option<BucketOwner>, ApiError> {
    require_listable(bucket)?;
    let Some(found) = read(bucket)? else {
        let catalog = bucket.list(catalog::DIRECTORY).map_err(|error| failed(&error))?;
        return Ok((!catalog.is_empty()).then_some(BucketOwner { fleet: None }));
    };
    let fleet = serde_json::from_slice::<BucketMarker>(&found).ok().map(|marker| marker.fleet);
    let mut is_used = fleet.is_none() || fleet != own;
    if !is_used {
        let is_data = |name: &str| name != MARKER && !name.starts_with(PROBE_PREFIX);
        let listed = bucket.for_each_object(|name, _, _| is_used |= is_data(name));
        listed.map_err(|error| failed(&error))?;
    }
    Ok(is_used.then_some(BucketOwner { fleet }))
}

/// Refuses a bucket that cannot be listed, because backups in it could never be checked.
pub(crate) fn require_listable(bucket: &Bucket) -> Result<(), ApiError> {
    bucket.check_listable().map_err(|error| failed(&error))
}

/// Marks the bucket as this fleet's. Fails if it belongs to another fleet.
pub(crate) fn mark(bucket: &Bucket, fleet: FleetId) -> Result<(), ApiError> {
    if let Some(found) = read(bucket)? {
        return check(bucket, &found, fleet);
    }
    // Test the delete permission now, so that the first backup does not discover that it is
    // missing.
    bucket.without_delete_guard().delete(NONEXISTENT_OBJECT).map_err(|error| failed(&error))?;
    let marker = BucketMarker { format: FORMAT.to_owned(), version: VERSION, fleet };
    let text = serde_json::to_vec_pretty(&marker).map_err(|error| failed(&error))?;
    bucket.put_new(MARKER, text).map_err(|error| failed(&error))?;
    // Read it back: another fleet may have written concurrently, and write permission does not
    // imply read permission.
    read(bucket)?.map_or_else(|| find(bucket, fleet), |found| check(bucket, &found, fleet))
}

/// Returns whether the store enforces conditional writes, by creating the marker a second time.
pub(super) fn refuses_overwrite(bucket: &Bucket) -> Result<bool, ApiError> {
    let content = bucket.read_range(MARKER, 0, MARKER_BYTES_MAX).map_err(|error| failed(&error))?;
    bucket.check_conditional_writes(MARKER, content).map_err(|error| failed(&error))
}

fn read(bucket: &Bucket) -> Result<Option<Vec<u8>>, ApiError> {
    match bucket.read_range(MARKER, 0, MARKER_BYTES_MAX) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

/// Checks that a marker belongs to this fleet.
fn check(bucket: &Bucket, found: &[u8], fleet: FleetId) -> Result<(), ApiError> {
    let found: Option<BucketMarker> = serde_json::from_slice(found).ok();
    match found {
        Some(found) if found.format == FORMAT && found.fleet != fleet => Err(ApiError::new(
            Code::WrongFleet,
            format!(
                "{bucket} belongs to fleet {}; use a separate bucket or prefix for each fleet",
                found.fleet
            ),
        )),
        // A marker of this version was not written on an admin's command.
        Some(found) if found.format == FORMAT && found.version < VERSION => Err(ApiError::new(
            Code::UnsupportedVersion,
            format!(
                "the file {MARKER} in {bucket} has version {}, which no strongroom release wrote; \
                 delete that file and run `strongroom fleet bundles --to bucket` again",
                found.version
            ),
        )
        .with_flags()),
        Some(found) if found.format == FORMAT => Ok(()),
        Some(_) | None => Err(ApiError::new(
            Code::Damaged,
            format!(
                "{MARKER} in {bucket} is not a strongroom marker file. If objects were overwritten, \
                 {EARLIER_VERSIONS}. For a new fleet, use another prefix"
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage_testing::bucket::{SimObjects, SimRequestOutcome};

    use super::*;

    fn bucket() -> Bucket {
        SimObjects::new(Arc::new(|| SimRequestOutcome::Answered)).bucket()
    }

    #[test]
    fn own_marker_occupies_a_bucket_only_with_data() {
        let (ours, other) = (FleetId::from_bytes([1; 16]), FleetId::from_bytes([2; 16]));
        let bucket = &bucket();
        let owner = |own| bucket_owner(bucket, own).unwrap().map(|owner| owner.fleet);
        assert_eq!(owner(None), None);
        mark(bucket, ours).unwrap();
        bucket.put_new("signs/1/probe", vec![1]).unwrap();
        assert_eq!(owner(Some(ours)), None);
        assert_eq!([owner(None), owner(Some(other))], [Some(Some(ours)); 2]);
        bucket.put_new("catalog/record", vec![1]).unwrap();
        assert_eq!(owner(Some(ours)), Some(Some(ours)));
        bucket.delete(MARKER).unwrap();
        assert_eq!(owner(Some(other)), Some(None));
    }

    #[test]
    fn mark_of_old_version_is_rejected() {
        let (bucket, ours) = (bucket(), FleetId::from_bytes([1; 16]));
        let old = r#"{"format":"strongroom bucket","version":1,"fleet":"01010101010101010101010101010101"}"#;
        bucket.put_new(MARKER, old.as_bytes().to_vec()).unwrap();
        assert_eq!(mark(&bucket, ours).unwrap_err().code(), Code::UnsupportedVersion);
        let error = find(&bucket, ours).unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        assert!(error.to_string().contains("version 1"), "{error}");
    }

    #[test]
    fn bucket_marker_is_written_only_when_claimed() {
        let (ours, other) = (FleetId::from_bytes([1; 16]), FleetId::from_bytes([2; 16]));
        let bucket = &bucket();
        let find = |fleet| find(bucket, fleet);
        let missing = find(ours).unwrap_err();
        assert_eq!(missing.code(), Code::Unavailable);
        assert!(missing.to_string().contains("[bucket]"), "{missing}");
        assert_eq!(bucket.list("").unwrap(), [], "a lookup writes nothing");

        mark(bucket, ours).unwrap();
        mark(bucket, ours).unwrap();
        find(ours).unwrap();
        assert_eq!(mark(bucket, other).unwrap_err().code(), Code::WrongFleet);
        // An agent would take `WrongFleet` to mean that its own fleet is wrong.
        assert_eq!(find(other).unwrap_err().code(), Code::Unavailable);
    }
}
