//! One cluster: its backups, sources, agent and policy, and the actions on it.

use std::time::{Duration, Instant};

use askama::Template;
use backup::store::BackupSelector;
use client::backup::{BackupView, HoldView, ListOptions, SourceStatusView, status_word};
use client::datetime::TimeArgumentUsage;
use client::fleet::cluster_detail::ClusterDetailView;
use client::fleet::protection::SourceFreshnessView;
use client::fleet::tasks::{TaskRequest, TaskView};
use client::restore::drill::DrillRecordView;
use client::selector::Selector;
use client::{Error, Observer, Result};
use proto::v1::TaskKind;
use proto_types::{BackupId, Code};

use crate::deletions::Deletions;
use crate::layout::{IN_PROGRESS, LIVE, Reply};
use crate::params::Pager;
use crate::problems::{self, ProblemRow};
use crate::request::PageRequest;
use crate::text;
use crate::timeline::{self, RANGES, Timeline, TimelineFacts};

const BACKUPS_PER_PAGE: usize = 25;
/// How long the page waits for the timeline, and how long that is reused if there is no new backup.
const TIMELINE_WAIT: Duration = Duration::from_millis(500);
const TIMELINE_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage<'a> {
    request: &'a PageRequest,
    detail: &'a ClusterDetailView,
    health: (&'static str, String),
    problems: Vec<ProblemRow>,
    /// `None` while it is loading.
    timeline: Option<Result<Timeline>>,
    /// Newest first.
    rows: Vec<BackupTableRow<'a>>,
    pager: Pager,
    /// The task that the user has just started.
    task: Option<TaskView>,
}

struct BackupTableRow<'a> {
    backup: &'a BackupView,
    drill: Option<&'a DrillRecordView>,
    hold: Option<&'a HoldView>,
}

impl ClusterPage<'_> {
    /// Returns the style and the label of a source: the verdict's worst reason for it, or else its
    /// status in the newest backup.
    fn source_badge(&self, source: &SourceStatusView) -> (&'static str, String) {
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
    client.require_quorum().await?;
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
        client.list_drills(name)
    )?;
    detail.clock_warning.iter().for_each(|warning| request.activity.warn(warning));
    let (backups, pager) = request.paginate(&listed.backups, BACKUPS_PER_PAGE);
    let rows = backups.iter().map(|backup| BackupTableRow {
        backup,
        drill: drills.iter().rfind(|drill| drill.point == backup.point),
        hold: detail
            .holds
            .iter()
            .filter(|hold| hold.point == backup.point)
            .max_by_key(|hold| &hold.until),
    });

    let (status, now, findings) = (&detail.status, detail.now, Vec::from_iter(&detail.findings));
    let version = format!("{} {}", status.cluster.head_sequence, status.points);
    let cache = &request.state.timelines;
    let history = timeline::load(request, cache, status, (version, TIMELINE_LIFETIME), now);
    let (history, deletions) = futures::join!(
        history.wait_until(Instant::now() + TIMELINE_WAIT),
        Deletions::look_up(request, &detail.findings)
    );
    let timeline = history.map(|loaded| {
        loaded.map(|history| {
            let facts = TimelineFacts {
                status,
                history: &history,
                findings: &findings,
                deletions: &deletions,
                now,
            };
            facts.full(request)
        })
    });
    let is_busy = task.as_ref().is_some_and(|task| task.state == "running")
        || timeline.is_none()
        || deletions.is_loading();
    let page = ClusterPage {
        request,
        detail: &detail,
        health: text::health(&status.verdict, status.health(&findings, now)),
        problems: problems::rows(request, &detail.needs, &deletions),
        timeline,
        rows: rows.collect(),
        pager: Pager { total: usize::try_from(detail.status.points).ok(), ..pager },
        task,
    };
    Reply::page(name, &page, Some(if is_busy { IN_PROGRESS } else { LIVE }))
}

/// Opens the newest backup at a point in time.
pub(crate) async fn open_time(request: &PageRequest) -> Result<Reply> {
    let text = request.query.text("time").ok_or_else(|| Error::usage("enter a point in time"))?;
    let time = request.parse_time("Point in time", text, TimeArgumentUsage::AsOf)?.time;
    let backup = request.client.get_backup(&request.id, BackupSelector::At(time)).await;
    let backup = backup.map_err(|error| match error.code() {
        Code::PointNotFound => error.with_remedy("enter a later time, or choose a listed backup"),
        _ => error,
    })?;
    let time = client::datetime::local(time, request.zone());
    let notice = format!("{} is the last kept backup as of {time}.", backup.point);
    Ok(Reply::Redirect { url: format!("/backups/{}", backup.point), notice })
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
    let backup = BackupId { cluster: request.id.clone(), sequence };
    let hold = request.client.hold_backup(&backup, until.time).await?;
    let notice = format!("{} is on hold until {}.", hold.point, request.local(&hold.until));
    Ok(Reply::Redirect { url: format!("/clusters/{}", request.id), notice })
}
