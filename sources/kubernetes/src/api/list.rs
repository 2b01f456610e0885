//! Paginated list requests. Pages have a bounded size and share one resource version. The next page
//! is prefetched while the current one is parsed, and the list restarts if its continue token
//! expires.

use std::borrow::Cow;
use std::fmt;

use ::kube::api::{ListParams, Request};
use backup::json::ValueSeed;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio_util::task::AbortOnDropHandle;

use super::kinds::ServedKind;
use super::protobuf::{self, ProtobufDecodeError, ProtobufSchema};
use super::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::{generated, managed_fields};

const PAGE_FIRST: u32 = 100;
const PAGE_MIN: u32 = 5;
const PAGE_MAX: u32 = 500;
/// Target page size. A single object can be up to 1.5 MiB.
const PAGE_BYTES: usize = 2 << 20;
/// Number of leading bytes to search for the list metadata, which precedes the items.
const HEAD_BYTES: usize = 1024;
/// Path of `managedFields`. It is a large part of a small object, and is parsed only where field
/// ownership matters.
const MANAGED_FIELDS_PATH: [&str; 2] = ["metadata", "managedFields"];
/// Maximum number of restarts. A continue token lasts five minutes, so a list that loses it this
/// often is too slow to paginate.
const RESTARTS_MAX: u32 = 3;
/// An `Accept` header that requests only the objects' metadata, falling back to whole objects.
const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PageMetadata {
    #[serde(default, rename = "continue")]
    next: Option<String>,
    #[serde(default)]
    resource_version: Option<String>,
}

/// An event from a list.
pub enum ListEvent {
    /// The list is starting or restarting. Discard any earlier objects.
    Begin,
    Object(Box<Value>),
}

/// The scope and selectors of a list or watch.
#[derive(Debug, Clone, Default)]
pub struct ListSelector {
    pub(crate) namespace: Option<String>,
    /// A label selector. If empty, all objects match.
    pub(crate) labels: String,
    /// A field selector such as `metadata.name=x`. If empty, all objects match.
    pub(crate) fields: String,
}

impl ListSelector {
    /// Selects by label. An empty selector matches all objects.
    pub(crate) fn with_labels(labels: &str) -> Self {
        Self { labels: labels.to_owned(), ..Self::default() }
    }

    /// Selects a single object.
    pub(crate) fn named(name: &ObjectName) -> Self {
        Self {
            namespace: name.namespace.clone(),
            fields: format!("metadata.name={}", name.name),
            ..Self::default()
        }
    }

    pub(crate) fn label_selector(&self) -> Option<String> {
        (!self.labels.is_empty()).then(|| self.labels.clone())
    }

    pub(crate) fn field_selector(&self) -> Option<String> {
        (!self.fields.is_empty()).then(|| self.fields.clone())
    }
}

/// The request for one page.
#[derive(Clone)]
struct ListPageRequest {
    api: KubeApi,
    kind: ServedKind,
    which: ListSelector,
    limit: Option<u32>,
    token: Option<String>,
    /// If set, the page is requested as protobuf.
    schema: Option<ProtobufSchema>,
    is_metadata_only: bool,
}

impl ListPageRequest {
    async fn send(self) -> Result<Vec<u8>, ApiFailure> {
        let parameters = ListParams {
            label_selector: self.which.label_selector(),
            field_selector: self.which.field_selector(),
            limit: self.limit,
            continue_token: self.token,
            ..ListParams::default()
        };
        let url = self.kind.url(self.which.namespace.as_deref());
        let operation = self.kind.describe_request("list", self.which.namespace.as_deref());
        let request = || {
            let mut request = Request::new(url.clone()).list(&parameters)?;
            if self.schema.is_some() {
                let accept = http::HeaderValue::from_static(protobuf::ACCEPT);
                request.headers_mut().insert(http::header::ACCEPT, accept);
            } else if self.is_metadata_only {
                let accept = http::HeaderValue::from_static(METADATA_LIST);
                request.headers_mut().insert(http::header::ACCEPT, accept);
            }
            Ok(request)
        };
        self.api.request_bytes(&operation, request).await
    }
}

/// Reads a list page by page.
pub struct Lister {
    question: ListPageRequest,
    limit: u32,
    begun: bool,
    /// Whether `managedFields` that are not parsed are kept as a string of JSON.
    keeps_unparsed: bool,
    restarts: u32,
    /// The prefetch of the next page.
    ahead: Option<AbortOnDropHandle<Result<Vec<u8>, ApiFailure>>>,
    /// The list's resource version. Empty before the first page.
    pub(crate) version: String,
}

