//! Decides the path of each manifest, and the kubectl commands that apply them. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::objects::name::ObjectName;
use crate::objects::{json_fields, yaml_file};
use crate::restore::rules::order::{self, KubeRestorePhase};

/// Object names can have 253 bytes, which leaves no room for an extension.
const FILE_STEM_MAX: usize = 200;
/// Client-side apply copies an object into an annotation, and annotations are limited to 256 KiB.
const CLIENT_SIDE_BYTES_MAX: usize = 250_000;
const CRD_DIRECTORY: &str = "2-crds";
/// Lists in which the API server accepts duplicates but server-side apply does not, with the fields
/// that identify an element.
const KEYED_LISTS: [(&str, &[&str]); 4] = [
    ("env", &["name"]),
    ("hostAliases", &["ip"]),
    ("imagePullSecrets", &["name"]),
    ("ports", &["containerPort", "port", "protocol"]),
];

/// One kubectl command.
#[derive(Debug, PartialEq, Eq)]
pub struct KubectlStep {
    /// The subcommand and its flags, without the files.
    pub arguments: &'static str,
    /// The directories to pass, relative to the target directory, which is the empty path.
    pub directories: Vec<String>,
}

/// How kubectl writes an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ApplyMethod {
    ServerSide,
    ClientSide,
    Create,
}

impl ApplyMethod {
    const fn arguments(self) -> &'static str {
        match self {
            Self::ServerSide => "apply --server-side",
            Self::ClientSide => "apply",
            Self::Create => "create",
        }
    }

    const fn directory_suffix(self) -> &'static str {
        match self {
            Self::ServerSide => "",
            Self::ClientSide => "-client-side",
            Self::Create => "-create",
        }
    }
}

/// The facts about a manifest that determine its path.
pub(super) struct Placement {
    phase: &'static str,
    /// The path below the phase's directory.
    file: String,
    method: ApplyMethod,
    is_large: bool,
}

impl Placement {
    pub(super) fn of(name: &ObjectName, object: &Value) -> Self {
        let json = object.to_string();
        let is_large = json.len()
            + object["metadata"]["annotations"].to_string().len()
            // kubectl writes each of these as a six-byte escape.
            + 5 * json.matches(['<', '>', '&']).count()
            > CLIENT_SIDE_BYTES_MAX;
        // kubectl sends a server-side apply as JSON, which the API server parses as YAML.
        let is_misread = json.contains(yaml_file::needs_escape);
        let method = match (is_misread || has_duplicate_elements(object), is_large) {
            (false, _) => ApplyMethod::ServerSide,
            (true, false) => ApplyMethod::ClientSide,
            (true, true) => ApplyMethod::Create,
        };
        Self { phase: phase_directory(name, object), file: file_path(name), method, is_large }
    }
}

fn has_duplicate_elements(value: &Value) -> bool {
    let has_duplicates = |(field, keys): &(&str, &[&str])| {
        let elements = json_fields::elements(&value[*field]).iter();
        let ids = elements.map(|it| keys.iter().map(|key| it[*key].clone()).collect::<Value>());
        let mut seen = BTreeSet::new();
        ids.filter(|id| !json_fields::elements(id).iter().all(Value::is_null))
            .any(|id| !seen.insert(id.to_string()))
    };
    match value {
        Value::Object(fields) => {
            KEYED_LISTS.iter().any(has_duplicates) || fields.values().any(has_duplicate_elements)
        }
        Value::Array(elements) => elements.iter().any(has_duplicate_elements),
        _ => false,
    }
}

/// Returns a name that sorts in restore order, because kubectl applies files in lexical order.
fn phase_directory(name: &ObjectName, object: &Value) -> &'static str {
    let phase = match order::account_of(name, object) {
        // Kubernetes deletes a token Secret whose ServiceAccount does not exist.
        Some(_) => KubeRestorePhase::Rest,
        None => order::phase(&name.kind, name.kind.is_extension()),
    };
    match phase {
        KubeRestorePhase::Namespaces => "1-namespaces",
        KubeRestorePhase::Definitions => CRD_DIRECTORY,
        KubeRestorePhase::Contents => "3-config",
        KubeRestorePhase::Rights => "4-rbac",
        KubeRestorePhase::Rest => "5-workloads",
        KubeRestorePhase::Custom => "6-custom-resources",
        KubeRestorePhase::Guards => "7-admission",
    }
}

