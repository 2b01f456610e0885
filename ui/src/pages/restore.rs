//! The form that chooses the backup, the items and the target of a restore.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use askama::Template;
use backup::store::BackupSelector;
use client::backup::BackupRef;
use client::datetime::{self, BEFORE_DELETION, TimeArgumentUsage};
use client::restore::{KubeContext, before_deletion, list_contexts};
use client::{Error, Observer, Result};
use proto_types::BackupId;

use crate::advice::CONFLICT_POLICIES;
use crate::layout::{IN_PROGRESS, Reply};
use crate::params::Params;
use crate::request::PageRequest;
use crate::restore_form::{self, TARGETS};
use crate::restore_jobs::{RestoreChoices, RestoreJob, form_arguments};
use crate::state::run_detached;
use crate::text;

/// The directory below which the form suggests a new one.
const DEFAULT_PARENT: &str = "restored";

const WAIT_TIMEOUTS: [(&str, &str); 5] = [
    ("", "Up to 5 minutes"),
    ("1m", "Up to 1 minute"),
    ("15m", "Up to 15 minutes"),
    ("1h", "Up to 1 hour"),
    ("none", "Do not wait"),
];

/// The fields under "More options".
const RARE_FIELDS: [&str; 9] = [
    "map-storage-class",
    "map-image",
    "safety-dir",
    "allow-pod-restart",
    "allow-running-vault",
    "neuvector-namespace",
    "neuvector-wait",
    "keep-sessions",
    "without-newer-resources",
];

#[derive(Template)]
#[template(path = "restore.html")]
struct RestoreFormPage<'a> {
    request: &'a PageRequest,
    clusters: &'a [String],
    cluster: &'a str,
    /// Empty if there is no kubeconfig.
    contexts: &'a [KubeContext],
    context: &'a str,
    /// The reason why no Kubernetes cluster can be the target, if that is so.
    no_cluster: Option<String>,
    target: &'a str,
    directory: String,
    /// Whether the query names a backup and items, and enables no deletion or other risky option.
    is_complete: bool,
    has_rare_options: bool,
    jobs: Vec<Arc<RestoreJob>>,
}

pub(crate) async fn form(request: &PageRequest) -> Result<Reply> {
    request.keys()?;
    let (query, options) = (&request.query, &request.state.options);
    let mut clusters: Vec<_> =
        request.client.clusters(false).await?.into_iter().map(|it| it.name).collect();
    clusters.sort();
    let is_only = clusters.len() == 1 && !query.has("cluster");
    let cluster = clusters.iter().find(|name| is_only || *name == query.get("cluster"));
    let cluster = cluster.map_or("", String::as_str);
    let (contexts, no_cluster) = match list_contexts(options.kubeconfig.clone()) {
        Err(error) => (Vec::new(), Some(Error::from(error).cli_message().to_owned())),
        // Without a kubeconfig, the UI runs in a pod and uses its ServiceAccount.
        Ok(all) if all.is_empty() && options.kubeconfig.is_some() => {
            (all, Some("the kubeconfig has no contexts".to_owned()))
        }
        Ok(all) => (all, None),
    };
    let context = (contexts.iter().find(|it| it.name == query.get("context")))
        .or_else(|| contexts.iter().find(|it| it.name == cluster))
        .or_else(|| contexts.iter().find(|it| it.is_current));
    let backup = match BackupRef::parse(query.get("at")) {
        Ok(BackupRef { sequence: Some(number), .. }) => BackupId::new(cluster, number).to_string(),
        _ => cluster.to_owned(),
    };
    let target = match query.text("target") {
        Some(target) => target,
        None => usual_target(request, &backup).await.unwrap_or("to-kubernetes"),
    };
    let has_rare_options = RARE_FIELDS.iter().any(|name| query.has(name));
    let jobs = request.state.restores.all();
    let refresh = jobs.iter().any(|job| job.status() == "running").then_some(IN_PROGRESS);
    let page = RestoreFormPage {
        request,
        clusters: &clusters,
        cluster,
        contexts: &contexts,
        context: context.map_or("", |context| context.name.as_str()),
        target: if target == "to-kubernetes" && no_cluster.is_some() { "yaml" } else { target },
        no_cluster,
        directory: (query.text("to").map(str::to_owned))
            .unwrap_or_else(|| new_directory(&options.working_dir, &backup)),
        is_complete: !cluster.is_empty()
            && (query.has("at") || restore_form::uses_history(query))
            && restore_form::selection(query).is_some()
            && !(has_rare_options || ["prune", "other", "yes"].iter().any(|name| query.has(name))),
        has_rare_options,
        jobs,
    };
    Reply::page("Restore", &page, refresh)
}