impl Lister {
    pub fn new(api: &KubeApi, kind: &ServedKind, which: ListSelector) -> Self {
        let (api, kind) = (api.clone(), kind.clone());
        Self {
            question: ListPageRequest {
                api,
                kind,
                which,
                limit: Some(PAGE_FIRST),
                token: None,
                schema: None,
                is_metadata_only: false,
            },
            limit: PAGE_FIRST,
            begun: false,
            keeps_unparsed: false,
            restarts: 0,
            ahead: None,
            version: String::new(),
        }
    }

    /// Creates a lister for callers that need only normalized content, which allows the cheaper
    /// protobuf encoding. An object's `managedFields` may be a string of unparsed JSON, and an object
    /// that is nested too deeply is [cut](backup::json::is_cut).
    pub fn of_contents(api: &KubeApi, kind: &ServedKind, which: ListSelector) -> Self {
        let mut lister = Self::new(api, kind, which);
        lister.question.schema = ProtobufSchema::of(&kind.name, &kind.version);
        lister.keeps_unparsed = true;
        lister
    }

    /// Returns the continue token of the next page, or `None` before the first and after the last.
    pub(crate) fn continue_token(&self) -> Option<String> {
        self.question.token.clone()
    }

    /// Starts at the page of an earlier list that `token` identifies. If the token has expired, the
    /// list starts from the beginning.
    pub(crate) fn resume_at(mut self, token: Option<String>) -> Self {
        self.begun = token.is_some();
        self.question.token = token;
        self
    }

    /// Requests only the metadata of each object.
    pub(crate) fn metadata(mut self) -> Self {
        self.question.is_metadata_only = true;
        self
    }

    /// Reads all objects into memory.
    pub(crate) async fn collect(self) -> Result<Vec<Value>, ApiFailure> {
        let mut objects = Vec::new();
        self.all(|event| match event {
            ListEvent::Begin => objects.clear(),
            ListEvent::Object(object) => objects.push(*object),
        })
        .await?;
        Ok(objects)
    }

    /// Reads all pages and returns the resource version.
    pub async fn all(mut self, mut each: impl FnMut(ListEvent)) -> Result<String, ApiFailure> {
        while self.page(&mut each).await? {}
        Ok(self.version)
    }

    /// Passes the objects of the next page to `each`. Returns `false` if there are no more pages.
    pub(crate) async fn page(
        &mut self,
        each: &mut impl FnMut(ListEvent),
    ) -> Result<bool, ApiFailure> {
        loop {
            if self.begun && self.question.token.is_none() {
                return Ok(false);
            }
            if !self.begun {
                each(ListEvent::Begin);
            }
            let asked = match self.ahead.take() {
                Some(ahead) => ahead.await.unwrap_or_else(|_| {
                    Err(ApiFailure::Failed("a page request ended without a result".to_owned()))
                }),
                None => self.question.clone().send().await,
            };
            let answer = match asked {
                Ok(answer) => answer,
                Err(ApiFailure::Gone) if self.begun && self.restarts < RESTARTS_MAX => {
                    let resource = self.question.kind.resource();
                    tracing::info!(resource, "continue token expired; restarting the list");
                    self.restarts += 1;
                    self.restart();
                    self.question.limit = (self.restarts < RESTARTS_MAX).then_some(self.limit);
                    continue;
                }
                Err(error) => return Err(error),
            };
            self.begun = true;
            self.limit = next_limit(self.limit, answer.len());
            self.question.limit = self.question.limit.map(|_| self.limit);
            match self.question.schema.filter(|_| protobuf::is_protobuf(&answer)) {
                None => self.read_json(&answer, each)?,
                Some(schema) if self.read_binary(schema, &answer, each).is_ok() => {}
                Some(_) => {
                    let resource = self.question.kind.resource();
                    tracing::info!(
                        resource,
                        "protobuf response has unknown fields; restarting the list in JSON"
                    );
                    self.question.schema = None;
                    self.restart();
                    continue;
                }
            }
            return Ok(true);
        }
    }

    fn restart(&mut self) {
        self.begun = false;
        self.question.token = None;
        self.ahead = None;
    }

    fn read_json(
        &mut self,
        answer: &[u8],
        each: &mut impl FnMut(ListEvent),
    ) -> Result<(), ApiFailure> {
        let text = std::str::from_utf8(answer)
            .map_err(|_| ApiFailure::Answer("not valid UTF-8".to_owned()))?;
        let head = head(text);
        if let Some(head) = &head {
            self.record_metadata(head);
            self.prefetch();
        }
        let each = |object| each(ListEvent::Object(Box::new(object)));
        let metadata = read_page(text, self.keeps_unparsed, each)
            .map_err(|error| ApiFailure::Answer(format!("column {}", error.column())))?;
        if head.is_none() {
            self.record_metadata(&metadata);
        }
        Ok(())
    }

