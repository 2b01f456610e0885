//! Bringing single objects back through the REST API, which logs nobody out as an import does.
//!
//! An export has an object as it is stored; the API takes another shape, and not every field.
//! [`way`] gives the calls, and [`is_back`] judges a second export by what they can achieve.

mod access;
mod back;
mod group;
mod profile;
mod rule;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value};

pub use back::is_back;

/// One request to a controller. It has no `Debug`: the body may hold passwords in clear text.
#[derive(Clone, PartialEq)]
pub struct Call {
    /// `POST` or `PATCH`.
    pub method: &'static str,
    /// Like `/v1/group`; names in it are not escaped.
    pub path: String,
    /// To be sent as JSON.
    pub body: Value,
}

/// An object that is to come back.
#[derive(Clone, Copy)]
pub struct Object<'a> {
    /// Its key without `object/config/`, like `policy/default/rule/3`.
    pub key: &'a str,
    /// The value as the export has it, with sealed fields opened.
    pub wanted: &'a Value,
    /// What the controller has now under that key, opened.
    pub live: Option<&'a Value>,
    /// For a rule with an order list: the id of the live rule that it has to follow, or `None` for
    /// the first place.
    pub after: Option<u64>,
    /// For `file_monitor/GROUP`: the wanted `file_rule/GROUP`.
    pub file_rule: Option<&'a Value>,
}

/// How an object comes back.
#[derive(Clone, Default)]
pub struct Way {
    /// To be sent in this order. There are none where the controller does the work by itself.
    ///
    /// A controller learns of a new group, and makes its profiles, a moment after it has answered.
    /// A call about such a group can get a 404 until then, and may be sent again.
    pub calls: Vec<Call>,
    /// For people, to be said beforehand: what will differ from the backup.
    pub differs: Vec<&'static str>,
    /// Whether the controller chooses its id, so that it may be found under another key.
    pub has_new_id: bool,
}

impl Way {
    fn send(&mut self, method: &'static str, path: impl Into<String>, body: Value) {
        self.calls.push(Call { method, path: path.into(), body });
    }

    /// Makes a named object in its collection, or changes it if it is there.
    fn put(&mut self, object: &Object<'_>, collection: &str, name: &str, config: Value) {
        let body = serde_json::json!({"config": config});
        match object.live {
            None => self.send("POST", collection, body),
            Some(_) => self.send("PATCH", format!("{collection}/{name}"), body),
        }
    }
}

/// Why the API cannot bring something back.
type Refusal = &'static str;

/// The calls that bring an object back. Where there is nothing live under the key of a group's
/// profile, they count on the one that the controller makes for a new group.
///
/// # Errors
/// Why the REST API cannot bring it back.
pub fn way(object: &Object<'_>) -> Result<Way, &'static str> {
    let kind =
        Kind::of(object.key).ok_or("this kind of object can only be restored by an import")?;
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
        Kind::Group(name) => group::way(object, name),
        Kind::Processes(group) => profile::processes(object, group),
        Kind::Files(group) => profile::files(object, group),
        Kind::FileRule => Ok(Way::default()),
        Kind::Sensors { family, group } => Ok(profile::sensors(object, family, group)),
        Kind::Network(id) => rule::network(object, id),
        Kind::Admission { list, id } => rule::admission(object, list, id),
        Kind::Response(id) => rule::response(object, id),
        Kind::Server(name) => access::server(object, name),
        Kind::Registry(name) => access::registry(object, name),
    }
}

/// What has a lower one is sent first: groups, then their profiles, then rules, then the others.
#[must_use]
pub fn turn(key: &str) -> u8 {
    match Kind::of(key) {
        Some(Kind::Group(_)) => 0,
        Some(Kind::Processes(_) | Kind::Files(_) | Kind::FileRule | Kind::Sensors { .. }) => 1,
        Some(Kind::Network(_) | Kind::Admission { .. } | Kind::Response(_)) => 2,
        Some(Kind::Server(_) | Kind::Registry(_)) | None => 3,
    }
}

/// What a key stands for.
#[derive(Clone, Copy)]
enum Kind<'a> {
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

impl<'a> Kind<'a> {
    fn of(key: &'a str) -> Option<Self> {
        let (folder, name) = key.rsplit_once('/')?;
        if matches!(name, "" | "." | "..") {
            return None;
        }
        // To the API, an id of 0 means "choose one".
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

/// What the API calls [`USER_MADE`].
const USER_CREATED: &str = "user_created";

/// Who made an object or an entry. Those without a mark were made by people.
fn origin(value: &Value) -> u64 {
    match number(value, "cfg_type") {
        0 => USER_MADE,
        other => other,
    }
}

// An export leaves out many fields that are empty, and the API leaves alone what is not sent. So
// these give the empty value for a field that is missing.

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

/// Adds to the object `to` the texts that have the same name in an export and in the API.
fn with_texts(to: Value, from: &Value, fields: &[&str]) -> Value {
    let mut all: Map<_, _> =
        fields.iter().map(|field| ((*field).to_owned(), text(from, field).into())).collect();
    if let Value::Object(given) = to {
        all.extend(given);
    }
    all.into()
}

/// Whether an object would come back with other namespaces of its maker. They limit what it takes
/// in and who may see it, and the API sets them from the caller, once.
fn has_other_maker(object: &Object<'_>) -> bool {
    let live = object.live.unwrap_or(&Value::Null);
    list(object.wanted, "creater_domains") != list(live, "creater_domains")
}

const OTHER_MAKER: Refusal =
    "it is scoped to its creator's namespaces, which the REST API cannot set";
