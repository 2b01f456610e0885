//! What verbs print: one struct per thing, its JSON form (stable, described in `docs/reference/json.md`)
//! and its lines for people. Converted from the protocol's messages here and nowhere else.

mod audit;
mod cluster;
mod fleet;
mod point;
pub(crate) mod policy;
pub(crate) mod restore;
mod standing;

pub use audit::{ActorView, EntryView, PlaceView, SubjectView, entry_rows};
pub use cluster::{ClusterView, cluster_rows, revoked_line};
pub use fleet::{ChangeView, ClusterStatusView, FindingView, NodeView, StatusView, finding_rows};
pub use point::{BundleView, PointView, ProofView, point_rows, status_word, times_apart};
pub use standing::{Need, Standing, first_names};

use proto_types::{ByteCount, LogTime};
use serde::Serialize;

use crate::error::Result;
use crate::output::Screen;
use crate::when;

/// Like [`Screen::show`], with warnings. They follow a table, so that a long one cannot scroll them away.
pub(crate) fn show_with_warnings<T: Serialize>(
    screen: &Screen,
    value: &T,
    text: impl FnOnce(&T) -> String,
    warnings: &[String],
) -> Result<()> {
    let warn = || warnings.iter().for_each(|warning| screen.warn(warning));
    if screen.is_json() {
        warn();
        return screen.json(value);
    }
    screen.text(&text(value)).map(|()| warn())
}

/// Hexadecimal of an id's bytes; empty bytes mean "none".
fn id(bytes: &[u8]) -> Option<String> {
    if bytes.is_empty() { None } else { Some(hex::encode(bytes)) }
}

pub(crate) fn time(millis: u64) -> String {
    when::rfc3339(LogTime::from_millis(millis))
}

/// A moment that a view has for programs, as tables have it.
pub(crate) fn local(time: &str, zone: &jiff::tz::TimeZone) -> String {
    let millis = time.parse::<jiff::Timestamp>().ok().map(|time| time.as_millisecond());
    match millis.and_then(|millis| u64::try_from(millis).ok()) {
        Some(millis) => when::local(LogTime::from_millis(millis), zone),
        None => time.to_owned(),
    }
}

fn size(bytes: u64) -> String {
    ByteCount::new(bytes).to_string()
}
