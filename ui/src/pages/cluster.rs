//! One cluster: its backups, sources, agent and policy, and the actions on it.

use askama::Template;
use client::backup::{HoldView, ListOptions, PointView, ProofView, status_word};
use client::datetime::TimeArgumentUsage;
use client::fleet::cluster_detail::ClusterDetailView;
use client::fleet::protection::SourceFreshnessView;
use client::fleet::tasks::{TaskRequest, TaskView};
use client::restore::drill::DrillRecordView;
use client::selector::Selector;
use client::{Error, Observer, Result};
use proto::v1::TaskKind;
use proto_types::{Code, PointName};

use crate::layout::{IN_PROGRESS, LIVE, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

const BACKUPS_PER_PAGE: usize = 25;

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage<'a> {
    request: &'a PageRequest,
    detail: &'a ClusterDetailView,
    health: (&'static str, String),
    /// Newest first.
    rows: Vec<BackupRow<'a>>,
    pager: Pager,
    /// The task that the user has just started.
    task: Option<TaskView>,
}

struct BackupRow<'a> {
    backup: &'a PointView,
    drill: Option<&'a DrillRecordView>,
    hold: Option<&'a HoldView>,
    /// The position on the timeline, as a percentage.
    x: String,
}

impl ClusterPage<'_> {
    /// Returns the style and the label of a source: the verdict's worst reason for it, or else its
    /// status in the newest backup.
    fn source_badge(&self, source: &ProofView) -> (&'static str, String) {
        let mut reasons = self.detail.status.verdict.reasons.iter();
        let status = status_word(source.state);
        match reasons.find(|reason| reason.source.as_ref() == Some(&source.source)) {
            Some(reason) => ("bad", text::capitalized(&reason.label())),
            None => (text::tone(status), text::capitalized(status)),
        }
    }

    fn freshness(&self, source: &str) -> Option<&SourceFreshnessView> {
        self.detail
            .status
            .cluster
            .protection
            .as_ref()?
            .sources
            .iter()
            .find(|it| it.source == source)
    }
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let (client, name) = (&request.client, &request.id);
    let limit = Some((request.query.page() * BACKUPS_PER_PAGE + 1) as u64);
    let options = ListOptions { cluster: Some(name.clone()), limit, ..Default::default() };
    let drills = async {
        match client.list_drills(name).await {
            Err(error) if error.code() == Code::UnsupportedVersion => Ok(Vec::new()),
            drills => drills,
        }
    };
    // Read the task first, so that the list includes the backup of a task that has succeeded.
    let task = match request.query.get("task").parse() {
        Ok(id) => {
            client.task(id).await.inspect_err(|it| request.activity.warn(it.cli_message())).ok()
        }
        Err(_) => None,
    };
    let (detail, listed, drills) = futures::try_join!(
        client.show_cluster(name, false, request.zone()),
        client.list_backups(&options),
        drills
    )?;
    detail.clock_warning.iter().for_each(|warning| request.activity.warn(warning));
    let (backups, pager) = request.paginate(&listed.backups, BACKUPS_PER_PAGE);
    let [newest, oldest] =
        [backups.first(), backups.last()].map(|it| it.map_or(0, |it| it.committed_ms));
    let rows = backups.iter().map(|backup| {
        let age = newest.saturating_sub(backup.committed_ms) as f64
            / newest.saturating_sub(oldest).max(1) as f64;
        BackupRow {
            backup,
            drill: drills.iter().rfind(|drill| drill.point == backup.point),
            hold: detail.holds.iter().find(|hold| hold.point == backup.point),
            x: format!("{:.1}%", 100.0 - age * 100.0),
        }
    });
    let is_busy = task.as_ref().is_some_and(|task| task.state == "running");
    let page = ClusterPage {
        request,
        detail: &detail,
        health: text::health(
            &detail.status.verdict,
            detail.status.health(&Vec::from_iter(&detail.findings), detail.now),
        ),
        rows: rows.collect(),
        pager: Pager { total: usize::try_from(detail.status.points).ok(), ..pager },
        task,
    };
    Reply::page(name, &page, Some(if is_busy { IN_PROGRESS } else { LIVE }))
}

pub(crate) async fn start_task(request: &PageRequest) -> Result<Reply> {
    let kind = match request.form.get("kind") {
        "backup" => TaskKind::Backup,
        "drill" => TaskKind::Drill,
        _ => return Err(Error::usage("kind: expected backup or drill")),
    };
    let (clusters, selector) = (vec![request.id.clone()], Selector::default());
    let task = TaskRequest { kind, clusters, selector, ttl_ms: None, sequence: None };
    let task = request.client.create_task(&task).await?.task;
    Ok(Reply::Redirect {
        url: format!("/clusters/{}?task={task}", request.id),
        notice: String::new(),
    })
}

pub(crate) async fn hold(request: &PageRequest) -> Result<Reply> {
    let sequence = request.form.get("number").trim().parse();
    let sequence =
        sequence.map_err(|_| Error::usage("enter the number of a backup, such as 12"))?;
    let until =
        request.parse_time("Until", request.form.get("until"), TimeArgumentUsage::Deadline)?;
    let backup = PointName { cluster: request.id.clone(), sequence };
    let hold = request.client.hold_backup(&backup, until.time).await?;
    let notice = format!("{} is on hold until {}.", hold.point, request.local(&hold.until));
    Ok(Reply::Redirect { url: format!("/clusters/{}", request.id), notice })
}
