//! Waits until restored objects are ready, and finds the causes for those that are not.

mod custom_readiness;
mod readiness;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use backup::progress::{Phase, Progress, ProgressEvent, ReadinessState, ReadinessUpdate};
use backup::restore::{ItemReadiness, ReadinessReport};
use futures::{StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use self::custom_readiness::has_same_evidence;
use self::readiness::Readiness;
use super::plan::{PlannedObject, served};
use crate::api::kinds::{ServedKind, ServedKinds, name_of};
use crate::api::list::{ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::json_fields::{condition, elements, text};
use crate::objects::managed_fields::RESTORE_MANAGER;
use crate::objects::name::KindName;
use crate::restore::rules::label_query::StructuredSelector;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time that operators get to report a first status after everything else is ready.
const STATUS_GRACE: Duration = Duration::from_secs(5);
/// Limit for finding causes, and for requests that are still running at the timeout.
const OVERTIME: Duration = Duration::from_secs(15);
const MAX_CONCURRENT_REQUESTS: usize = 8;

struct AwaitedObject<'a> {
    planned: &'a PlannedObject,
    state: Readiness,
    /// The last version read, while the object is not ready.
    live: Value,
}

pub(super) struct ReadinessWaiter<'a> {
    pub api: &'a KubeApi,
    pub kinds: &'a ServedKinds,
    /// The time of the restore's first write.
    pub started: Instant,
}

