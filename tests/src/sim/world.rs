//! The state of one simulated fleet, with its coordinators, agents and admin, and the step loop
//! that runs it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bundle::RecoverySecret;
use proto::identity::{Principal, Role};
use proto_types::{BundleId, ClusterId, FleetId, NodeId};
use storage_testing::disk::{CrashLoss, SimDisk};
use tempfile::TempDir;

use super::admin::{SimAdmin, SimAdminOutcome, SimAdminQueue, SimAdminRequest, operate};
use super::checks::oracle::Oracle;
use super::checks::retention::{RetentionPolicy, has_backup};
use super::checks::{
    InvariantChecker, invariant_b1_needed_bundles_are_on_a_majority,
    invariant_k1_no_coordinator_has_plaintext, invariant_k1_no_object_has_plaintext,
};
use super::host::trace::{self, Trace};
use super::host::{SimHost, SimRandom};
use super::member::{SimCoordinator, SimCoordinatorSettings};
use super::net::{HostId, STEP, SimNetwork, address};
use super::objects::{self, FaultyObjectStore};
use super::workload::{SimAgentExit, SimAgentSite, back_up};
use crate::pki::Pki;

/// Host number of the admin.
const ADMIN: HostId = 200;
/// Host number of the first agent.
pub const AGENTS: HostId = 20;
/// Maximum number of coordinators over a fleet's lifetime.
pub const MEMBERS_MAX: HostId = 9;

const POLICY_FILE: &str = "policy.yaml";

/// A simulated agent.
pub struct SimAgent {
    pub host: SimHost<SimAgentExit>,
    /// The agent's directories.
    pub site: SimAgentSite,
    /// Simulated time of the next start, if the agent is down.
    pub starts_at: Option<u64>,
    /// Whether another agent has replaced this one.
    pub is_superseded: bool,
}

/// The complete state of a simulation.
pub struct SimWorld {
    /// Simulated time in milliseconds.
    pub now: u64,
    /// Source of the simulation's random choices.
    pub random: fastrand::Rng,
    pub network: SimNetwork,
    /// The coordinators by host number.
    pub members: BTreeMap<HostId, SimCoordinator>,
    /// All agents, including superseded ones.
    pub agents: Vec<SimAgent>,
    /// The simulation log.
    pub trace: Trace,
    /// Record of acknowledged operations.
    pub oracle: Oracle,
    /// Invariant checks on the applied states.
    pub checks: InvariantChecker,
    /// Queue of requests to the admin.
    pub admin_queue: SimAdminQueue,
    /// Bundle copies that were damaged on purpose and are not repaired yet.
    pub corrupted: BTreeSet<(NodeId, BundleId)>,
    /// The object store. Half of the fleets have one.
    pub objects: Option<FaultyObjectStore>,
    /// The retention policy of all clusters.
    pub policy: Option<RetentionPolicy>,
    /// Coordinators that stopped because their history diverged.
    pub diverged: BTreeSet<HostId>,
    /// Number of log entries between snapshots.
    pub snapshot_every: u64,
    admin: SimHost<()>,
    seeds: Vec<HostId>,
    fleet: FleetId,
    recovery: RecoverySecret,
    recovery_file: PathBuf,
    pki: Pki,
    place: TempDir,
}

/// Creates a temporary directory, in `/dev/shm` if it exists.
fn temp_directory() -> TempDir {
    let memory = std::path::Path::new("/dev/shm");
    let builder = || {
        let mut builder = tempfile::Builder::new();
        builder.prefix("sim-");
        builder
    };
    let made = if memory.is_dir() { builder().tempdir_in(memory) } else { builder().tempdir() };
    made.expect("a directory can be made")
}

