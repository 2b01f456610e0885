//! The choices that a user must make before a restore writes anything: after a loss, and before it gives
//! access back. The third, at a gap between two readings, is in `ages`.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use backup::OpenedBackup;
use backup::history::HistoryReader;
use backup::patterns::escaped;
use backup::restore::{RestoreAction, RestorePlan, TargetFit};
use backup::source::source_finding_kinds::OTHER_CLUSTER;
use backup::store::{BackupInfo, RecencyClaim};
use backup::text::escape::plain;
use backup::timeline::{Aftermath, ItemHistories, LostItems, LostVersion, PAUSE_MILLIS};
use futures::future::{Either, join, select};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::{LogTime, count};
use serde::Serialize;

use super::selection::history;
use super::selection::loss::RecordedLoss;
use super::{Choice, ChoiceReason, DeletionWindow, RestoreContext, When};
use crate::Result;
use crate::backup::BackupLocation;
use crate::backup::deletions::{describe_event, titles};
use crate::backup::items::targets::{has_server, is_server_target, item_title, target_of};
use crate::name_list::first_names;

/// Timeout for the lookups that accompany a restore.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of losses that a restore checks. The newest ones take precedence.
const LOSSES_MAX: usize = 5;
/// The period before the newest backup in which deletions may be the teardown of the cluster.
const TEARDOWN_MILLIS: u64 = 30 * 60_000;

/// A reason not to write anything, and the commands that continue.
pub(crate) struct Stop {
    pub(crate) problem: String,
    pub(crate) choices: Vec<Choice>,
}

/// An earlier backup with data that the chosen one lacks.
#[derive(Debug, Clone, Serialize)]
pub struct HeldBackup {
    pub point: String,
    /// The kind of the finding for the loss. A teardown has none.
    pub finding: Option<String>,
    pub source: Option<String>,
    /// The command that restores it.
    pub command: String,
}

/// The cluster's open losses, and the state of its agent.
#[derive(Default)]
pub(super) struct ClusterFacts {
    /// The findings for data that is still lost, or `None` if they cannot be listed.
    losses: Option<Vec<v1::Finding>>,
    pub(super) is_agent_known: bool,
    /// When the agent was last seen, if it is not running.
    pub(super) silent_since: Option<LogTime>,
}

impl ClusterFacts {
    /// Awaits `locate`, and meanwhile looks up the facts. Their timeout starts when the backup is located, which
    /// may need a failover.
    pub(super) async fn during<T>(
        context: &RestoreContext<'_>,
        locate: impl Future<Output = Result<T>>,
    ) -> Result<(T, Self)> {
        let BackupLocation::Fleet { cluster, .. } = context.backup else {
            return Ok((locate.await?, Self { losses: Some(Vec::new()), ..Self::default() }));
        };
        let look_up = async {
            let Ok(repository) = context.session.repository() else { return Self::default() };
            let agent = async {
                let (client, cluster) = (repository.client()?, cluster.clone());
                let request = v1::ListClustersRequest { cluster, ..Default::default() };
                rpc!(client, "listing clusters", FleetClient::list_clusters, request)
                    .await
                    .ok()?
                    .clusters
                    .pop()?
                    .agent
            };
            let (findings, agent) = join(repository.findings(cluster), agent).await;
            let is_open = |it: &v1::Finding| {
                !it.subject.is_empty()
                    && !it.held_points.is_empty()
                    && it.severity() != v1::Severity::Info
            };
            Self {
                losses: findings.ok().map(|all| all.into_iter().filter(is_open).collect()),
                is_agent_known: agent.is_some(),
                silent_since: agent
                    .filter(|it| it.stopped)
                    .map(|it| LogTime::from_millis(it.last_seen_ms)),
            }
        };
        Ok(match select(Box::pin(locate), Box::pin(look_up)).await {
            Either::Left((found, facts)) => {
                (found?, tokio::time::timeout(TIMEOUT, facts).await.unwrap_or_default())
            }
            Either::Right((facts, locate)) => (locate.await?, facts),
        })
    }
}

