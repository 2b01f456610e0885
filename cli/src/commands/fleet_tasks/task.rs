//! `strongroom task`: lists, shows and cancels tasks. Also runs the task of `backup now` and `drill`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use client::fleet::tasks::{TaskRequest, TaskRunView, TaskView};
use client::{Error, Result, datetime};
use proto::v1::TaskKind;
use proto_types::Code;

use crate::commands::flags::selector::SelectorArgs;
use crate::context::Context;
use crate::output::{TextTable, count};
use crate::views;

/// A finished task with more clusters than this lists only those that did not succeed.
const LISTED_RUNS_MAX: usize = 20;

/// Commands for tasks.
#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// List the recent backup and drill tasks, newest first
    #[command(after_help = "Examples:
  # List the tasks for one cluster
  strongroom task list harbour")]
    List(ListArgs),
    /// Show the result of a task for each cluster
    #[command(after_help = "Examples:
  # Show task 42
  strongroom task show 42

  # Wait until it ends, and exit with an error unless it succeeded
  strongroom task show 42 --wait")]
    Show(ShowArgs),
    /// Cancel a task for the clusters whose agents have not started it
    #[command(after_help = "Examples:
  # Cancel task 42
  strongroom task cancel 42")]
    Cancel(CancelArgs),
}

/// Arguments of `task list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only the tasks for this cluster
    #[arg(value_name = "CLUSTER", conflicts_with = "cluster", value_parser = NonEmptyStringValueParser::new())]
    cluster_name: Option<String>,
    /// The same as the CLUSTER argument
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    cluster: Option<String>,
}

/// Arguments of `task show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// ID of the task, from `strongroom task list`
    task: u64,
    /// Wait until the task ends, and exit with an error unless it succeeded
    #[arg(long)]
    wait: bool,
}

/// Arguments of `task cancel`.
#[derive(Debug, Args)]
pub struct CancelArgs {
    /// ID of the task, from `strongroom task list`
    task: u64,
}

// The clusters of a new task. The command must define the group `clusters` from `TARGET_FLAGS`.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct TaskArgs {
    /// Name of the cluster. Same as --cluster
    #[arg(value_name = "CLUSTER", conflicts_with_all = ["cluster", "selector", "all"], value_parser = NonEmptyStringValueParser::new())]
    cluster_name: Option<String>,
    /// Ask this cluster's agent; separate several with commas, or repeat the flag
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with_all = ["selector", "all"], value_parser = NonEmptyStringValueParser::new())]
    pub(crate) cluster: Vec<String>,
    #[command(flatten)]
    selector: SelectorArgs,
    /// Ask the agents of all clusters
    #[arg(long, conflicts_with = "selector")]
    all: bool,
    /// Give up on an agent that is offline for this long [default: 5m]
    #[arg(long, value_name = "TIME", requires = "clusters", value_parser = datetime::parse_duration_ms)]
    expire_after: Option<u64>,
    /// Print the task's ID and exit without waiting for the result
    #[arg(long, requires = "clusters")]
    no_wait: bool,
}

impl TaskArgs {
    /// The flags that select clusters.
    pub(crate) const TARGET_FLAGS: [&str; 4] = ["cluster_name", "cluster", "selector", "all"];

    /// Returns the clusters that are selected by name.
    pub(crate) fn names(&self) -> &[String] {
        if self.cluster.is_empty() { self.cluster_name.as_slice() } else { &self.cluster }
    }

    /// Returns the request, or `None` if no cluster is selected.
    pub(crate) fn request(&self, kind: TaskKind) -> Result<Option<TaskRequest>> {
        let (clusters, selector) = (self.names().to_vec(), self.selector.parse()?);
        let is_selected = self.all || !clusters.is_empty() || !selector.is_empty();
        let ttl_ms = self.expire_after;
        Ok(is_selected.then_some(TaskRequest { kind, clusters, selector, ttl_ms, sequence: None }))
    }

    /// Creates the task and prints its result.
    pub(crate) async fn run(&self, request: &TaskRequest, context: &Context) -> Result<()> {
        let client = context.connect()?;
        let task = client.create_task(request).await?;
        if self.no_wait {
            return context.screen.show(&task, |task| {
                let id = task.task;
                format!("task {id} created. Run `strongroom task show {id} --wait` to follow it.\n")
            });
        }
        context.screen.note(&format!(
            "task {}: {} of {}",
            task.task,
            task.kind,
            count(task.clusters, "cluster")
        ));
        let task = wait(&client, task, context).await?;
        match request.kind {
            TaskKind::Backup => client.require_no_emptied_source(&task).await,
            _ => Ok(()),
        }
    }
}