impl ReadinessWaiter<'_> {
    /// Polls until no object is in progress, until the timeout, or until the listener ends the wait.
    pub(super) async fn wait(
        &self,
        objects: Vec<&PlannedObject>,
        timeout: Duration,
        progress: &dyn Progress,
    ) -> ReadinessReport {
        let awaited = objects.into_iter().filter(|it| readiness::is_awaited(&it.name.kind));
        let state = Readiness::InProgress("the API server did not respond".to_owned());
        let mut objects: Vec<_> = awaited
            .map(|planned| AwaitedObject { planned, state: state.clone(), live: Value::Null })
            .collect();
        progress.on(ProgressEvent::begin(Phase::Waiting));
        let (waiting_since, mut settled_at) = (Instant::now(), None);
        let remaining = || timeout.saturating_sub(waiting_since.elapsed());
        loop {
            let polled = async {
                self.poll(objects.iter_mut().filter(|it| it.state != Readiness::Ready)).await;
                if is_settled(&objects) {
                    // An object that was ready earlier may have crashed since.
                    self.poll(objects.iter_mut()).await;
                }
            };
            let _ = tokio::time::timeout(remaining().saturating_add(OVERTIME), polled).await;
            let has_unknown = objects.iter().any(|it| matches!(it.state, Readiness::Unknown(_)));
            settled_at = is_settled(&objects).then(|| settled_at.unwrap_or_else(Instant::now));
            if progress.on_readiness(&updates(&objects)).is_break()
                || remaining().is_zero()
                || settled_at.is_some_and(|it| !has_unknown || it.elapsed() > STATUS_GRACE)
            {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL.min(remaining())).await;
        }
        let explained = stream::iter(&mut objects)
            .for_each_concurrent(MAX_CONCURRENT_REQUESTS, |it| self.explain(it));
        let _ = tokio::time::timeout(OVERTIME, explained).await;
        let _ = progress.on_readiness(&updates(&objects));
        let mut report = ReadinessReport::default();
        for AwaitedObject { planned, state, .. } in objects {
            let path = planned.path.clone();
            match state {
                Readiness::Ready => report.ready += 1,
                Readiness::Unknown(reason) => report.unknown.push(ItemReadiness { path, reason }),
                Readiness::InProgress(reason) | Readiness::Failed(reason) => {
                    report.not_ready.push(ItemReadiness { path, reason })
                }
            }
        }
        let ready_at = settled_at.filter(|_| report.not_ready.is_empty());
        report.time_to_ready_ms =
            ready_at.and_then(|it| (it - self.started).as_millis().try_into().ok());
        report
    }

    /// Reads objects with one list request per kind and namespace.
    async fn poll<'o, 'p: 'o>(&self, objects: impl Iterator<Item = &'o mut AwaitedObject<'p>>) {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for object in objects {
            let name = &object.planned.name;
            groups.entry((&name.kind, &name.namespace)).or_default().push(object);
        }
        stream::iter(groups.into_values())
            .for_each_concurrent(MAX_CONCURRENT_REQUESTS, |it| self.poll_group(it))
            .await;
    }

    async fn poll_group(&self, group: Vec<&mut AwaitedObject<'_>>) {
        let first = group[0].planned;
        let Some(kind) = served(self.kinds, first) else { return };
        let selector = match group.len() {
            1 => ListSelector::named(&first.name),
            _ => {
                ListSelector { namespace: first.name.namespace.clone(), ..ListSelector::default() }
            }
        };
        let listed = Lister::new(self.api, &kind, selector).collect().await;
        let mut listed: Result<HashMap<_, _>, ApiFailure> = listed
            .map(|all| all.into_iter().filter_map(|it| Some((name_of(&kind, &it)?, it))).collect());
        for object in group {
            (object.state, object.live) =
                match listed.as_mut().map(|all| all.remove(&object.planned.name)) {
                    Ok(Some(live)) => match self.evaluate(&kind, object.planned, &live).await {
                        Readiness::Ready => (Readiness::Ready, Value::Null),
                        state => (state, live),
                    },
                    Ok(None) => (Readiness::Failed("it no longer exists".to_owned()), Value::Null),
                    Err(failure) => {
                        (Readiness::InProgress(format!("cannot read it: {failure}")), Value::Null)
                    }
                };
        }
    }

    async fn evaluate(
        &self,
        kind: &ServedKind,
        planned: &PlannedObject,
        live: &Value,
    ) -> Readiness {
        let state = readiness::evaluate(&kind.name, live, &planned.adapted.ready_conditions);
        let unknown = match state {
            Readiness::Ready if self.has_restored_status(kind, planned, live).await => {
                "its status is still the one from the backup"
            }
            Readiness::InProgress(_) if planned.adapted.stays_paused => "it is paused",
            Readiness::InProgress(_) if self.awaits_consumer(&kind.name, live).await => {
                "it gets a volume when a pod uses it"
            }
            state => return state,
        };
        Readiness::Unknown(unknown.to_owned())
    }

    /// Returns whether a restore, not a controller, wrote the status that shows readiness.
    async fn has_restored_status(
        &self,
        kind: &ServedKind,
        planned: &PlannedObject,
        live: &Value,
    ) -> bool {
        let backed_up = planned.backup.status.as_ref().and_then(|it| backup::json::parse(it).ok());
        if !backed_up.is_some_and(|it| has_same_evidence(&it, &live["status"])) {
            return false;
        }
        if planned.action.writes() {
            return true;
        }
        // An earlier restore may have written it. A list omits the field managers.
        let Ok(object) = kind.read(self.api, &planned.name).await else { return true };
        let managers = elements(&object["metadata"]["managedFields"]).iter();
        let mut writers = managers.filter(|it| !it["fieldsV1"]["f:status"].is_null()).peekable();
        writers.peek().is_some() && writers.all(|it| it["manager"] == RESTORE_MANAGER)
    }

    async fn awaits_consumer(&self, kind: &KindName, claim: &Value) -> bool {
        let is_unused = kind.is("", "PersistentVolumeClaim")
            && claim["spec"]["volumeName"].is_null()
            && claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"].is_null();
        let classes =
            self.kinds.get(&KindName::new("storage.k8s.io", "StorageClass")).filter(|_| is_unused);
        let Some((classes, name)) = classes.zip(claim["spec"]["storageClassName"].as_str()) else {
            return false;
        };
        let class = classes.read(self.api, &classes.object(None, name)).await;
        class.is_ok_and(|class| class["volumeBindingMode"] == "WaitForFirstConsumer")
    }

    /// Adds the cause from an object's pods or events.
    async fn explain(&self, object: &mut AwaitedObject<'_>) {
        let (Readiness::InProgress(reason) | Readiness::Failed(reason)) = &mut object.state else {
            return;
        };
        let cause = match self.unready_pod(&object.planned.name.kind, &object.live).await {
            Some(pod) => match readiness::pod_problem(&pod) {
                None => self.last_problem_event(&pod).await,
                problem => problem,
            }
            .map(|cause| format!("pod {}: {cause}", text(&pod["metadata"]["name"]))),
            None => self.last_problem_event(&object.live).await,
        };
        reason.extend(cause.map(|cause| format!("; {cause}")));
    }

    async fn unready_pod(&self, kind: &KindName, object: &Value) -> Option<Value> {
        let selector = match (kind.group.as_str(), kind.kind.as_str()) {
            ("", "Pod") => return Some(object.clone()),
            ("", "ReplicationController") => &json!({"matchLabels": object["spec"]["selector"]}),
            ("apps" | "batch", _) => &object["spec"]["selector"],
            _ => return None,
        };
        let selector =
            ListSelector::with_labels(&StructuredSelector::deserialize(selector).ok()?.to_query());
        let mut pods = self.list_in_namespace_of(object, "Pod", selector).await?.into_iter();
        pods.find(|pod| {
            condition(pod, "Ready")["status"] != "True"
                && pod["metadata"]["deletionTimestamp"].is_null()
        })
    }

    async fn last_problem_event(&self, object: &Value) -> Option<String> {
        let fields = format!("involvedObject.uid={}", object["metadata"]["uid"].as_str()?);
        let events = self
            .list_in_namespace_of(
                object,
                "Event",
                ListSelector { fields, ..ListSelector::default() },
            )
            .await?;
        // The volume controller reports a missing volume or provisioner as a normal event.
        let problems = events.iter().filter(|it| {
            it["type"] == "Warning" || it["involvedObject"]["kind"] == "PersistentVolumeClaim"
        });
        problems
            .max_by_key(|it| text(&it["lastTimestamp"]))
            .map(|event| readiness::with_cause("", event))
    }

    async fn list_in_namespace_of(
        &self,
        object: &Value,
        kind: &str,
        selector: ListSelector,
    ) -> Option<Vec<Value>> {
        let namespace = object["metadata"]["namespace"].as_str().map(str::to_owned);
        let kind = self.kinds.get(&KindName::new("", kind))?;
        Lister::new(self.api, kind, ListSelector { namespace, ..selector }).collect().await.ok()
    }
}

