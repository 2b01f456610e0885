//! Runs the background monitors (guards) of the agent and of the workloads that its sources name,
//! and reports their findings. It evaluates already known state once a second, without querying
//! anything.

mod holds;
mod saved_state;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use backup::source::{ChangeWatchers, GuardContext, GuardHost, SourceConfig, SourceGuard};
use proto::env::Env;
use proto::v1;
use proto_types::{Code, FindingKind, LogTime};
use tokio_util::sync::CancellationToken;

use crate::backup::notifier::BackupNotifier;
use crate::backup_error::BackupError;
use crate::config::Config;
use crate::finding_kinds::{
    AGENT_CONFIG_REJECTED, AGENT_DISK_FULL, BACKUP_FAILING, BACKUPS_NOT_SCHEDULED, BACKUPS_TOO_OLD,
    INTERVAL_STRETCHED,
};
use crate::health::findings;
use crate::local_api::LocalAgentService;
use crate::triggers::interval;
use crate::triggers::scheduled::missing_schedule;
use saved_state::{GuardStateFile, SavedGuardState};

const GUARD_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Findings about the agent itself, which clear when their cause is gone.
const AGENT_FINDING_KINDS: [&FindingKind; 6] = [
    &BACKUPS_TOO_OLD,
    &BACKUP_FAILING,
    &BACKUPS_NOT_SCHEDULED,
    &AGENT_DISK_FULL,
    &AGENT_CONFIG_REJECTED,
    &INTERVAL_STRETCHED,
];
const HOUR_MILLIS: u64 = 3_600_000;

/// Kind and subject of a finding.
type GuardFindingKey = (String, String);
type Findings = BTreeMap<GuardFindingKey, v1::Finding>;
/// The reported findings. `None` means that an earlier run reported the finding, so its text is
/// unknown.
type ReportedFindings = BTreeMap<GuardFindingKey, Option<v1::Finding>>;

