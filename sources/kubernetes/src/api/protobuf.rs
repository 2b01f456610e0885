//! Decodes Secret and ConfigMap lists from the API server's protobuf encoding.
//!
//! Protobuf costs the server and the client about half as much as JSON, and these two kinds hold
//! most of a cluster's bytes. An unknown field is always an error, so that the caller falls back to
//! JSON and no data is lost.
//!
//! The field numbers, which are stable, come from `generated.proto` in `k8s.io/api/core/v1`,
//! `k8s.io/apimachinery/pkg/apis/meta/v1` and `k8s.io/apimachinery/pkg/runtime`. The JSON output
//! follows the struct tags of those types.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value, json};

use crate::objects::managed_fields;
use crate::objects::name::KindName;

/// The `Accept` header that requests protobuf.
pub(crate) const ACCEPT: &str = "application/vnd.kubernetes.protobuf, application/json";
/// The prefix of a protobuf response.
const MAGIC: &[u8] = b"k8s\0";

/// The message is malformed or has an unknown field.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProtobufDecodeError;

type Result<T> = std::result::Result<T, ProtobufDecodeError>;

/// The kinds that are read as protobuf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProtobufSchema {
    ConfigMap,
    Secret,
}

impl ProtobufSchema {
    pub(crate) fn of(kind: &KindName, version: &str) -> Option<Self> {
        match kind.kind.as_str() {
            _ if !kind.group.is_empty() || version != "v1" => None,
            "ConfigMap" => Some(Self::ConfigMap),
            "Secret" => Some(Self::Secret),
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
enum WireField<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> WireField<'a> {
    fn bytes(self) -> Result<&'a [u8]> {
        if let Self::Bytes(bytes) = self { Ok(bytes) } else { Err(ProtobufDecodeError) }
    }

    fn text(self) -> Result<&'a str> {
        std::str::from_utf8(self.bytes()?).map_err(|_| ProtobufDecodeError)
    }

    fn boolean(self) -> Result<Value> {
        if let Self::Number(number @ 0..=1) = self {
            Ok((number == 1).into())
        } else {
            Err(ProtobufDecodeError)
        }
    }
}

/// An iterator over the numbered fields of a message.
struct WireFields<'a>(&'a [u8]);

impl<'a> Iterator for WireFields<'a> {
    type Item = Result<(u32, WireField<'a>)>;
    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.field())
    }
}

impl<'a> WireFields<'a> {
    fn field(&mut self) -> Result<(u32, WireField<'a>)> {
        let (number, wire) = decode_key(&mut self.0).map_err(|_| ProtobufDecodeError)?;
        let value = decode_varint(&mut self.0).map_err(|_| ProtobufDecodeError)?;
        match wire {
            WireType::Varint => Ok((number, WireField::Number(value))),
            WireType::LengthDelimited => {
                let length = usize::try_from(value).map_err(|_| ProtobufDecodeError)?;
                let (bytes, rest) = self.0.split_at_checked(length).ok_or(ProtobufDecodeError)?;
                self.0 = rest;
                Ok((number, WireField::Bytes(bytes)))
            }
            _ => Err(ProtobufDecodeError),
        }
    }
}

/// One page of a list, with its continue token and undecoded objects.
#[derive(Debug, Default)]
pub(crate) struct ProtobufPage<'a> {
    pub(crate) next: String,
    pub(crate) version: String,
    pub(crate) objects: Vec<&'a [u8]>,
}

/// Returns whether a response is protobuf. A server may respond with JSON instead.
pub(crate) fn is_protobuf(answer: &[u8]) -> bool {
    answer.starts_with(MAGIC)
}

/// Extracts the payload from the response envelope.
fn content(answer: &[u8]) -> Result<&[u8]> {
    let mut content = Err(ProtobufDecodeError);
    for field in WireFields(answer.strip_prefix(MAGIC).ok_or(ProtobufDecodeError)?) {
        match field? {
            // The type metadata.
            (1, WireField::Bytes(_)) => {}
            (2, WireField::Bytes(bytes)) => content = Ok(bytes),
            // The content encoding and content type must be empty.
            (3 | 4, WireField::Bytes(b"")) => {}
            _ => return Err(ProtobufDecodeError),
        }
    }
    content
}

