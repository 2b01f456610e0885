//! Parses `[[sources.controllers]]`, the Deployments and StatefulSets to monitor.

use backup::patterns::Patterns;
use proto_types::check_cluster_name;
use serde::Deserialize;

use crate::vendor::{self, VendorPreset};
use crate::{AutoRestore, KindCatalog, KindName, MonitoredController, ObjectName};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawController {
    name: String,
    workload: String,
    vendor: Option<String>,
    objects: Option<Vec<String>>,
    defaults: Option<Vec<String>>,
    init_config: Option<String>,
    key_secret: Option<String>,
    #[serde(default)]
    auto_restore: AutoRestore,
}

/// Returns the `objects` and `defaults` patterns set in the configuration. Vendor presets are
/// omitted, because they may legitimately match nothing.
pub(super) fn explicit_patterns(raw: &[RawController]) -> Vec<(&'static str, Patterns)> {
    let keys = raw.iter().flat_map(|raw| {
        [("controllers.objects", &raw.objects), ("controllers.defaults", &raw.defaults)]
    });
    keys.filter_map(|(key, globs)| Some((key, Patterns::new(globs.as_ref()?).ok()?))).collect()
}

pub(super) fn check(
    raw: Vec<RawController>,
    on_change: bool,
    problems: &mut Vec<String>,
) -> Vec<MonitoredController> {
    if !raw.is_empty() && !on_change {
        problems.push(
            "sources.controllers: watching controllers requires on_change: remove on_change = false"
                .to_owned(),
        );
    }
    let mut controllers: Vec<MonitoredController> = Vec::new();
    for raw in raw {
        if check_cluster_name(&raw.name).is_err() {
            problems.push(format!(
                "sources.controllers.name: {:?}: use 1 to 63 lowercase letters, digits and hyphens",
                raw.name
            ));
        }
        if controllers.iter().any(|other| other.name == raw.name) {
            problems.push(format!(
                "sources.controllers.name: duplicate name {:?}: give each controller a unique name",
                raw.name
            ));
        }
        controllers.extend(check_one(raw, problems));
    }
    controllers
}

/// Parses an object's path, or `TYPE/NAMESPACE/NAME` with the kind spelled as `kubectl` accepts it.
fn object_name(text: &str) -> Option<ObjectName> {
    let kinds =
        [("apps", "Deployment"), ("apps", "StatefulSet"), ("", "Secret"), ("", "ConfigMap")];
    let mut kinds = kinds.into_iter().map(|(group, kind)| KindName::new(group, kind));
    let (spelled, rest) = text.split_at(text.rmatch_indices('/').nth(1)?.0);
    match kinds.find(|kind| KindCatalog::default().matches_kind(kind, spelled)) {
        Some(kind) => ObjectName::parse(format!("{kind}{rest}").as_bytes()),
        None => ObjectName::parse(text.as_bytes()),
    }
}

fn check_one(raw: RawController, problems: &mut Vec<String>) -> Option<MonitoredController> {
    let mut problem = |key: &str, message: String| {
        problems.push(format!("sources.controllers.{key}: {message}"));
    };
    let workload = object_name(&raw.workload).filter(|name| {
        name.namespace.is_some()
            && (name.kind.is("apps", "Deployment") || name.kind.is("apps", "StatefulSet"))
    });
    let Some(workload) = workload else {
        let message = "use apps/Deployment/NAMESPACE/NAME or apps/StatefulSet/NAMESPACE/NAME";
        problem("workload", format!("{:?}: {message}", raw.workload));
        return None;
    };
    let namespace = workload.namespace.as_deref().unwrap_or_default();
    let known = raw.vendor.as_ref().and_then(|name| vendor::vendor(name, namespace));
    if let (Some(name), None) = (&raw.vendor, &known) {
        let known = vendor::KNOWN.join(", ");
        problem(
            "vendor",
            format!("unknown vendor {name:?}: use one of {known}, or set `objects` instead"),
        );
    }
    let VendorPreset { objects, defaults, init_config, key_secret } =
        known.unwrap_or(VendorPreset {
            objects: Vec::new(),
            defaults: Vec::new(),
            init_config: String::new(),
            key_secret: String::new(),
        });
    let mut patterns = |key: &str, globs: Vec<String>| {
        Patterns::new(&globs).unwrap_or_else(|error| {
            problem(key, error.to_string());
            Patterns::default()
        })
    };
    let objects = patterns("objects", raw.objects.unwrap_or(objects));
    let defaults = patterns("defaults", raw.defaults.unwrap_or(defaults));
    let auto_restore = raw.auto_restore;
    if auto_restore == AutoRestore::OnEmpty && objects.is_empty() {
        problem("objects", "required by auto_restore: list the objects to restore".to_owned());
    }
    let mut object = |key: &str, given: Option<String>, known: String| {
        let text = given.unwrap_or(known);
        let name = object_name(&text);
        if name.is_none() && !text.is_empty() {
            problem(key, format!("{text:?}: use the form core/Secret/NAMESPACE/NAME"));
        }
        name
    };
    Some(MonitoredController {
        name: raw.name,
        init_config: object("init_config", raw.init_config, init_config),
        key_secret: object("key_secret", raw.key_secret, key_secret),
        workload,
        objects,
        defaults,
        auto_restore,
    })
}