impl SimWorld {
    /// Creates a fleet, starts its coordinators and admin, and queues the registration of its
    /// clusters. The seed chooses the number of coordinators unless `members` is set.
    pub fn new(
        seed: u64,
        is_printed: bool,
        members: Option<HostId>,
        policy: Option<RetentionPolicy>,
    ) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let place = temp_directory();
        let trace = Trace::new(&place.path().display().to_string(), is_printed);
        let oracle = Oracle::new(trace.clone());
        let source = SimRandom::new(random.u64(..));
        let fleet = FleetId::random(&source);
        let recovery = RecoverySecret::generate(&source);
        let recovery_file = place.path().join("recovery.pub");
        std::fs::write(&recovery_file, recovery.public().to_text()).expect("a file can be made");
        if let Some(policy) = policy {
            trace.note(format!("{policy:?}"));
            std::fs::write(place.path().join(POLICY_FILE), policy.to_yaml()).expect("written");
        }
        let usual = if random.u8(0..4) == 0 { 5 } else { 3 };
        let members = members.unwrap_or(usual);
        let objects = random.bool().then(|| FaultyObjectStore::new(random.u64(..)));
        let mut world = Self {
            now: 0,
            objects,
            network: SimNetwork::new(random.u64(..)),
            members: BTreeMap::new(),
            agents: Vec::new(),
            checks: InvariantChecker::new(oracle.clone(), policy),
            policy,
            diverged: BTreeSet::new(),
            admin_queue: SimAdminQueue::default(),
            corrupted: BTreeSet::new(),
            admin: SimHost::new(ADMIN, "admin", SimNetwork::new(0), 0),
            seeds: (1..=members).collect(),
            snapshot_every: random.u64(30..200),
            pki: Pki::create(&place.path().join("pki"), fleet),
            trace,
            oracle,
            fleet,
            recovery,
            recovery_file,
            place,
            random,
        };
        for id in world.seeds.clone() {
            world.add_member(id);
        }
        world.start_admin();
        for number in 0..world.random.u8(2..=3) {
            world.add_cluster(&format!("cluster-{number}"));
        }
        world
    }

    /// Adds a coordinator with an empty disk, and starts it.
    pub fn add_member(&mut self, id: HostId) {
        self.add_member_of(id, &self.seeds.clone());
    }

    /// Adds a coordinator of the fleet whose initial members are `seeds`, and starts it.
    pub fn add_member_of(&mut self, id: HostId, seeds: &[HostId]) {
        let policy = self.policy.map(|_| self.place.path().join(POLICY_FILE));
        let common = SimCoordinatorSettings {
            policy: policy.as_deref(),
            fleet: self.fleet,
            recovery: self.recovery.public(),
            pki: &self.pki,
            snapshot_every: self.snapshot_every,
            bucket: self.objects.as_ref().map(FaultyObjectStore::bucket),
        };
        let seed = self.random.u64(..);
        let member = SimCoordinator::new(id, seeds, &common, &self.network, seed);
        self.members.insert(id, member);
        self.start_member(id);
    }

    /// Starts the initial members again with empty disks. All coordinators must be down.
    pub fn start_empty_fleet(&mut self) {
        for id in self.seeds.clone() {
            self.add_member(id);
        }
    }

    /// Starts a coordinator that is down.
    pub fn start_member(&mut self, id: HostId) {
        let witness = self.checks.witness(NodeId::new(id.into()));
        if let Some(member) = self.members.get_mut(&id) {
            self.trace.note(format!("node-{id} is started"));
            member.start(self.now, witness);
        }
    }

    /// Kills a coordinator immediately. `loss` determines which data its disk loses.
    pub fn kill_member(&mut self, id: HostId, loss: CrashLoss, starts_at: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        // Code that runs while the process is torn down must not write to the disk.
        member.disk.fail_from(member.disk.operations());
        member.host.kill(loss == CrashLoss::Nothing);
        member.disk.crash(loss);
        member.starts_at = Some(starts_at);
        self.checks.forget_node(NodeId::new(id.into()));
    }

    fn start_admin(&mut self) {
        let who = Principal::User { name: "admin".to_owned(), role: Role::Admin };
        let admin = SimAdmin {
            tls: self.pki.issue("admin", who),
            coordinators: (1..=MEMBERS_MAX).map(address).collect(),
            recovery: self.recovery.to_text().to_string(),
            directory: self.place.path().join("restored"),
            admin_queue: self.admin_queue.clone(),
            checks: self.checks.clone(),
            oracle: self.oracle.clone(),
            trace: self.trace.clone(),
        };
        std::fs::create_dir_all(&admin.directory).expect("a directory can be made");
        let seed = self.random.u64(..);
        self.admin = SimHost::new(ADMIN, "admin", self.network.clone(), seed);
        self.admin.start(self.now, move |env| operate(admin, env, seed));
    }

    fn add_cluster(&mut self, cluster: &str) {
        let directory = self.place.path().join(cluster);
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        let random = SimRandom::new(self.random.u64(..));
        let keys = agent::init(&directory.join("state"), &random).expect("keys can be made");
        let signing_key = keys.signing_public.as_bytes().to_vec();
        self.admin_queue
            .submit(SimAdminRequest::Register { cluster: cluster.to_owned(), signing_key });
        let site = SimAgentSite { cluster: cluster.to_owned(), directory };
        self.add_agent(site, None);
    }

    /// Adds an agent for a site, to be started at `starts_at`.
    pub fn add_agent(&mut self, site: SimAgentSite, starts_at: Option<u64>) {
        let id = AGENTS + u8::try_from(self.agents.len()).expect("few agents");
        let name = format!("agent-{}", self.agents.len());
        let host = SimHost::new(id, &name, self.network.clone(), self.random.u64(..));
        self.agents.push(SimAgent { host, site, starts_at, is_superseded: false });
    }

    /// Copies a site for another agent of the same cluster.
    pub fn clone_site(&self, site: &SimAgentSite) -> SimAgentSite {
        site.clone_to(self.place.path().join(format!("{}-{}", site.cluster, self.agents.len())))
    }

    fn registered(&mut self, cluster: &str, id: &[u8]) {
        let id = ClusterId::from_slice(id).expect("a cluster's id");
        let tls = self.pki.issue(&format!("agent-{cluster}"), Principal::Agent(id));
        let addresses: Vec<String> = (1..=MEMBERS_MAX).map(address).collect();
        for agent in self.agents.iter_mut().filter(|agent| agent.site.cluster == cluster) {
            agent.site.configure(&addresses, &tls, &self.recovery_file);
            agent.starts_at = Some(self.now);
        }
    }

    /// Runs all hosts for one step, and returns the outcomes of the admin's completed requests.
    pub fn step(&mut self) -> Vec<SimAdminOutcome> {
        self.trace.set_time(self.now);
        self.network.deliver(self.now);
        let to = self.now + STEP;
        let ids: Vec<HostId> = self.members.keys().copied().collect();
        for id in ids {
            let Some(member) = self.members.get_mut(&id) else { continue };
            if let Some(result) = member.host.run(to) {
                self.member_ended(id, result.err().map(|error| error.to_string()));
            } else if member.starts_at.is_some_and(|at| at <= self.now) {
                self.start_member(id);
            }
        }
        for number in 0..self.agents.len() {
            self.run_agent(number, to);
        }
        self.admin.run(to);
        self.now = to;
        if let Some(panic) = trace::take_panic() {
            self.oracle.fail(panic);
        }
        let mut done = Vec::new();
        while let Some(one) = self.admin_queue.pop_outcome() {
            match &one {
                SimAdminOutcome::Registered { cluster, id } => self.registered(cluster, id),
                SimAdminOutcome::Failed(
                    order @ (SimAdminRequest::Register { .. }
                    | SimAdminRequest::Mark(_)
                    | SimAdminRequest::Fill(_)
                    | SimAdminRequest::ConfirmTime),
                    _,
                ) => {
                    self.admin_queue.submit(order.clone());
                }
                _ => {}
            }
            done.push(one);
        }
        done
    }

    fn member_ended(&mut self, id: HostId, error: Option<String>) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let reason = error.unwrap_or_else(|| "nobody asked it to".to_owned());
        self.trace.note(format!("node-{id} ended: {reason}"));
        self.checks.forget_node(NodeId::new(id.into()));
        // Only the process has exited, so the disk loses nothing.
        member.disk.crash(CrashLoss::Nothing);
        if reason.contains("history has diverged") {
            self.diverged.insert(id);
            if !self.checks.is_forked() {
                self.oracle
                    .fail(format!("invariant_r5: node-{id} stopped without a rollback: {reason}"));
            }
        }
        member.is_retired = reason.contains("was removed from the fleet");
        member.starts_at = (!member.is_retired).then_some(self.now + 2000);
    }

    fn run_agent(&mut self, number: usize, to: u64) {
        let agent = &mut self.agents[number];
        match agent.host.run(to) {
            Some(SimAgentExit::Superseded) => {
                self.trace.note(format!("{} has a successor", agent.host.name));
                agent.is_superseded = true;
                let site = self.agents[number].site.cluster.clone();
                let is_alone = |a: &SimAgent| a.site.cluster != site || a.is_superseded;
                if self.agents.iter().all(is_alone) {
                    self.oracle
                        .fail(format!("invariant_e1: nobody took the place of {site}'s agent"));
                }
            }
            Some(SimAgentExit::Refused(reason)) => {
                self.oracle.fail(format!("an agent did not start: {reason}"))
            }
            None if agent.starts_at.is_some_and(|at| at <= self.now) => {
                agent.starts_at = None;
                let (site, oracle, trace) =
                    (agent.site.clone(), self.oracle.clone(), self.trace.clone());
                let seed = self.random.u64(..);
                trace.note(format!("{} is started", agent.host.name));
                let has_holds = self.policy.is_some_and(|policy| policy.has_holds);
                agent
                    .host
                    .start(self.now, move |env| back_up(site, env, oracle, trace, seed, has_holds));
            }
            None => {}
        }
    }

    /// Returns the voters in the newest state, or the initial members if there are none yet.
    pub fn voters(&self) -> Vec<HostId> {
        let newest = self.checks.newest();
        let all = newest.map(|applied| applied.voters.all()).unwrap_or_default();
        let ids: Vec<HostId> = all.iter().filter_map(|id| u8::try_from(id.get()).ok()).collect();
        if ids.is_empty() { self.seeds.clone() } else { ids }
    }

    /// Returns the reason why the fleet has not yet recovered from the faults that ended at
    /// `since`, or `None` if it has.
    pub fn not_healed(&self, since: u64) -> Option<String> {
        let newest = self.checks.newest()?;
        for id in newest.voters.all() {
            let Some(applied) = self.checks.applied_by(id) else {
                return Some(format!("node-{id} is down"));
            };
            if applied.index.get() + 50 < newest.index.get() {
                return Some(format!("node-{id} lags behind"));
            }
            let missing = newest.state.missing_on(id).len();
            if missing > 0 {
                return Some(format!("node-{id} lacks {missing} bundles"));
            }
        }
        if newest.state.change().is_some() || newest.voters.single_set().is_none() {
            return Some("a change of voters is under way".to_owned());
        }
        if objects::is_migrating(&newest.state) {
            return Some("bundles are on their way from one home to the other".to_owned());
        }
        if let Some(open) = super::tasks::open_task(&newest.state) {
            return Some(open);
        }
        self.missing_backup(since)
    }

    /// Describes a cluster that has had no backup acknowledged after `since`, if there is one.
    pub fn missing_backup(&self, since: u64) -> Option<String> {
        let clusters: BTreeSet<&str> =
            self.agents.iter().map(|agent| agent.site.cluster.as_str()).collect();
        clusters.into_iter().find_map(|cluster| {
            let backups = self.oracle.backups(cluster);
            let last = backups.values().next_back().map_or(0, |backup| backup.at);
            (last <= since).then(|| format!("{cluster} was not backed up"))
        })
    }

    /// Asks the admin to restore each cluster's first and newest backups, and a random one.
    pub fn open_backups(&mut self) {
        let clusters: BTreeSet<String> =
            self.agents.iter().map(|agent| agent.site.cluster.clone()).collect();
        let Some(newest) = self.checks.newest() else { return };
        for cluster in clusters {
            let mut backups: Vec<u64> = self.oracle.backups(&cluster).into_keys().collect();
            backups.retain(|it| self.policy.is_none() || has_backup(&newest.state, &cluster, *it));
            let mut sequences: BTreeSet<u64> =
                backups.first().into_iter().chain(backups.last()).copied().collect();
            sequences.extend(self.random.choice(&backups));
            let sequences = sequences.into_iter().collect();
            self.admin_queue.submit(SimAdminRequest::Open { cluster, sequences });
        }
    }

    /// Asks the admin to scrub every voter's bundles.
    pub fn scrub(&self) {
        let Some(newest) = self.checks.newest() else { return };
        let voters = newest.voters.single_set().into_iter().flatten();
        voters.filter_map(|id| u8::try_from(id.get()).ok()).for_each(|host| {
            self.admin_queue.submit(SimAdminRequest::Scrub(host));
        });
    }

    /// Checks invariant B1 on all disks.
    pub fn check_disks(&self) {
        let disks: BTreeMap<NodeId, SimDisk> = self
            .members
            .iter()
            .map(|(id, m)| (NodeId::new((*id).into()), m.disk.clone()))
            .collect();
        if let Some(newest) = self.checks.newest() {
            let objects = self.objects.as_ref();
            let found = invariant_b1_needed_bundles_are_on_a_majority(
                &newest,
                &disks,
                objects,
                &self.corrupted,
            );
            found.into_iter().for_each(|problem| self.oracle.fail(problem));
        }
    }

    /// Searches all disks and objects for plaintext, which is slow.
    pub fn check_no_plaintext(&self) {
        for (id, member) in &self.members {
            let node = NodeId::new((*id).into());
            let found = invariant_k1_no_coordinator_has_plaintext(node, &member.disk);
            found.into_iter().for_each(|problem| self.oracle.fail(problem));
        }
        let found = self.objects.as_ref().and_then(invariant_k1_no_object_has_plaintext);
        found.into_iter().for_each(|problem| self.oracle.fail(problem));
    }
}

impl Drop for SimWorld {
    fn drop(&mut self) {
        // Kill the hosts while their directories still exist.
        for agent in &mut self.agents {
            agent.host.kill(true);
        }
        self.admin.kill(true);
        for member in self.members.values_mut() {
            member.disk.crash(CrashLoss::Nothing);
            member.host.kill(true);
        }
    }
}
