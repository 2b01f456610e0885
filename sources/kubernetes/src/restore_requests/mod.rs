//! Runs the `NamespaceRestore` resources with which teams restore their own namespace (decision 0041).
//!
//! One task watches the requests and queues them. Its workers run each request on a separate thread.

mod advice;
mod backups;
mod deletion;
mod job;
mod ledger;
mod queue;
mod resource;
mod selection;
mod status;

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::retry_log::RetryLog;
use backup::source::{GuardContext, configs_of};
use futures::future::join_all;
use proto::backoff::retry_delays;
use proto_types::{Code, lock};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use self::job::RequestContext;
use self::ledger::LedgerFile;
use self::queue::RequestQueue;
use self::resource::{GROUP, request_kind};
use self::status::RestoreStatus;
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::watch_request::{WatchUpdate, watch};
use crate::backup::change_watcher::mirror_of;
use crate::{ApiFailure, KubeApi, KubernetesConfig};

/// The ServiceAccount in the request's namespace whose permissions a restore has.
const ACCOUNT: &str = "strongroom-restore";
/// Number of requests that run at a time. One namespace never has more than one of them.
const WORKERS: usize = 2;
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns the cluster-wide RBAC rules that an agent needs to run requests.
pub(crate) fn rbac_rules() -> [Value; 4] {
    let plural = request_kind().plural;
    let status = format!("{plural}/status");
    [
        json!({"apiGroups": [GROUP], "resources": [plural], "verbs": ["list", "watch"]}),
        json!({"apiGroups": [GROUP], "resources": [status], "verbs": ["patch"]}),
        json!({"apiGroups": [""], "resources": ["events"], "verbs": ["create"]}),
        json!({"apiGroups": [""], "resources": ["serviceaccounts"], "resourceNames": [ACCOUNT],
            "verbs": ["impersonate"]}),
    ]
}

/// Starts to serve a cluster's requests, if this is its first source that enables them. Blocking.
pub(crate) fn start(config: &KubernetesConfig, agent: &GuardContext<'_>) {
    let first = configs_of::<KubernetesConfig>(agent.sources)
        .find(|(_, it)| it.restore_requests && it.connection == config.connection);
    if first.is_none_or(|(name, _)| name != agent.source) {
        return;
    }
    let Some(mirror) = agent.follower.and_then(mirror_of) else { return };
    let ledger = LedgerFile::at(agent.state_dir);
    // The ledger must begin before the first backup. A failure is repeated for each request.
    let _ = ledger.update(agent.env.clock.now(), |_| ());
    let context = Arc::new(RequestContext {
        host: agent.host.clone(),
        env: agent.env.clone(),
        source: agent.source.to_owned(),
        connection: config.connection.clone(),
        state_dir: agent.state_dir.to_owned(),
        ledger,
        mirror,
        stop: agent.stop.clone(),
    });
    let serve = async move {
        let queue = Mutex::default();
        let workers = join_all((0..WORKERS).map(|_| work(&context, &queue)));
        let begin_ledger = async {
            // The agent empties an outdated ledger when it connects.
            while context.host.access().await.is_none() {
                tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
            }
            let (own, now) = (context.clone(), context.env.clock.now());
            context.env.blocking("begin a ledger", move || own.ledger.update(now, |_| ())).await
        };
        let watcher = watch_requests(&context, &queue);
        let all =
            async { tokio::join!(watcher, workers, explain_waits(&context, &queue), begin_ledger) };
        context.stop.run_until_cancelled(all).await;
    };
    agent.env.spawn.task("serve restore requests", Box::pin(serve));
}

async fn work(context: &Arc<RequestContext>, queue: &Mutex<RequestQueue>) {
    let clock = &context.env.clock;
    let failures = RetryLog::new("restore request", clock.clone());
    loop {
        tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
        let Some(key) = lock(queue).take(clock.elapsed_millis()) else { continue };
        let reload = context.host.delay_reload().await;
        let (own, request, runtime) = (context.clone(), key.clone(), Handle::current());
        let run = move || runtime.block_on(own.stop.run_until_cancelled(own.serve(&request)));
        let result = context.env.blocking("run a restore request", run).await;
        drop(reload);
        let is_done = matches!(result, Ok(Some(Ok(()))));
        let error = result.ok().flatten().and_then(Result::err);
        match &error {
            Some(error) => failures.failed(error.code(), error),
            None => failures.succeeded(),
        }
        let code = error.map_or(Code::Internal, |error| error.code());
        if !is_done {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        lock(queue).release(&key, is_done.then_some(()).ok_or(code), clock.elapsed_millis());
    }
}

/// Tells waiting requests why they wait, one at a time, so that a flood causes few writes.
async fn explain_waits(context: &RequestContext, queue: &Mutex<RequestQueue>) {
    let clock = &context.env.clock;
    loop {
        tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
        // An agent on standby does not know the reason.
        if context.host.access().await.is_none() {
            continue;
        }
        let Some((key, version, wait)) = lock(queue).take_unexplained(clock.elapsed_millis())
        else {
            continue;
        };
        let status = RestoreStatus::waiting(wait, clock.now());
        let write = async {
            let api = KubeApi::connect_agent(&context.connection).await?;
            // This fails if the request has started in the meantime.
            key.write_status(&api, &status, ("resourceVersion", &version)).await
        };
        if write.await.is_err() {
            lock(queue).mark_unexplained(&key);
        }
    }
}

async fn watch_requests(context: &RequestContext, queue: &Mutex<RequestQueue>) {
    let failures = RetryLog::new("watch of restore requests", context.env.clock.clone());
    let mut delays = retry_delays(RETRY_DELAY, RETRY_DELAY_MAX);
    loop {
        let Err(failure) = list_and_watch(context, queue, &failures).await;
        if !failures.is_failing() {
            delays = retry_delays(RETRY_DELAY, RETRY_DELAY_MAX);
        }
        match failure {
            ApiFailure::Gone => {}
            ApiFailure::NotFound => failures.failed(
                failure.code(),
                &"the cluster has no NamespaceRestore CRD: apply deploy/kubernetes/restore-crd.yaml",
            ),
            _ => failures.failed(failure.code(), &failure),
        }
        tokio::time::sleep(delays.next().unwrap_or(RETRY_DELAY_MAX)).await;
    }
}

async fn list_and_watch(
    context: &RequestContext,
    queue: &Mutex<RequestQueue>,
    failures: &RetryLog,
) -> Result<Infallible, ApiFailure> {
    let api = KubeApi::connect_agent(&context.connection).await?;
    let (served, all) = (request_kind(), ListSelector::default());
    let list = Lister::new(&api, &served, all.clone()).all(|event| match event {
        ListEvent::Begin => lock(queue).clear(),
        ListEvent::Object(object) => lock(queue).observe(&object, true),
    });
    let mut version = list.await?;
    failures.succeeded();
    loop {
        let update = |update| match update {
            WatchUpdate::Something => {}
            WatchUpdate::Present(object) => lock(queue).observe(&object, true),
            WatchUpdate::Gone(object) => lock(queue).observe(&object, false),
        };
        watch(&api, &served, &all, &mut version, update).await?;
    }
}
