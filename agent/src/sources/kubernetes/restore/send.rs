//! One object on its way to the API server: made, brought to what it was, or deleted to be made anew.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use ::kube::api::{
    DeleteParams, Patch, PatchParams, PostParams, Preconditions, Request, ValidationDirective,
};
use http::HeaderValue;
use http::header::ACCEPT;
use serde_json::Value;
use zeroize::Zeroizing;

use super::compare::{Live, owner_uids};
use super::plan::PlannedObject;
use crate::kubernetes::api::{Api, ApiFailure};
use crate::kubernetes::decide;
use crate::kubernetes::kinds::{Kind, Kinds};
use crate::kubernetes::list::{Listed, Lister, Which};
use crate::kubernetes::managers::RESTORER;
use crate::kubernetes::name::ObjectName;
use crate::kubernetes::source::name_of;
use crate::kubernetes::{given, normal};
use crate::restore::Action;

/// What is asked of an answer that only tells of an object's identity; where a server cannot, all of it.
pub(super) const METADATA_ONLY: HeaderValue = HeaderValue::from_static(
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json",
);
/// What is deleted is gone within seconds.
const GONE_DEADLINE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);
/// Writes of the server's own programs that an overwritten object outlasts.
pub(super) const CONFLICTS_MAX: usize = 5;

/// An object that another one has made, with its UID.
pub(super) type Made = (Kind, ObjectName, String);

/// Writes objects into a cluster, or with `dry_run` lets the server try it.
pub(super) struct Sender<'a> {
    pub(super) api: &'a Api,
    pub(super) dry_run: bool,
}

