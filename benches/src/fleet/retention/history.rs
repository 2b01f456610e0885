//! Generates the state of a fleet that has kept every backup for 200 days, using the state
//! machine's `apply`. The bundles have valid headers and dummy content, which coordinators never
//! read.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use coordinator::policy_file::PolicyFile;
use coordinator_core::{
    AcquireEpoch, Actor, AddedBundle, AgentInstanceId, AuditSender, ChangedContent, Command,
    CommitBackup, CommitContent, Completeness, DecideChange, Fleet, InitFleet, LogContext,
    OpenUpload, Outcome, PendingChange, PerformChange, RaiseLevel, RegisterCluster, Request,
    RequestChange, RetentionPlan, SetPolicies, SourceStatus, State, UserRole, Voters, apply,
};
use ed25519_dalek::{Signer, SigningKey};
use proto_types::env::{Clock, SystemClock};
use proto_types::{
    BackupStatement, BundleFormat, BundleId, BundleKind, ClearHeader, ClusterId, DekId, Epoch,
    Generation, KeyFingerprint, LeaseId, Level, LogIndex, LogTime, NodeId,
    SUITE_AES256GCM_HKDF_SHA256, Sequence, SigningPublicKey, header_signing_input,
};

use crate::process::interrupt;
use crate::strongroom::NODES;

const CLUSTERS: u128 = 2000;
pub(super) const BACKUPS: u64 = 200;
/// Number of consecutive backups with the same content.
const CHANGE_EVERY: u64 = 10;
const DAY_MS: u64 = 86_400_000;
const BODY_BYTES: usize = 1000;
/// An index beyond any in the fleet's real log.
const FIRST_INDEX: u64 = 1_000_000;
/// Retention policy. It does not match the agent that commits during the benchmark.
const POLICY: &str = "{version: 1, time_zone: Europe/Berlin, policies: [{name: old, clusters: {age: old}, \
                      keep: {daily: 7, weekly: 4, monthly: 3}}]}";

pub(super) struct GeneratedHistory {
    pub(super) state: State,
    /// Index of the last log entry.
    pub(super) index: u64,
    /// The pending policy change, which takes effect as soon as it is approved.
    pub(super) change_id: LogIndex,
    pub(super) files: Vec<(BundleId, Vec<u8>)>,
    /// The bundles that no backup needs once the policy is active.
    pub(super) going: BTreeSet<BundleId>,
}

struct HistoryGenerator<'a> {
    fleet: &'a Fleet,
    state: State,
    index: u64,
    now: LogTime,
    files: Vec<(BundleId, Vec<u8>)>,
    key: SigningKey,
}

pub(super) fn make(fleet: &Fleet) -> Result<GeneratedHistory> {
    let now = LogTime::from_millis(SystemClock.now().as_millis() - BACKUPS * DAY_MS);
    let (key, files) = (SigningKey::from_bytes(&[7; 32]), Vec::new());
    let mut maker =
        HistoryGenerator { fleet, state: State::new(), index: FIRST_INDEX, now, files, key };
    maker.run(Command::RaiseLevel(RaiseLevel { to: Level::NEWEST }))?;
    let name = fleet.name.clone();
    maker.run(Command::InitFleet(InitFleet { fleet: fleet.id, name, recovery: fleet.recovery }))?;
    let what = PendingChange::ShortenDelay { delay_ms: 0 };
    let asked = maker.run_by("ann", Command::RequestChange(RequestChange { what }))?;
    let Outcome::ChangeRequested { change_id } = asked else { bail!("{asked:?}") };
    maker.run_by("bo", Command::DecideChange(DecideChange { change_id, approve: true }))?;
    let clusters = (1..=CLUSTERS).map(|n| ClusterId::from_bytes(n.to_be_bytes()));
    clusters.clone().try_for_each(|cluster| maker.register(cluster))?;
    for day in 0..BACKUPS {
        interrupt::check()?;
        maker.now = maker.now.plus_millis(DAY_MS);
        clusters.clone().try_for_each(|cluster| maker.commit(cluster, day % CHANGE_EVERY == 0))?;
    }
    maker.now = SystemClock.now();
    maker.run(Command::PerformChange(PerformChange { change_id }))?;
    let policies = Arc::new(PolicyFile::parse("fleet.yaml", POLICY)?.policies);
    let set =
        maker.run_by("ann", Command::SetPolicies(SetPolicies { policies: policies.clone() }))?;
    let Outcome::RetentionSet { change_id: Some(change_id), .. } = set else { bail!("{set:?}") };
    let HistoryGenerator { state, index, now, files, .. } = maker;
    let mut going: BTreeSet<BundleId> = files.iter().map(|(id, _)| *id).collect();
    for cluster in state.clusters() {
        let verdicts =
            state.verdicts_by(cluster, RetentionPlan::of(Some(&policies), &cluster.labels), now);
        let staying = verdicts.all().filter(|(_, reasons)| !reasons.is_empty());
        staying.flat_map(|(backup, _)| &backup.needs).for_each(|id| _ = going.remove(id));
    }
    Ok(GeneratedHistory { state, index, change_id, files, going })
}

fn nodes() -> impl Iterator<Item = NodeId> {
    (1..=NODES as u64).map(NodeId::new)
}

