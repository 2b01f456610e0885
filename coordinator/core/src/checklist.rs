//! The production checklist: the precautions that a fleet should take, and whether it has.
//!
//! Precautions are computed on request. Only an acceptance is stored, as an `info` finding that
//! nothing lists, because every release applies and stores a finding in the same way.

use proto_types::{LogTime, Severity, count};

use crate::command::RaiseFinding;
use crate::model::{
    ACCEPTANCE_KIND, BundleLocation, Cluster, FindingKey, FindingScope, PrincipalId, PrincipalRow,
    RetentionPlan, UserRole,
};
use crate::state::State;
use crate::state::access::sole_admin::{is_first_admin, may_be_admin};

const DRILL_DAYS: u64 = 90;
const SHARES: &str = "shares";

/// The inputs of the checklist.
#[derive(Debug, Clone, Copy)]
pub struct ChecklistFacts<'a> {
    pub state: &'a State,
    pub now: LogTime,
    /// Whether the bucket keeps versions, if that is known.
    pub is_bucket_versioned: Option<bool>,
}

/// Whether a precaution is taken, if that is known, and the evidence.
type Evidence = (Option<bool>, String);

/// One item of the checklist. To add one, add it to [`Precaution::ALL`] and to `docs/checklist.md`.
#[derive(Debug, Clone, Copy)]
pub struct Precaution {
    /// The stable name that users accept it by.
    pub name: &'static str,
    /// The risk without it.
    pub why: &'static str,
    /// The command or step that takes it.
    pub fix: &'static str,
    check: fn(&ChecklistFacts<'_>) -> Evidence,
}

impl Precaution {
    pub const ALL: &[Self] = &[
        Self {
            name: "versioning",
            why: "without versions, anyone with the bucket's credentials can erase every backup",
            fix: "store backups in a bucket that has versioning, with credentials that cannot \
                  delete versions; see docs/buckets.md",
            check: versioning,
        },
        Self {
            name: "retention",
            why: "without a retention policy, backups are never pruned, and storage fills up",
            fix: "if you have no policy file, run `strongroom policy apply default`. Otherwise, \
                  give every cluster a time-based rule; see docs/policies.md#set-a-policy",
            check: retention,
        },
        Self {
            name: "receiver",
            why: "without alerts, nobody learns that backups have stopped",
            fix: "add a [[notify]] section to the config of every coordinator; see \
                  docs/status.md#set-up-notifications. If you alert through Prometheus, accept this item",
            check: |facts| {
                let receivers = facts.state.notifications().receivers().count() as u64;
                (Some(receivers > 0), format!("the fleet has {}", count(receivers, "receiver")))
            },
        },
        Self {
            name: "drill",
            why: "only a drill shows that a backup can be decrypted and restored",
            fix: "run `strongroom drill --all`, and schedule drills in a policy; see docs/policies.md#run-a-drill",
            check: drill,
        },
        Self {
            name: SHARES,
            why: "shares of the recovery key that are kept together are lost or stolen together",
            fix: "give each share to a different person, delete your copies, and run \
                  `strongroom checklist accept shares`",
            check: |_| (Some(false), "only you can tell whether they are distributed".to_owned()),
        },
        Self {
            name: "grant",
            why: "without a grant, a restore needs the cluster key or the holders of the shares",
            fix: "run `strongroom access init --shares`, and then \
                  `strongroom access grant USER --all`",
            check: grant,
        },
        Self {
            name: "second-admin",
            why: "a sole admin can be locked out, and can delete backups without an approval",
            fix: "run `strongroom user add NAME --role admin`, and have that person log in",
            check: second_admin,
        },
        Self {
            name: "volume-guard",
            why: "without the volume guard, deleting a namespace or a PVC erases its data for good",
            fix: "set volumeGuard.enabled in the agent's Helm chart; see docs/volumes.md",
            check: volume_guard,
        },
    ];

    /// Returns `done`, `accepted`, `missing` or `unknown`, and the evidence.
    pub fn evaluate(&self, facts: &ChecklistFacts<'_>) -> (&'static str, String) {
        match (self.check)(facts) {
            (Some(true), detail) => ("done", detail),
            (_, detail) if self.is_accepted(facts.state) => ("accepted", detail),
            (Some(false), detail) => ("missing", detail),
            (None, detail) => ("unknown", detail),
        }
    }

    pub fn is_accepted(&self, state: &State) -> bool {
        state.findings.contains_key(&self.acceptance_key(state))
    }

    /// Returns the key of the acceptance. A new recovery key has new shares, which it does not cover.
    pub fn acceptance_key(&self, state: &State) -> FindingKey {
        let subject = match state.fleet().filter(|_| self.name == SHARES) {
            Some(fleet) => format!("{SHARES}-{}", fleet.recovery.fingerprint().short()),
            None => self.name.to_owned(),
        };
        FindingKey {
            scope: FindingScope::Fleet,
            kind: ACCEPTANCE_KIND.to_owned(),
            subject,
            loss: 0,
        }
    }

