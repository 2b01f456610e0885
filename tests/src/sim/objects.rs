//! The object store of a simulated fleet: one for all coordinators, which now and then refuses requests or
//! loses answers.

use std::sync::{Arc, Mutex, PoisonError};

use coordinator_core::{BundleRow, State};
use proto_types::BundleId;
use storage::bucket::Bucket;
use storage::bucket::sim::{Fate, SimObjects};
use storage::bundles::{BucketBundleStore, BundleStore};

/// The store and its troubles. Clones are the same.
#[derive(Clone)]
pub struct Objects {
    store: SimObjects,
    failing: Arc<Mutex<u16>>,
}

impl Objects {
    /// An empty one; which requests fail follows from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let random = Mutex::new(fastrand::Rng::with_seed(seed));
        let failing = Arc::new(Mutex::new(0));
        let rate = failing.clone();
        let fates = move || {
            let mut random = random.lock().unwrap_or_else(PoisonError::into_inner);
            if random.u16(0..1000) >= *rate.lock().unwrap_or_else(PoisonError::into_inner) {
                return Fate::Answered;
            }
            if random.bool() { Fate::Refused } else { Fate::Unanswered }
        };
        Self { store: SimObjects::new(Arc::new(fates)), failing }
    }

    /// The coordinators' way to it.
    #[must_use]
    pub fn bucket(&self) -> Bucket {
        self.store.bucket()
    }

    /// So many requests out of a thousand fail from now on.
    pub fn set_failing(&self, of_thousand: u16) {
        *self.failing.lock().unwrap_or_else(PoisonError::into_inner) = of_thousand;
    }

    /// Whether the object that the state names for a bundle is there, whole; `None`: it names none.
    #[must_use]
    pub fn holds(&self, id: &BundleId, row: &BundleRow) -> Option<bool> {
        let store = BucketBundleStore::new(self.store.without_faults(), row.object?);
        Some(store.read(id).is_ok_and(|content| BundleId::of(&content) == *id))
    }

    /// Flips a bit in every object of a bundle.
    ///
    /// # Panics
    /// When the store in memory fails.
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

    /// The first object that holds these bytes.
    ///
    /// # Panics
    /// When the store in memory cannot be read.
    #[must_use]
    pub fn find(&self, bytes: &[u8]) -> Option<String> {
        let store = self.store.without_faults();
        let objects = store.list("").expect("it can be listed");
        objects.into_iter().map(|object| object.name).find(|name| {
            let content = store.read_range(name, 0, usize::MAX).expect("it can be read");
            content.windows(bytes.len()).any(|window| window == bytes)
        })
    }
}

/// Whether bundles are on their way from the disks to the bucket, or back.
#[must_use]
pub fn are_moving(state: &State) -> bool {
    let home = state.home();
    home.changed.get() > 0 && !home.settled
}
