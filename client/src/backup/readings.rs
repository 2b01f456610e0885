//! Says when the sources of a backup were read.

use std::collections::BTreeMap;

use backup::OpenedBackup;
use backup::history::BackupItems;
use backup::history::items::{find as find_item, of_source};
use backup::restore::read_pieces;
use backup::text::escape::plain;
use backup::timeline::{BackupMetadata, Basis, Gap, Reading, Reason, Timeline};
use bundle::{Item, ItemKey};
use proto_types::LogTime;
use serde::Serialize;
use source_http::{SnapshotOrigin, is_snapshot};
use sources::history::RULES;

use crate::{Session, datetime};

/// A watch reports a change within this time.
const WATCH_DELAY_MILLIS: u64 = 60_000;

/// When a restored source was read.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct SourceAge {
    pub source: String,
    /// If the items come from several backups, the oldest reading.
    pub read: String,
    /// If not set, the source was read at or before that time.
    pub read_is_exact: bool,
    pub basis: Basis,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<GapView>,
    /// The kind of the target that the source is restored to.
    #[serde(skip)]
    pub target: &'static str,
    #[serde(skip)]
    pub(crate) reading: Reading,
    #[serde(skip)]
    pub(crate) requested: Option<LogTime>,
}

/// The time between two readings in which the state of a source is unknown.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct GapView {
    pub reason: Reason,
    pub from: String,
    pub until: String,
    /// The backups with the two readings.
    pub before: String,
    pub after: String,
}

impl GapView {
    pub(crate) fn of(timeline: &Timeline, gap: &Gap) -> Self {
        let [before, after] =
            [gap.before, gap.after].map(|at| timeline.backups[at].info.id().to_string());
        Self {
            reason: gap.reason,
            from: datetime::rfc3339(gap.from),
            until: datetime::rfc3339(gap.until),
            before,
            after,
        }
    }
}

/// Says when a source was read, and how long ago that is.
pub(crate) fn describe(source: &str, reading: Reading, session: &Session) -> String {
    let age = datetime::age(reading.time, session.env().clock.now().max(reading.time));
    format!("{} ({age} ago)", when_read(source, reading, session))
}

fn when_read(source: &str, reading: Reading, session: &Session) -> String {
    let bound = if reading.is_exact { "" } else { "at or before " };
    format!(
        "{} last read {bound}{}",
        plain(source),
        datetime::local(reading.time, session.time_zone())
    )
}

/// Says until when the changes of a source are known, if that is well before the backup.
pub(crate) fn lag_note(
    backup: &BackupMetadata,
    source: &str,
    zone: &jiff::tz::TimeZone,
) -> Option<String> {
    let time = backup.reading(source).time;
    (backup.info.committed_ms.millis_since(time) > WATCH_DELAY_MILLIS).then(|| {
        format!(
            "source {source} was last read {}, so its later changes are unknown",
            datetime::local(time, zone)
        )
    })
}

/// Returns the readings of a backup.
pub(crate) fn metadata(opened: &OpenedBackup) -> BackupMetadata {
    BackupMetadata::of(&BackupItems::of(opened, &backup::history::everything()), &RULES)
}

impl SourceAge {
    fn new(source: &str, reading: Reading, basis: Basis) -> Self {
        let (source, read, read_is_exact) =
            (source.to_owned(), datetime::rfc3339(reading.time), reading.is_exact);
        Self { source, read, read_is_exact, basis, gap: None, target: "", reading, requested: None }
    }

    /// Returns the age of each source of a backup.
    pub(crate) async fn of_backup(opened: &OpenedBackup) -> Vec<Self> {
        let (backup, mut ages) = (metadata(opened), Vec::new());
        for source in backup.source_statuses.iter().map(|it| &it.source) {
            ages.push(
                Self::new(source, backup.reading(source), Basis::Named).refined(opened).await,
            );
        }
        ages
    }

    /// Returns the age of each source of deleted items, given the last backup of each item.
    pub(crate) fn before_deletions(timeline: &Timeline, items: &[(usize, &Item)]) -> Vec<Self> {
        let mut ages = BTreeMap::<&str, Self>::new();
        let mut items = items.to_vec();
        items.sort_by_key(|(place, item)| (*place, &item.key.source));
        for own in items.chunk_by(|a, b| (a.0, &a.1.key.source) == (b.0, &b.1.key.source)) {
            let (place, source) = (own[0].0, &own[0].1.key.source);
            let gap = timeline.gap_after(
                place,
                source,
                &Vec::from_iter(own.iter().map(|it| it.1)),
                LogTime::default(),
            );
            let is_watched = |it: &Gap| {
                timeline.backups[it.after].reading(source).is_watched
                    && it.reason == Reason::NotWatched
                    && it.from > timeline.backups[place].reading(source).time
                    && it.until.millis_since(it.from) <= WATCH_DELAY_MILLIS
            };
            let gap = gap.filter(|it| !is_watched(it)).map(|it| GapView::of(timeline, &it));
            let gap = gap.or_else(|| ages.remove(&**source)?.gap);
            let basis = if gap.is_some() { Basis::NoOtherVersion } else { Basis::Exact };
            ages.insert(
                source,
                Self { gap, ..Self::new(source, timeline.backups[place].reading(source), basis) },
            );
        }
        ages.into_values().collect()
    }

    /// Takes the time from a server's snapshot, if the manifest is too old to have it.
    pub(crate) async fn refined(self, opened: &OpenedBackup) -> Self {
        let (items, source) = (&opened.manifest().items, &self.source);
        let root = find_item(items, &ItemKey { source: source.clone(), path: Vec::new() });
        let is_server = !self.read_is_exact && root.and_then(SnapshotOrigin::of).is_some();
        let snapshot =
            of_source(items, source).iter().filter(|_| is_server).find(|it| is_snapshot(it));
        let Some(start) = snapshot.and_then(|it| it.content.get(..1)) else { return self };
        let taken =
            read_pieces(opened, start).await.ok().and_then(|it| vault_format::time_taken(&it));
        let Some(time) = taken.map(|it| it.min(self.reading.time)) else { return self };
        let reading = Reading { time, is_exact: true, ..self.reading };
        Self { read: datetime::rfc3339(time), read_is_exact: true, reading, ..self }
    }

    /// Says when the source was read, relative to the requested time if there is one.
    pub fn summary(&self, session: &Session) -> String {
        let read = || when_read(&self.source, self.reading, session);
        match self.requested {
            Some(_) if self.basis == Basis::Exact => {
                format!("{}, and current at the requested time", read())
            }
            Some(time) => format!(
                "{} ({} before the requested time)",
                read(),
                datetime::age(self.reading.time, time)
            ),
            None => describe(&self.source, self.reading, session),
        }
    }

    /// Returns the summary with the gap that follows the reading.
    pub(crate) fn describe(&self, session: &Session) -> String {
        let gap = self.gap.as_ref().map(|gap| {
            let until = datetime::rfc3339_to_local(&gap.until, session.time_zone());
            format!("; changes until {until} are unknown, because {}", gap.reason.describe())
        });
        self.summary(session) + &gap.unwrap_or_default()
    }
}