    /// Builds the command that accepts it. Only releases without a checklist show its text.
    pub fn accept(&self, state: &State) -> RaiseFinding {
        RaiseFinding {
            key: self.acceptance_key(state),
            severity: Severity::Info,
            message: format!("an admin accepted the item {} of the checklist", self.name),
            remedy: "no action is needed; clearing this finding ends the acceptance".to_owned(),
            held: Vec::new(),
            loss: None,
        }
    }
}

/// Returns the clusters that are not revoked.
fn active_clusters(state: &State) -> impl Iterator<Item = &Cluster> {
    let agent = |cluster: &Cluster| state.principal(&PrincipalId::Agent(cluster.id));
    state.clusters().filter(move |cluster| !agent(cluster).is_some_and(PrincipalRow::is_revoked))
}

fn versioning(facts: &ChecklistFacts<'_>) -> Evidence {
    if facts.state.location().to != BundleLocation::Bucket {
        return (Some(false), "backups are not stored in a bucket".to_owned());
    }
    let detail = match facts.is_bucket_versioned {
        Some(true) => "the last write to the bucket created a version",
        Some(false) => "the last write to the bucket created no version",
        None => "only a write to S3 or Azure shows whether the bucket keeps versions",
    };
    (facts.is_bucket_versioned, detail.to_owned())
}

fn retention(&ChecklistFacts { state, .. }: &ChecklistFacts<'_>) -> Evidence {
    let policies = state.policies().filter(|policies| !policies.list.is_empty());
    let plans = active_clusters(state).map(|it| RetentionPlan::of(policies, &it.labels));
    let lacking = plans.filter(|plan| matches!(plan, RetentionPlan::Everything)).count() as u64;
    let mut detail = match (policies, lacking) {
        (Some(_), 0) => return (Some(true), "every cluster has a retention policy".to_owned()),
        (Some(_), _) => format!("no policy prunes the backups of {}", count(lacking, "cluster")),
        (None, _) => "no policy is in force".to_owned(),
    };
    detail.extend(state.pending_policies().map(|(id, _)| format!("; change {id} is pending")));
    (Some(false), detail)
}

fn drill(&ChecklistFacts { state, now, .. }: &ChecklistFacts<'_>) -> Evidence {
    let has_passed = active_clusters(state).flat_map(|it| &state.drills(&it.id).0).any(|drill| {
        drill.result.has_passed() && now.millis_since(drill.recorded) <= DRILL_DAYS * 86_400_000
    });
    let article = if has_passed { "a" } else { "no" };
    (Some(has_passed), format!("{article} drill has passed in the last {DRILL_DAYS} days"))
}

/// Agents report unguarded volumes as findings.
fn volume_guard(&ChecklistFacts { state, .. }: &ChecklistFacts<'_>) -> Evidence {
    let unguarded = active_clusters(state).filter(|cluster| {
        let mut findings = state.findings_of(FindingScope::Cluster(cluster.id));
        findings.any(|it| matches!(&*it.0.kind, "volumes-unguarded" | "volume-guard-not-in-force"))
    });
    let clusters = unguarded.count() as u64;
    (
        Some(clusters == 0),
        format!("agents report unguarded volumes in {}", count(clusters, "cluster")),
    )
}

/// A grant outlives the revocation of its user, but the user's registered key does not.
fn grant(&ChecklistFacts { state, .. }: &ChecklistFacts<'_>) -> Evidence {
    let grants = &state.access_log().grants;
    let keys = state.personal_keys();
    let users = keys.filter(|(user, key)| grants.get(*user).is_some_and(|it| it.key == **key));
    let users = users.count() as u64;
    (Some(users > 0), format!("{} can decrypt with a personal key", count(users, "user")))
}

/// SSO admins and admins with a cluster limit cannot replace or check an admin, so they do not count.
fn second_admin(&ChecklistFacts { state, now, .. }: &ChecklistFacts<'_>) -> Evidence {
    let (mut certain, mut possible, mut knows_first) =
        (0_u64, 0_u64, state.retention.knows_founder);
    for (party, row) in state.principals().filter(|(party, _)| !state.is_sso_principal(party)) {
        let PrincipalId::User(name) = party else { continue };
        knows_first |= is_first_admin(row);
        let is_valid = !row.is_revoked() && (row.ends == LogTime::ZERO || row.ends > now);
        if is_valid && state.cluster_limit(name).is_none() {
            certain += u64::from(row.role == Some(UserRole::Admin));
            possible += u64::from(may_be_admin(row));
        }
    }
    let most = possible + u64::from(!knows_first);
    let detail = |admins: u64| format!("{} can manage the whole fleet", count(admins, "admin"));
    match (certain, most) {
        (2.., _) => (Some(true), detail(certain)),
        (_, ..2) if state.authority().is_some() => (Some(false), detail(most)),
        _ => (None, "the coordinators know only the admins who enrolled with a token".to_owned()),
    }
}
