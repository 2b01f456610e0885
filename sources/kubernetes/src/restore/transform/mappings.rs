//! Decides which fields `--map-image` and `--map-storage-class` change, and changes them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::{TransformOutcome, image_reference};
use crate::objects::name::KindName;
use crate::objects::operator_rules::OperatorRule;

/// The annotation that preceded `storageClassName`, as a segment of a JSON pointer.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io~1storage-class";
const LAST_APPLIED: &str = "kubectl.kubernetes.io~1last-applied-configuration";
/// Separates the class from the resource in the key of a ResourceQuota.
const QUOTA_INFIX: &str = ".storageclass.storage.k8s.io/";
/// The endings of the names of maps whose keys are chosen by users.
const FREE_FORM_MAPS: [&str; 4] = ["labels", "annotations", "selector", "volumeattributes"];

/// New storage classes and image prefixes, by the old ones.
#[derive(Debug, Clone, Default)]
pub(super) struct NameMappings {
    pub storage_classes: BTreeMap<String, String>,
    pub image_prefixes: BTreeMap<String, String>,
}

/// A field that a mapping matches, but that is not known to hold an image or a class.
pub(super) struct UnmappedField {
    path: Vec<String>,
    value: String,
    is_image: bool,
}

/// The location of a string in an object, as the segments of a JSON pointer.
#[derive(Clone, Copy)]
struct FieldPath<'a>(&'a [String]);

impl FieldPath<'_> {
    /// Returns the lowercase name of the field, or of the one that is `levels` above it. An element
    /// has the name of its list.
    fn name(self, levels: usize) -> String {
        let mut names = self.0.iter().rev().filter(|it| !is_index(it));
        names.nth(levels).map(|it| it.to_ascii_lowercase()).unwrap_or_default()
    }

    fn ends_with(self, pattern: &str) -> bool {
        let mut segments = self.0.iter().rev();
        pattern.rsplit('/').all(|expected| {
            segments.next().is_some_and(|it| it == expected || expected == "*" && is_index(it))
        })
    }

    fn is_among(self, pointers: &[String]) -> bool {
        let mut patterns = pointers.iter().filter_map(|it| it.strip_prefix('/'));
        patterns.any(|it| it.split('/').count() == self.0.len() && self.ends_with(it))
    }

    fn is_in_free_form_map(self) -> bool {
        let mut parents = self.0.iter().rev().skip(1).map(|it| it.to_ascii_lowercase());
        parents.any(|parent| FREE_FORM_MAPS.iter().any(|it| parent.ends_with(it)))
    }

    fn is_pod_image(self) -> bool {
        let lists = ["containers", "initContainers", "ephemeralContainers"];
        lists.iter().any(|list| self.ends_with(&format!("{list}/*/image")))
            || self.ends_with("volumes/*/image/reference")
    }

    fn has_image_name(self) -> bool {
        let name = self.name(0);
        ["image", "images", "imagename"].iter().any(|it| name.ends_with(it))
            || ["repository", "reference", "name"].contains(&&*name)
                && self.name(1).ends_with("image")
    }
}

