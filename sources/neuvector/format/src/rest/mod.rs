//! Restores individual objects through NeuVector's REST API, which, unlike an import, does not log
//! users out.
//!
//! An export contains objects in their storage format. The API takes a different format and cannot
//! set every field. [`plan_calls`] plans the calls, and [`verify_restored`] checks a second export
//! against what those calls can achieve.

mod access;
mod group;
mod profile;
mod rule;
#[cfg(test)]
mod tests;
mod verify;

use serde_json::{Map, Value};

pub use verify::verify_restored;

/// A request to a controller. Does not implement `Debug`, because the body may contain plaintext
/// passwords.
#[derive(Clone, PartialEq)]
pub struct RestCall {
    /// `POST` or `PATCH`.
    pub method: &'static str,
    /// Request path, such as `/v1/group`. Names in it are not escaped.
    pub path: String,
    /// JSON request body.
    pub body: Value,
}

/// An object to restore.
#[derive(Clone, Copy)]
pub struct RestObject<'a> {
    /// Key without `object/config/`, such as `policy/default/rule/3`.
    pub key: &'a str,
    /// The value in the export, with its fields decrypted.
    pub wanted: &'a Value,
    /// The controller's current value for the key, with its fields decrypted.
    pub live: Option<&'a Value>,
    /// For a rule with an order list, the ID of the live rule that it must follow, or `None` for
    /// the first position.
    pub after: Option<u64>,
    /// For `file_monitor/GROUP`, the `file_rule/GROUP` value to restore.
    pub file_rule: Option<&'a Value>,
}

/// The API calls that restore an object.
#[derive(Clone, Default)]
pub struct RestCallPlan {
    /// Calls to send, in order. Empty if the controller does the work automatically.
    ///
    /// A controller registers a new group and creates its profiles shortly after it responds. Until
    /// then, a call for that group can return 404 and may be retried.
    pub calls: Vec<RestCall>,
    /// Expected differences from the backup, shown to the user before the restore.
    pub differs: Vec<&'static str>,
    /// Whether the controller assigns the ID, so the object may end up under a different key.
    pub has_new_id: bool,
}

impl RestCallPlan {
    fn send(&mut self, method: &'static str, path: impl Into<String>, body: Value) {
        self.calls.push(RestCall { method, path: path.into(), body });
    }

    /// Adds a call that creates a named object in its collection, or updates it if it exists.
    fn put(&mut self, object: &RestObject<'_>, collection: &str, name: &str, config: Value) {
        let body = serde_json::json!({"config": config});
        match object.live {
            None => self.send("POST", collection, body),
            Some(_) => self.send("PATCH", format!("{collection}/{name}"), body),
        }
    }
}

/// The reason why the API cannot restore an object.
type Refusal = &'static str;