/// Decodes a page's list metadata and splits out its objects.
pub(crate) fn page(answer: &[u8]) -> Result<ProtobufPage<'_>> {
    let mut page = ProtobufPage::default();
    for field in WireFields(content(answer)?) {
        match field? {
            (1, WireField::Bytes(metadata)) => {
                for field in WireFields(metadata) {
                    match field? {
                        (2, version) => version.text()?.clone_into(&mut page.version),
                        (3, next) => next.text()?.clone_into(&mut page.next),
                        // `selfLink` and `remainingItemCount`.
                        (1 | 4, _) => {}
                        _ => return Err(ProtobufDecodeError),
                    }
                }
            }
            (2, WireField::Bytes(object)) => page.objects.push(object),
            _ => return Err(ProtobufDecodeError),
        }
    }
    Ok(page)
}

/// Decodes an error status into its message, reason and retry delay in seconds.
pub(crate) fn refusal(answer: &[u8]) -> Result<(String, String, u32)> {
    let (mut message, mut reason, mut after) = Default::default();
    for field in WireFields(content(answer)?) {
        match field? {
            (3, text) => text.text()?.clone_into(&mut message),
            (4, text) => text.text()?.clone_into(&mut reason),
            (5, WireField::Bytes(details)) => {
                for field in WireFields(details) {
                    if let (5, WireField::Number(seconds)) = field? {
                        after = u32::try_from(seconds).map_err(|_| ProtobufDecodeError)?;
                    }
                }
            }
            _ => {}
        }
    }
    Ok((message, reason, after))
}

/// Decodes an object to JSON, omitting most server-set fields such as the UID and versions.
pub(crate) fn object(schema: ProtobufSchema, message: &[u8]) -> Result<Value> {
    let mut object = Map::new();
    let (mut data, mut binary) = (Map::new(), Map::new());
    for field in WireFields(message) {
        match (schema, field?) {
            (_, (1, field)) => {
                object.insert("metadata".to_owned(), metadata(field.bytes()?)?);
            }
            (ProtobufSchema::ConfigMap, (2, field)) => entry(&mut data, field, text)?,
            (ProtobufSchema::ConfigMap, (3, field)) => entry(&mut binary, field, base64)?,
            (ProtobufSchema::Secret, (2, field)) => entry(&mut data, field, base64)?,
            (ProtobufSchema::Secret, (3, field)) => put(&mut object, "type", field)?,
            (ProtobufSchema::ConfigMap, (4, field)) | (ProtobufSchema::Secret, (5, field)) => {
                object.insert("immutable".to_owned(), field.boolean()?);
            }
            _ => return Err(ProtobufDecodeError),
        }
    }
    put_map(&mut object, "data", data);
    put_map(&mut object, "binaryData", binary);
    Ok(object.into())
}