    fn read_binary(
        &mut self,
        schema: ProtobufSchema,
        answer: &[u8],
        each: &mut impl FnMut(ListEvent),
    ) -> Result<(), ProtobufDecodeError> {
        let page = protobuf::page(answer)?;
        self.record_metadata(&PageMetadata {
            next: Some(page.next),
            resource_version: Some(page.version),
        });
        self.prefetch();
        for object in page.objects {
            each(ListEvent::Object(Box::new(protobuf::object(schema, object)?)));
        }
        Ok(())
    }

    fn record_metadata(&mut self, metadata: &PageMetadata) {
        self.question.token = metadata.next.clone().filter(|token| !token.is_empty());
        if let Some(version) = &metadata.resource_version {
            self.version.clone_from(version);
        }
    }

    /// Prefetches the next page.
    fn prefetch(&mut self) {
        if self.question.token.is_some() {
            let next = tokio::spawn(self.question.clone().send());
            self.ahead = Some(AbortOnDropHandle::new(next));
        }
    }
}

/// Parses a page one object at a time, because parsing all of them at once would take several times
/// the page's size in memory.
fn read_page(
    text: &str,
    keeps_unparsed: bool,
    mut each: impl FnMut(Value),
) -> serde_json::Result<PageMetadata> {
    let mut reader = serde_json::Deserializer::from_str(text);
    let are_asked_for =
        generated::needs_managed_fields(text) || managed_fields::page_has_relevant_managers(text);
    let skipped: &[&str] = if are_asked_for { &[] } else { &MANAGED_FIELDS_PATH };
    let metadata = PageVisitor(&mut each, SkipFieldVisitor(skipped, keeps_unparsed))
        .deserialize(&mut reader)?;
    reader.end()?;
    Ok(metadata)
}

/// Deserializes a page and passes each object to the callback, without the field at the given path.
struct PageVisitor<'a, F>(&'a mut F, SkipFieldVisitor<'a>);

impl<'de, F: FnMut(Value)> DeserializeSeed<'de> for PageVisitor<'_, F> {
    type Value = PageMetadata;
    fn deserialize<D: Deserializer<'de>>(self, page: D) -> Result<PageMetadata, D::Error> {
        page.deserialize_map(self)
    }
}

impl<'de, F: FnMut(Value)> Visitor<'de> for PageVisitor<'_, F> {
    type Value = PageMetadata;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a page of a list")
    }
    fn visit_map<A: MapAccess<'de>>(self, mut page: A) -> Result<PageMetadata, A::Error> {
        let mut metadata = None;
        while let Some(field) = page.next_key::<Cow<'_, str>>()? {
            match &*field {
                "metadata" => metadata = Some(page.next_value()?),
                "items" => page.next_value_seed(ItemsVisitor(&mut *self.0, self.1))?,
                _ => drop(page.next_value::<IgnoredAny>()?),
            }
        }
        metadata.ok_or_else(|| serde::de::Error::missing_field("metadata"))
    }
}

/// Deserializes a page's items, which may be `null` if the page is empty.
struct ItemsVisitor<'a, F>(&'a mut F, SkipFieldVisitor<'a>);

impl<'de, F: FnMut(Value)> DeserializeSeed<'de> for ItemsVisitor<'_, F> {
    type Value = ();
    fn deserialize<D: Deserializer<'de>>(self, items: D) -> Result<(), D::Error> {
        items.deserialize_option(self)
    }
}

impl<'de, F: FnMut(Value)> Visitor<'de> for ItemsVisitor<'_, F> {
    type Value = ();
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("objects")
    }
    fn visit_none<E>(self) -> Result<(), E> {
        Ok(())
    }
    fn visit_some<D: Deserializer<'de>>(self, items: D) -> Result<(), D::Error> {
        items.deserialize_seq(self)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(object) = items.next_element_seed(self.1)? {
            (self.0)(object);
        }
        Ok(())
    }
}

/// Deserializes a value without the field at the given path. An empty path keeps all fields. If
/// the flag is set, the field is kept as a string of unparsed JSON, and deep values are cut.
#[derive(Clone, Copy)]
struct SkipFieldVisitor<'p>(&'p [&'p str], bool);

impl<'de> DeserializeSeed<'de> for SkipFieldVisitor<'_> {
    type Value = Value;
    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<Value, D::Error> {
        value.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for SkipFieldVisitor<'_> {
    type Value = Value;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fields")
    }
    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            let value = match self.0 {
                [wanted] if name == *wanted && self.1 => {
                    fields.next_value::<&RawValue>()?.get().into()
                }
                [wanted] if name == *wanted => {
                    fields.next_value::<IgnoredAny>()?;
                    continue;
                }
                [on_the_way, path @ ..] if name == *on_the_way => {
                    fields.next_value_seed(SkipFieldVisitor(path, self.1))?
                }
                _ if self.1 => fields.next_value_seed(ValueSeed::CUTTING)?,
                _ => fields.next_value_seed(ValueSeed::WHOLE)?,
            };
            kept.insert(name, value);
        }
        Ok(Value::Object(kept))
    }
}

