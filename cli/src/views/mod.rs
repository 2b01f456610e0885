//! Renders command results (the view types of the `client` crate) as text. Their JSON form is
//! described in `docs/reference/json.md`.

mod audit;
mod backup;
mod cluster;
pub(crate) mod diff;
mod fleet;
mod health_summary;
pub(crate) mod policy;
pub(crate) mod protection;
pub(crate) mod restore;
pub(crate) mod undo;

pub use audit::entry_rows;
pub(crate) use backup::hold_rows;
pub use backup::{backup_rows, describe_backup, time_skew_warning};
pub(crate) use cluster::ClusterText;
pub use cluster::{cluster_rows, revoked_line};
pub(crate) use fleet::StatusText;
pub use fleet::finding_rows;
pub use health_summary::{describe_health, describe_problems};

use client::Result;
pub(crate) use client::datetime::rfc3339_to_local as local;
use proto_types::ByteCount;
use serde::Serialize;

use crate::output::Screen;

/// Like [`Screen::show`], but also prints warnings. In text output they come last, so that a long
/// table cannot scroll them off the screen.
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

fn size(bytes: u64) -> String {
    ByteCount::new(bytes).to_string()
}
