//! What clients were told, and what follows from it: an acknowledged recovery point is there, opens and
//! equals what was collected, and reads never go back. Whoever finds something else ends the simulation.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto::v1;

use super::retention::AcknowledgedHold;
use super::trace::Trace;

/// Files of a source, by name.
pub type Files = BTreeMap<String, Vec<u8>>;

/// One acknowledged point.
#[derive(Clone)]
pub struct Acknowledged {
    /// Its manifest's id.
    pub manifest: Vec<u8>,
    /// The epoch of its agent.
    pub epoch: u64,
    /// What the source held.
    pub files: Arc<Files>,
    /// Simulated time of the acknowledgement in milliseconds.
    pub at: u64,
}

#[derive(Default)]
struct Book {
    acknowledged: BTreeMap<u64, Acknowledged>,
    /// The newest that a read has shown.
    seen: u64,
    reads: u64,
}

#[derive(Default)]
struct Inner {
    books: BTreeMap<String, Book>,
    failure: Option<String>,
    opened: u64,
    holds: Vec<AcknowledgedHold>,
    is_append_only: bool,
}

/// The book of all clients. Clones are the same.
#[derive(Clone)]
pub struct Oracle {
    inner: Arc<Mutex<Inner>>,
    trace: Trace,
}

impl Oracle {
    /// Nothing was promised yet.
    #[must_use]
    pub fn new(trace: Trace) -> Self {
        Self { inner: Arc::default(), trace }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on agents only add files, so every backup depends on the bundles of the earlier ones.
    pub fn make_sources_append_only(&self) {
        self.lock().is_append_only = true;
    }

    /// Whether [`Oracle::make_sources_append_only`] was called.
    #[must_use]
    pub fn are_sources_append_only(&self) -> bool {
        self.lock().is_append_only
    }

    /// Says that something happened that never may. The first one counts.
    pub fn fail(&self, what: impl Display) {
        let what = what.to_string();
        self.trace.note(format!("FAILED {what}"));
        self.lock().failure.get_or_insert(what);
    }

    /// What failed, if anything did.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// Notes a point that was acknowledged to its agent.
    pub fn acknowledged(&self, cluster: &str, point: &v1::Point, files: Arc<Files>) {
        let at = self.trace.now();
        let mut inner = self.lock();
        let book = inner.books.entry(cluster.to_owned()).or_default();
        let new =
            Acknowledged { manifest: point.manifest_id.to_vec(), epoch: point.epoch, files, at };
        let twice = book.acknowledged.insert(point.sequence, new);
        drop(inner);
        if twice.is_some() {
            self.fail(format!("{cluster}@{} was acknowledged to two backups", point.sequence));
        }
    }

    /// The newest acknowledged point of a cluster; 0: none.
    #[must_use]
    pub fn newest(&self, cluster: &str) -> u64 {
        let inner = self.lock();
        let book = inner.books.get(cluster);
        book.and_then(|book| book.acknowledged.keys().next_back().copied()).unwrap_or(0)
    }

    /// The newest that anybody was told of: what a read that begins now must at least show.
    #[must_use]
    pub fn floor(&self, cluster: &str) -> u64 {
        let newest = self.newest(cluster);
        self.lock().books.get(cluster).map_or(0, |book| book.seen.max(newest))
    }

    /// A linearizable read showed this newest point; `floor` is what [`Oracle::floor`] said before it.
    pub fn read(&self, cluster: &str, floor: u64, sequence: u64, manifest: &[u8]) {
        if sequence < floor {
            self.fail(format!(
                "invariant_r4: a read of {cluster} showed point {sequence}, and {floor} was known before it"
            ));
        }
        let mut inner = self.lock();
        let book = inner.books.entry(cluster.to_owned()).or_default();
        book.seen = book.seen.max(sequence);
        book.reads += 1;
        let other =
            book.acknowledged.get(&sequence).is_some_and(|known| known.manifest != manifest);
        drop(inner);
        if other {
            self.fail(format!("invariant_b3: {cluster}@{sequence} has another manifest now"));
        }
    }

    /// All acknowledged points of a cluster.
    #[must_use]
    pub fn points(&self, cluster: &str) -> BTreeMap<u64, Acknowledged> {
        self.lock().books.get(cluster).map(|book| book.acknowledged.clone()).unwrap_or_default()
    }

    /// Records a hold that was acknowledged to a user.
    pub fn held(&self, hold: AcknowledgedHold) {
        self.lock().holds.push(hold);
    }

    /// All acknowledged holds.
    #[must_use]
    pub fn holds(&self) -> Vec<AcknowledgedHold> {
        self.lock().holds.clone()
    }

    /// A point was opened and compared.
    pub fn opened(&self) {
        self.lock().opened += 1;
    }

    /// Acknowledged points, reads, and points opened and compared.
    #[must_use]
    pub fn totals(&self) -> (u64, u64, u64) {
        let inner = self.lock();
        let points = inner.books.values().map(|book| book.acknowledged.len() as u64).sum();
        (points, inner.books.values().map(|book| book.reads).sum(), inner.opened)
    }
}