pub(crate) async fn run(command: TaskCommand, context: &Context) -> Result<()> {
    let client = context.connect()?;
    match command {
        TaskCommand::List(ListArgs { cluster_name, cluster }) => {
            let cluster = cluster_name.or(cluster);
            let tasks = client.list_tasks(cluster.as_deref()).await?;
            context.screen.show(&TaskList { tasks }, |list| describe_list(&list.tasks, context))
        }
        TaskCommand::Show(ShowArgs { task, wait: true }) => {
            wait(&client, client.task(task).await?, context).await.map(drop)
        }
        TaskCommand::Show(ShowArgs { task, wait: false }) => {
            context.screen.show(&client.task(task).await?, |task| describe(task, true, context))
        }
        TaskCommand::Cancel(CancelArgs { task }) => {
            let task = client.cancel_task(task).await?;
            if !task.runs.iter().any(|run| run.state == "canceled") {
                let message =
                    format!("cannot cancel task {}: all its runs have started or ended", task.task);
                return Err(Error::new(Code::Conflict, message)
                    .with_remedy(format!("run `strongroom task show {}` to see them", task.task)));
            }
            context.screen.show(&task, |task| describe(task, true, context))
        }
    }
}

#[derive(serde::Serialize)]
struct TaskList {
    tasks: Vec<TaskView>,
}

#[derive(serde::Serialize)]
struct FinishedTask<'a> {
    #[serde(flatten)]
    task: &'a TaskView,
    /// The recorded result, for a drill of one cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    drill: Option<client::restore::drill::DrillRecordView>,
}

/// Waits for a task and prints its result. Fails unless every run has succeeded.
async fn wait(client: &client::Client, task: TaskView, context: &Context) -> Result<TaskView> {
    context.set_interrupt_message(
        "interrupted: the task continues. Check it with `strongroom task list`",
    )?;
    let task = client.wait_for_task(task).await?;
    let drill = match &task.runs[..] {
        [TaskRunView { point: Some(backup), updated, .. }] if task.kind == "drill" => {
            client.find_agent_drill(backup, updated).await?
        }
        _ => None,
    };
    context.screen.show(&FinishedTask { task: &task, drill }, |view| {
        let drill = view.drill.as_ref().map(super::drill::describe_record).unwrap_or_default();
        describe(&task, task.runs.len() <= LISTED_RUNS_MAX, context) + &drill
    })?;
    task.require_success().map(|()| task)
}

fn describe_list(tasks: &[TaskView], context: &Context) -> String {
    let mut rows = TextTable::new(&["ID", "KIND", "STATE", "SUCCEEDED", "CREATED", "BY"]);
    for task in tasks {
        rows.push([
            task.task.to_string(),
            task.kind.to_owned(),
            task.state.to_owned(),
            format!("{}/{}", task.succeeded, task.clusters),
            views::local(&task.created, context.now.time_zone()),
            task.created_by.clone().unwrap_or_else(|| "(policy)".to_owned()),
        ]);
    }
    if rows.is_empty() { "No tasks.\n".to_owned() } else { rows.render() }
}

fn detail(run: &TaskRunView) -> &str {
    match run.state {
        _ if run.agent_offline => "the agent is offline",
        "expired" => "the agent was offline for too long",
        "unsupported" => "the agent's version does not run tasks; upgrade it",
        _ => run.error.as_deref().unwrap_or("-"),
    }
}

fn describe(task: &TaskView, lists_all: bool, context: &Context) -> String {
    let mut rows = TextTable::new(&["CLUSTER", "STATE", "BACKUP", "UPDATED", "DETAIL"]);
    for run in task.runs.iter().filter(|run| lists_all || run.state != "succeeded") {
        let updated = views::local(&run.updated, context.now.time_zone());
        rows.push([
            &run.cluster,
            run.state,
            run.point.as_deref().unwrap_or("-"),
            &updated,
            detail(run),
        ]);
    }
    let rows = if rows.is_empty() { String::new() } else { rows.render() };
    let open = match task.clusters - task.succeeded - task.failed {
        0 => String::new(),
        open => format!(", {open} not finished"),
    };
    let (id, kind, clusters) = (task.task, task.kind, count(task.clusters, "cluster"));
    format!("{rows}task {id}: the {kind} succeeded for {} of {clusters}{open}\n", task.succeeded)
}