impl NameMappings {
    /// Returns the flags that request the mappings.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let classes = self.storage_classes.iter().map(class_flag);
        classes.chain(self.image_prefixes.iter().map(image_flag))
    }

    /// Maps an object's images and storage classes. `rules` are those that match it.
    pub(super) fn apply(
        &self,
        kind: &KindName,
        rules: &[&OperatorRule],
        object: &mut Value,
        outcome: &mut TransformOutcome,
    ) -> Vec<UnmappedField> {
        let mut unmapped = Vec::new();
        if kind.is("", "Secret") || kind.is_crd() {
            return unmapped;
        }
        let is_custom = kind.is_extension();
        visit_strings(object, &mut Vec::new(), &mut |path, text| {
            let is_field = !path.is_in_free_form_map();
            let image_rule = rules.iter().find(|it| is_field && path.is_among(&it.images));
            let class_rule = rules.iter().find(|it| is_field && path.is_among(&it.storage_classes));
            let is_image = match is_custom {
                true => is_field && path.has_image_name() && image_reference::is_qualified(text),
                false => path.is_pod_image(),
            };
            let is_class = match is_custom {
                true => is_field && ["storageclass", "storageclassname"].contains(&&*path.name(0)),
                false => path.ends_with("spec/storageClassName"),
            } || path.ends_with(&format!("annotations/{CLASS_ANNOTATION}"));
            let mapped = if is_image || image_rule.is_some() {
                self.map_image(text)
            } else if is_class || class_rule.is_some() {
                let mapping = self.storage_classes.get_key_value(text.as_str());
                mapping.map(|it| (class_flag(it), it.1.clone()))
            } else {
                let is_image = self.resembles_image(path, text);
                if is_image || self.resembles_class(path, text) {
                    let (path, value) = (path.0.to_vec(), text.clone());
                    unmapped.push(UnmappedField { path, value, is_image });
                }
                None
            };
            if let Some((flag, mapped)) = mapped {
                // A user's rule is counted wherever it matches.
                let rule = image_rule.or(class_rule).filter(|it| !it.is_from_user);
                outcome.applied.extend(rule.map(|it| it.name.clone()));
                outcome.applied.insert(flag);
                *text = mapped;
            }
        });
        if kind.is("", "ResourceQuota")
            && let Some(Value::Object(limits)) = object.pointer_mut("/spec/hard")
        {
            self.map_quota(limits, outcome);
        }
        unmapped
    }

    /// Returns the flag with the longest matching prefix, and the new reference.
    fn map_image(&self, image: &str) -> Option<(String, String)> {
        let prefixes = self.image_prefixes.iter();
        let matches =
            prefixes.filter_map(|it| Some((it, image_reference::strip_prefix(image, it.0)?)));
        let (mapping, rest) = matches.min_by_key(|(_, rest)| rest.len())?;
        Some((image_flag(mapping), format!("{}{rest}", mapping.1.trim_end_matches('/'))))
    }

    fn resembles_image(&self, path: FieldPath<'_>, text: &str) -> bool {
        if self.image_prefixes.is_empty() || path.ends_with(LAST_APPLIED) {
            return false;
        }
        let is_mapped = |image: &str| self.map_image(image).is_some();
        let is_name = !path.is_in_free_form_map() && image_reference::is_reference(text);
        is_name && path.has_image_name() && is_mapped(text)
            || is_name && path.name(0).ends_with("registry") && is_mapped(&format!("{text}/a/b"))
            || image_reference::qualified_in(text).any(is_mapped)
    }

    fn resembles_class(&self, path: FieldPath<'_>, text: &str) -> bool {
        self.storage_classes.contains_key(text)
            && path.name(0).contains("class")
            && path.0.iter().any(|it| it.to_ascii_lowercase().contains("storage"))
            && !path.is_in_free_form_map()
    }

    /// Moves the limits of mapped classes to the new classes, unless those have their own.
    fn map_quota(&self, limits: &mut Map<String, Value>, outcome: &mut TransformOutcome) {
        let mapping_of = |key: &str| {
            let (class, resource) = key.split_once(QUOTA_INFIX)?;
            let mapping = self.storage_classes.get_key_value(class)?;
            Some((mapping, format!("{}{QUOTA_INFIX}{resource}", mapping.1)))
        };
        let original = limits.clone();
        limits.retain(|key, _| mapping_of(key).is_none());
        for (key, limit) in original {
            let Some(((from, to), mapped)) = mapping_of(&key) else { continue };
            outcome.applied.insert(class_flag((from, to)));
            if limits.contains_key(&mapped) {
                outcome.warnings.insert(format!(
                    "its limit {key} is not mapped, because it already has one for the storage class \
                     {to}; check that this limit is enough for the PVCs of both classes"
                ));
                limits.entry(key).or_insert(limit);
            } else {
                outcome
                    .warnings
                    .insert(format!("its limits for the storage class {from} now apply to {to}"));
                limits.insert(mapped, limit);
            }
        }
    }
}

/// Returns warnings about the fields that still have their values in the transformed object.
pub(super) fn unmapped_warnings(fields: &[UnmappedField], object: &Value) -> Vec<String> {
    let is_unchanged = |field: &&UnmappedField| {
        object.pointer(&format!("/{}", field.path.join("/"))).is_some_and(|it| *it == field.value)
    };
    let pattern = |field: &UnmappedField| {
        let segments = field.path.iter().map(|it| if is_index(it) { "*" } else { it.as_str() });
        format!("/{}", segments.collect::<Vec<_>>().join("/"))
    };
    let warning = |(is_image, flag, subject): (bool, &str, &str)| {
        let fields = fields.iter().filter(|it| it.is_image == is_image).filter(is_unchanged);
        let patterns = Vec::from_iter(fields.map(pattern).collect::<BTreeSet<_>>());
        (!patterns.is_empty()).then(|| {
            format!(
                "{flag} does not change {}, which may name {subject}; to change it, use --rules or --transform",
                patterns.join(", ")
            )
        })
    };
    let subjects = [
        (true, "--map-image", "a container image"),
        (false, "--map-storage-class", "a storage class"),
    ];
    subjects.into_iter().filter_map(warning).collect()
}

pub(super) fn class_flag((from, to): (&String, &String)) -> String {
    format!("--map-storage-class {from}={to}")
}

fn image_flag((from, to): (&String, &String)) -> String {
    format!("--map-image {from}={to}")
}

fn is_index(segment: &str) -> bool {
    segment.parse::<usize>().is_ok()
}

