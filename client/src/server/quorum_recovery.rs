//! Forces a coordinator to become the only voter after quorum is permanently lost.

use std::path::Path;

use backup::text::escape::plain;
use coordinator::config::Config;
use coordinator::maintenance::recover::{
    ForcedRecoveryPlan, ResponsivePeer, examine, force, is_unneeded, responsive_peers,
};
use coordinator::state::divergence::RUNBOOK;
use jiff::tz::TimeZone;
use proto_types::{Code, count};
use serde::Serialize;

use crate::{Error, Result, Session, datetime};

/// The information that a user needs to confirm a forced recovery.
#[derive(Debug)]
pub struct RecoveryPrompt {
    /// The coordinator's name, which the user must enter.
    pub name: String,
    /// The consequences of the recovery.
    pub warnings: Vec<String>,
}

/// The result of a forced recovery.
#[derive(Debug, Serialize)]
pub struct RecoveredView {
    pub node_id: u64,
    pub name: String,
    /// `false` if the coordinator was already the only voter.
    pub recovered: bool,
    pub removed: Vec<u64>,
    pub last_index: u64,
    /// The last log index known to be committed.
    pub committed_index: u64,
    /// Log index of the recovery entry.
    pub index: Option<u64>,
    pub lost_bundles: u64,
    pub lost_points: u64,
    pub points: u64,
}

impl RecoveredView {
    /// Summarizes a plan. `index` is the log index of the recovery entry, if one was written.
    fn new(plan: &ForcedRecoveryPlan, index: Option<u64>) -> Self {
        Self {
            node_id: plan.node.get(),
            name: plan.member.name.clone(),
            recovered: index.is_some(),
            removed: plan.others.keys().map(|id| id.get()).collect(),
            last_index: plan.last_index.get(),
            committed_index: plan.committed_index.get(),
            index,
            lost_bundles: plan.lost_bundles,
            lost_points: plan.lost_backups,
            points: plan.backups,
        }
    }
}

/// Makes the stopped coordinator with the config file `config` the only voter. `confirm` is called
/// before anything is changed, and must return the coordinator's name.
pub async fn force_single(
    config: &Path,
    confirm: impl AsyncFnOnce(RecoveryPrompt) -> Result<String>,
    session: &Session,
) -> Result<RecoveredView> {
    let (config, env) = (Config::load(config)?, session.env());
    let plan = examine(&config, env).await?;
    if plan.is_alone() && !plan.has_diverged {
        return Ok(RecoveredView::new(&plan, None));
    }
    let responsive = responsive_peers(&config, env, &plan).await?;
    require_recovery_needed(&plan, &responsive)?;
    let warnings = confirmation_warnings(&plan, &responsive, session.time_zone());
    let typed = confirm(RecoveryPrompt { name: plan.member.name.clone(), warnings }).await?;
    if typed.trim() != plan.member.name {
        return Err(Error::new(
            Code::Conflict,
            format!(
                "the recovery was not confirmed, so nothing was changed: you entered {:?}, which \
                 is not the name of this coordinator",
                typed.trim()
            ),
        )
        .with_remedy("to confirm the recovery, run the command again and enter the exact name"));
    }
    let index = force(&config, env, &plan).await?;
    Ok(RecoveredView::new(&plan, Some(index.get())))
}

/// Returns `CONFLICT` if the coordinators in `there`, which still respond, make the recovery
/// unsafe or unnecessary.
fn require_recovery_needed(plan: &ForcedRecoveryPlan, responsive: &[ResponsivePeer]) -> Result<()> {
    let nodes: Vec<String> = responsive.iter().map(|other| other.node.to_string()).collect();
    if plan.has_diverged && !responsive.is_empty() {
        return Err(Error::new(
            Code::Conflict,
            format!(
                "cannot recover this coordinator while others are still running (coordinator {}), \
                 because its Raft log has diverged from theirs. Nothing was changed",
                nodes.join(", ")
            ),
        )
        .with_remedy(format!("stop all coordinators first; see {RUNBOOK}")));
    }
    if !plan.has_diverged && is_unneeded(plan, responsive) {
        return Err(Error::new(
            Code::Conflict,
            format!(
                "recovery is not needed: a quorum is available (coordinator {} responded). Nothing was \
                 changed",
                nodes.join(", ")
            ),
        )
        .with_remedy("start this coordinator as usual, then check `strongroom status`"));
    }
    Ok(())
}

/// Returns the warnings to show before asking for confirmation.
fn confirmation_warnings(
    plan: &ForcedRecoveryPlan,
    responsive: &[ResponsivePeer],
    zone: &TimeZone,
) -> Vec<String> {
    let others: Vec<String> = plan
        .others
        .iter()
        .map(|(id, member)| {
            format!("{} (node {id}, {})", plain(&member.name), plain(&member.address))
        })
        .collect();
    let mut lines = vec![
        format!(
            "{} (node {}) will become the fleet's only coordinator. These will be permanently \
             removed: {}.",
            plain(&plan.member.name),
            plan.node,
            others.join(", ")
        ),
        format!(
            "Its log ends at index {} ({}). Any later writes that the others acknowledged will be \
             lost.",
            plan.last_index,
            datetime::local(plan.log_time, zone)
        ),
    ];
    let forced = plan.last_index.get().saturating_sub(plan.committed_index.get());
    if forced > 0 {
        lines.push(format!(
            "Its last {} not known to be committed, and will be treated as committed.",
            if forced == 1 { "entry is".to_owned() } else { format!("{forced} entries are") }
        ));
    }
    if plan.lost_bundles > 0 {
        lines.push(format!(
            "It is missing {}: {} of {} backups cannot be fully restored unless you find their \
             bundles on an old disk.",
            count(plan.lost_bundles, "bundle"),
            plan.lost_backups,
            plan.backups
        ));
    }
    for other in responsive {
        let better = (other.term, other.last_index) > (plan.last_term, plan.last_index.get());
        lines.push(format!(
            "Node {} is still running, and its log ends at index {} in term {}: {}",
            other.node,
            other.last_index,
            other.term,
            if better {
                "recover that node instead, because its log is newer."
            } else {
                "stop and wipe it."
            }
        ));
    }
    lines.push(
        "Make sure that the other coordinators stay shut down. If one restarts with its old disk \
         and cannot reach this one, you will have two fleets (split brain)."
            .to_owned(),
    );
    lines
}
