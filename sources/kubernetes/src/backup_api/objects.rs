//! Answers get, list and watch requests from the decrypted objects.

use std::collections::HashMap;
use std::time::Duration;

use backup::diff::field_managers::CreationTime;
use backup::items::document::SecretDisplay;
use backup::label_selector::LabelSelector;
use base64::prelude::{BASE64_STANDARD, Engine};
use proto::serving::loopback::HttpResponse;
use serde_json::{Value, json};

use super::discovery::api_version;
use super::field_selector::{self, FieldRequirement};
use super::response::{JSON, read_failure, status};
use super::table::TableLayout;
use super::{BackupApi, ObjectEntry};
use crate::objects::document::hide_values;
use crate::objects::object_diff::{LAST_APPLIED, public_fields};
use crate::objects::rollout;
use crate::restore::transform::apply_kubectl_patch;
use crate::{KindName, ObjectName};

/// The resource version of every object and list. A backup never changes.
const RESOURCE_VERSION: &str = "1";
const WATCH_SECONDS_MAX: u64 = 3600;
const HIDDEN_WARNING: &str = "secret values are hidden, so do not apply or replace these objects. To put one \
    back, run `strongroom restore`. To see the values, pass --include-secrets to `strongroom open`";
/// Added to an object with hidden values. It is invalid as the key of an annotation or of data, so an
/// API server rejects the object.
const HIDDEN_MARKER: &str = "values hidden by strongroom open: pass --include-secrets";
const COMPARISON_REFUSAL: &str = "cannot compare secret values, which are hidden. \
    Run `strongroom open` again with --include-secrets";
const DRY_RUN_WARNING: &str = "a backup does not validate objects, set defaults or run webhooks, \
    so values that an API server would add or reformat appear as differences";
const ESTIMATE_WARNING: &str = "some objects are older than their creationTimestamp, which is \
    their earliest known write: the agent that first backed them up recorded no creation times";
/// Built-in kinds whose status has no required fields. Scripts expect it to be present.
const KINDS_WITH_STATUS: [&str; 9] = [
    "CronJob",
    "Deployment",
    "Ingress",
    "Job",
    "Namespace",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Pod",
    "Service",
];
const HELM_REFUSAL: &str = "Helm stores its releases as secret values, which are hidden. \
    Run `strongroom open` again with --include-secrets";
const POD_WAIT_REFUSAL: &str = "a backup has no running Pods, so logs, exec and port forwarding \
    are unavailable";

enum Verb {
    Get,
    List,
    Watch { duration: Duration, has_bookmark: bool },
}

/// A valid request for the objects of one kind.
pub struct ObjectRequest {
    kind: KindName,
    version: String,
    verb: Verb,
    /// The objects that have the requested namespace and name.
    entries: Vec<ObjectEntry>,
    /// The item of the CRD, if its printer columns are needed.
    crd: Option<usize>,
    labels: LabelSelector,
    fields: Vec<FieldRequirement>,
    /// The `includeObject` parameter, if a table is requested.
    table: Option<String>,
    /// The patch of a dry run.
    pub(super) patch: Option<Value>,
    /// Why the list may be incomplete.
    pub(super) gap: Option<String>,
}

impl ObjectRequest {
    pub(super) fn new(
        (kind, version): (&KindName, &str),
        mut entries: Vec<ObjectEntry>,
        crd: Option<usize>,
        is_get: bool,
        query: &str,
        accept: &str,
    ) -> Result<Self, String> {
        let parameters: HashMap<String, String> =
            form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let parameter = |name: &str| parameters.get(name).map_or("", String::as_str);
        let is_set = |name: &str| matches!(parameter(name), "true" | "True" | "1");
        let labels = match parameter("labelSelector").trim() {
            "" => LabelSelector::default(),
            text => text.parse::<LabelSelector>().map_err(|error| error.to_string())?,
        };
        let fields = field_selector::parse(parameter("fieldSelector"))?;
        let is_table = |media: &str| {
            ["as=Table", "v=v1"]
                .iter()
                .all(|wanted| media.split(';').any(|it| it.trim() == *wanted))
        };
        let has_table = accept.split(',').any(is_table);
        let verb = if is_get {
            Verb::Get
        } else if is_set("watch") {
            // `kubectl logs deploy/web` waits for a Pod in this way. Informers set a timeout, and
            // `kubectl get --watch` asks for a table.
            if kind.is("", "Pod")
                && !has_table
                && !labels.terms().is_empty()
                && parameter("timeoutSeconds").is_empty()
            {
                return Err(POD_WAIT_REFUSAL.to_owned());
            }
            let has_bookmark = is_set("sendInitialEvents");
            if !has_bookmark && !matches!(parameter("resourceVersion"), "" | "0") {
                // The client has the objects already.
                entries.clear();
            }
            let seconds = parameter("timeoutSeconds").parse::<u64>().ok().filter(|it| *it > 0);
            let seconds = seconds.unwrap_or(WATCH_SECONDS_MAX).min(WATCH_SECONDS_MAX);
            Verb::Watch { duration: Duration::from_secs(seconds), has_bookmark }
        } else {
            Verb::List
        };
        let table = has_table.then(|| parameter("includeObject").to_owned());
        let (kind, version, crd) =
            (kind.clone(), version.to_owned(), crd.filter(|_| table.is_some()));
        Ok(Self {
            kind,
            version,
            verb,
            entries,
            crd,
            labels,
            fields,
            table,
            patch: None,
            gap: None,
        })
    }