fn metadata(message: &[u8]) -> Result<Value> {
    let mut metadata = Map::new();
    let (mut labels, mut annotations) = (Map::new(), Map::new());
    let (mut owners, mut finalizers, mut managers) = (Vec::new(), Vec::new(), Vec::new());
    for field in WireFields(message) {
        match field? {
            (1, field) => put(&mut metadata, "name", field)?,
            (2, field) => put(&mut metadata, "generateName", field)?,
            (3, field) => put(&mut metadata, "namespace", field)?,
            (8, field) => {
                metadata.insert("creationTimestamp".to_owned(), time(field.bytes()?)?);
            }
            (9, field) => {
                metadata.insert("deletionTimestamp".to_owned(), time(field.bytes()?)?);
            }
            // Normalization drops `selfLink`, `uid`, `resourceVersion`, `generation` and
            // `deletionGracePeriodSeconds`.
            (4..=10, _) => {}
            (17, field) => managers.push(field.bytes()?),
            (11, field) => entry(&mut labels, field, text)?,
            (12, field) => entry(&mut annotations, field, text)?,
            (13, field) => owners.push(owner(field.bytes()?)?),
            (14, field) => finalizers.push(field.text()?.into()),
            // `clusterName`, which is always empty and exists up to Kubernetes 1.24.
            (15, WireField::Bytes(b"")) => {}
            _ => return Err(ProtobufDecodeError),
        }
    }
    let applied = |field| matches!(field, (2, WireField::Bytes(b"Apply")));
    if managed_fields::by_annotation(&annotations).is_some()
        || managers.iter().any(|manager| WireFields(manager).map_while(Result::ok).any(applied))
    {
        let managers: Result<Vec<Value>> = managers.into_iter().map(manager).collect();
        metadata.insert("managedFields".to_owned(), managers?.into());
    } else if !managers.is_empty()
        && let Ok(entries) = managers.into_iter().map(unparsed_manager).collect::<Result<Vec<_>>>()
    {
        metadata.insert("managedFields".to_owned(), format!("[{}]", entries.join(",")).into());
    }
    put_map(&mut metadata, "labels", labels);
    put_map(&mut metadata, "annotations", annotations);
    for (name, list) in [("ownerReferences", owners), ("finalizers", finalizers)] {
        if !list.is_empty() {
            metadata.insert(name.to_owned(), Value::Array(list));
        }
    }
    Ok(metadata.into())
}

/// Decodes a timestamp with one-second precision, as in JSON.
fn time(message: &[u8]) -> Result<Value> {
    let mut seconds = 0;
    for field in WireFields(message) {
        match field? {
            (1, WireField::Number(number)) => seconds = number.cast_signed(),
            (2, WireField::Number(_)) => {}
            _ => return Err(ProtobufDecodeError),
        }
    }
    let time = jiff::Timestamp::from_second(seconds).map_err(|_| ProtobufDecodeError)?;
    Ok(time.to_string().into())
}

/// Decodes a `managedFields` entry.
fn manager(message: &[u8]) -> Result<Value> {
    let mut manager = Map::new();
    for field in WireFields(message) {
        match field? {
            (1, field) => put(&mut manager, "manager", field)?,
            (2, field) => put(&mut manager, "operation", field)?,
            (3, field) => put(&mut manager, "apiVersion", field)?,
            (4, field) => _ = manager.insert("time".to_owned(), time(field.bytes()?)?),
            (6, field) => put(&mut manager, "fieldsType", field)?,
            (7, field) => {
                let Some(Ok((1, WireField::Bytes(json)))) = WireFields(field.bytes()?).next()
                else {
                    continue;
                };
                let fields = backup::json::parse(json).map_err(|_| ProtobufDecodeError)?;
                manager.insert("fieldsV1".to_owned(), fields);
            }
            (8, field) => put(&mut manager, "subresource", field)?,
            _ => return Err(ProtobufDecodeError),
        }
    }
    Ok(manager.into())
}

/// Converts the parts of a `managedFields` entry that identify owners to JSON text, without parsing
/// its field set.
fn unparsed_manager(message: &[u8]) -> Result<String> {
    let (mut name, mut subresource, mut written, mut fields) = ("", "", Value::Null, "{}");
    for field in WireFields(message) {
        match field? {
            (1, field) => name = field.text()?,
            (4, field) => written = time(field.bytes()?)?,
            (7, field) => {
                if let Some(Ok((1, json))) = WireFields(field.bytes()?).next() {
                    fields = json.text()?;
                }
            }
            (8, field) => subresource = field.text()?,
            _ => {}
        }
    }
    let (name, subresource) = (Value::from(name), Value::from(subresource));
    Ok(format!(
        r#"{{"manager":{name},"subresource":{subresource},"time":{written},"fieldsV1":{fields}}}"#
    ))
}

fn owner(message: &[u8]) -> Result<Value> {
    let mut owner = json!({"apiVersion": "", "kind": "", "name": "", "uid": ""});
    for field in WireFields(message) {
        let (name, value) = match field? {
            (1, field) => ("kind", field.text()?.into()),
            (3, field) => ("name", field.text()?.into()),
            (4, field) => ("uid", field.text()?.into()),
            (5, field) => ("apiVersion", field.text()?.into()),
            (6, field) => ("controller", field.boolean()?),
            (7, field) => ("blockOwnerDeletion", field.boolean()?),
            _ => return Err(ProtobufDecodeError),
        };
        owner[name] = value;
    }
    Ok(owner)
}

