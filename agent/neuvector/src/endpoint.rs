//! The endpoints into which NeuVector sorts its keys, and the names that keys have for people and as files. In this
//! package a key is written without [`PREFIX`], as `server/ldap1`.

/// Before every key in an export.
pub const PREFIX: &str = "object/config/";
/// The section of rules, groups and admission control.
pub const POLICY: &str = "policy";
const USER: &str = "user";
const CONFIG: &str = "config";
/// All sections, as a header names them.
pub const SECTIONS: [&str; 3] = [POLICY, USER, CONFIG];

/// How the keys of an endpoint are named.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// It is one key, which is exported even if nobody set it.
    Single,
    /// All behind the endpoint is one name, whatever it holds.
    Flat,
    /// It has folders.
    Nested,
}

/// Keys that are exported under one lock, and are one file on the controllers' volume.
#[derive(Debug)]
pub struct Endpoint {
    /// The first part of its keys.
    pub name: &'static str,
    /// With which it is exported, and purged by an import.
    pub section: &'static str,
    pub(crate) shape: Shape,
    /// Whether even a new installation has a key in it.
    pub(crate) is_always: bool,
}

impl Endpoint {
    /// Whether its values hold no secret: they are rules and groups.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.section == POLICY && self.name != "federation"
    }
}

const fn of(name: &'static str, section: &'static str, shape: Shape, is_always: bool) -> Endpoint {
    Endpoint { name, section, shape, is_always }
}

/// In the order of an export, which is the order that an import needs.
pub const ALL: [Endpoint; 28] = {
    use Shape::{Flat, Nested, Single};
    [
        of("federation", POLICY, Nested, true),
        of("user_role", USER, Flat, false),
        of("pwd_profile", USER, Flat, true),
        of("user", USER, Flat, true),
        of("apikey", USER, Flat, false),
        of("eula_oss", CONFIG, Single, true),
        of("server", CONFIG, Flat, false),
        of("system", CONFIG, Single, true),
        of("scan", CONFIG, Single, true),
        of("sigstore_roots_of_trust", CONFIG, Flat, false),
        of("registry", CONFIG, Flat, false),
        of("admission_control", POLICY, Nested, true),
        of("group", POLICY, Flat, true),
        of("policy", POLICY, Nested, false),
        of("process_profile", POLICY, Flat, true),
        of("file_monitor", POLICY, Flat, true),
        of("file_rule", POLICY, Flat, true),
        of("response_rule", POLICY, Nested, true),
        of("crd", CONFIG, Nested, true),
        of("dlp_rule", POLICY, Flat, true),
        of("dlp_group", POLICY, Flat, true),
        of("waf_rule", POLICY, Flat, true),
        of("waf_group", POLICY, Flat, true),
        of("script", CONFIG, Flat, false),
        of("compliance", CONFIG, Nested, true),
        of("vulnerability", CONFIG, Nested, true),
        of("domain", CONFIG, Flat, true),
        of("cloud", CONFIG, Nested, false),
    ]
};

/// Those that have a key for a group, by its name.
pub(crate) const OF_GROUP: [&str; 7] =
    ["group", "process_profile", "file_monitor", "file_rule", "dlp_group", "waf_group", "script"];

/// A key's endpoint, and what follows that.
#[must_use]
pub fn split(key: &str) -> (&str, &str) {
    key.split_once('/').unwrap_or((key, ""))
}

/// Where a key's endpoint stands in an export; unknown ones last.
pub(crate) fn place(key: &str) -> usize {
    ALL.iter().position(|endpoint| endpoint.name == split(key).0).unwrap_or(ALL.len())
}

/// None of what only other versions have.
#[must_use]
pub fn of_key(key: &str) -> Option<&'static Endpoint> {
    ALL.get(place(key))
}

/// The path of a key as an item of a point. It is the key with its prefix, unless no file could be called so.
#[must_use]
pub fn path_of(key: &str) -> String {
    let Some((endpoint, rest)) = key.split_once('/') else { return format!("{PREFIX}{key}") };
    let name = |part: &str| match part {
        "" | "." | ".." => format!("%{}", part.replace('.', "_")),
        _ => part.replace('%', "%25").replace('/', "%2F"),
    };
    let parts: Vec<String> = match of_key(key).map(|endpoint| endpoint.shape) {
        Some(Shape::Flat) => vec![name(rest)],
        _ => rest.split('/').map(name).collect(),
    };
    format!("{PREFIX}{endpoint}/{}", parts.join("/"))
}

/// The key of such a path; none of other items.
#[must_use]
pub fn key_of(path: &str) -> Option<String> {
    let path = path.strip_prefix(PREFIX)?;
    let Some((endpoint, rest)) = path.split_once('/') else { return Some(path.to_owned()) };
    let name = |part: &str| match part {
        "%" | "%_" | "%__" => part[1..].replace('_', "."),
        _ => part.replace("%2F", "/").replace("%25", "%"),
    };
    Some(format!("{endpoint}/{}", rest.split('/').map(name).collect::<Vec<_>>().join("/")))
}

/// The keys, or folders of keys, that people mean by a name: a key with or without its prefix, or one of the short
/// names `rules/ID`, `admission/ID` and `response/ID`. None where it begins with nothing that is known.
#[must_use]
pub fn meant(name: &str) -> Vec<String> {
    let name = name.trim_start_matches('/');
    let (first, rest) = split(name);
    let below = |folder: &str| format!("{folder}/{rest}").trim_end_matches('/').to_owned();
    match first {
        "rule" | "rules" => vec![below("policy/default/rule")],
        "response" => vec![below("response_rule/default/rule")],
        "admission" => ["deny", "exception"]
            .map(|kind| below(&format!("admission_control/default/rule/validate/{kind}")))
            .to_vec(),
        "groups" | "users" | "servers" | "apikeys" => vec![below(&first[..first.len() - 1])],
        "registries" => vec![below("registry")],
        _ if of_key(name).is_some() => vec![name.to_owned()],
        _ => name.strip_prefix(PREFIX).map(str::to_owned).into_iter().collect(),
    }
}