/// Returns the target that suits the contents of a backup. If the backup is unreadable, the preview
/// reports that.
async fn usual_target(request: &PageRequest, backup: &str) -> Option<&'static str> {
    // A refresh keeps the fields, and only objects have a namespace.
    if backup.is_empty() || request.is_refresh || request.query.has("namespace") {
        return None;
    }
    let browser = request.state.connection.browse(&request.client, backup, request.keys().ok()?);
    let flag = browser.await.ok()?.usual_target_flag(request.query.text("source"));
    Some(flag.trim_start_matches('-'))
}

/// Returns a relative path that does not exist yet, so that nothing in it can conflict.
fn new_directory(working_dir: &Path, backup: &str) -> String {
    let first = format!("{DEFAULT_PARENT}/{}", if backup.is_empty() { "backup" } else { backup });
    let (mut path, mut number) = (first.clone(), 1);
    while working_dir.join(&path).exists() {
        number += 1;
        path = format!("{first}-{number}");
    }
    path
}

pub(crate) async fn preview(request: &PageRequest) -> Result<Reply> {
    start_preview(request, &request.form).await
}

/// Starts the preview for a form, and opens its page.
pub(super) async fn start_preview(request: &PageRequest, form: &Params) -> Result<Reply> {
    let (state, keys, form) = (&request.state, request.keys()?, &with_exact_period(request, form)?);
    let args = form_arguments(form, &state.options)?;
    let cluster = form.text("cluster").ok_or_else(|| Error::usage("choose a cluster"))?;
    let selector = match form.text("at") {
        Some(_) if restore_form::uses_history(form) => {
            return Err(Error::usage(
                "to restore deleted items or a loss, leave the point in time empty",
            ));
        }
        Some(BEFORE_DELETION) => find_before_deletion(request, cluster, &args).await?,
        at => selector(request, cluster, at)?,
    };
    let (backup, key_index) = request.client.resolve_backup(cluster, selector, keys).await?;
    let choices = RestoreChoices {
        form: form.clone(),
        left_out: BTreeMap::new(),
        selector,
        backup,
        key_index,
    };
    let url = state.restores.add(state.clone(), choices, request.activity.clone())?;
    Ok(Reply::Redirect { url, notice: String::new() })
}

/// Resolves the period of deletions, so that the restore uses the one that was previewed.
fn with_exact_period(request: &PageRequest, form: &Params) -> Result<Params> {
    if !form.has("since") && !form.has("until") {
        return Ok(form.clone());
    }
    let since = form
        .text("since")
        .map(|it| request.parse_time("Deleted since", it, TimeArgumentUsage::Since));
    let since = since.transpose()?;
    let until = form.text("until").map(|it| {
        request.parse_time("Deleted until", it, TimeArgumentUsage::Until(since.as_ref()))
    });
    let until = until.transpose()?;
    let [since, until] =
        [since, until].map(|it| it.map(|it| datetime::rfc3339(it.time)).unwrap_or_default());
    Ok(form.clone().with("deleted", "on").with("since", since).with("until", until))
}

/// Finds the backup from before the deletion of the items that `args` select, and notes why it was chosen.
async fn find_before_deletion(
    request: &PageRequest,
    cluster: &str,
    args: &[String],
) -> Result<BackupSelector> {
    let newest = request.client.resolve_backup(cluster, BackupSelector::Newest, request.keys()?);
    let (newest, key_index) = newest.await?;
    let (state, cluster) = (request.state.clone(), cluster.to_owned());
    let args = [std::slice::from_ref(&newest.point), args].concat();
    let search = run_detached(async move || {
        let (options, key) = (&state.options, &state.options.keys[key_index]);
        before_deletion(&options.session, &cluster, key, &(options.parse_restore)(&args)?).await
    });
    let found = search.await??;
    let backup = BackupId::new(&found.cluster, found.sequence).to_string();
    request.activity.note(&format!("{backup} was chosen because {}", found.cause));
    found.warnings.iter().for_each(|warning| request.activity.warn(warning));
    Ok(BackupSelector::Sequence(found.sequence))
}

/// Parses the field that holds a backup ID or a point in time.
fn selector(request: &PageRequest, cluster: &str, at: Option<&str>) -> Result<BackupSelector> {
    let Some(at) = at else { return Ok(BackupSelector::Newest) };
    match BackupRef::parse(at) {
        Ok(BackupRef { cluster: named, sequence: Some(number) }) if named == cluster => {
            Ok(BackupSelector::Sequence(number))
        }
        Ok(BackupRef { sequence: Some(_), .. }) => {
            Err(Error::usage(format!("backup {at} does not belong to cluster {cluster}")))
        }
        _ => Ok(BackupSelector::At(
            request.parse_time("Point in time", at, TimeArgumentUsage::AsOf)?.time,
        )),
    }
}