/// A loss or a teardown whose selected items the backup lacks.
struct Damage {
    problem: String,
    held: HeldBackup,
    /// The backup before it, and the commands that restore only its items.
    choices: Vec<Choice>,
}

/// Returns the backups from before the losses of selected items. The newest backup needs a choice then, unless
/// it goes into a new directory. Any other restore only warns.
pub(super) async fn after_loss(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &RestorePlan<'_>,
) -> (Vec<HeldBackup>, Option<Stop>) {
    let (request, observer) = (&context.request, context.session.observer());
    let is_newest =
        opened.store().offered_as() == RecencyClaim::Newest && !context.backup.is_file();
    let may_be_lost = is_newest && (request.is_other_cluster || context.session.bucket().is_some());
    let damages = Box::pin(find_damages(context, opened, may_be_lost)).await;
    if damages.is_err() || context.facts.losses.is_none() {
        observer.warn("cannot check whether this backup follows a loss of data; see `strongroom finding list`");
    }
    let damages = damages.unwrap_or_default();
    let held = damages.iter().map(|it| it.held.clone()).collect();
    let mut planned = plan
        .parts()
        .flat_map(|part| part.planned())
        .filter(|it| !it.is_companion && !it.path.is_empty());
    let is_new_directory =
        !has_server(&request.targets) && planned.all(|it| it.action == RestoreAction::Create);
    if damages.is_empty() || !is_newest || is_new_directory {
        for Damage { problem, choices, .. } in &damages {
            observer.warn(&format!(
                "{problem}; to restore {}, run: {}",
                choices[0].description, choices[0].command
            ));
        }
        return (held, None);
    }
    let problem = Vec::from_iter(damages.iter().map(|it| &*it.problem)).join("; ");
    let mut choices = Vec::from_iter(damages.into_iter().flat_map(|it| it.choices));
    choices.push(context.backup_choice(
        ChoiceReason::Loss,
        opened.info(),
        "the newest, without those items",
    ));
    let mut seen = HashSet::new();
    choices.retain(|it| seen.insert(it.command.clone()));
    (held, Some(Stop { problem, choices }))
}