fn updates(objects: &[AwaitedObject<'_>]) -> Vec<ReadinessUpdate> {
    let update = |object: &AwaitedObject<'_>| {
        let (state, reason) = match object.state.clone() {
            Readiness::Ready => (ReadinessState::Ready, String::new()),
            Readiness::InProgress(reason) => (ReadinessState::InProgress, reason),
            Readiness::Failed(reason) => (ReadinessState::Failed, reason),
            Readiness::Unknown(reason) => (ReadinessState::Unknown, reason),
        };
        ReadinessUpdate { path: object.planned.path.clone(), state, reason }
    };
    objects.iter().map(update).collect()
}

fn is_settled(objects: &[AwaitedObject<'_>]) -> bool {
    !objects.iter().any(|it| matches!(it.state, Readiness::InProgress(_)))
}

/// Summarizes readiness for the report, one line each.
pub fn readiness_summary(report: &ReadinessReport) -> Vec<String> {
    let line = |label: &str, item: &ItemReadiness| {
        backup::text::escape::plain(&format!("  {label:<11} {} ({})", item.path, item.reason))
    };
    let unknown = report.unknown.iter().map(|it| line("unknown", it));
    let mut lines: Vec<String> =
        unknown.chain(report.not_ready.iter().map(|it| line("NOT READY", it))).collect();
    let time = report
        .time_to_ready_ms
        .map(|it| format!("; time to ready: {:.1}s", Duration::from_millis(it).as_secs_f64()));
    lines.push(format!(
        "{} ready, {} not ready, {} unknown{}",
        report.ready,
        report.not_ready.len(),
        report.unknown.len(),
        time.unwrap_or_default()
    ));
    lines
}
