//! Rebuilds lost coordinators from their bucket (decision 0039).
//!
//! Each step first checks whether it is done, so an interrupted recovery can be repeated.

mod admin;
mod agent;
mod check;
mod copy;
mod helm;
mod later_changes;
mod liveness;
mod machine;
mod options;
mod progress;
mod restore;
mod source;
mod target;
mod view;

use std::sync::Arc;
use std::time::Duration;

pub use agent::AgentRecovery;
pub use check::{CheckResult, ClusterCheck};
use coordinator_core::finding_kinds::RESTORED;
pub use copy::copy_bucket_at;
pub use helm::HelmTarget;
pub use machine::{MachineOptions, MachineTarget};
pub use options::{RecoveryOptions, RecoveryPlan, RecoveryPrompt};
pub use progress::{RecoveryProgress, RecoveryStep};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::tls::TlsFiles;
use proto::v1;
use proto_types::{BackupId, Code, Level, NodeId};
pub use target::{RecoveryTarget, TargetAddresses};
pub use view::{FleetRecoveryView, RecoveredAgentView};

use self::admin::SavedLogin;
use self::source::RecoverySource;
use crate::backup::ListOptions;
use crate::connection::bucket_reader::ObjectClient;
use crate::connection::port_forward;
use crate::server::bootstrap::FleetSeed;
use crate::{Client, Config, Error, Result, Session};

/// Time to wait for coordinators to start or join. On machines, a person starts them.
const START_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPEAT: &str = "run the same command again to continue the recovery";

/// Recovers the fleet of the bucket at `url` into `target`, and logs the session's user in as an
/// admin. Check the result with [`FleetRecoveryView::require_complete`].
///
/// # Errors
/// Returns `CONFLICT` if the old fleet or another recovery may be running, and `PARTIAL` before the
/// restore if backups would be left out without [`RecoveryOptions::partial`].
pub async fn recover<T: RecoveryTarget>(
    target: &T,
    url: &str,
    options: &RecoveryOptions,
    prompt: &dyn RecoveryPrompt,
    session: &Session,
) -> Result<FleetRecoveryView> {
    let bucket = ObjectClient::open(url, session.env())?;
    copy::require_finished(&bucket).await?;
    let login = SavedLogin::load(session)?;
    let source = RecoverySource::load(&bucket, options, login.as_ref(), prompt, session).await?;
    admin::require_usable_directory(login.as_ref(), &source.found, &source.root_sha256(), session)?;
    let agent = AgentRecovery::prepare(options, &source.found.state).await?;
    let installed = target.installed_fleet().await?;
    if let Some(other) = installed.filter(|id| *id != source.found.meta.fleet) {
        let message = format!("cannot recover into a coordinator of another fleet ({other})");
        return Err(Error::new(Code::WrongFleet, message).with_remedy(EMPTY_TARGET));
    }
    let retired = source.retired_key_finding();
    if let Some(finding) = &retired {
        session.observer().warn(&format!(
            "{}. This recovery needs the retired key's shares, and no agent backs up until you {}",
            finding.message,
            finding.remedy.split(". If").next().unwrap_or_default()
        ));
    }
    // Its token would make the agent trust the retired key.
    let agent = agent.filter(|_| retired.is_none());
    let key = prompt.recovery_key()?;
    let seed = source.open_authority(&key)?;

    let running = match installed {
        Some(_) => Some(connect_first(target, &seed, session).await?),
        None => None,
    };
    let restored_before = match &running {
        Some(first) => is_restored(first, &source).await?,
        None => false,
    };
    let mut left_out = Vec::new();
    let first = match running {
        Some(first) if restored_before => first,
        running => {
            source.require_restorable(&bucket, options, prompt, session).await?;
            liveness::require_silent(&seed, &source, login.as_ref(), session).await?;
            let claim = liveness::plan_claim(&bucket, &source, options, running.is_some()).await?;
            prompt.confirm(&source.plan(agent.as_ref().map(AgentRecovery::destination)))?;
            session.set_interrupt_message(REPEAT)?;
            if !options.old_fleet_is_off {
                liveness::await_silence(&bucket, &source, session).await?;
            }
            if running.is_none() {
                let node = NodeId::new(source.found.first_node(session.env().clock.now()));
                target.install(&seed.handoff(session.env())?, node).await?;
            } else {
                target.update_settings()?;
            }
            target.save_members(&source.members())?;
            let first = match running {
                Some(first) => first,
                None => connect_first(target, &seed, session).await?,
            };
            left_out = restore::run(&first, &bucket, &source, claim, options).await?;
            first
        }
    };

    let finish = async {
        let addresses = target.addresses().await?;
        let logged_in = admin::log_in(&first, &seed, source.root(), &addresses).await?;
        let admin = &logged_in.client;
        let expected_voters = target.invite_others(admin, &source.members()).await?;
        let status = await_voters(admin, if options.wait { expected_voters } else { 0 }).await?;
        let clusters = admin.clusters(false).await?;
        let with_backups = clusters.iter().filter(|cluster| cluster.head_sequence > 0);
        let newest = with_backups.map(|it| BackupId::new(&it.name, it.head_sequence).to_string());
        let view = FleetRecoveryView {
            fleet: seed.name.clone(),
            fleet_id: seed.id.to_string(),
            generation: status.generation,
            restored_before,
            newest_backups: newest.collect(),
            left_out,
            damaged_backups: damaged_backups(admin, &status).await?,
            voters: voters(&status),
            expected_voters,
            has_waited: options.wait,
            user: admin.config().user()?.name,
            is_new_user: logged_in.is_new,
            operator_dir: session.user_dir()?,
            agent: None,
        };
        // The agent's token lists the coordinators, so it is created after they have joined.
        let agent = match agent {
            Some(agent) => agent.run_or_warn(admin, key).await,
            None => None,
        };
        Ok::<_, Error>(FleetRecoveryView { agent, ..view })
    };
    finish.await.map_err(|error| error.during("the backups are recovered").resumable())
}

