//! The keys and fields that NeuVector changes automatically. Every comparison ignores them.

use serde_json::Value;

use crate::export::{CRD_DEFINED, cfg_type_of};

/// Represents a key's entire value.
const WHOLE_VALUE: &[&str] = &[];
/// Set when a controller starts and registers its webhooks.
const WEBHOOK_STATE: &[&str] =
    &["nvDeployStatus", "ctrl_states.*.uri", "ctrl_states.*.nv_status_uri"];
/// A controller renumbers built-in rules when it starts. Sensors refer to rules by name.
const SENSOR_RULE_IDS: &[&str] = &["rule_list.*.id", "pre_rule_list.*.*.id"];

/// Keys or folders of keys, with the paths of their volatile fields. The first matching row
/// applies, and `*` matches any one component.
const VOLATILE: [(&str, &[&str]); 17] = [
    ("admission_control/*/statistics", WHOLE_VALUE),
    ("admission_control/*/state", WEBHOOK_STATE),
    ("crd/*/crdcontent_count", WHOLE_VALUE),
    ("crd/default/state", WEBHOOK_STATE),
    ("crd", &["uid", "crd_hash", "updated_at"]),
    ("dlp_rule", SENSOR_RULE_IDS),
    ("domain", &["labels"]),
    ("federation/clusters_status", WHOLE_VALUE),
    ("federation/ping_poll", WHOLE_VALUE),
    ("federation/rules_revision", WHOLE_VALUE),
    ("federation/scan_revisions", WHOLE_VALUE),
    ("file_rule", &["filters_crd.*.created_at", "filters_crd.*.updated_at"]),
    ("group", &["cap_intcp", "platform_role"]),
    ("policy", &["match_cntr", "last_match_at"]),
    ("process_profile", &["process.*.created_at", "process.*.updated_at", "process.*.uuid"]),
    (
        "user",
        &[
            "pwd_reset_time",
            "last_login_at",
            "login_count",
            "failed_login_count",
            "block_login_since",
        ],
    ),
    ("waf_rule", SENSOR_RULE_IDS),
];

/// Fields of a custom resource's rule that are reset whenever NeuVector reloads the resource.
const RESOURCE_TIMESTAMPS: [&str; 2] = ["created_at", "last_modified_at"];

fn volatile_fields(key: &str) -> Option<&'static [&'static str]> {
    let matches = |pattern: &str| {
        let mut parts = key.split('/');
        pattern.split('/').all(|want| parts.next().is_some_and(|part| want == "*" || want == part))
    };
    VOLATILE.iter().find(|(pattern, _)| matches(pattern)).map(|(_, fields)| *fields)
}

/// Returns whether a key holds only counters or status, and no configuration.
pub fn is_volatile_key(key: &str) -> bool {
    volatile_fields(key) == Some(WHOLE_VALUE)
}

/// Removes the volatile fields from a key's value.
pub(crate) fn remove_volatile_fields(key: &str, value: &mut Value) {
    match volatile_fields(key) {
        Some([]) => *value = Value::Null,
        Some(paths) => paths.iter().for_each(|path| remove(value, path)),
        None => {}
    }
    if cfg_type_of(value) == CRD_DEFINED {
        RESOURCE_TIMESTAMPS.iter().for_each(|path| remove(value, path));
    }
}

fn remove(value: &mut Value, path: &str) {
    match (path.split_once('.'), value) {
        (None, Value::Object(fields)) => fields.retain(|name, _| name != path),
        (Some(("*", rest)), Value::Array(all)) => all.iter_mut().for_each(|one| remove(one, rest)),
        (Some((first, rest)), Value::Object(fields)) => {
            let matching = fields.iter_mut().filter(|(name, _)| first == "*" || *name == first);
            matching.for_each(|(_, field)| remove(field, rest));
        }
        _ => {}
    }
}
