//! Whose the bucket is: `strongroom.json` in it says so. Only an admin's word has it written. Whoever
//! uses the bucket has to find it there: an empty directory where no share is mounted, or an
//! endpoint that knows no object, must not pass for a bucket that lost everything, or take what is
//! meant for it.

use proto::ApiError;
use proto_types::{Code, FleetId};
use serde::{Deserialize, Serialize};
use storage::bucket::Bucket;

/// The object that says whose the bucket is.
const MARKER: &str = "strongroom.json";
/// No object has this name.
const NOTHING: &str = "strongroom.none";
const FORMAT: &str = "strongroom bucket";
const MARKER_BYTES_MAX: usize = 4096;
const VERSION: u32 = 2;

#[derive(Debug, Serialize, Deserialize)]
struct Marker {
    format: String,
    version: u32,
    fleet: FleetId,
}

/// Finds this fleet's mark.
///
/// # Errors
/// Always `Unavailable`: whoever asks is served by another node, or later.
pub(super) fn find(bucket: &Bucket, fleet: FleetId) -> Result<(), ApiError> {
    let found = read(bucket)?.ok_or_else(|| {
        ApiError::new(
            Code::Unavailable,
            format!(
                "{bucket} has no {MARKER}, so it is not recognized as this fleet's bucket; mount \
                 the share or correct [bucket]. If it is the right bucket, run `strongroom fleet \
                 bundles --to bucket` again"
            ),
        )
    })?;
    check(bucket, &found, fleet)
        .map_err(|error| ApiError::new(Code::Unavailable, error.to_string()))
}

/// Finds out whether a bucket may be marked as this fleet's.
pub(super) fn require_free(bucket: &Bucket, fleet: FleetId) -> Result<(), ApiError> {
    require_listable(bucket)?;
    read(bucket)?.map_or(Ok(()), |found| check(bucket, &found, fleet))
}

/// Refuses a bucket that cannot be listed, because backups in it could never be checked.
pub(super) fn require_listable(bucket: &Bucket) -> Result<(), ApiError> {
    bucket.check_listable().map_err(|error| failed(&error))
}

/// Marks a bucket as this fleet's, or finds out whose it is.
pub(super) fn mark(bucket: &Bucket, fleet: FleetId) -> Result<(), ApiError> {
    if let Some(found) = read(bucket)? {
        return check(bucket, &found, fleet);
    }
    // Else the first backup would be the first to miss the right to.
    bucket.delete(NOTHING).map_err(|error| failed(&error))?;
    let marker = Marker { format: FORMAT.to_owned(), version: VERSION, fleet };
    let text = serde_json::to_vec_pretty(&marker).map_err(|error| failed(&error))?;
    bucket.put_new(MARKER, text).map_err(|error| failed(&error))?;
    // It may be somebody else's, of this very moment; and who may write need not be allowed to read.
    read(bucket)?.map_or_else(|| find(bucket, fleet), |found| check(bucket, &found, fleet))
}

fn read(bucket: &Bucket) -> Result<Option<Vec<u8>>, ApiError> {
    match bucket.read_range(MARKER, 0, MARKER_BYTES_MAX) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

/// Whether a mark is this fleet's.
fn check(bucket: &Bucket, found: &[u8], fleet: FleetId) -> Result<(), ApiError> {
    let found: Option<Marker> = serde_json::from_slice(found).ok();
    match found {
        Some(found) if found.format == FORMAT && found.fleet != fleet => Err(ApiError::new(
            Code::WrongFleet,
            format!(
                "{bucket} belongs to fleet {}; use a separate bucket or prefix for each fleet",
                found.fleet
            ),
        )),
        // No admin's word stands behind it.
        Some(found) if found.format == FORMAT && found.version < VERSION => Err(ApiError::new(
            Code::UnsupportedVersion,
            format!(
                "{MARKER} in {bucket} has version {}, which no strongroom release wrote; delete \
                 it and run `strongroom fleet bundles --to bucket` again",
                found.version
            ),
        )),
        Some(found) if found.format == FORMAT => Ok(()),
        Some(_) | None => Err(ApiError::new(
            Code::Damaged,
            format!("{MARKER} in {bucket} is not a strongroom marker file; use another prefix"),
        )),
    }
}

fn failed(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::Unavailable, format!("{}; check the [bucket] section", super::chain(error)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::bucket::sim::{Fate, SimObjects};

    use super::*;

    fn bucket() -> Bucket {
        SimObjects::new(Arc::new(|| Fate::Answered)).bucket()
    }

    #[test]
    fn mark_behind_which_no_admin_stands_is_refused() {
        let (bucket, ours) = (bucket(), FleetId::from_bytes([1; 16]));
        let old = r#"{"format":"strongroom bucket","version":1,"fleet":"01010101010101010101010101010101"}"#;
        bucket.put_new(MARKER, old.as_bytes().to_vec()).unwrap();
        assert_eq!(mark(&bucket, ours).unwrap_err().code(), Code::UnsupportedVersion);
        let error = find(&bucket, ours).unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        assert!(error.to_string().contains("has version 1"), "{error}");
    }

    #[test]
    fn bucket_is_marked_by_who_claims_it_and_only_found_by_who_uses_it() {
        let (ours, other) = (FleetId::from_bytes([1; 16]), FleetId::from_bytes([2; 16]));
        let bucket = &bucket();
        let find = |fleet| find(bucket, fleet);
        let missing = find(ours).unwrap_err();
        assert_eq!(missing.code(), Code::Unavailable);
        assert!(missing.to_string().contains("mount the share"), "{missing}");
        assert_eq!(bucket.list("").unwrap(), [], "who looks writes nothing");

        mark(bucket, ours).unwrap();
        mark(bucket, ours).unwrap();
        find(ours).unwrap();
        assert_eq!(mark(bucket, other).unwrap_err().code(), Code::WrongFleet);
        // To an agent that word would mean that it is in the wrong fleet itself.
        assert_eq!(find(other).unwrap_err().code(), Code::Unavailable);
    }
}