async fn find_damages(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    may_be_lost: bool,
) -> Result<Vec<Damage>> {
    let (session, request, info) = (context.session, &context.request, opened.info());
    let findings = context
        .facts
        .losses
        .iter()
        .flatten()
        .filter(|it| request.source.as_ref().is_none_or(|name| *name == it.subject));
    let mut losses = Vec::from_iter(findings.map(|it| RecordedLoss::of(it.clone(), opened)));
    losses.retain(|it| it.start < info.sequence.get() && request.when != When::Loss(it.id()));
    losses.sort_by_key(|it| (std::cmp::Reverse(it.start), it.finding.loss.is_none()));
    losses.truncate(LOSSES_MAX);
    if losses.is_empty() && !may_be_lost {
        return Ok(Vec::new());
    }

    // Only the windows matter, each with the backups in which its deletion may have begun.
    let (repository, recent) =
        (session.repository()?, info.committed_ms.minus_millis(TEARDOWN_MILLIS));
    let mut all = repository
        .backup_infos(
            &info.cluster_name,
            losses.is_empty().then_some(recent.minus_millis(PAUSE_MILLIS)),
        )
        .await?;
    all.retain(|it| it.sequence <= info.sequence);
    let start_of = |loss: &RecordedLoss| {
        all.iter().find(|it| it.sequence.get() <= loss.start).map(|it| it.committed_ms)
    };
    let windows = losses.iter().map(|it| (start_of(it).unwrap_or_default(), it.end));
    let windows = Vec::from_iter(windows.chain(may_be_lost.then_some((recent, u64::MAX))));
    let is_needed = |it: &BackupInfo| {
        windows.iter().any(|(start, end)| {
            start.millis_since(it.committed_ms) <= PAUSE_MILLIS && it.sequence.get() <= *end
        })
    };
    let needed =
        (0..all.len()).filter(|at| *at == 0 || is_needed(&all[*at]) || is_needed(&all[at - 1]));
    let backups = Vec::from_iter(needed.map(|at| all[at].clone()));
    let heads = repository.heads()?;
    let reader = HistoryReader::with(opened, vec![context.key.opener()], &heads);
    let selection = history::selection(request, &reader, &[]).await?;
    let (timeline, _) = history::read(session, &reader, &backups, &selection).await?;
    let mut histories = ItemHistories::new(&timeline);
    histories.counts_dropped_sources = !losses.is_empty();
    let lost = LostItems::find(&reader, histories, &selection).await?;
    let is_open = |it: &LostVersion<'_>| {
        // A restore of deleted items matters only if it takes a version that the loss had put there.
        let is_taken = context.versions.as_ref().is_none_or(|versions| {
            it.aftermath == Aftermath::Different && versions.contains(&it.item.key)
        });
        // A directory gets the whole snapshot that contains an item.
        let has_target = target_of(&request.targets, it.item).is_some()
            || !has_server(&request.targets) && !request.has_selection();
        is_taken
            && has_target
            && !it.is_back()
            && !lost.is_routine(it.item)
            && it.item.kind != bundle::ItemKind::Directory
    };
    // The sources that replace a server's entire state. A command that selects items would restore only part of it.
    let servers = || request.targets.iter().filter(|it| is_server_target(it.kind()));
    let is_full = context.versions.is_none() && context.options.choice.selects_everything();
    let roots = opened.manifest().items.iter().filter(|it| is_full && it.key.path.is_empty());
    let roots = roots.filter(|root| servers().any(|it| it.fit(root) == TargetFit::Home));
    let replaced = Vec::from_iter(roots.map(|root| &root.key.source));
    let damage =
        |problem: String, finding: Option<&v1::Finding>, place: usize, mut choices: Vec<Choice>| {
            let whole = context.earlier_choice(&timeline.backups[place].info);
            let (kind, source) = finding.map(|it| (it.kind.clone(), it.subject.clone())).unzip();
            let held = HeldBackup {
                point: whole.point.clone(),
                finding: kind,
                source,
                command: whole.command.clone(),
            };
            choices.retain(|_| replaced.is_empty());
            // Another cluster or a new directory needs all items, and the original only the lost ones.
            let is_whole_first = may_be_lost || !has_server(&request.targets);
            choices.iter_mut().for_each(|it| it.reason = ChoiceReason::Loss);
            choices.insert(
                if is_whole_first && context.versions.is_none() { 0 } else { choices.len() },
                whole,
            );
            Damage { problem: plain(&problem), held, choices }
        };

    let mut damages = Vec::new();
    for loss in losses.iter().rev() {
        let v1::Finding { subject, kind, .. } = &loss.finding;
        // The backups of another server need not list any item that differs.
        let before = timeline.backups.iter().position(|it| it.info.sequence.get() == loss.start);
        if let Some(place) =
            before.filter(|_| *kind == OTHER_CLUSTER.name && replaced.contains(&subject))
        {
            let problem = format!("source {subject} reads another cluster in this backup ({kind})");
            damages.push(damage(problem, Some(&loss.finding), place, Vec::new()));
            continue;
        }
        let mut versions = loss.versions(&lost).await?;
        versions.retain(is_open);
        let Some(place) = versions.iter().filter_map(|it| Some(*it.places.as_ref()?.start())).max()
        else {
            continue;
        };
        let mut items = Vec::from_iter(versions.iter().map(|it| it.item));
        items.sort_by_key(|it| &it.key);
        items.dedup_by_key(|it| &it.key);
        let number = count(items.len() as u64, "selected item");
        let choices = match versions.iter().any(|it| it.successor.is_some()) && loss.id() > 0 {
            false => {
                let mut events = lost.histories.events(&versions);
                events.sort_by_key(|it| std::cmp::Reverse(it.versions.len()));
                context.event_choices(&timeline, &events, false)
            }
            true => {
                let command = context.window_command(vec![
                    info.cluster_name.clone(),
                    "--loss".to_owned(),
                    loss.id().to_string(),
                ]);
                vec![Choice::new(
                    ChoiceReason::Loss,
                    &timeline.backups[place].info,
                    &format!("only the {number} of the loss"),
                    command,
                )]
            }
        };
        let problem = format!(
            "source {subject} lost {number} before this backup was made ({kind}): {}",
            titles(items)
        );
        if damages
            .iter()
            .all(|it: &Damage| it.held.point != timeline.backups[place].info.id().to_string())
        {
            damages.push(damage(problem, Some(&loss.finding), place, choices));
        }
    }
    let deleted = lost
        .deletions()
        .filter(|it| may_be_lost && is_open(it) && timeline.time(it.shown) >= recent);
    let events = lost.histories.events(deleted.filter(|it| it.aftermath == Aftermath::Missing));
    let place = events.iter().filter_map(|it| it.before(&timeline)).max();
    let whole = events.first().map(|first| backup::timeline::Event {
        versions: events.iter().flat_map(|it| it.versions.clone()).collect(),
        ..first.clone()
    });
    if let Some(place) = place.filter(|_| whole.is_some_and(|it| it.is_teardown(&timeline)))
        && damages.iter().all(|it| it.held.point != timeline.backups[place].info.id().to_string())
    {
        let described = Vec::from_iter(
            events.iter().map(|it| describe_event(&timeline, it, session.time_zone())),
        );
        let problem = format!("the newest backup lacks {}", first_names(&described));
        damages.push(damage(
            problem,
            None,
            place,
            context.event_choices(&timeline, &events[..events.len().min(LOSSES_MAX)], false),
        ));
    }
    Ok(damages)
}