impl Sender<'_> {
    /// Sends an object, again where only what the server sets changed since the plan was made, as the
    /// status of a workload in trouble does all the time.
    pub(super) async fn send(
        &self,
        object: &PlannedObject,
        kind: &Kind,
        value: &Value,
    ) -> Result<Value, ApiFailure> {
        let mut object = Cow::Borrowed(object);
        let mut tries = 0;
        loop {
            let result = self.once(&object, kind, value).await;
            let (Err(ApiFailure::Conflict(_)), Some(planned)) = (&result, &object.live) else {
                return result;
            };
            let now = Live::of(kind, kind.read(self.api, &object.name).await?);
            tries += 1;
            if !now.is_but_for_owners(&planned.bytes) || tries > CONFLICTS_MAX {
                return result;
            }
            object.to_mut().live = Some(now);
        }
    }

    async fn once(
        &self,
        object: &PlannedObject,
        kind: &Kind,
        value: &Value,
    ) -> Result<Value, ApiFailure> {
        let there = object.live.as_ref().filter(|_| object.action == Action::Overwrite);
        let Some(there) = there else {
            return match &object.uid {
                // Made before, and written again: what others said meanwhile stays.
                Some(_) => self.apply(&object.name, kind, value, None).await,
                None => self.make(object, kind, value).await,
            };
        };
        let as_it_is = async || {
            let now = kind.read(self.api, &object.name).await?;
            if !Live::of(kind, now.clone()).is_but_for_owners(&there.bytes) {
                return Err(ApiFailure::Conflict("it changed during the restore".to_owned()));
            }
            Ok(now)
        };
        // An apply would add a second owner to one that is gone, which the server refuses.
        let owners = owner_uids(value);
        let has_lost_owners = object.owner_uids.iter().any(|uid| !owners.contains(uid));
        let written = if has_lost_owners {
            as_it_is().await?
        } else {
            let mut wanted = value.clone();
            given::fill(&kind.name, &there.value(), &mut wanted);
            match self.apply(&object.name, kind, &wanted, Some(&there.version)).await {
                // An apply only adds: beside what is there now, what was may be no valid object. What replaces
                // all of it has the last word.
                Err(ApiFailure::Invalid(_)) => as_it_is().await?,
                written => written?,
            }
        };
        self.replace(&object.name, kind, value, written).await
    }

    /// One server-side apply, over what has this version or beside what others say.
    pub(super) async fn apply(
        &self,
        name: &ObjectName,
        kind: &Kind,
        value: &Value,
        over: Option<&str>,
    ) -> Result<Value, ApiFailure> {
        let mut sent = Cow::Borrowed(value);
        if let Some(version) = over {
            // Nothing that was changed meanwhile is overwritten.
            sent.to_mut()["metadata"]["resourceVersion"] = version.into();
        }
        let parameters = PatchParams {
            dry_run: self.dry_run,
            // What somebody made meanwhile, otherwise, is not taken from them.
            force: over.is_some(),
            field_manager: Some(RESTORER.to_owned()),
            field_validation: Some(ValidationDirective::Ignore),
        };
        let namespace = name.namespace.as_deref();
        let (url, asked) = (kind.url(namespace), kind.asked("patch", namespace));
        let body = readable_as_yaml(&normal::encode(&sent));
        let request = || {
            let patch = Patch::Apply(());
            let mut request =
                Request::new(url.clone()).patch(&name.in_url(), &parameters, &patch)?;
            *request.body_mut() = body.to_vec();
            if over.is_none() {
                request.headers_mut().insert(ACCEPT, METADATA_ONLY);
            }
            Ok(request)
        };
        self.api.ask(&asked, request).await
    }

    /// Takes away what an object has beyond what the point says, by replacing it: an apply only adds.
    pub(super) async fn replace(
        &self,
        name: &ObjectName,
        kind: &Kind,
        value: &Value,
        mut there: Value,
    ) -> Result<Value, ApiFailure> {
        let mut wanted = value.clone();
        normal::normalise(&kind.name, &mut wanted, kind.has_status_as_content());
        let live = Live::of(kind, there.clone());
        if given::is_same(&kind.name, &live.bytes, &normal::encode(&wanted))
            && owner_uids(&there) == owner_uids(value)
            && !given::is_released(&kind.name, &there)
        {
            return Ok(there);
        }
        let namespace = name.namespace.as_deref();
        let (url, asked) = (kind.url(namespace), kind.asked("update", namespace));
        let parameters = self.parameters();
        let mut tries = 0;
        loop {
            let body = normal::encode(&given::replacement(&kind.name, &there, value));
            let request =
                || Request::new(url.clone()).replace(&name.in_url(), &parameters, body.to_vec());
            let result = self.api.ask(&asked, request).await;
            if !matches!(result, Err(ApiFailure::Conflict(_))) || tries == CONFLICTS_MAX {
                return result;
            }
            // Its controller may have written its status as soon as it was applied.
            there = kind.read(self.api, name).await?;
            if Live::of(kind, there.clone()).bytes != live.bytes {
                return Err(ApiFailure::Invalid(
                    "it was partly overwritten, and then changed by another client; restore it again"
                        .to_owned(),
                ));
            }
            tries += 1;
        }
    }

    pub(super) fn parameters(&self) -> PostParams {
        PostParams { dry_run: self.dry_run, field_manager: Some(RESTORER.to_owned()) }
    }

    /// What an object has made, and makes again.
    pub(super) async fn made_by(
        &self,
        name: &ObjectName,
        uid: &str,
        kinds: &Kinds,
    ) -> Result<Vec<Made>, ApiFailure> {
        match decide::makes(&name.kind).and_then(|made| kinds.get(&made)) {
            Some(made) => self.owned(made, name.namespace.clone(), uid).await,
            None => Ok(Vec::new()),
        }
    }

    /// Deletes an object that is to be made anew, and of what it owns only what it has made. Returns what of that
    /// could not be deleted, for people.
    pub(super) async fn delete(
        &self,
        name: &ObjectName,
        kind: &Kind,
        live: &Live,
        made: Vec<Made>,
    ) -> Result<Option<String>, ApiFailure> {
        // Everything else that it owns would be collected with it: Secrets, claims and the data on them.
        self.delete_one(name, kind, &live.uid, DeleteParams::orphan()).await?;
        let begun = Instant::now();
        loop {
            match kind.read(self.api, name).await {
                Err(ApiFailure::NotFound) => break,
                Err(failure) => return Err(failure),
                Ok(_) if begun.elapsed() > GONE_DEADLINE => {
                    return Err(ApiFailure::Invalid(
                        "it was deleted for recreation but still exists: a finalizer is blocking the \
                         deletion, or kube-controller-manager is not running. Run the restore again when \
                         it is gone"
                            .to_owned(),
                    ));
                }
                Ok(_) => tokio::time::sleep(PAUSE).await,
            }
        }
        Ok(self.take_away(made).await)
    }

    /// Deletes what something had made that is gone. Returns what could not be deleted, for people.
    pub(super) async fn take_away(&self, made: Vec<Made>) -> Option<String> {
        let mut left = None;
        for (kind, name, uid) in made {
            let deleted = self.delete_one(&name, &kind, &uid, DeleteParams::background()).await;
            if let Err(failure) = deleted {
                left = Some(format!("cannot delete its dependent {name}: {failure}"));
            }
        }
        left
    }

    async fn delete_one(
        &self,
        name: &ObjectName,
        kind: &Kind,
        uid: &str,
        parameters: DeleteParams,
    ) -> Result<(), ApiFailure> {
        let namespace = name.namespace.as_deref();
        let (url, asked) = (kind.url(namespace), kind.asked("delete", namespace));
        let parameters = parameters
            .preconditions(Preconditions { uid: Some(uid.to_owned()), resource_version: None });
        let request = || Request::new(url.clone()).delete(&name.in_url(), &parameters);
        match self.api.ask_bytes(&asked, request, Vec::new()).await {
            Ok(_) | Err(ApiFailure::NotFound) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// The objects of a kind that an owner has, with their UIDs.
    async fn owned(
        &self,
        kind: &Kind,
        namespace: Option<String>,
        owner: &str,
    ) -> Result<Vec<Made>, ApiFailure> {
        let mut found = Vec::new();
        let which = Which { namespace, ..Which::default() };
        Lister::new(self.api, kind, which)
            .all(|listed| match listed {
                Listed::Begin => found.clear(),
                Listed::Object(object) => {
                    let mut owners =
                        object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
                    let uid = object["metadata"]["uid"].as_str().map(str::to_owned);
                    if owners.any(|reference| reference["uid"] == owner)
                        && let Some((name, uid)) = name_of(kind, &object).zip(uid)
                    {
                        found.push((kind.clone(), name, uid));
                    }
                }
            })
            .await?;
        Ok(found)
    }
}

/// JSON whose texts a YAML reader takes as they are, as the server does with an apply: it refuses control
/// characters, and takes some for the ends of lines.
fn readable_as_yaml(json: &[u8]) -> Zeroizing<Vec<u8>> {
    let text = String::from_utf8_lossy(json);
    let is_read_otherwise = |c: char| {
        matches!(
            c,
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
    };
    let escaped = text.matches(is_read_otherwise).count() * "\\u0000".len();
    let mut out = Zeroizing::new(Vec::with_capacity(text.len() + escaped));
    let mut rest = &*text;
    while let Some(place) = rest.find(is_read_otherwise) {
        let (plain, found) = rest.split_at(place);
        out.extend_from_slice(plain.as_bytes());
        let mut characters = found.chars();
        if let Some(character) = characters.next() {
            out.extend_from_slice(format!("\\u{:04x}", u32::from(character)).as_bytes());
        }
        rest = characters.as_str();
    }
    out.extend_from_slice(rest.as_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_what_yaml_reads_otherwise_is_escaped_and_nothing_else() {
        let text = "\"it\u{92}s\u{85}\u{7f} \u{2028} é😀~\u{a0}\u{feff}\"";
        let escaped = readable_as_yaml(text.as_bytes());
        let expected = "\"it\\u0092s\\u0085\\u007f \\u2028 é😀~\u{a0}\\ufeff\"";
        assert_eq!(std::str::from_utf8(&escaped), Ok(expected));
        let read = |bytes: &[u8]| serde_json::from_slice::<String>(bytes).unwrap();
        assert_eq!(read(&escaped), read(text.as_bytes()));
    }
}