    /// Returns the manifest indexes of the items that the response needs.
    pub fn items(&self) -> Vec<usize> {
        self.entries.iter().map(|entry| entry.index).chain(self.crd).collect()
    }

    fn selects(&self, object: &Value) -> bool {
        let labels = &object["metadata"]["labels"];
        let label = |key: &str| match &labels[key] {
            Value::String(value) => Some(value),
            _ => None,
        };
        self.labels.matches(label) && self.fields.iter().all(|field| field.matches(object))
    }

    /// Returns whether Helm looks for its releases. It skips those that it cannot decode.
    fn is_from_helm(&self) -> bool {
        let mut terms = self.labels.terms().iter();
        self.table.is_none()
            && terms.any(|term| term.key == "owner" && !term.negated && term.values == ["helm"])
    }
}

impl BackupApi {
    /// Builds the response from the contents of [`ObjectRequest::items`], in that order.
    pub fn respond(&self, request: &ObjectRequest, contents: &[&[u8]]) -> HttpResponse {
        let crd = contents.get(request.entries.len());
        let crd: Value = crd.and_then(|it| backup::json::parse(it).ok()).unwrap_or_default();
        let layout = || TableLayout::new(&request.kind, &request.version, &crd, self.time);
        let table = request.table.as_deref().map(|include| (layout(), include));
        let is_name = |field: &str| matches!(field, "metadata.name" | "metadata.namespace");
        let mut absent_fields: Vec<&FieldRequirement> =
            request.fields.iter().filter(|it| !is_name(&it.field)).collect();
        let (mut elements, mut has_hidden, mut has_estimates) = (Vec::new(), false, false);
        for (entry, content) in request.entries.iter().zip(contents) {
            let Some((mut object, is_hidden)) = self.served_object(entry, content) else {
                return read_failure(&format!("{} is not a valid object", entry.name));
            };
            object["apiVersion"] = api_version(&request.kind.group, &request.version).into();
            absent_fields.retain(|field| field.value_in(&object).is_none());
            if request.selects(&object) {
                let is_estimate = matches!(entry.created, CreationTime::NoLaterThan(_));
                (has_hidden, has_estimates) = (has_hidden | is_hidden, has_estimates | is_estimate);
                let element = match (&table, &request.patch) {
                    (Some((layout, include)), _) => layout.row(object, include, is_estimate),
                    (_, Some(_)) if is_hidden => {
                        return status(403, "Forbidden", COMPARISON_REFUSAL);
                    }
                    (_, Some(patch)) => match apply_kubectl_patch(&mut object, patch) {
                        Ok(()) => object,
                        Err(message) => return status(400, "BadRequest", &message),
                    },
                    _ if is_hidden => made_invalid(&entry.name, object),
                    _ => object,
                };
                elements.push(element.to_string());
            }
        }
        if let Some(absent) = absent_fields.first().filter(|_| !request.entries.is_empty()) {
            let message = format!(
                "cannot select by {}: none of these objects has that field in the backup",
                absent.field
            );
            return status(400, "BadRequest", &message);
        }
        if has_hidden && request.is_from_helm() {
            return status(403, "Forbidden", HELM_REFUSAL);
        }
        let body = encode(request, table.as_ref().map(|(layout, _)| layout), &elements);
        let mut response = HttpResponse::new(200, JSON, body.into_bytes());
        // kubectl asks for whole objects in a table if it sorts them.
        let is_sorted = request.table.as_deref() == Some("Object");
        let warnings = [
            request.gap.as_deref(),
            (has_hidden && table.is_none()).then_some(HIDDEN_WARNING),
            (has_estimates && (is_sorted || table.is_none())).then_some(ESTIMATE_WARNING),
            request.patch.as_ref().map(|_| DRY_RUN_WARNING),
        ];
        response.warnings.extend(warnings.into_iter().flatten().map(str::to_owned));
        if let Verb::Watch { duration, .. } = request.verb {
            response.keep_open = Some(duration);
        }
        response
    }