impl HistoryGenerator<'_> {
    fn run(&mut self, command: Command) -> Result<Outcome> {
        self.apply(None, command)
    }

    fn run_by(&mut self, admin: &str, command: Command) -> Result<Outcome> {
        let actor = Actor::User { name: admin.to_owned(), role: UserRole::Admin };
        self.apply(Some(AuditSender { actor, certificate: None, via: NodeId::new(1) }), command)
    }

    fn apply(&mut self, sender: Option<AuditSender>, command: Command) -> Result<Outcome> {
        self.index += 1;
        let voters = Voters::of(nodes().collect());
        let log = LogContext { index: LogIndex::new(self.index), voters: &voters };
        let request = Request { session: None, digest: 0, time: self.now, sender, command };
        match apply(&mut self.state, &request, &log).outcome {
            Outcome::Refused(refusal) => bail!("{}: {refusal}", request.command.name()),
            outcome => Ok(outcome),
        }
    }

    fn signer(&self) -> SigningPublicKey {
        SigningPublicKey::from_bytes(self.key.verifying_key().to_bytes())
    }

    fn register(&mut self, cluster: ClusterId) -> Result<()> {
        self.run(Command::RegisterCluster(RegisterCluster {
            cluster,
            name: format!("old-{cluster}"),
            signing_key: self.signer(),
            labels: [("age".to_owned(), "old".to_owned())].into(),
            kube_system_uid: None,
        }))?;
        let instance = AgentInstanceId::from_bytes([1; 16]);
        self.run(Command::AcquireEpoch(AcquireEpoch { cluster, instance })).map(drop)
    }

    fn commit(&mut self, cluster: ClusterId, changes: bool) -> Result<()> {
        let head = self.state.newest_backup(&cluster).cloned();
        let parent = head.as_ref().map_or(Sequence::new(0), |head| head.sequence);
        let (sequence, epoch, taken) = (parent.next(), Epoch::new(1), self.now);
        let parent_manifest = head.as_ref().map_or(BundleId::ZERO, |head| head.manifest);
        let lease = changes.then(|| LeaseId::from_bytes(u128::from(self.index).to_be_bytes()));
        let content = if let Some(lease) = lease {
            self.run(Command::OpenUpload(OpenUpload { cluster, epoch, lease, parent, ttl_ms: 1 }))?;
            let mut added = Vec::new();
            let mut add = |kind, predecessor| {
                added.push(self.bundle(kind, cluster, sequence, predecessor));
                added[added.len() - 1].id
            };
            add(BundleKind::Config, BundleId::ZERO);
            let manifest = add(BundleKind::Manifest, parent_manifest);
            let (key_bundle, wraps) =
                head.as_ref().map(|h| (h.key_bundle, h.wraps)).unwrap_or_else(|| {
                    let key_bundle = add(BundleKind::Key, BundleId::ZERO);
                    (key_bundle, add(BundleKind::Wraps, key_bundle))
                });
            let before = head.iter().flat_map(|head| &head.needs).copied();
            let dropped = before.filter(|id| ![key_bundle, wraps].contains(id)).collect();
            CommitContent::Changed(ChangedContent { added, dropped, manifest, key_bundle, wraps })
        } else {
            let (fleet, key_bundle) = (self.fleet.id, head.context("no backup yet")?.key_bundle);
            let manifest = parent_manifest;
            let statement = BackupStatement {
                fleet,
                cluster,
                lineage: 0,
                sequence,
                epoch,
                taken,
                manifest,
                key_bundle,
            };
            CommitContent::Unchanged {
                signature: self.key.sign(&statement.signing_input()).to_bytes(),
            }
        };
        let source_statuses =
            vec![SourceStatus { source: "directory".to_owned(), state: Completeness::Complete }];
        let (items, logical_bytes) = (1, BODY_BYTES as u64);
        let commit = CommitBackup {
            origin: None,
            cluster,
            epoch,
            lease,
            sequence,
            parent_manifest,
            taken,
            content,
            source_statuses,
            items,
            logical_bytes,
        };
        self.run(Command::CommitBackup(Box::new(commit))).map(drop)
    }

    fn bundle(
        &mut self,
        kind: BundleKind,
        cluster: ClusterId,
        sequence: Sequence,
        predecessor: BundleId,
    ) -> AddedBundle {
        let has_keys = matches!(kind, BundleKind::Key | BundleKind::Wraps);
        let deks = (kind != BundleKind::Wraps).then_some(DekId::from_bytes([1; 16]));
        let header = ClearHeader {
            format: BundleFormat::V1,
            kind,
            suite: SUITE_AES256GCM_HKDF_SHA256,
            fleet: self.fleet.id,
            cluster,
            lineage: 0,
            sequence,
            epoch: Epoch::new(1),
            created: self.now,
            body_bytes: BODY_BYTES as u64,
            blob_count: 1,
            body_sha256: [9; 32],
            signer: self.signer(),
            predecessor,
            base: BundleId::ZERO,
            recovery_key: if has_keys {
                self.fleet.recovery.fingerprint()
            } else {
                KeyFingerprint::ZERO
            },
            kek_generation: Generation::new(has_keys.into()),
            dek_ids: deks.into_iter().collect(),
        };
        let header = header.encode();
        let signature = self.key.sign(&header_signing_input(&header)).to_bytes();
        // The header length and the end marker follow the signature.
        let file = [&[0; BODY_BYTES][..], &header, &signature, &[0; 12]].concat();
        let (id, bytes) = (BundleId::of(&file), file.len() as u64);
        self.files.push((id, file));
        let holders = nodes().collect();
        AddedBundle { id, bytes, header, signature, holders, in_bucket: false, carried: Vec::new() }
    }
}
