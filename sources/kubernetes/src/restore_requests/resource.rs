//! The `NamespaceRestore` resource: its spec, and the API requests that read it and report on it. Its schema is
//! in `deploy/kubernetes/restore-crd.yaml`.

use ::kube::api::{PostParams, Request};
use backup::label_selector::LabelSelector;
use backup::restore::ConflictPolicy;
use backup::store::BackupSelector;
use proto_types::{BackupId, Code, LogTime};
use serde::Deserialize;
use serde_json::{Value, json};

use super::status::{Refusal, RestoreStatus, timestamp};
use crate::api::RequestDescription;
use crate::objects::json_fields::text;
use crate::{ApiFailure, KindName, KubeApi, ServedKind};

pub(super) const GROUP: &str = "strongroom.internal";
/// How far ahead a request may expire.
pub(super) const LIFETIME_MILLIS: u64 = 24 * 60 * 60 * 1000;
/// The tolerated difference between the author's clock and the agent's.
const SKEW_MILLIS: u64 = 60_000;

pub(super) fn request_kind() -> ServedKind {
    ServedKind {
        name: KindName::new(GROUP, "NamespaceRestore"),
        version: "v1".to_owned(),
        plural: "namespacerestores".to_owned(),
        namespaced: true,
        has_status: true,
        is_mixed: false,
        verbs: Vec::new(),
    }
}

/// Returns whether a request has not finished.
pub(super) fn is_open(object: &Value) -> bool {
    matches!(text(&object["status"]["phase"]), "" | "Pending" | "Running")
}

/// Identifies a request. Older ones sort first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestKey {
    created: String,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

impl RequestKey {
    pub(super) fn of(object: &Value) -> Self {
        let [created, namespace, name, uid] = ["creationTimestamp", "namespace", "name", "uid"]
            .map(|field| text(&object["metadata"][field]).to_owned());
        Self { created, namespace, name, uid }
    }

    /// Reads the request, or returns `None` if it was deleted.
    pub(super) async fn read(&self, api: &KubeApi) -> Result<Option<Value>, ApiFailure> {
        let kind = request_kind();
        match kind.read(api, &kind.object(Some(&self.namespace), &self.name)).await {
            Err(ApiFailure::NotFound) => Ok(None),
            found => Ok(Some(found?).filter(|it| it["metadata"]["uid"] == *self.uid)),
        }
    }

    /// Replaces the status, if the metadata field in `condition` still has that value.
    pub(super) async fn write_status(
        &self,
        api: &KubeApi,
        status: &RestoreStatus,
        (field, value): (&str, &str),
    ) -> Result<(), ApiFailure> {
        let kind = request_kind();
        let url = format!("{}/{}/status", kind.url(Some(&self.namespace)), self.name);
        let patch = json!([
            {"op": "test", "path": format!("/metadata/{field}"), "value": value},
            {"op": "add", "path": "/status", "value": status},
        ]);
        let request = || {
            http::Request::patch(&url)
                .header(http::header::CONTENT_TYPE, "application/json-patch+json")
                .body(patch.to_string().into_bytes())
                .map_err(::kube::core::request::Error::BuildRequest)
        };
        let operation = RequestDescription {
            verb: "patch",
            resource: format!("{}.{GROUP}/status", kind.plural),
        };
        api.request(&operation, request).await.map(drop)
    }