/// Plans the calls that restore an object. If a group's profile has no live value, the calls rely
/// on the profile that the controller creates for a new group.
///
/// The error is the reason why the REST API cannot restore the object.
pub fn plan_calls(object: &RestObject<'_>) -> Result<RestCallPlan, &'static str> {
    let kind = RestObjectKind::of(object.key)
        .ok_or("this kind of object can only be restored by an import")?;
    if !object.wanted.is_object() {
        return Err("its value in the backup is not a JSON object");
    }
    for value in [Some(object.wanted), object.live].into_iter().flatten() {
        match origin(value) {
            CUSTOM_RESOURCE => return Err("managed by a custom resource"),
            FEDERATED => return Err("managed by the federation"),
            _ => {}
        }
    }
    match kind {
        RestObjectKind::Group(name) => group::plan_group(object, name),
        RestObjectKind::Processes(group) => profile::processes(object, group),
        RestObjectKind::Files(group) => profile::files(object, group),
        RestObjectKind::FileRule => Ok(RestCallPlan::default()),
        RestObjectKind::Sensors { family, group } => Ok(profile::sensors(object, family, group)),
        RestObjectKind::Network(id) => rule::network(object, id),
        RestObjectKind::Admission { list, id } => rule::admission(object, list, id),
        RestObjectKind::Response(id) => rule::response(object, id),
        RestObjectKind::Server(name) => access::server(object, name),
        RestObjectKind::Registry(name) => access::registry(object, name),
    }
}

/// Returns the sort key for sending calls: groups first, then their profiles, then rules, then
/// everything else.
pub fn restore_priority(key: &str) -> u8 {
    match RestObjectKind::of(key) {
        Some(RestObjectKind::Group(_)) => 0,
        Some(
            RestObjectKind::Processes(_)
            | RestObjectKind::Files(_)
            | RestObjectKind::FileRule
            | RestObjectKind::Sensors { .. },
        ) => 1,
        Some(
            RestObjectKind::Network(_)
            | RestObjectKind::Admission { .. }
            | RestObjectKind::Response(_),
        ) => 2,
        Some(RestObjectKind::Server(_) | RestObjectKind::Registry(_)) | None => 3,
    }
}

/// The type of object that a key identifies.
#[derive(Clone, Copy)]
enum RestObjectKind<'a> {
    Group(&'a str),
    Processes(&'a str),
    Files(&'a str),
    FileRule,
    Sensors { family: &'static str, group: &'a str },
    Network(u32),
    Admission { list: &'static str, id: u32 },
    Response(u32),
    Server(&'a str),
    Registry(&'a str),
}

impl<'a> RestObjectKind<'a> {
    fn of(key: &'a str) -> Option<Self> {
        let (folder, name) = key.rsplit_once('/')?;
        if matches!(name, "" | "." | "..") {
            return None;
        }
        // The API treats ID 0 as a request to assign an ID.
        let id = name.parse().ok().filter(|id| *id != 0);
        Some(match folder {
            "group" => Self::Group(name),
            "process_profile" => Self::Processes(name),
            "file_monitor" => Self::Files(name),
            "file_rule" => Self::FileRule,
            "dlp_group" => Self::Sensors { family: "dlp", group: name },
            "waf_group" => Self::Sensors { family: "waf", group: name },
            "policy/default/rule" => Self::Network(id?),
            "admission_control/default/rule/validate/deny" => {
                Self::Admission { list: "deny", id: id? }
            }
            "admission_control/default/rule/validate/exception" => {
                Self::Admission { list: "exception", id: id? }
            }
            "response_rule/default/rule" => Self::Response(id?),
            "server" => Self::Server(name),
            "registry" => Self::Registry(name),
            _ => return None,
        })
    }
}

// The values of `cfg_type` in an export.
const LEARNED: u64 = 1;
const USER_MADE: u64 = 2;
const CUSTOM_RESOURCE: u64 = 3;
const FEDERATED: u64 = 4;

/// The API's name for [`USER_MADE`].
const USER_CREATED: &str = "user_created";

/// Returns the `cfg_type` of an object or entry. A missing `cfg_type` means user-defined.
fn origin(value: &Value) -> u64 {
    match number(value, "cfg_type") {
        0 => USER_MADE,
        other => other,
    }
}

// An export omits many empty fields, and the API leaves omitted fields unchanged. These accessors
// therefore return the empty value for a missing field.

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

fn flag(value: &Value, field: &str) -> bool {
    value[field].as_bool().unwrap_or_default()
}

fn number(value: &Value, field: &str) -> u64 {
    value[field].as_u64().unwrap_or_default()
}

fn list<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map_or(&[], Vec::as_slice)
}

/// Copies string fields that have the same name in the export and the API into the object `to`.
fn with_texts(to: Value, from: &Value, fields: &[&str]) -> Value {
    let mut all: Map<_, _> =
        fields.iter().map(|field| ((*field).to_owned(), text(from, field).into())).collect();
    if let Value::Object(given) = to {
        all.extend(given);
    }
    all.into()
}

/// Returns whether the restored object would have different creator namespaces. They limit its
/// scope and visibility, and the API sets them once, from the caller.
fn has_other_creator_domains(object: &RestObject<'_>) -> bool {
    let live = object.live.unwrap_or(&Value::Null);
    list(object.wanted, "creater_domains") != list(live, "creater_domains")
}

const OTHER_CREATOR_DOMAINS: Refusal =
    "it is scoped to its creator's namespaces, which the REST API cannot set";
