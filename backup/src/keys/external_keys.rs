//! Keys that a backup does not contain, but that a source needs to decrypt its own data.

use std::any::Any;
use std::sync::Arc;

/// Keys that the user supplies, such as access to a Vault's seal key. Each source looks up its own
/// type.
#[derive(Clone, Default)]
pub struct ExternalKeys(Vec<Arc<dyn Any + Send + Sync>>);

impl ExternalKeys {
    /// Adds a key, which takes precedence over earlier keys of its type.
    pub fn insert<T: Any + Send + Sync>(&mut self, key: T) {
        self.0.push(Arc::new(key));
    }

    /// Returns the key of type `T`, if there is one.
    pub fn get<T: Any>(&self) -> Option<&T> {
        self.0.iter().rev().find_map(|key| (**key).downcast_ref::<T>())
    }
}
