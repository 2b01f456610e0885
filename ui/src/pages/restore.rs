//! The form that chooses the backup, the items and the target of a restore.

use std::sync::{Arc, OnceLock};

use askama::Template;
use client::backup::{BackupLocation, BackupRef};
use client::datetime::{self, BEFORE_DELETION, TimeArgumentUsage};
use client::restore::{KubeContext, before_deletion, list_contexts};
use client::{Error, Result};
use point::point_store::PointSelector;

use crate::layout::{IN_PROGRESS, Reply};
use crate::request::PageRequest;
use crate::restore_form::{self, LocalSettings, TARGETS};
use crate::restore_jobs::{JobStage, RestoreJob};
use crate::security::random_hex;
use crate::state::run_detached;
use crate::text;

const CONFLICT_POLICIES: [(&str, &str); 4] = [
    ("fail", "Stop, and change nothing"),
    ("skip", "Keep the existing item"),
    ("overwrite", "Save the existing item, then overwrite it"),
    ("recreate", "Overwrite, and recreate objects if needed"),
];

#[derive(Template)]
#[template(path = "restore.html")]
struct RestoreFormPage<'a> {
    request: &'a PageRequest,
    clusters: Vec<String>,
    contexts: Result<Vec<KubeContext>>,
    target: &'a str,
    jobs: Vec<Arc<RestoreJob>>,
}

pub(crate) async fn form(request: &PageRequest) -> Result<Reply> {
    request.keys()?;
    let mut clusters: Vec<_> =
        request.client.clusters(false).await?.into_iter().map(|it| it.name).collect();
    clusters.sort();
    let contexts = list_contexts(request.state.options.kubeconfig.clone()).map_err(Error::from);
    let target = request.query.text("target").unwrap_or(if contexts.is_ok() {
        "to-kubernetes"
    } else {
        "to"
    });
    let jobs = request.state.restores.all();
    let refresh = jobs.iter().any(|job| job.status() == "running").then_some(IN_PROGRESS);
    Reply::page("Restore", &RestoreFormPage { request, clusters, contexts, target, jobs }, refresh)
}

pub(crate) async fn preview(request: &PageRequest) -> Result<Reply> {
    let (form, options, keys) = (&request.form, &request.state.options, request.keys()?);
    let local = LocalSettings {
        kubeconfig: options.kubeconfig.as_deref(),
        contexts: &list_contexts(options.kubeconfig.clone()).unwrap_or_default(),
        working_dir: &options.working_dir,
    };
    let mut args = restore_form::arguments(form, &local)?;
    let cluster = form.text("cluster").ok_or_else(|| Error::usage("choose a cluster"))?;
    let (selector, notice) = match form.text("at") {
        Some(BEFORE_DELETION) => find_before_deletion(request, cluster, &args).await?,
        _ => (selector(request, cluster)?, String::new()),
    };
    // Fix the backup now, so that the restore uses the one that was previewed.
    let (backup, key_index) = request.client.resolve_backup(cluster, selector, keys).await?;
    let location = BackupLocation::from(BackupRef::parse(&backup.point).map_err(Error::usage)?);
    args.insert(0, backup.point.clone());
    (options.parse_restore)(&args)?;
    let job = RestoreJob {
        id: random_hex::<6>(),
        created: request.client.env().clock.now(),
        form: form.clone(),
        backup,
        location,
        args,
        key_index,
        preview: Arc::new(JobStage {
            activity: request.activity.clone(),
            summary: OnceLock::new(),
        }),
        run: OnceLock::new(),
    };
    let url = format!("/restores/{}", job.id);
    request.state.restores.add(request.state.clone(), job);
    Ok(Reply::Redirect { url, notice })
}

/// Finds the backup from before the deletion of the items that `args` select, and says why it was chosen.
async fn find_before_deletion(
    request: &PageRequest,
    cluster: &str,
    args: &[String],
) -> Result<(PointSelector, String)> {
    let newest = request.client.resolve_backup(cluster, PointSelector::Newest, request.keys()?);
    let (newest, key_index) = newest.await?;
    let (state, cluster) = (request.state.clone(), cluster.to_owned());
    let args = [std::slice::from_ref(&newest.point), args].concat();
    let search = run_detached(async move || {
        let (options, key) = (&state.options, &state.options.keys[key_index]);
        before_deletion(&options.session, &cluster, key, &(options.parse_restore)(&args)?).await
    });
    let found = search.await??;
    let notice = [vec![found.reason], found.warnings].concat().join("; ");
    Ok((PointSelector::Sequence(found.sequence), notice))
}

/// Parses the field that holds a backup ID or a point in time.
fn selector(request: &PageRequest, cluster: &str) -> Result<PointSelector> {
    let Some(at) = request.form.text("at") else { return Ok(PointSelector::Newest) };
    match BackupRef::parse(at) {
        Ok(BackupRef { cluster: named, sequence: Some(number) }) if named == cluster => {
            Ok(PointSelector::Sequence(number))
        }
        Ok(BackupRef { sequence: Some(_), .. }) => {
            Err(Error::usage(format!("backup {at} does not belong to cluster {cluster}")))
        }
        _ => Ok(PointSelector::At(
            request.parse_time("Point in time", at, TimeArgumentUsage::AsOf)?.time,
        )),
    }
}