fn file_path(name: &ObjectName) -> String {
    let mut stem = name.name.clone();
    if stem.len() > FILE_STEM_MAX {
        stem.truncate(stem.floor_char_boundary(FILE_STEM_MAX));
        stem += &format!("-{}", &blake3::hash(name.name.as_bytes()).to_hex()[..16]);
    }
    let kind = format!("{}.{}", name.kind.kind.to_lowercase(), name.kind.group);
    let namespace = name.namespace.as_deref().unwrap_or("_cluster");
    format!("{namespace}/{}/{stem}.yaml", kind.trim_end_matches('.'))
}

/// Returns the path of each manifest of one cluster, and the commands that apply them. `root` is
/// empty or ends with a slash.
pub(super) fn arrange(root: &str, manifests: &[Placement]) -> (Vec<String>, Vec<KubectlStep>) {
    let with_large: BTreeSet<&str> =
        manifests.iter().filter(|it| it.is_large).map(|it| it.phase).collect();
    let mut methods = BTreeMap::new();
    let mut paths = Vec::new();
    for Placement { phase, file, method, .. } in manifests {
        // Client-side apply works for a whole directory, unless it has a large object.
        let suffix = if with_large.contains(phase) { method.directory_suffix() } else { "" };
        let directory = format!("{phase}{suffix}");
        paths.push(format!("{root}{directory}/{file}"));
        let shared = methods.entry(directory).or_insert(*method);
        *shared = (*method).max(*shared);
    }

    let is_crds = |directory: &str| directory.starts_with(CRD_DIRECTORY);
    let is_uniform = methods.values().all(|method| *method == ApplyMethod::ServerSide);
    let mut steps: Vec<KubectlStep> = Vec::new();
    let mut add = |arguments: &'static str, directory: &str| {
        let path = format!("{root}{directory}").trim_end_matches('/').to_owned();
        match steps.last_mut().filter(|last| last.arguments == arguments) {
            Some(last) => last.directories.push(path),
            None => steps.push(KubectlStep { arguments, directories: vec![path] }),
        }
    };
    for (directory, method) in methods.iter().filter(|(it, _)| !is_uniform || is_crds(it)) {
        add(method.arguments(), directory);
        if is_crds(directory) {
            // kubectl looks up the kinds of all files before it applies the first.
            add("wait --for condition=Established", directory);
        }
    }
    if is_uniform {
        add(ApplyMethod::ServerSide.arguments(), "");
    }
    (paths, steps)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn arranged(objects: &[(&str, Value)]) -> (Vec<String>, Vec<String>) {
        let place = |(path, object): &(&str, Value)| {
            Placement::of(&ObjectName::parse(path.as_bytes()).unwrap(), object)
        };
        let (paths, steps) = arrange("a/", &objects.iter().map(place).collect::<Vec<_>>());
        let shown = |it: &KubectlStep| format!("{} {}", it.arguments, it.directories.join(" "));
        (paths, steps.iter().map(shown).collect())
    }

    #[test]
    fn kubernetes_manifests_move_only_if_no_method_fits_all() {
        let large = ("core/ConfigMap/shop/large", json!({"data": {"a": "<".repeat(50_000)}}));
        let bom = ("core/ConfigMap/shop/bom", json!({"data": {"a": "\u{feff}"}}));
        let pod = ("core/Pod/shop/web", json!({"spec": [{"env": [{"name": "A"}, {"name": "A"}]}]}));
        assert_eq!(arranged(std::slice::from_ref(&large)).1, ["apply --server-side a"]);

        let (paths, steps) = arranged(&[bom.clone(), pod]);
        assert_eq!(paths[0], "a/3-config/shop/configmap/bom.yaml");
        assert_eq!(steps, ["apply a/3-config a/5-workloads"]);

        let (paths, steps) = arranged(&[bom, large]);
        assert_eq!(paths[0], "a/3-config-client-side/shop/configmap/bom.yaml");
        assert_eq!(steps, ["apply --server-side a/3-config", "apply a/3-config-client-side"]);
    }
}
