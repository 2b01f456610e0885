//! Copies an earlier state of a damaged bucket to an empty prefix, from which the fleet is then
//! recovered. A recovery must claim its bucket, so it cannot use that state in place.

use backup::restore::{Failure, FailureReason};
use backup::text::escape::plain;
use futures::{StreamExt, TryStreamExt, stream};
use proto::detail::BUCKET_URL;
use proto_types::{ByteCount, Code, LogTime};
use storage_bucket::{ListedObject, StoredVersion, bundle_objects, histories};

use super::later_changes::{self, LaterChanges};
use super::options::RecoveryOptions;
use super::source::read_selected;
use crate::connection::bucket_reader::{BucketReader, MARKER, ObjectClient};
use crate::connection::observer::ProgressUnit;
use crate::{Error, Result, Session, shell};

/// The first and the last object of a copy. Both contain the flags that select its source.
const STARTED: &str = "copy/started";
const FINISHED: &str = "copy/finished";
const OBJECTS_AT_ONCE: usize = 16;

/// Copies the versioned S3 bucket at `from`, as it was at `time`, to the empty prefix `into`. It
/// continues an interrupted copy, leaves a finished one unchanged, and never writes to `from`.
///
/// A recovery from the copy does not fence the old coordinators, so this requires
/// [`RecoveryOptions::old_fleet_is_off`].
#[proto::boxed]
pub async fn copy_bucket_at(
    from: &str,
    time: LogTime,
    into: &str,
    options: &RecoveryOptions,
    session: &Session,
) -> Result<()> {
    let [old, new] = [from, into].map(|url| url.split('/').filter(|part| !part.is_empty()));
    if old.zip(new).all(|(old, new)| old == new) {
        let error = Error::usage(format!("cannot copy {from} to {into}: they overlap"));
        return Err(error.with_remedy("choose an empty prefix outside the damaged one"));
    }
    if !options.old_fleet_is_off {
        let message = "--into requires --old-fleet-is-off: a recovery from a copy cannot stop the old coordinators";
        return Err(Error::usage(message)
            .with_flags()
            .with_advice(FailureReason::OldFleetUnconfirmed));
    }
    let target = ObjectClient::open(into, session.env())?;
    let origin = shell::bucket_flags(from.trim_end_matches('/'), Some(time));
    let present = target.run(|bucket| bucket.list("")).await?;
    if !present.is_empty() {
        require_origin(&target, &origin).await?;
    }
    if present.iter().any(|object| object.name == FINISHED) {
        return Ok(());
    }
    let damaged = ObjectClient::open(from, session.env())?;
    let (source, versions) = damaged.clone().at(time).await?;
    let mut objects = select_objects(&source, &versions, time, options).await?;
    objects.retain(|object| present.binary_search(object).is_err());
    // The marker comes first, because it keeps a new fleet from starting in the prefix.
    objects.sort_by_key(|it| (it.name != MARKER, bundle_objects::parse_path(&it.name).is_none()));

    let mark = |name: &'static str| {
        let origin = origin.clone();
        target.run(move |bucket| bucket.put_new(name, origin))
    };
    mark(STARTED).await?;
    require_origin(&target, &origin).await?;
    let (total, mut done) = (objects.iter().map(|object| object.bytes).sum(), 0);
    let size = ByteCount::new(total);
    session.observer().note(&format!("copying {} objects ({size}) to {into}", objects.len()));
    let progress = session.observer().start_progress(ProgressUnit::Bytes);
    let copies = stream::iter(objects).map(|object| {
        let to = target.bucket.clone();
        source.run(move |bucket| bucket.copy_to(&to, &object).map(|()| object.bytes))
    });
    let copied = copies.buffer_unordered(OBJECTS_AT_ONCE).try_for_each(|bytes| {
        done += bytes;
        progress.update("copying", done, total);
        std::future::ready(Ok(()))
    });
    let copied = copied.await;
    progress.finish();
    copied.map_err(Error::resumable)?;
    if let Ok((Some(signed), _)) = read_selected(&source, options).await {
        let later = LaterChanges::find(&damaged, &versions, &signed.record)
            .await
            .map_err(Error::resumable)?;
        let later = serde_json::to_vec(&later).unwrap_or_default();
        target.run(move |bucket| bucket.put_new(later_changes::OBJECT, later)).await?;
    }
    mark(FINISHED).await.map(drop)
}

/// Lists the objects to copy. Fails for a state that cannot be recovered, before it fills a prefix.
async fn select_objects(
    source: &ObjectClient,
    versions: &[StoredVersion],
    time: LogTime,
    options: &RecoveryOptions,
) -> Result<Vec<ListedObject>> {
    let lacks = |what: &str| {
        let message = format!("{} had no intact {what} at that time", source.url());
        Error::new(Code::NothingMatches, message).with_detail(BUCKET_URL, source.url())
    };
    source.owner().await?.ok_or_else(|| lacks(MARKER))?;
    if options.snapshot.is_none() {
        read_selected(source, options).await?.0.ok_or_else(|| lacks("fleet record"))?;
    }
    let catalog = BucketReader::read(source.clone(), &()).await;
    // Without a complete catalog, any bundle may be needed.
    let catalog = match catalog.and_then(|it| it.require_complete(&[]).map(|()| it)) {
        _ if options.partial || options.snapshot.is_some() => None,
        Err(error) if error.code() == Code::NothingMatches => None,
        Err(error) if error.code().is_retryable() => return Err(error),
        catalog => Some(catalog.map_err(|it| {
            let step = it.cli_remedy().map(str::to_owned);
            it.with_advice(Failure { reason: FailureReason::IncompleteCatalog, step })
        })?),
    };
    // The view also has pruned bundles, which the new fleet would never delete.
    let histories = histories(versions, time.as_millis());
    let is_pruned = |name: &str| {
        let bundle = bundle_objects::parse_path(name).zip(catalog.as_ref());
        bundle.is_some_and(|((id, _), catalog)| catalog.listing().state().bundle(&id).is_none())
            && histories.get(name).is_some_and(|history| history[0].is_delete_marker)
    };
    let mut objects = source.run(|bucket| bucket.list("")).await?;
    objects.retain(|it| {
        !is_pruned(&it.name) && ![STARTED, FINISHED, later_changes::OBJECT].contains(&&*it.name)
    });
    Ok(objects)
}

async fn read_origin(bucket: &ObjectClient) -> Result<Option<String>> {
    Ok(bucket.read(STARTED).await?.map(|text| plain(&String::from_utf8_lossy(&text))))
}

async fn require_origin(target: &ObjectClient, origin: &str) -> Result<()> {
    let remedy = match read_origin(target).await? {
        Some(found) if found == plain(origin) => return Ok(()),
        Some(found) => {
            format!("choose an empty prefix; to continue the copy in this one, pass `{found}`")
        }
        None => "choose an empty prefix, and start no coordinator with it before the copy".into(),
    };
    let message = format!("cannot copy the bucket: {} is not empty", target.url());
    Err(Error::new(Code::AlreadyExists, message).with_remedy(remedy))
}

/// Fails if the bucket is an interrupted copy.
pub(super) async fn require_finished(bucket: &ObjectClient) -> Result<()> {
    match read_origin(bucket).await? {
        Some(origin) if bucket.read(FINISHED).await?.is_none() => {
            let url = shell::quoted(bucket.url());
            Err(Error::new(Code::Conflict, format!("{url} is an unfinished copy"))
                .with_remedy(format!("to finish it, pass `{origin} --into {url}`")))
        }
        _ => Ok(()),
    }
}