    /// Creates an Event for the request. Every viewer of the namespace can read it, so `message`
    /// must not name objects.
    pub(super) async fn emit(&self, api: &KubeApi, reason: &str, message: &str, is_warning: bool) {
        let now = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
        let event = json!({
            "metadata": {"generateName": "strongroom-restore-"},
            "involvedObject": {"apiVersion": format!("{GROUP}/v1"), "kind": request_kind().name.kind,
                "namespace": self.namespace, "name": self.name, "uid": self.uid},
            "type": if is_warning { "Warning" } else { "Normal" },
            "reason": reason, "message": message, "source": {"component": "strongroom-agent"},
            "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        });
        let url = format!("/api/v1/namespaces/{}/events", self.namespace);
        let create =
            || Request::new(&url).create(&PostParams::default(), event.to_string().into_bytes());
        let operation = RequestDescription { verb: "create", resource: "events".to_owned() };
        if let Err(failure) = api.request(&operation, create).await {
            tracing::warn!(request = self.uid, code = %failure.code(), "cannot create an Event");
        }
    }
}

/// The spec as it is stored.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawSpec {
    backup: Option<String>,
    at: Option<String>,
    include: Vec<String>,
    exclude: Vec<String>,
    selector: Option<String>,
    helm_release: Option<String>,
    on_conflict: Option<String>,
    dry_run: bool,
    expires: Option<String>,
}

/// A validated spec.
pub(super) struct RestoreSpec {
    /// `None` for the backup before the deletion of the selection.
    pub(super) backup: Option<BackupSelector>,
    pub(super) include: Vec<String>,
    pub(super) exclude: Vec<String>,
    pub(super) labels: LabelSelector,
    pub(super) helm_release: Option<String>,
    pub(super) on_conflict: ConflictPolicy,
    /// `None` for a dry run.
    pub(super) expires: Option<LogTime>,
}

impl RestoreSpec {
    /// Validates a spec. The CRD checks most of this too, but it may have been edited.
    pub(super) fn parse(spec: &Value, cluster: &str, now: LogTime) -> Result<Self, Refusal> {
        use BackupSelector::{At, Newest, Sequence};
        let invalid = |message| Refusal::new("InvalidSpec", Code::InvalidArgument, message);
        let raw = RawSpec::deserialize(spec).map_err(|error| invalid(format!("spec: {error}.")))?;
        let time = |field: &str, text: &str| {
            let time = text.parse::<jiff::Timestamp>().ok().map(|it| it.as_millisecond());
            let time = time.and_then(|it| u64::try_from(it).ok()).map(LogTime::from_millis);
            time.ok_or_else(|| {
                invalid(format!("spec.{field} is not a time such as {}.", timestamp(now)))
            })
        };
        let expires = raw.expires.map(|text| time("expires", &text)).transpose()?;
        let latest = now.plus_millis(LIFETIME_MILLIS);
        match expires {
            None if !raw.dry_run => return Err(invalid("spec.expires is required.".to_owned())),
            Some(expires) if expires <= now => {
                let message = format!(
                    "The request expired at {}. If it is left over from an earlier restore, delete it, \
                     also in Git. To restore, create one with a new name and a later spec.expires.",
                    timestamp(expires)
                );
                return Err(Refusal::new("Expired", Code::DeadlineExceeded, message));
            }
            Some(expires) if expires > latest => {
                return Err(invalid(format!(
                    "spec.expires is more than 24 hours ahead. In a new request, set it to {} or earlier.",
                    timestamp(latest)
                )));
            }
            _ => {}
        }
        let backup = match (raw.backup, raw.at) {
            (None, Some(text)) if text == "before-deletion" => None,
            (None, None) if raw.dry_run => Some(Newest),
            (Some(id), None) => match id.parse::<BackupId>() {
                Ok(name) if name.cluster == cluster => Some(Sequence(name.sequence)),
                _ => {
                    return Err(invalid(format!(
                        "spec.backup is not a backup of this cluster, such as {cluster}@12."
                    )));
                }
            },
            (None, Some(text)) => match time("at", &text)? {
                at if at > now.plus_millis(SKEW_MILLIS) => {
                    let now = timestamp(now);
                    return Err(invalid(format!("spec.at is in the future. It is now {now}.")));
                }
                // The status shows times without their fraction of a second.
                at if at.as_millis() % 1000 == 0 => Some(At(at.plus_millis(999))),
                at => Some(At(at)),
            },
            _ => return Err(invalid("Set either spec.backup or spec.at.".to_owned())),
        };
        let on_conflict = match raw.on_conflict.as_deref() {
            None | Some("fail") => ConflictPolicy::Fail,
            Some("skip") => ConflictPolicy::Skip,
            Some("overwrite") => ConflictPolicy::Overwrite,
            _ => return Err(invalid("spec.onConflict is not fail, skip or overwrite.".to_owned())),
        };
        let expires = expires.filter(|_| !raw.dry_run);
        let labels = raw.selector.map(|text| text.parse::<LabelSelector>()).transpose();
        let labels = labels
            .map_err(|error| invalid(format!("spec.selector: {error}.")))?
            .unwrap_or_default();
        let RawSpec { include, exclude, helm_release, .. } = raw;
        Ok(Self { backup, include, exclude, labels, helm_release, on_conflict, expires })
    }
}
