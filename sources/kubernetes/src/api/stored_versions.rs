//! Reads custom resources that are still stored in an earlier CRD version.
//!
//! Objects keep their stored version until they are next written. Without a conversion webhook,
//! reading them in the new version prunes fields that only the old one has, so they are read in the
//! version that has all of their fields.

use std::borrow::Cow;
use std::collections::HashMap;

use serde_json::Value;
use zeroize::Zeroizing;

use super::kinds::{ServedKind, name_of};
use super::list::{ListEvent, ListSelector, Lister};
use super::{ApiFailure, KubeApi, pruned_fields};
use crate::objects::name::ObjectName;
use crate::objects::normalize;

/// An earlier version in which objects may still be stored, with fields that the current version
/// prunes.
#[derive(Debug, Clone)]
pub(crate) struct EarlierStoredVersion {
    kind: ServedKind,
    schema: Value,
    /// The schema of the current storage version.
    now: Value,
}

impl EarlierStoredVersion {
    /// Returns such versions of a CRD, which is rare. Only served versions can be read. A
    /// conversion webhook is assumed to be lossless.
    pub(crate) fn of(definition: &Value, versions: &[ServedKind]) -> Vec<Self> {
        let (spec, stored) = (&definition["spec"], &definition["status"]["storedVersions"]);
        let all = || spec["versions"].as_array().into_iter().flatten();
        let now = all().find(|version| version["storage"] == true);
        let Some(now) = now.filter(|_| {
            spec["conversion"]["strategy"] != "Webhook" && spec["preserveUnknownFields"] != true
        }) else {
            return Vec::new();
        };
        let is_stored = |version: &&Value| {
            let mut stored = stored.as_array().into_iter().flatten();
            version["name"] != now["name"] && stored.any(|name| *name == version["name"])
        };
        let schema = |version: &Value| version["schema"]["openAPIV3Schema"].clone();
        let earlier = all().filter(is_stored).filter_map(|version| {
            let kind = versions.iter().find(|kind| version["name"] == kind.version)?;
            Some(Self { kind: kind.clone(), schema: schema(version), now: schema(now) })
        });
        let may_have_more = |earlier: &Self| {
            pruned_fields::may_drop(&earlier.schema, &earlier.now, earlier.ignored())
        };
        earlier.filter(|earlier| earlier.kind.is_listable() && may_have_more(earlier)).collect()
    }

    const fn ignored(&self) -> &'static [&'static str] {
        pruned_fields::ignored_fields(self.kind.has_status)
    }

    /// Returns whether an object read in this version has fields that the current version would
    /// prune.
    fn has_pruned_fields(&self, object: &Value) -> bool {
        pruned_fields::drops(object, &self.schema, &self.now, self.ignored())
    }
}

fn version_of(object: &Value) -> &str {
    object["metadata"]["resourceVersion"].as_str().unwrap_or_default()
}

/// The objects of a kind that have more fields in an earlier version, by path.
#[derive(Default)]
pub(crate) struct EarlierVersionObjects(HashMap<Vec<u8>, (ServedKind, Zeroizing<Vec<u8>>)>);

impl EarlierVersionObjects {
    pub(crate) async fn list(
        api: &KubeApi,
        earlier: &[EarlierStoredVersion],
        which: &ListSelector,
    ) -> Result<Self, ApiFailure> {
        let mut found = HashMap::new();
        for earlier in earlier {
            let kind = &earlier.kind;
            let each = |listed| {
                let ListEvent::Object(object) = listed else { return };
                let name = name_of(kind, &object).filter(|_| earlier.has_pruned_fields(&object));
                let Some(name) = name else { return };
                found.insert(name.path(), (kind.clone(), normalize::encode(&object)));
            };
            Lister::of_contents(api, kind, which.clone()).all(each).await?;
        }
        Ok(Self(found))
    }

    /// Returns the most complete form of an object, with its version. An object that was written
    /// since the earlier read is returned as is.
    pub(crate) fn most_complete<'k>(
        &self,
        kind: &'k ServedKind,
        object: Value,
    ) -> (Cow<'k, ServedKind>, Value) {
        let name = if self.0.is_empty() { None } else { name_of(kind, &object) };
        let fuller = name.and_then(|name| self.0.get(&name.path())).and_then(|(kind, bytes)| {
            let fuller: Value = backup::json::parse(bytes).ok()?;
            (version_of(&fuller) == version_of(&object)).then(|| (kind.clone(), fuller))
        });
        match fuller {
            Some((kind, fuller)) => (Cow::Owned(kind), fuller),
            None => (Cow::Borrowed(kind), object),
        }
    }
}

/// Reads a single object in the version that has all of its fields.
pub(crate) async fn read(
    api: &KubeApi,
    kind: &ServedKind,
    earlier: &[EarlierStoredVersion],
    name: &ObjectName,
) -> Result<(ServedKind, Value), ApiFailure> {
    for earlier in earlier {
        let object = earlier.kind.read(api, name).await?;
        if earlier.has_pruned_fields(&object) {
            return Ok((earlier.kind.clone(), object));
        }
    }
    Ok((kind.clone(), kind.read(api, name).await?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::name::KindName;

    fn kind(version: &str) -> ServedKind {
        ServedKind {
            name: KindName::new("up.example", "Tank"),
            version: version.to_owned(),
            plural: "tanks".to_owned(),
            namespaced: true,
            has_status: true,
            is_mixed: false,
            verbs: ["get", "list"].map(str::to_owned).to_vec(),
        }
    }

    #[test]
    fn kubernetes_earlier_versions_are_read_only_for_extra_fields() {
        let version = |name: &str, field: &str| {
            let spec = json!({"type": "object", "properties": {field: {"type": "string"}}});
            let schema = json!({"type": "object", "properties": {"spec": spec}});
            json!({"name": name, "storage": name == "v2", "schema": {"openAPIV3Schema": schema}})
        };
        for (field, stored, strategy, served, expected) in [
            ("old", json!(["v1", "v2"]), "None", "v1", 1),
            ("old", json!(["v2"]), "None", "v1", 0),
            ("new", json!(["v1", "v2"]), "None", "v1", 0),
            ("old", json!(["v1", "v2"]), "Webhook", "v1", 0),
            ("old", json!(["v1", "v2"]), "None", "v0", 0),
        ] {
            let definition = json!({"status": {"storedVersions": stored},
                "spec": {"conversion": {"strategy": strategy},
                    "versions": [version("v1", field), version("v2", "new")]}});
            let found = EarlierStoredVersion::of(&definition, &[kind("v2"), kind(served)]);
            assert_eq!(found.len(), expected, "{field} {stored} {strategy} {served}");
        }
    }

    #[test]
    fn kubernetes_an_object_written_since_uses_current_version() {
        let object = |version: &str, field: &str| {
            json!({"metadata": {"name": "one", "namespace": "n", "resourceVersion": version},
                "spec": {field: "1"}})
        };
        let old = object("7", "old");
        let path = name_of(&kind("v1"), &old).unwrap().path();
        let fuller =
            EarlierVersionObjects(HashMap::from([(path, (kind("v1"), normalize::encode(&old)))]));
        for (now, expected) in [("7", ("v1", old)), ("8", ("v2", object("8", "new")))] {
            let read_in = kind("v2");
            let (kind, object) = fuller.most_complete(&read_in, object(now, "new"));
            assert_eq!((&*kind.version, object), expected);
        }
    }
}
