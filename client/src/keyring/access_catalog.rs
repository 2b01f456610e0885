//! Reads the access log and a cluster's key packages from the bucket catalog, so that a personal key
//! works without coordinators (decision 0037).

use backup::keys::access::{FetchedLog, api_error};
use bundle::{KeyPackage, PreviousRecoveryKey, RecoveryPublic};
use coordinator_core::{AccessRecord, AccessRecordName, AccessSubject, RecoveryPublicKey, State};
use proto_types::access::SignedEntry;
use proto_types::{AccessHash, ClusterId, Code};

use crate::connection::bucket_reader::BucketReader;
use crate::keyring::access_log::{AccessLog, ReportedRecoveryKeys, Tolerance};
use crate::{Error, Result, Session};

/// Number of listings to try, because running coordinators replace the records.
const LISTINGS_MAX: usize = 5;

/// Returns the verified log, with the proofs and key packages of a cluster.
pub(crate) async fn access_log(
    session: &Session,
    bucket: &BucketReader,
    cluster: ClusterId,
) -> Result<AccessLog> {
    // An older log could lack a revocation, so it is no substitute for a damaged one.
    let Some((name, bytes)) = read_newest(bucket, AccessSubject::Log, 1).await?.pop() else {
        let message = format!(
            "{} has no grants; coordinators store them there from feature level 9",
            bucket.url()
        );
        return Err(Error::new(Code::WrongKey, message)
            .with_remedy("if the coordinators are running, omit --from"));
    };
    let state = AccessRecord::decode_log(name, &bytes)
        .map_err(|error| Error::new(error.code(), format!("{name}: {error}")))?;
    let reported = recovery_keys(&state)
        .ok_or_else(|| Error::new(Code::Damaged, format!("{name} has no recovery key")))?;
    let fetched = FetchedLog {
        entries: entries_of(&state)?,
        head: state.access_log().head.map(|head| head.hash),
        proofs: state.membership_proofs(cluster).map(|it| (it.root(), it.leaf)).collect(),
        packages: key_packages(session, bucket, cluster).await?,
    };
    let verifier = session.log_verifier(bucket.fleet())?;
    verifier.verify(fetched, &reported, Tolerance::Rollback).map_err(|error| {
        error.with_remedy(format!(
            "check that {} is the bucket of the fleet that you logged in to; if it is, someone who \
             can write to it has altered the grants. A state from before a key rotation needs the \
             retired key's shares instead",
            bucket.url()
        ))
    })
}

/// Fails if the access log in `state` lacks an entry that this machine has verified.
pub(crate) fn require_verified_entries(session: &Session, state: &State) -> Result<()> {
    let (Some(fleet), Some(reported)) = (state.fleet(), recovery_keys(state)) else {
        return Ok(());
    };
    let verifier = session.log_verifier(fleet.id)?;
    if !verifier.has_verified_entries() {
        return Ok(());
    }
    let fetched = FetchedLog { entries: entries_of(state)?, ..FetchedLog::default() };
    verifier.verify(fetched, &reported, Tolerance::FormerRecoveryKey).map(drop)
}

fn entries_of(state: &State) -> Result<Vec<SignedEntry>> {
    let entries = state.access_entries_after(0, AccessHash::ZERO);
    let entries = entries.map(|bytes| SignedEntry::decode(bytes).map_err(api_error));
    Ok(entries.collect::<std::result::Result<Vec<_>, _>>()?)
}

fn recovery_keys(state: &State) -> Option<ReportedRecoveryKeys> {
    let public = |key: RecoveryPublicKey| RecoveryPublic { hpke: key.hpke, signing: key.signing };
    let former = state
        .former_recovery_keys()
        .map(|row| PreviousRecoveryKey { key: public(row.key), signature: row.signature });
    Some(ReportedRecoveryKeys { former: former.collect(), newest: public(state.fleet()?.recovery) })
}

/// Returns the packages of all of a cluster's records. After a rollback, each history has its own.
async fn key_packages(
    session: &Session,
    bucket: &BucketReader,
    cluster: ClusterId,
) -> Result<Vec<KeyPackage>> {
    let convert = |package: coordinator_core::KeyPackage| KeyPackage {
        keys: package.keys.to_vec(),
        envelopes: package.envelopes.iter().map(|it| (it.reader, it.ciphertext.to_vec())).collect(),
    };
    let mut packages = Vec::new();
    for (name, bytes) in read_newest(bucket, AccessSubject::Keys(cluster), usize::MAX).await? {
        match AccessRecord::decode_keys(name, &bytes) {
            Ok(decoded) => packages.extend(decoded.into_iter().map(convert)),
            Err(error) => session.observer().warn(&format!("skipping {name}: {error}")),
        }
    }
    Ok(packages)
}

/// Reads up to `count` of a subject's records, newest first.
async fn read_newest(
    bucket: &BucketReader,
    subject: AccessSubject,
    count: usize,
) -> Result<Vec<(AccessRecordName, Vec<u8>)>> {
    'listing: for _ in 0..LISTINGS_MAX {
        let listed = bucket.list_objects(&subject.directory()).await?;
        let mut names: Vec<AccessRecordName> =
            listed.iter().filter_map(|name| name.parse().ok()).collect();
        names.sort_unstable();
        let mut records = Vec::new();
        for name in names.into_iter().rev().take(count) {
            let Some(bytes) = bucket.read_object(&name.to_string()).await? else {
                continue 'listing;
            };
            records.push((name, bytes));
        }
        return Ok(records);
    }
    Err(Error::new(Code::Unavailable, format!("the grants in {} keep changing", bucket.url()))
        .with_remedy("try again"))
}
