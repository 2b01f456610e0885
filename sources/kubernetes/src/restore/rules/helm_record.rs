//! Decodes and edits Helm's release records, which are stored in Secrets or ConfigMaps.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use backup::items::secret_objects::HELM_RECORD_PREFIX as NAME_PREFIX;
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::api::kinds::ServedKinds;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::yaml_file;
use crate::restore::rules::namespace_mapping::rewrite_namespaces;

/// Limit for a decompressed record. The compressed form is at most 1 MiB.
const RELEASE_BYTES_MAX: u64 = 64 << 20;

/// Returns the release name and revision, if this is the name of a record.
pub(crate) fn revision_of(name: &ObjectName) -> Option<(&str, u64)> {
    let (release, revision) = name.name.strip_prefix(NAME_PREFIX)?.rsplit_once(".v")?;
    let is_storage = name.kind.is("", "Secret") || name.kind.is("", "ConfigMap");
    is_storage.then_some((release, revision.parse().ok()?))
}

/// The progress of `helm uninstall`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Uninstallation {
    Begun,
    Finished,
}

/// Returns the progress, if a stored object is the record of a release that is being, or has been, uninstalled.
pub(crate) fn uninstallation(object: &[u8]) -> Option<Uninstallation> {
    // Searching is much faster than parsing.
    str::from_utf8(object).ok().filter(|it| it.contains("\"uninstall"))?;
    let object: Value = backup::json::parse(object).ok()?;
    let labels = &object["metadata"]["labels"];
    match text(&labels["status"]) {
        _ if labels["owner"] != "helm" => None,
        "uninstalling" => Some(Uninstallation::Begun),
        "uninstalled" => Some(Uninstallation::Finished),
        _ => None,
    }
}

/// Returns the namespace and name of the release that manages an object or is recorded in it.
pub(crate) fn release_of(object: &Value) -> Option<(&str, &str)> {
    let (metadata, annotations) = (&object["metadata"], &object["metadata"]["annotations"]);
    match text(&metadata["name"]).starts_with(NAME_PREFIX) {
        true => metadata["namespace"].as_str().zip(metadata["labels"]["name"].as_str()),
        false => annotations["meta.helm.sh/release-namespace"]
            .as_str()
            .zip(annotations["meta.helm.sh/release-name"].as_str()),
    }
}

/// One revision of a release.
#[derive(Clone)]
pub(crate) struct HelmRecord {
    /// The Secret or ConfigMap.
    pub(crate) object: Value,
    pub(crate) release: Value,
}

impl HelmRecord {
    pub(crate) fn decode(object: &Value) -> Option<Self> {
        let mut bytes = BASE64_STANDARD.decode(object["data"]["release"].as_str()?).ok()?;
        if object["kind"] == "Secret" {
            bytes = BASE64_STANDARD.decode(bytes).ok()?;
        }
        let mut json = Zeroizing::new(Vec::new());
        GzDecoder::new(&bytes[..]).take(RELEASE_BYTES_MAX).read_to_end(&mut json).ok()?;
        let release = backup::json::parse(&json).ok().filter(|it| it["info"].is_object())?;
        Some(Self { object: object.clone(), release })
    }

    pub(crate) fn encode(mut self) -> Value {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        // Writing to memory cannot fail.
        let _ = encoder.write_all(&crate::objects::normalize::encode(&self.release));
        let mut encoded = BASE64_STANDARD.encode(encoder.finish().unwrap_or_default());
        if self.object["kind"] == "Secret" {
            encoded = BASE64_STANDARD.encode(encoded);
        }
        self.object["data"]["release"] = encoded.into();
        self.object
    }

    pub(crate) fn status(&self) -> &str {
        text(&self.release["info"]["status"])
    }

    pub(crate) fn chart_name(&self) -> &str {
        text(&self.release["chart"]["metadata"]["name"])
    }