fn visit_strings(
    value: &mut Value,
    path: &mut Vec<String>,
    visit: &mut impl FnMut(FieldPath<'_>, &mut String),
) {
    let children: Vec<(String, &mut Value)> = match value {
        Value::String(text) => return visit(FieldPath(path), text),
        Value::Array(list) => {
            list.iter_mut().enumerate().map(|(index, it)| (index.to_string(), it)).collect()
        }
        Value::Object(fields) => {
            let escape = |key: &str| key.replace('~', "~0").replace('/', "~1");
            fields.iter_mut().map(|(key, it)| (escape(key), it)).collect()
        }
        _ => return,
    };
    for (segment, child) in children {
        path.push(segment);
        visit_strings(child, path, visit);
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::operator_rules::BUILT_IN;

    /// Maps an object of the kind `GROUP/KIND`, and returns the warnings.
    fn map(kind: &str, object: &mut Value) -> String {
        let pairs = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(from, to)| (from.to_string(), to.to_string())).collect()
        };
        let mappings = NameMappings {
            storage_classes: pairs(&[("gp2", "fast"), ("gp3", "fast")]),
            image_prefixes: pairs(&[("docker.io", "hub"), ("bitnami", "own"), ("quay.io", "quay")]),
        };
        let (group, kind) = kind.split_once('/').unwrap();
        let (kind, mut outcome) = (KindName::new(group, kind), TransformOutcome::default());
        let rules = BUILT_IN.matching(&kind, &[], object, false);
        let unmapped = mappings.apply(&kind, &rules, object, &mut outcome);
        outcome.warnings.extend(unmapped_warnings(&unmapped, object));
        Vec::from_iter(outcome.warnings).join("\n")
    }

    #[test]
    fn only_images_and_classes_are_mapped() {
        let (pod, custom) = ("core/Pod", "example.com/App");
        let annotation = format!("/metadata/annotations/{CLASS_ANNOTATION}");
        // Each case has the new value, or whether the plan names the unchanged field.
        for (kind, pointer, value, expected) in [
            (pod, "/spec/containers/*/image", "nginx", Ok("hub/library/nginx")),
            (pod, "/spec/initContainers/*/image", "bitnami/redis:1", Ok("own/redis:1")),
            (pod, "/spec/volumes/*/image/reference", "quay.io/a", Ok("quay/a")),
            (pod, "/spec/containers/*/args/*", "--proxy=quay.io/a:1", Err(true)),
            (pod, "/spec/containers/*/args/*", "https://quay.io/a", Err(false)),
            (pod, "/metadata/labels/image", "web", Err(false)),
            (pod, "/spec/nodeSelector/storageClass", "gp2", Err(false)),
            ("core/PersistentVolume", "/spec/csi/volumeAttributes/imageName", "a", Err(false)),
            ("core/PersistentVolumeClaim", annotation.as_str(), "gp2", Ok("fast")),
            ("core/ConfigMap", "/data/image", "quay.io/a", Err(true)),
            (custom, "/spec/proxyImage", "index.docker.io/a/b", Ok("hub/a/b")),
            (custom, "/spec/image/repository", "quay.io/a", Ok("quay/a")),
            (custom, "/spec/imageName", "ubuntu-24.04", Err(true)),
            (custom, "/spec/registry", "quay.io", Err(true)),
            (custom, "/spec/repoURL", "docker.io/charts", Err(true)),
            (custom, "/spec/podAnnotations/image", "quay.io/a", Err(true)),
            (custom, "/spec/selector/matchLabels/storageClass", "gp2", Err(false)),
            (custom, "/spec/storage/storageClass", "gp2", Ok("fast")),
            (custom, "/spec/storage/class", "gp2", Err(true)),
            ("kafka.strimzi.io/KafkaNodePool", "/spec/storage/volumes/*/class", "gp2", Ok("fast")),
            ("postgresql.cnpg.io/Cluster", "/spec/imageName", "a/b", Ok("hub/a/b")),
        ] {
            let with = |value: &str| {
                pointer[1..].rsplit('/').fold(json!(value), |inner, key| match key {
                    "*" => json!([inner]),
                    _ => Value::from_iter([(key.replace("~1", "/"), inner)]),
                })
            };
            let mut object = with(value);
            let warnings = map(kind, &mut object);
            assert_eq!(object, with(expected.unwrap_or(value)), "{kind}");
            assert_eq!(warnings.contains(pointer), expected == Err(true), "{pointer}: {warnings}");
        }
    }

    #[test]
    fn quota_limits_move_without_replacing_each_other() {
        let key = |class: &str| format!("{class}{QUOTA_INFIX}requests.storage");
        let quota = |first: &str| {
            let limits = Value::from_iter([(key(first), "1Gi"), (key("gp3"), "2Gi")]);
            json!({"spec": {"hard": limits}})
        };
        let mut object = quota("gp2");
        let warnings = map("core/ResourceQuota", &mut object);
        assert_eq!(object, quota("fast"));
        assert!(warnings.contains(&key("gp3")), "{warnings}");
    }
}