/// Parses the list metadata without reading the items. Returns `None` if it does not precede them.
fn head(text: &str) -> Option<PageMetadata> {
    let begin = text.get(..text.len().min(HEAD_BYTES))?;
    let (before, _) = begin.split_once("\"metadata\":")?;
    if before.contains("\"items\"") {
        return None;
    }
    let metadata = text.get(before.len() + "\"metadata\":".len()..)?;
    serde_json::Deserializer::from_str(metadata).into_iter().next()?.ok()
}

/// Returns the object limit for the next page, given the size of the previous one.
fn next_limit(limit: u32, bytes: usize) -> u32 {
    if bytes > PAGE_BYTES {
        let factor = u32::try_from(bytes / PAGE_BYTES).unwrap_or(u32::MAX).saturating_add(1);
        (limit / factor).max(PAGE_MIN)
    } else if bytes < PAGE_BYTES / 2 {
        limit.saturating_mul(2).min(PAGE_MAX)
    } else {
        limit
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_pages_adapt_limit_to_response_size() {
        for (limit, bytes, expected) in [
            (100, 1000, 200),
            (400, 1000, 500),
            (500, 1 << 20, 500),
            (100, 3 << 19, 100),
            (100, 5 << 19, 50),
            (100, 100 << 20, 5),
        ] {
            assert_eq!(next_limit(limit, bytes), expected, "{limit} {bytes}");
        }
    }

    #[test]
    fn kubernetes_pages_are_read_one_object_at_a_time() {
        let read = |text: &str| {
            let mut objects = Vec::new();
            let metadata = read_page(text, false, |object| objects.push(object.to_string()));
            (metadata.map(|metadata| metadata.next).ok(), objects)
        };
        let next = Some(Some("t".to_owned()));
        for (page, expected, objects) in [
            (r#"{"kind":"L","metadata":{"continue":"t"},"items":[{"a":1},{"b":2}]}"#, &next, 2),
            (r#"{"items":[{"a":1}],"metadata":{"continue":"t"},"x":[1]}"#, &next, 1),
            (r#"{"metadata":{},"items":null}"#, &Some(None), 0),
            (r#"{"metadata":{}}"#, &Some(None), 0),
            (r#"{"metadata":{},"items":[{"metadata":null}]}"#, &Some(None), 1),
            // Objects before the truncation are delivered, but the list fails.
            (r#"{"metadata":{},"items":[{"a":1},{"b""#, &None, 1),
            (r#"{"items":[]}"#, &None, 0),
            (r#"{"metadata":{},"items":[]}}"#, &None, 0),
        ] {
            let (found, items) = read(page);
            assert_eq!((&found, items.len()), (expected, objects), "{page}");
        }
    }

    #[test]
    fn kubernetes_pages_are_parsed_without_managed_fields() {
        let page = r#"{"metadata":{},"items":[{"managedFields":1,
            "metadata":{"name":"a","managedFields":[{"x":{}}],"labels":{"managedFields":"2"}}}]}"#;
        let mut read = Vec::new();
        read_page(page, false, |object| read.push(object)).unwrap();
        let metadata = json!({"name": "a", "labels": {"managedFields": "2"}});
        assert_eq!(read, [json!({"managedFields": 1, "metadata": metadata})]);
        read_page(page, true, |object| read.push(object)).unwrap();
        assert_eq!(read[1]["metadata"]["managedFields"], r#"[{"x":{}}]"#);
    }

    #[test]
    fn kubernetes_pages_expose_continue_token_before_items() {
        let found = |text: &str| head(text).map(|head| (head.next, head.resource_version));
        let text = |text: &str| Some(text.to_owned());
        for (page, expected) in [
            (
                r#"{"kind":"L","metadata":{"resourceVersion":"7","continue":"t"},"items":[{"a":1"#,
                Some((text("t"), text("7"))),
            ),
            (r#"{"metadata":{"resourceVersion":"7"},"items":null}"#, Some((None, text("7")))),
            // The first `metadata` belongs to an object, not to the page.
            (r#"{"items":[{"metadata":{"name":"x"}}],"metadata":{"continue":"t"}}"#, None),
            (r#"{"items":[]}"#, None),
            (r#"{"metadata":{"cut"#, None),
        ] {
            assert_eq!(found(page), expected, "{page}");
        }
    }
}