    /// Returns the values that the user supplied.
    pub(crate) fn values(&self) -> serde_json::Map<String, Value> {
        self.release["config"].as_object().cloned().unwrap_or_default()
    }

    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        ["manifest", "config", "chart"]
            .iter()
            .all(|field| self.release[field] == other.release[field])
    }

    pub(crate) fn superseded(mut self) -> Self {
        self.release["info"]["status"] = "superseded".into();
        self.object["metadata"]["labels"]["status"] = "superseded".into();
        self
    }

    /// Returns this revision under a new number, as `helm rollback` records it.
    pub(crate) fn rolled_back(mut self, revision: u64, time: &str) -> Self {
        self.release["info"]["description"] =
            format!("Rollback to {} by strongroom restore", self.release["version"]).into();
        self.release["info"]["last_deployed"] = time.into();
        self.release["version"] = revision.into();
        let metadata = &mut self.object["metadata"];
        metadata["name"] =
            format!("{NAME_PREFIX}{}.v{revision}", text(&self.release["name"])).into();
        metadata["labels"]["version"] = revision.to_string().into();
        self
    }

    /// Returns the objects of the release, without its hooks.
    pub(crate) fn objects(&self, kinds: &ServedKinds) -> Option<Vec<ObjectName>> {
        let objects = parse_manifest(text(&self.release["manifest"]))?;
        Some(
            objects
                .iter()
                .map(|it| object_name(it, text(&self.release["namespace"]), kinds))
                .collect(),
        )
    }

    /// Returns the objects that the release's hooks create.
    pub(crate) fn hooks(&self, kinds: &ServedKinds) -> Vec<ObjectName> {
        let is_for_deletion = |hook: &&Value| {
            elements(&hook["events"]).iter().all(|it| text(it).ends_with("-delete"))
        };
        let hooks = elements(&self.release["hooks"])
            .iter()
            .filter(|hook| hook["events"].is_null() || !is_for_deletion(hook));
        let objects = hooks.filter_map(|hook| parse_manifest(text(&hook["manifest"]))).flatten();
        objects.map(|it| object_name(&it, text(&self.release["namespace"]), kinds)).collect()
    }

    /// Moves the release to its mapped namespace. If the original still exists, objects outside the
    /// mapped namespaces remain the original's: they are removed from the record and returned.
    pub(crate) fn map_namespaces(
        &mut self,
        names: &BTreeMap<String, String>,
        kinds: &ServedKinds,
        has_original: bool,
    ) -> Option<Vec<String>> {
        let original = text(&self.release["namespace"]).to_owned();
        let mut shared = Vec::new();
        let mut rewrite = |holder: &mut Value| {
            let mut manifest = String::new();
            for mut object in parse_manifest(text(&holder["manifest"]))? {
                let name = object_name(&object, &original, kinds);
                if has_original && crate::restore::rules::decide::mapped(&name, names) == name {
                    shared.push(name.to_string());
                    continue;
                }
                rewrite_namespaces(&name.kind, &mut object, names);
                manifest += &format!("---\n{}", yaml_file::format(&object));
            }
            holder.as_object_mut()?.insert("manifest".to_owned(), manifest.into());
            Some(())
        };
        rewrite(&mut self.release)?;
        if let Some(hooks) = self.release.get_mut("hooks").and_then(Value::as_array_mut) {
            hooks.iter_mut().try_for_each(rewrite)?;
            hooks.retain(|hook| hook["manifest"] != "");
        }
        if let Some(values) = self.release.get_mut("config") {
            rewrite_namespaces(&KindName::new("", "Values"), values, names);
        }
        self.release["namespace"] = self.object["metadata"]["namespace"].clone();
        Some(shared)
    }
}

fn parse_manifest(manifest: &str) -> Option<Vec<Value>> {
    let documents = yaml_file::parse_documents(manifest)?;
    let objects = documents.into_iter().flat_map(|document| match document.get("items") {
        Some(items) if text(&document["kind"]).ends_with("List") => elements(items).to_vec(),
        _ => vec![document],
    });
    Some(objects.filter(Value::is_object).collect())
}

fn object_name(object: &Value, release_namespace: &str, kinds: &ServedKinds) -> ObjectName {
    let group = text(&object["apiVersion"]).rsplit_once('/').unwrap_or_default().0;
    let kind = KindName::new(group, text(&object["kind"]));
    let namespace = object["metadata"]["namespace"].as_str().filter(|it| !it.is_empty());
    let is_namespaced = kinds.get(&kind).is_none_or(|it| it.namespaced);
    let namespace = is_namespaced.then(|| namespace.unwrap_or(release_namespace).to_owned());
    ObjectName { kind, namespace, name: text(&object["metadata"]["name"]).to_owned() }
}