/// Returns the stop for a selection by time that would write items which grant access, and does not name them.
pub(super) fn access(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &RestorePlan<'_>,
) -> Option<Stop> {
    let request = &context.request;
    // Each has its target, its name there, and its path in the backup.
    let grants = plan.parts().flat_map(|part| {
        let paths = HashMap::<_, _>::from_iter(part.excludable());
        part.access_grants().into_iter().map(move |path| {
            let name = String::from_utf8_lossy(&path).into_owned();
            let path = paths.get(&name).cloned().unwrap_or(path);
            (part.target(), name, path)
        })
    });
    let grants = Vec::from_iter(grants.filter(|it| !request.names(&it.2)));
    if grants.is_empty() || request.allows_access {
        return None;
    }
    let names = Vec::from_iter(grants.iter().map(|(target, name, _)| item_title(target, name)));
    let problem = plain(&format!(
        "the plan gives access back, which may have been revoked on purpose: {}",
        first_names(&names)
    ));
    if request.when == When::Location && !matches!(opened.store().offered_as(), RecencyClaim::At(_))
    {
        context.session.observer().warn(&problem);
        return None;
    }
    let (info, line) = (opened.info(), context.observer.command());
    let line = match context.versions.as_ref().and_then(|it| it.window) {
        Some(window) => {
            DeletionWindow::remove_from(line).with_first(window.to_args(&info.cluster_name))
        }
        None => line.with_first(vec![info.cluster_name.clone()]),
    };
    let rest = grants
        .iter()
        .fold(line.clone(), |line, it| line.with(&["--exclude", &format!("/{}", escaped(&it.2))]));
    let writes = plan.parts().flat_map(|part| part.planned());
    let writes = writes.filter(|it| {
        !it.is_companion && matches!(it.action, RestoreAction::Create | RestoreAction::Overwrite)
    });
    let rest = (writes.count() > grants.len())
        .then(|| Choice::new(ChoiceReason::GrantsAccess, info, "everything else", rest));
    let description = match backup::restore::AdviceReader::prunes(&line) {
        true => "that access too, and prune without another question",
        false => "that access too",
    };
    let all = Choice::new(ChoiceReason::GrantsAccess, info, description, line.with(&["--yes"]));
    Some(Stop { problem, choices: rest.into_iter().chain([all]).collect() })
}