/// Inserts a string unless it is empty, as the JSON encoding does.
fn put(object: &mut Map<String, Value>, name: &str, field: WireField<'_>) -> Result<()> {
    let text = field.text()?;
    if !text.is_empty() {
        object.insert(name.to_owned(), text.into());
    }
    Ok(())
}

/// Inserts a map unless it is empty, as the JSON encoding does.
fn put_map(object: &mut Map<String, Value>, name: &str, map: Map<String, Value>) {
    if !map.is_empty() {
        object.insert(name.to_owned(), map.into());
    }
}

/// Decodes a map entry, which is a nested message.
fn entry(
    map: &mut Map<String, Value>,
    entry: WireField<'_>,
    read: fn(WireField<'_>) -> Result<Value>,
) -> Result<()> {
    let (mut key, mut value) = ("", None);
    for field in WireFields(entry.bytes()?) {
        match field? {
            (1, field) => key = field.text()?,
            (2, field) => value = Some(field),
            _ => return Err(ProtobufDecodeError),
        }
    }
    // A missing value is `null` in JSON, which normalization preserves, so fall back to JSON.
    map.insert(key.to_owned(), read(value.ok_or(ProtobufDecodeError)?)?);
    Ok(())
}

fn text(field: WireField<'_>) -> Result<Value> {
    Ok(field.text()?.into())
}

fn base64(field: WireField<'_>) -> Result<Value> {
    Ok(STANDARD.encode(field.bytes()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let length = u8::try_from(content.len()).unwrap();
        [&[number << 3 | 2, length], content].concat()
    }

    fn pair(key: &str, value: &[u8]) -> Vec<u8> {
        [field(1, key.as_bytes()), field(2, value)].concat()
    }

    /// A `managedFields` field, whose tag takes two bytes.
    const MANAGED: [u8; 4] = [0x8a, 0x01, 1, b'x'];

    #[test]
    fn kubernetes_binary_objects_match_json() {
        let owner =
            [field(1, b"App"), field(3, b"a"), field(4, b"u"), field(5, b"e/v1"), vec![6 << 3, 1]];
        let metadata = [
            field(1, b"n"),
            field(2, b""),
            field(3, b"shop"),
            field(5, b"u"),
            vec![7 << 3, 0],
            field(8, &[8, 1]),
            field(9, &[8, 0xba, 0xda, 0xb4, 0xd9, 6]),
            field(11, &pair("app", b"web")),
            field(13, &owner.concat()),
            field(14, b"kept"),
            field(15, b""),
            MANAGED.to_vec(),
        ];
        let metadata = field(1, &metadata.concat());
        let expected = json!({"name": "n", "namespace": "shop", "labels": {"app": "web"},
            "ownerReferences": [{"apiVersion": "e/v1", "kind": "App", "name": "a", "uid": "u",
                "controller": true}],
            "creationTimestamp": "1970-01-01T00:00:01Z",
            "deletionTimestamp": "2026-12-24T14:33:30Z", "finalizers": ["kept"]});
        let secret = [
            metadata.clone(),
            field(2, &pair("password", &[0xff, 0])),
            field(2, &pair("empty", b"")),
            field(3, b"Opaque"),
        ];
        assert_eq!(
            object(ProtobufSchema::Secret, &secret.concat()),
            Ok(json!({"metadata": expected, "type": "Opaque",
                "data": {"password": "/wA=", "empty": ""}}))
        );
        let map = [
            metadata,
            field(2, &pair("text", "é".as_bytes())),
            field(3, &pair("bytes", &[0xff])),
            vec![4 << 3, 0],
        ];
        assert_eq!(
            object(ProtobufSchema::ConfigMap, &map.concat()),
            Ok(json!({"metadata": expected, "immutable": false, "data": {"text": "é"},
                "binaryData": {"bytes": "/w=="}}))
        );
    }

    #[test]
    fn kubernetes_binary_objects_keep_apply_managers() {
        let with = |operation: &[u8], annotation: &str| {
            let fields = field(7, &field(1, br#"{"f:data":{"f:a":{}}}"#));
            let manager = [field(1, b"flux"), field(2, operation), field(3, b"v1"), fields];
            let manager = manager.concat();
            let managed = [&[0x8a, 0x01, u8::try_from(manager.len()).unwrap()], &*manager].concat();
            let managed = [managed, field(12, &pair(annotation, b"x"))].concat();
            object(ProtobufSchema::Secret, &field(1, &managed)).unwrap()["metadata"]["managedFields"]
                .clone()
        };
        let fields = json!({"f:data": {"f:a": {}}});
        let expected = |operation: &str| json!([{"manager": "flux", "operation": operation, "apiVersion": "v1", "fieldsV1": fields}]);
        assert_eq!(with(b"Apply", "a"), expected("Apply"));
        let unparsed =
            r#"[{"manager":"flux","subresource":"","time":null,"fieldsV1":{"f:data":{"f:a":{}}}}]"#;
        assert_eq!(with(b"Update", "a"), unparsed);
        assert_eq!(with(b"Update", "meta.helm.sh/release-name"), expected("Update"));
    }

    #[test]
    fn kubernetes_binary_unknown_fields_are_errors() {
        let known = field(1, &field(1, b"n"));
        assert!(object(ProtobufSchema::Secret, &known).is_ok());
        for (what, strange) in [
            ("of the object", field(6, b"new")),
            ("of its metadata", field(1, &field(15, b"new"))),
            ("of an owner", field(1, &field(13, &field(2, b"new")))),
            ("of an entry", field(2, &field(3, b"new"))),
            ("texts that are none", field(3, &[0xff])),
            ("another wire type", vec![2 << 3 | 5, 0, 0, 0, 0]),
            ("too short", vec![2 << 3 | 2, 9, 0]),
            ("written only", field(4, &pair("a", b"b"))),
            ("an entry without a value", field(2, &field(1, b"a"))),
        ] {
            let message = [known.clone(), strange].concat();
            assert_eq!(
                object(ProtobufSchema::Secret, &message),
                Err(ProtobufDecodeError),
                "{what}"
            );
        }
    }

    #[test]
    fn kubernetes_binary_pages_include_continue_token() {
        let envelope = |content: &[u8]| {
            [MAGIC, &field(1, b"type"), &field(2, content), &field(3, b""), &field(4, b"")].concat()
        };
        let metadata = [field(1, b""), field(2, b"7"), field(3, b"token"), vec![4 << 3, 9]];
        let answer =
            envelope(&[field(1, &metadata.concat()), field(2, b"a"), field(2, b"b")].concat());
        let found = page(&answer).unwrap();
        assert_eq!((&*found.version, &*found.next), ("7", "token"));
        assert_eq!(found.objects, [b"a", b"b"]);
        assert!(page(&answer[..answer.len() - 5]).is_err() && page(b"{}").is_err());
        assert!(page(&envelope(&field(3, b"new"))).is_err());

        let status = [field(3, b"too old"), field(4, b"Expired"), field(5, &[5 << 3, 7])].concat();
        assert_eq!(refusal(&envelope(&status)), Ok(("too old".into(), "Expired".into(), 7)));
    }

    #[test]
    fn kubernetes_binary_is_for_two_kinds() {
        for (group, kind, version, expected) in [
            ("", "Secret", "v1", Some(ProtobufSchema::Secret)),
            ("", "ConfigMap", "v1", Some(ProtobufSchema::ConfigMap)),
            ("", "ConfigMap", "v2", None),
            ("", "Pod", "v1", None),
            ("example.org", "Secret", "v1", None),
        ] {
            assert_eq!(
                ProtobufSchema::of(&KindName::new(group, kind), version),
                expected,
                "{group} {kind}"
            );
        }
    }
}
