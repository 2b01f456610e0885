//! The simulated object store that all coordinators share. It can reject requests or lose responses
//! at random.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use coordinator_core::{
    BundleRow, CatalogRecord, FLEET_RECORD_DIRECTORY, FleetRecord, FleetRecordName, RecordName,
    State,
};
use proto::messages::record_signature::SignedRecord;
use proto_types::{BundleId, LogIndex, SignedHeader};
use storage::bucket::Bucket;
use storage::bundles::{BucketBundleStore, BundleStore};
use storage_testing::bucket::{SimObjects, SimRequestOutcome};

/// The store and its failure rate. Clones share their state.
#[derive(Clone)]
pub struct FaultyObjectStore {
    store: SimObjects,
    failing: Arc<Mutex<u16>>,
}

impl FaultyObjectStore {
    /// Creates an empty store. `seed` determines which requests fail.
    pub fn new(seed: u64) -> Self {
        let random = Mutex::new(fastrand::Rng::with_seed(seed));
        let failing = Arc::new(Mutex::new(0));
        let rate = failing.clone();
        let outcomes = move || {
            let mut random = random.lock().unwrap_or_else(PoisonError::into_inner);
            if random.u16(0..1000) >= *rate.lock().unwrap_or_else(PoisonError::into_inner) {
                return SimRequestOutcome::Answered;
            }
            if random.bool() { SimRequestOutcome::Refused } else { SimRequestOutcome::Unanswered }
        };
        Self { store: SimObjects::new(Arc::new(outcomes)), failing }
    }

    /// Returns the bucket handle for the coordinators.
    pub fn bucket(&self) -> Bucket {
        self.store.bucket()
    }

    /// Sets the failure rate, in requests per thousand.
    pub fn set_failing(&self, of_thousand: u16) {
        *self.failing.lock().unwrap_or_else(PoisonError::into_inner) = of_thousand;
    }

    /// Returns whether the object that the state references for a bundle exists and is intact, or
    /// `None` if the state references no object.
    pub fn holds(&self, id: &BundleId, row: &BundleRow) -> Option<bool> {
        let store = BucketBundleStore::new(self.store.without_faults(), row.object?);
        Some(store.read(id).is_ok_and(|content| BundleId::of(&content) == *id))
    }

    /// Returns the clusters' records in the catalog.
    pub fn catalog(&self) -> Vec<CatalogRecord> {
        let store = self.store.without_faults();
        let listed = store.list("catalog").expect("it can be listed");
        let read = |path: String| {
            let name: RecordName = path.trim_start_matches("catalog/").parse().ok()?;
            let bytes = store.read_range(&path, 0, usize::MAX).expect("readable");
            Some(CatalogRecord::decode(name, &bytes).expect("an intact record"))
        };
        listed.into_iter().filter_map(|object| read(object.name)).collect()
    }

    /// Returns the newest fleet record.
    pub fn fleet_record(&self) -> Option<FleetRecord> {
        let store = self.store.without_faults();
        let listed = store.list(FLEET_RECORD_DIRECTORY).expect("it can be listed");
        let name = listed.iter().filter_map(|it| it.name.parse::<FleetRecordName>().ok()).max()?;
        let path = name.to_string();
        let bytes = store.read_range(&path, 0, usize::MAX).expect("readable");
        let signed = SignedRecord::decode(&path, &bytes).expect("an intact record");
        Some(FleetRecord::decode(name, signed.body()).expect("a valid record"))
    }

    /// Returns the underlying store, which can delay deletes.
    pub const fn store(&self) -> &SimObjects {
        &self.store
    }

    /// Returns the signed headers of those objects that exist.
    pub fn headers(
        &self,
        objects: BTreeMap<BundleId, LogIndex>,
    ) -> BTreeMap<BundleId, SignedHeader> {
        let read = |(id, generation): (BundleId, LogIndex)| {
            let store = BucketBundleStore::new(self.store.without_faults(), generation);
            Some((id, store.header(&id).ok()?))
        };
        objects.into_iter().filter_map(read).collect()
    }

    /// Flips a bit in every object of a bundle.
    pub fn corrupt(&self, bundle: BundleId) {
        let store = self.store.without_faults();
        let names = store.list("").expect("it can be listed").into_iter().map(|object| object.name);
        for name in names.filter(|name| name.contains(&bundle.to_string())) {
            let mut content = store.read_range(&name, 0, usize::MAX).expect("readable").to_vec();
            content[20] ^= 2;
            store.delete(&name).expect("it can be deleted");
            store.put_new(&name, content).expect("it can be written");
        }
    }

    /// Returns the name of the first object that contains these bytes.
    pub fn find(&self, bytes: &[u8]) -> Option<String> {
        let store = self.store.without_faults();
        let objects = store.list("").expect("it can be listed");
        objects.into_iter().map(|object| object.name).find(|name| {
            let content = store.read_range(name, 0, usize::MAX).expect("it can be read");
            memchr::memmem::find(&content, bytes).is_some()
        })
    }
}

/// Returns whether bundles are migrating between the disks and the bucket.
pub fn is_migrating(state: &State) -> bool {
    let location = state.location();
    location.changed.get() > 0 && !location.settled
}