/// Runs the monitoring loop until the agent must stop, and returns the reason.
pub(crate) async fn run_guards(
    service: &LocalAgentService,
    config: &Config,
    (followers, backups): (&ChangeWatchers, &BackupNotifier),
    env: &Env,
    stop: &CancellationToken,
) -> BackupError {
    match guard_loop(service, config, (followers, backups), env, stop).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn guard_loop(
    service: &LocalAgentService,
    config: &Config,
    (followers, backups): (&ChangeWatchers, &BackupNotifier),
    env: &Env,
    stop: &CancellationToken,
) -> Result<Infallible, BackupError> {
    let mut notes = GuardStateFile::load(env, &config.state_dir).await;
    let host: Arc<dyn GuardHost> = Arc::new(service.clone());
    let mut guards = start_guards(config, followers, &notes, &host, env, stop).await;
    backups.listen(&guards, notes.known().last_complete_ms.map(LogTime::from_millis));
    // Wait for the session, because the guards' decisions depend on the newest backup.
    while service.cluster().is_none() {
        tokio::time::sleep(GUARD_POLL_INTERVAL).await;
    }
    let mut reported: ReportedFindings = notes.reported().map(|key| (key, None)).collect();
    if notes.known().since_ms.is_none() {
        // An earlier agent with another state directory may have raised any of these findings.
        for guard in &guards {
            let key = |kind: &&FindingKind| ((kind.name.to_owned(), guard.label()), None);
            reported.extend(guard.kinds().iter().map(key));
        }
        reported
            .extend(AGENT_FINDING_KINDS.map(|kind| ((kind.name.to_owned(), String::new()), None)));
    }
    let since = notes.known().since_ms.map_or_else(|| env.clock.now(), LogTime::from_millis);
    let mut holds = holds::GuardHolds::default();
    loop {
        // A reload must not interrupt a restore, or come between a report and its record.
        let mut all: Vec<&mut Box<dyn SourceGuard>> = guards.iter_mut().collect();
        let work = poll_guards_during(&mut all, env, service.delay_reload()).await;
        let (now, last_complete) = (env.clock.elapsed_millis(), backups.last_complete());
        let found = guards.iter_mut().flat_map(|guard| guard.current_findings(now));
        let found = found.chain(agent_findings(service, config, env, last_complete, since));
        let findings: Findings =
            found.map(|found| ((found.kind.clone(), found.subject.clone()), found)).collect();
        let may_stand = |(kind, subject): &GuardFindingKey| {
            let mut guards = guards.iter();
            guards.any(|guard| guard.label() == *subject && guard.is_unsure(now, kind))
        };
        // Findings that cannot be evaluated now stay open as reported.
        let unsure: ReportedFindings = reported
            .extract_if(.., |key, _| !findings.contains_key(key) && may_stand(key))
            .collect();
        let changes = changes(&reported, &findings);
        if !changes.0.is_empty() || !changes.1.is_empty() {
            let mut all: Vec<&mut Box<dyn SourceGuard>> = guards.iter_mut().collect();
            match poll_guards_during(&mut all, env, service.send_findings(changes)).await {
                Ok(()) => {
                    reported =
                        findings.into_iter().map(|(key, found)| (key, Some(found))).collect();
                }
                Err(error) if error.code() == Code::StaleEpoch => return Err(error.into()),
                Err(error) => tracing::warn!(%error, "cannot report findings"),
            }
        }
        reported.extend(unsure);
        let known = SavedGuardState {
            controllers: guards
                .iter()
                .map(|guard| (guard.label(), guard.persistent_state()))
                .collect(),
            told: reported.keys().cloned().collect(),
            last_complete_ms: last_complete.map(LogTime::as_millis),
            since_ms: Some(since.as_millis()),
            ..SavedGuardState::default()
        };
        notes.save(env, known).await;
        let wanted = guards.iter().flat_map(|guard| guard.backups_to_hold()).collect();
        let mut all: Vec<&mut Box<dyn SourceGuard>> = guards.iter_mut().collect();
        poll_guards_during(&mut all, env, holds.renew(wanted, service, env)).await;
        for place in 0..guards.len() {
            let mut others: Vec<&mut Box<dyn SourceGuard>> = guards.iter_mut().collect();
            let guard = others.remove(place);
            let acting = guard.act(&host);
            poll_guards_during(&mut others, env, acting).await?;
        }
        drop(work);
        tokio::time::sleep(GUARD_POLL_INTERVAL).await;
    }
}

/// Returns the current findings about the agent itself.
fn agent_findings(
    service: &LocalAgentService,
    config: &Config,
    env: &Env,
    last_complete: Option<LogTime>,
    since: LogTime,
) -> impl Iterator<Item = v1::Finding> {
    // If there has never been a complete backup, measure from the agent's first run.
    let age = env.clock.now().millis_since(last_complete.unwrap_or(since));
    let is_old = age > config.stale_after_hours.saturating_mul(HOUR_MILLIS);
    let too_old =
        is_old.then(|| findings::too_old(config.stale_after_hours, last_complete.is_some()));
    let failing = service.failing().map(|code| findings::failing(code.as_str()));
    let unscheduled =
        missing_schedule::finding(config).filter(|_| !service.assignment().has_schedule());
    let found = [too_old, failing, service.disk().finding(), unscheduled, service.config_finding()];
    found.into_iter().flatten().chain(interval::finding(config, service.assignment()))
}

async fn start_guards(
    config: &Config,
    followers: &ChangeWatchers,
    notes: &GuardStateFile,
    host: &Arc<dyn GuardHost>,
    env: &Env,
    stop: &CancellationToken,
) -> Vec<Box<dyn SourceGuard>> {
    let (config, followers, notes) = (config.clone(), followers.clone(), notes.guards());
    let (inner, host, stop) = (env.clone(), host.clone(), stop.clone());
    let beginning = move || {
        let of_source = |source: &SourceConfig| {
            source.settings.guards(&GuardContext {
                source: &source.name,
                sources: &config.sources,
                temporary_namespaces: &config.loss_detection.temporary_namespaces,
                follower: followers.get(&source.name).map(|follower| &**follower),
                notes: &notes,
                state_dir: &config.state_dir,
                env: &inner,
                host: &host,
                stop: &stop,
            })
        };
        config.sources.iter().flat_map(of_source).collect()
    };
    env.blocking("start watching", beginning).await.unwrap_or_default()
}

/// Awaits `work`, which may take minutes. Nothing is reported meanwhile, but the guards keep
/// polling so that they notice failures.
async fn poll_guards_during<T>(
    guards: &mut [&mut Box<dyn SourceGuard>],
    env: &Env,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            () = tokio::time::sleep(GUARD_POLL_INTERVAL) => {
                let now = env.clock.elapsed_millis();
                guards.iter_mut().for_each(|guard| drop(guard.current_findings(now)));
            }
        }
    }
}

/// Returns the findings to raise and to clear, relative to those already reported.
fn changes(
    reported: &ReportedFindings,
    findings: &Findings,
) -> (Vec<v1::Finding>, Vec<v1::Finding>) {
    let is_new = |(key, finding): &(&GuardFindingKey, &v1::Finding)| {
        reported.get(*key).is_none_or(|reported| reported.as_ref() != Some(*finding))
    };
    let raise = findings.iter().filter(is_new).map(|(_, finding)| finding.clone()).collect();
    let over = reported.keys().filter(|key| !findings.contains_key(*key)).cloned();
    let clear = over.map(|(kind, subject)| backup::source::findings::clear(kind, subject));
    (raise, clear.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_raised_when_new_and_cleared_when_resolved() {
        let finding = |kind: &str, message: &str| v1::Finding {
            kind: kind.to_owned(),
            message: message.to_owned(),
            ..Default::default()
        };
        let key = |kind: &str| (kind.to_owned(), String::new());
        let now = Findings::from([
            (key("same"), finding("same", "1")),
            (key("other-words"), finding("other-words", "2")),
            (key("of-before"), finding("of-before", "1")),
            (key("new"), finding("new", "1")),
        ]);
        let reported = ReportedFindings::from([
            (key("same"), Some(finding("same", "1"))),
            (key("other-words"), Some(finding("other-words", "1"))),
            (key("of-before"), None),
            (key("over"), None),
        ]);
        let (raise, clear) = changes(&reported, &now);
        let kinds = |found: &[v1::Finding]| {
            found.iter().map(|finding| finding.kind.clone()).collect::<Vec<_>>()
        };
        assert_eq!(kinds(&raise), ["new", "of-before", "other-words"]);
        assert_eq!(kinds(&clear), ["over"]);
    }
}
