//! Formats the summary of a Vault or Consul snapshot file for `strongroom vault` and
//! `strongroom consul`.

use std::path::Path;

use backup::text::escape::{self, plain};
use client::datetime;
use proto_types::{ByteCount, LogTime, count};
use serde::Serialize;
use vault_format::{Product, Server, Snapshot};

use crate::context::Context;

/// Summary of an intact snapshot.
#[derive(Serialize)]
pub(crate) struct ArchiveView<'a> {
    file: String,
    product: Product,
    index: u64,
    term: u64,
    /// Snapshot time according to the server's clock.
    taken: String,
    #[serde(skip)]
    taken_at: LogTime,
    state_bytes: u64,
    records: u64,
    servers: &'a [Server],
}

impl<'a> ArchiveView<'a> {
    pub(crate) fn of(path: &Path, snapshot: &'a Snapshot) -> Self {
        let (meta, taken) = (&snapshot.archive.meta, snapshot.archive.taken);
        let taken_at = LogTime::from_millis(taken.saturating_mul(1000));
        Self {
            file: escape::path(path),
            product: snapshot.product,
            index: meta.index,
            term: meta.term,
            taken: datetime::rfc3339(taken_at),
            taken_at,
            state_bytes: meta.size,
            records: snapshot.records,
            servers: meta.servers(),
        }
    }

    /// Returns the summary as pairs of label and text.
    pub(crate) fn rows(&self, context: &Context) -> Vec<(&'static str, String)> {
        let Self { file, index, term, .. } = self;
        let (taken, product) =
            (datetime::local(self.taken_at, context.now.time_zone()), self.product.name());
        let servers: Vec<String> = self.servers.iter().map(|server| plain(&server.id)).collect();
        let (records, bytes) = (count(self.records, "record"), ByteCount::new(self.state_bytes));
        vec![
            ("file", format!("{file} ({product} snapshot)")),
            ("taken", format!("{taken} (Raft index {index}, term {term})")),
            ("servers", servers.join(", ")),
            ("intact", format!("gzip, tar, members and checksums are valid; {records} in {bytes}")),
        ]
    }
}

/// Formats pairs of label and text with aligned labels.
pub(crate) fn labeled_rows(rows: &[(&str, String)]) -> String {
    let rows: Vec<(&str, &str)> =
        rows.iter().map(|(label, text)| (*label, text.as_str())).collect();
    crate::output::labeled_rows(&rows)
}
