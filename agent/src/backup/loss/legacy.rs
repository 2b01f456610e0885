//! Imports `emptied.json`, in which older releases recorded emptied sources. Performs no I/O.

use serde::Deserialize;

use super::LossLedger;
use super::content_counts::SourcePart;
use super::emptied::PartSize;
use super::incident::LossIncident;

#[derive(Deserialize)]
struct EmptiedFile {
    losses: Vec<EmptiedPart>,
    /// The kind and source of each finding that is still to be cleared.
    over: Vec<(String, String)>,
    newest: Vec<(String, SourcePart, u64)>,
}

#[derive(Deserialize)]
struct EmptiedPart {
    source: String,
    part: SourcePart,
    #[serde(rename = "point")]
    backup: u64,
    held: u64,
    left: u64,
    told: bool,
    #[serde(default)]
    gone: Vec<Vec<u8>>,
}

/// Adds the file's content to the ledger. Returns `None` if it is damaged.
pub(super) fn import(bytes: &[u8], ledger: &mut LossLedger) -> Option<()> {
    use SourcePart::{Bytes, Cluster, Dropped, Keys, Top, Whole};
    let EmptiedFile { losses, over, newest } = serde_json::from_slice(bytes).ok()?;
    ledger.sources.values_mut().for_each(|source| source.emptied = Default::default());
    // A replay discards sizes that are not from before its first backup.
    let backup = ledger.sequence.checked_sub(1).unwrap_or(u64::MAX);
    for (source, part, size) in newest {
        let sizes = &mut ledger.sources.entry(source).or_default().emptied.sizes;
        sizes.insert(part, vec![PartSize { backup, size, at_ms: 0 }]);
    }
    let open = losses.into_iter().map(|loss| {
        let incident = LossIncident {
            part: Some(loss.part),
            backups: [loss.backup].into(),
            total: loss.held,
            left: loss.left,
            gone: loss.gone,
            is_raised: loss.told,
            is_current: loss.told,
            ..LossIncident::default()
        };
        (loss.source, incident)
    });
    let over = over.into_iter().filter_map(|(kind, source)| {
        let parts = [Whole, Whole, Keys, Top(Vec::new()), Bytes, Dropped, Cluster].map(Some);
        let undone =
            |(part, total)| LossIncident { part, total, is_undone: true, ..Default::default() };
        Some((source, parts.into_iter().zip(0..).map(undone).find(|it| it.kind().name == kind)?))
    });
    for (source, incident) in open.chain(over) {
        ledger.sources.entry(source).or_default().emptied.incidents.push(incident);
    }
    Some(())
}
