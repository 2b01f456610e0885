//! Computes the reading time of each source in a backup. Performs no I/O.

use bundle::{Completeness, SourceReading};
use proto_types::LogTime;

use super::assemble::SourceSurvey;
use super::previous::PreviousBackup;

/// Returns the reading of each source. One that was skipped or failed keeps its earlier time.
pub(super) fn of(
    surveys: &[SourceSurvey],
    previous: Option<&PreviousBackup>,
    is_watched: impl Fn(&str) -> bool,
) -> Vec<SourceReading> {
    let reading = |survey: &SourceSurvey| {
        let mut reading = match survey.is_as_last {
            true => earlier(&survey.source, previous),
            false => survey.reading.clone(),
        };
        reading.add_unread(survey.is_failed.then(Vec::new));
        SourceReading { is_watched: is_watched(&survey.source), ..reading }
    };
    surveys.iter().map(reading).collect()
}

/// Returns the reading of a source whose items are carried over.
fn earlier(source: &str, previous: Option<&PreviousBackup>) -> SourceReading {
    // Items whose data is no longer stored are not carried over.
    let previous = previous.filter(|previous| !previous.is_absent);
    if let Some(last) = previous.and_then(|it| it.readings.iter().find(|it| it.source == source)) {
        return SourceReading { same_until_ms: LogTime::ZERO, ..last.clone() };
    }
    // Older releases did not record which parts of an incomplete source they had read.
    let mut statuses = previous.iter().flat_map(|it| &it.current.source_statuses);
    let is_complete = statuses.any(|it| it.source == source && it.state == Completeness::Complete);
    let unread = if is_complete { Vec::new() } else { vec![Vec::new()] };
    SourceReading { source: source.to_owned(), unread, ..SourceReading::default() }
}

/// Returns whether an unchanged statement can replace these readings. On a manifest with readings,
/// it says that every source that has not failed was read at `taken`, with the same parts unread.
pub(super) fn allow_statement(
    surveys: &[SourceSurvey],
    readings: &[SourceReading],
    previous: &PreviousBackup,
    taken: LogTime,
) -> bool {
    let recorded = &previous.current.readings;
    let is_read =
        |it: &SourceSurvey| it.is_failed || (!it.is_as_last && it.reading.read_ms >= taken);
    let is_recorded = |new: &SourceReading| {
        recorded.iter().any(|old| {
            old.source == new.source && old.unread == new.unread && old.is_watched == new.is_watched
        })
    };
    recorded.is_empty() || (surveys.iter().all(is_read) && readings.iter().all(is_recorded))
}
