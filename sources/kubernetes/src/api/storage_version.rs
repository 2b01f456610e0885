//! Selects the storage version for reading, and thus restoring, custom resources.
//!
//! Another version may prune fields, and would need a conversion webhook, which is not running yet
//! in a rebuilt cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, stream};
use serde_json::Value;

use super::KubeApi;
use super::kinds::{ServedKind, ServedKinds};
use super::stored_versions::EarlierStoredVersion;
use crate::objects::name::{KindName, ObjectName};

const MAX_CONCURRENT_LOOKUPS: usize = 8;

/// Caches the storage version of each kind that is served in several versions. Each CRD is fetched
/// once.
#[derive(Default)]
pub(crate) struct StorageVersionCache(BTreeMap<KindName, VersionChoice>);

struct VersionChoice {
    /// The versions that were served when the CRD was read.
    versions: Vec<ServedKind>,
    chosen: Option<ServedKind>,
    earlier: Arc<Vec<EarlierStoredVersion>>,
}

impl StorageVersionCache {
    /// Invalidates the cache, because CRDs may have changed.
    pub(crate) fn invalidate(&mut self) {
        // Keep the chosen versions in case a CRD cannot be read next time.
        self.0.values_mut().for_each(|choice| choice.versions.clear());
    }

    /// Selects the storage version of each kind for which `reads` is true. Without permission to
    /// read CRDs, the server's preferred version is used.
    pub(crate) async fn prefer(
        &mut self,
        api: &KubeApi,
        kinds: &mut ServedKinds,
        reads: impl Fn(&KindName) -> bool,
    ) {
        let mut asked = Vec::new();
        for kind in kinds.listable() {
            let versions: Vec<ServedKind> = kinds.versions(&kind.name).cloned().collect();
            // Groups without a dot are built in, and the server converts them itself.
            let has_choice = versions.len() > 1 && kind.name.group.contains('.');
            let is_known = self.0.get(&kind.name).is_some_and(|choice| choice.versions == versions);
            if has_choice && !is_known && reads(&kind.name) {
                asked.push((kind.clone(), versions));
            }
        }
        let known = &*kinds;
        let ask = |(kind, versions): (ServedKind, Vec<ServedKind>)| async move {
            let definition = definition(api, known, &kind).await?;
            let chosen = chosen(&definition, &versions).cloned();
            let earlier = Arc::new(EarlierStoredVersion::of(&definition, &versions));
            Some((kind.name, VersionChoice { versions, chosen, earlier }))
        };
        let answers: Vec<_> =
            stream::iter(asked).map(ask).buffer_unordered(MAX_CONCURRENT_LOOKUPS).collect().await;
        self.0.extend(answers.into_iter().flatten());
        for (name, VersionChoice { chosen, earlier, .. }) in &self.0 {
            if let Some(kind) = chosen.as_ref().filter(|kind| kinds.still_serves(kind)) {
                kinds.choose(kind.clone());
                kinds.set_earlier_versions(name, earlier.clone());
            }
        }
    }
}

/// Returns the other versions in which a kind can be listed, storage version first.
pub(crate) async fn alternative_versions(
    api: &KubeApi,
    kinds: &ServedKinds,
    kind: &ServedKind,
) -> Vec<ServedKind> {
    let mut others: Vec<ServedKind> = kinds
        .versions(&kind.name)
        .filter(|other| other.version != kind.version && other.supports("list"))
        .cloned()
        .collect();
    if others.len() > 1 {
        // Without permission to read CRDs, the server's order is kept.
        let definition = definition(api, kinds, kind).await.unwrap_or_default();
        let stored = stored(&definition);
        others.sort_by_key(|other| Some(other.version.as_str()) != stored);
    }
    others
}

/// Returns the name of a kind's CRD.
pub(crate) fn definition_of(kind: &ServedKind) -> ObjectName {
    let definitions = KindName::new("apiextensions.k8s.io", "CustomResourceDefinition");
    ObjectName { kind: definitions, namespace: None, name: kind.resource() }
}

/// Fetches a kind's CRD, if it exists and is readable.
pub(crate) async fn definition(
    api: &KubeApi,
    kinds: &ServedKinds,
    kind: &ServedKind,
) -> Option<Value> {
    let name = definition_of(kind);
    kinds.get(&name.kind)?.read(api, &name).await.ok()
}

/// Returns a CRD's storage version.
fn stored(definition: &Value) -> Option<&str> {
    let mut versions = definition["spec"]["versions"].as_array()?.iter();
    versions.find(|version| version["storage"] == true)?["name"].as_str()
}

/// Returns the storage version, if it is served and listable.
fn chosen<'k>(definition: &Value, versions: &'k [ServedKind]) -> Option<&'k ServedKind> {
    let stored = stored(definition)?;
    versions.iter().find(|kind| kind.version == stored && kind.supports("list"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_defined_kinds_are_read_in_storage_version() {
        let kind = |version: &str, verb: &str| ServedKind {
            name: KindName::new("example.com", "Boat"),
            version: version.to_owned(),
            plural: "boats".to_owned(),
            namespaced: true,
            has_status: false,
            is_mixed: false,
            verbs: vec![verb.to_owned()],
        };
        let served = [kind("v2", "list"), kind("v1", "list"), kind("v0", "get")];
        for (stored, conversion, expected) in [
            ("v1", "None", Some("v1")),
            ("v1", "Webhook", Some("v1")),
            ("v2", "None", Some("v2")),
            ("v0", "None", None),
            ("v1beta1", "None", None),
        ] {
            let version = |name: &str| json!({"name": name, "storage": name == stored});
            let definition = json!({"spec": {"conversion": {"strategy": conversion},
                "versions": [version("v2"), version("v1"), version("v1beta1"), version("v0")]}});
            let found = chosen(&definition, &served).map(|kind| &*kind.version);
            assert_eq!(found, expected, "{stored} {conversion}");
        }
        assert_eq!(chosen(&Value::Null, &served), None);
    }
}