const EMPTY_TARGET: &str = "recover into an empty directory, or a Helm release with empty volumes";

/// Connects to the first coordinator as the temporary admin, and waits until it can be restored.
async fn connect_first<T: RecoveryTarget>(
    target: &T,
    seed: &FleetSeed,
    session: &Session,
) -> Result<Client> {
    let TargetAddresses { first, port_forward, .. } = target.addresses().await?;
    let env = port_forward::apply(port_forward.as_ref(), session.env(), true);
    let (tls, coordinators) = (seed.recovery_admin_tls(&env)?, vec![first.clone()]);
    let connection =
        FleetClient::of_fleet(env, coordinators.clone(), &tls, seed.id, RetryPolicy::default())?;
    let (clock, start) = (&session.env().clock, target.start_command());
    let (started, mut is_announced) = (clock.elapsed_millis(), false);
    let (_, once) = connection.per_coordinator_clients().remove(0);
    loop {
        let cause = match crate::fleet::listing::brief_status(&once, false).await {
            Ok(status) if status.level >= u32::from(Level::RUNNING.get()) => break,
            Ok(status) if status.nodes.iter().any(is_outdated) => {
                let message = format!("the coordinator at {first} is too old for a recovery");
                return Err(Error::new(Code::LevelTooLow, message).with_remedy(
                    "install the same release as this command, without `upgrade.level_max`",
                ));
            }
            Ok(status) => format!("it is at feature level {}", status.level),
            Err(error) if error.code().is_retryable() => error.cli_message().to_owned(),
            Err(error) => return Err(error),
        };
        if Duration::from_millis(clock.elapsed_millis().saturating_sub(started)) >= START_TIMEOUT {
            let message = format!("the coordinator at {first} is not ready: {cause}");
            let remedy =
                start.map_or("check its log".to_owned(), |it| format!("start it with `{it}`"));
            return Err(Error::new(Code::Unavailable, message).with_remedy(remedy).resumable());
        }
        if !std::mem::replace(&mut is_announced, true) {
            session.observer().note(&format!("waiting for the coordinator at {first}"));
            if let Some(start) = &start {
                session.observer().note(&format!("start it in another terminal: {start}"));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // The temporary admin has no files, and is used only for calls that need none.
    let none = std::path::PathBuf::new;
    let tls = TlsFiles { ca: none(), certificate: none(), key: none() };
    let config = Config { coordinators, pins: none(), tls, met: none(), port_forward };
    Ok(Client { connection, config: Arc::new(config), session: session.clone() })
}

fn is_outdated(node: &v1::NodeStatus) -> bool {
    (1..u32::from(Level::RUNNING.get())).contains(&node.level_max)
}

/// Returns whether an earlier run has restored the target. Fails if the target is a fleet that is
/// neither empty nor just recovered.
async fn is_restored(first: &Client, source: &RecoverySource) -> Result<bool> {
    let status = first.full_status(false).await?;
    if source.is_empty_replacement(&status) {
        return Ok(false);
    }
    let is_current = status.generation >= source.newest_claim.max(source.generation()).max(1);
    if is_current && status.findings.iter().any(|finding| finding.kind == RESTORED.name) {
        return Ok(true);
    }
    let message = format!(
        "cannot recover into these coordinators: they already run generation {} of the fleet",
        status.generation
    );
    Err(Error::new(Code::Conflict, message)
        .with_remedy(format!("check `strongroom status`; to replace them, {EMPTY_TARGET}")))
}

fn voters(status: &v1::GetStatusResponse) -> usize {
    status.nodes.iter().filter(|node| node.voter).count()
}

/// Returns the status once the fleet has `expected` voters, or after the timeout.
async fn await_voters(admin: &Client, expected: usize) -> Result<v1::GetStatusResponse> {
    let clock = &admin.env().clock;
    let (started, mut announced) = (clock.elapsed_millis(), None);
    loop {
        let waited = Duration::from_millis(clock.elapsed_millis().saturating_sub(started));
        let is_late = waited >= START_TIMEOUT;
        match admin.brief_status(false).await {
            Ok(status) if voters(&status) >= expected || is_late => {
                admin.remember_coordinators(&status).await;
                return Ok(status);
            }
            Ok(status) if announced != Some(voters(&status)) => {
                let joined = *announced.insert(voters(&status));
                admin.observer().note(&format!("waiting for coordinators: {joined} of {expected}"));
            }
            Err(error) if is_late || !error.code().is_retryable() => return Err(error),
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn damaged_backups(admin: &Client, status: &v1::GetStatusResponse) -> Result<Vec<String>> {
    if status.absent_bundles == 0 {
        return Ok(Vec::new());
    }
    let backups = admin.list_backups(&ListOptions::default()).await?.backups.into_iter();
    Ok(backups.filter(|backup| backup.absent_bundles > 0).map(|backup| backup.point).collect())
}
