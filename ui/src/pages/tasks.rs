//! The backups and drills that were requested from agents.

use askama::Template;
use client::Result;
use client::fleet::tasks::{TaskRunView, TaskView};

use crate::layout::{IN_PROGRESS, LIVE, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

const ROWS_PER_PAGE: usize = 50;

#[derive(Template)]
#[template(path = "tasks.html")]
struct TasksPage<'a> {
    request: &'a PageRequest,
    tasks: &'a [TaskView],
    pager: Pager,
}

#[derive(Template)]
#[template(path = "task.html")]
struct TaskPage<'a> {
    request: &'a PageRequest,
    task: &'a TaskView,
    runs: &'a [TaskRunView],
    can_cancel: bool,
    pager: Pager,
}

pub(crate) async fn list(request: &PageRequest) -> Result<Reply> {
    let tasks = request.client.list_tasks(None).await?;
    let (tasks, pager) = request.paginate(&tasks, ROWS_PER_PAGE);
    Reply::page("Tasks", &TasksPage { request, tasks, pager }, Some(LIVE))
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let mut task = request.client.task(request.number()?).await?;
    task.runs.sort_by_key(|run| run.state == "succeeded");
    let can_cancel = request.is_operator() && task.runs.iter().any(|run| run.state == "pending");
    let (runs, pager) = request.paginate(&task.runs, ROWS_PER_PAGE);
    let page = TaskPage { request, task: &task, runs, can_cancel, pager };
    Reply::page(
        &format!("Task {}", task.task),
        &page,
        (task.state == "running").then_some(IN_PROGRESS),
    )
}

pub(crate) async fn cancel(request: &PageRequest) -> Result<Reply> {
    let task = request.client.cancel_task(request.number()?).await?;
    let canceled = task.runs.iter().filter(|run| run.state == "canceled").count();
    let notice = format!("Canceled {}.", text::count(canceled, "run"));
    Ok(Reply::Redirect { url: format!("/tasks/{}", task.task), notice })
}