    /// Returns an object as clients see it, and whether it has hidden values.
    fn served_object(&self, entry: &ObjectEntry, content: &[u8]) -> Option<(Value, bool)> {
        let mut object: Value = backup::json::parse(content).ok()?;
        rollout::remove_recorded(&mut object);
        // Backups omit these fields, and clients need them.
        let metadata = object.get_mut("metadata")?.as_object_mut()?;
        metadata.insert("uid".to_owned(), uid_of(&entry.name).into());
        metadata.insert("resourceVersion".to_owned(), RESOURCE_VERSION.into());
        let (CreationTime::Recorded(created) | CreationTime::NoLaterThan(created)) = entry.created;
        let created = jiff::Timestamp::from_second(created).unwrap_or_default();
        metadata.insert("creationTimestamp".to_owned(), created.to_string().into());
        let owners = metadata.get_mut("ownerReferences").and_then(Value::as_array_mut);
        for owner in owners.into_iter().flatten().filter(|owner| owner.is_object()) {
            let text = |field: &str| owner[field].as_str().unwrap_or_default();
            let group = text("apiVersion").split_once('/').map_or("", |(group, _)| group);
            let kind = KindName::new(group, text("kind"));
            let namespace =
                entry.name.namespace.clone().filter(|_| !self.resources.is_cluster_scoped(&kind));
            let uid = uid_of(&ObjectName { kind, namespace, name: text("name").to_owned() });
            owner["uid"] = uid.into();
        }
        let kind = &entry.name.kind;
        if !kind.is_extension() && KINDS_WITH_STATUS.contains(&kind.kind.as_str()) {
            object.as_object_mut()?.entry("status").or_insert_with(|| json!({}));
        }
        let public = public_fields(&entry.name, entry.is_key);
        let Some(public) = public.filter(|_| self.secrets != SecretDisplay::Revealed) else {
            return Some((object, false));
        };
        hide_values(&mut object, public, self.secrets);
        // kubectl parses this annotation, and fails on a placeholder.
        if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
            annotations.remove(LAST_APPLIED);
        }
        // Clients reject the whole response unless these values are Base64.
        let binary = if entry.name.kind.is("", "Secret") { "data" } else { "binaryData" };
        let values = object.get_mut(binary).and_then(Value::as_object_mut);
        for value in values.into_iter().flat_map(|values| values.values_mut()) {
            *value = BASE64_STANDARD.encode(value.as_str().unwrap_or_default()).into();
        }
        Some((object, true))
    }
}

/// Keeps the placeholders of hidden values from being applied to a cluster.
fn made_invalid(name: &ObjectName, mut object: Value) -> Value {
    let mut patch = json!({"metadata": {"annotations": {HIDDEN_MARKER: ""}}});
    // Tools that clean up manifests may remove the annotations.
    if name.kind.is("", "Secret") || name.kind.is("", "ConfigMap") {
        patch["data"] = json!({HIDDEN_MARKER: ""});
    }
    json_patch::merge(&mut object, &patch);
    object
}

/// Derives a UID from an object's name, so that owner references resolve.
fn uid_of(name: &ObjectName) -> String {
    let hash = blake3::hash(&name.path()).to_hex();
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &hash.as_str()[range]).join("-")
}

/// Encodes a response body. The `elements` are encoded objects, or the rows of `table`.
fn encode(request: &ObjectRequest, table: Option<&TableLayout>, elements: &[String]) -> String {
    let (kind, api_version) =
        (&request.kind.kind, api_version(&request.kind.group, &request.version));
    let list = |elements: &[String]| {
        let (mut head, field) = match table {
            Some(layout) => (layout.head(), "rows"),
            None => (json!({"apiVersion": api_version, "kind": format!("{kind}List")}), "items"),
        };
        head["metadata"] = json!({"resourceVersion": RESOURCE_VERSION});
        let mut text = head.to_string();
        text.pop();
        format!("{text},\"{field}\":[{}]}}", elements.join(","))
    };
    let single =
        |elements: &[String]| if table.is_some() { list(elements) } else { elements.concat() };
    match request.verb {
        Verb::Get => single(elements),
        Verb::List => list(elements),
        Verb::Watch { has_bookmark, .. } => {
            let event = |name: &str, object: String| {
                format!("{{\"type\":\"{name}\",\"object\":{object}}}\n")
            };
            let mut events: String =
                elements.chunks(1).map(|it| event("ADDED", single(it))).collect();
            if has_bookmark {
                let metadata = json!({"resourceVersion": RESOURCE_VERSION,
                    "annotations": {"k8s.io/initial-events-end": "true"}});
                let end = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
                events.push_str(&event("BOOKMARK", end.to_string()));
            }
            events
        }
    }
}
