//! Where a snapshot came from, as its point keeps it: a restore that is told no address goes there.

use bundle::{Item, ItemKind};
use serde::{Deserialize, Serialize};

use super::Endpoint;
use super::taken::{ORIGIN, attribute};

/// What the root of such a source tells.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// How a Vault was reached, if the source is one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) vault: Vec<Endpoint>,
    /// How a Consul was reached, if the snapshot is of one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) consul: Vec<Endpoint>,
    /// `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) app_binding: Option<String>,
    /// Beneath which of Consul's keys a Vault is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) folder: Option<String>,
    /// Of a Vault's unseal keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<String>,
}

impl Origin {
    /// Of the root of such a source; none of all other items.
    pub(crate) fn of(item: &Item) -> Option<Self> {
        let is_root = item.kind == ItemKind::Record && item.key.path.is_empty();
        serde_json::from_slice(attribute(item, ORIGIN).filter(|_| is_root)?).ok()
    }
}
