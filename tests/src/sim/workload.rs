//! The agent of a simulated cluster. It runs the production backup engine on a small directory that
//! changes between backups. Its directories are real, and everything else is simulated.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use agent::backup::{BackupOrigin, BackupRequest, Engine};
use agent::config::Config;
use agent::state_dir::StateDir;
use backup::files::load_recovery_public;
use backup::progress::NoProgress;
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::tls::TlsFiles;
use proto::v1;
use proto::v1::backup_client::BackupClient;
use proto_types::Code;

use super::checks::oracle::{Oracle, SimSourceFiles};
use super::checks::retention::HOLDING_FINDING;
use super::host::trace::Trace;
use super::tasks::start_runs;

/// Plaintext marker that is in every source file and must not be in any coordinator file (invariant
/// K1).
pub const PLAINTEXT_MARKER: &str = "only-a-key-holder-reads-this";

/// Location of an agent and its source.
#[derive(Clone)]
pub struct SimAgentSite {
    pub cluster: String,
    /// Directory that holds `agent.toml`, the state and the source.
    pub directory: PathBuf,
}

/// Reason why an agent exited.
#[derive(Debug, PartialEq, Eq)]
pub enum SimAgentExit {
    /// A newer agent is active for the cluster.
    Superseded,
    /// The agent failed to start.
    Refused(String),
}

impl SimAgentSite {
    fn source(&self) -> PathBuf {
        self.directory.join("source")
    }

    /// Writes the agent's config. The state directory must exist.
    pub fn configure(&self, coordinators: &[String], tls: &TlsFiles, recovery: &Path) {
        std::fs::create_dir_all(self.source()).expect("a directory can be made");
        let text = format!(
            "cluster = \"{}\"\ncoordinators = {coordinators:?}\nstate_dir = \"state\"\n\
             recovery_key = \"{}\"\n[tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n\
             [[sources]]\nkind = \"directory\"\npath = \"source\"\nkeys = [\"*.key\"]\n",
            self.cluster,
            recovery.display(),
            tls.ca.display(),
            tls.certificate.display(),
            tls.key.display(),
        );
        std::fs::write(self.directory.join("agent.toml"), text).expect("a file can be made");
    }

    /// Copies all files, as cloning the machine would.
    pub fn clone_to(&self, directory: PathBuf) -> Self {
        for entry in walkdir::WalkDir::new(&self.directory) {
            let entry = entry.expect("the directory is readable");
            let below = entry.path().strip_prefix(&self.directory).expect("below it");
            let to = directory.join(below);
            if entry.file_type().is_dir() {
                std::fs::create_dir_all(to).expect("a directory can be made");
            } else if entry.file_type().is_file() {
                std::fs::copy(entry.path(), &to).expect("a file can be copied");
                let modified = std::fs::metadata(entry.path()).and_then(|file| file.modified());
                let copy = std::fs::File::open(to).expect("the copy exists");
                copy.set_modified(modified.expect("a modification time")).expect("a writable file");
            }
        }
        Self { cluster: self.cluster.clone(), directory }
    }

    /// Creates, overwrites or deletes a few files. Returns the names of the written files that remain.
    fn change(&self, files: &mut SimSourceFiles, random: &mut fastrand::Rng) -> Vec<String> {
        let mut written = Vec::new();
        for _ in 0..random.u64(0..4) {
            let name = match random.u8(0..8) {
                0 => "store.key".to_owned(),
                1 => "large".to_owned(),
                number => format!("file-{number}"),
            };
            if random.u8(0..8) == 0 {
                if files.remove(&name).is_some() {
                    std::fs::remove_file(self.source().join(&name)).expect("it was there");
                }
                continue;
            }
            let length = if name == "large" { 20_000 } else { random.usize(0..300) };
            self.write(files, name.clone(), length, random);
            written.push(name);
        }
        written.retain(|name| files.contains_key(name));
        written
    }

    fn write(
        &self,
        files: &mut SimSourceFiles,
        name: String,
        length: usize,
        random: &mut fastrand::Rng,
    ) {
        let noise: Vec<u8> = (0..length).map(|_| random.u8(..)).collect();
        let content = [PLAINTEXT_MARKER.as_bytes(), &noise].concat();
        std::fs::write(self.source().join(&name), &content).expect("a file can be written");
        files.insert(name, content);
    }

    /// Sets modification times from the simulated clock, so that runs are reproducible.
    fn set_times<'a>(&self, names: impl IntoIterator<Item = &'a String>, now: SystemTime) {
        for name in names {
            let file = std::fs::File::open(self.source().join(name)).expect("it is there");
            file.set_modified(now).expect("a file's time can be set");
        }
        let source = std::fs::File::open(self.source()).expect("it is there");
        source.set_modified(now).expect("a directory's time can be set");
    }

    /// Reads the source's current files.
    fn files(&self) -> SimSourceFiles {
        let entries = std::fs::read_dir(self.source()).expect("the source is there");
        let read = |entry: std::io::Result<std::fs::DirEntry>| {
            let path = entry.expect("readable").path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            (name, std::fs::read(path).expect("readable"))
        };
        entries.map(read).collect()
    }
}

/// Takes backups in a loop until the agent is superseded.
pub async fn back_up(
    site: SimAgentSite,
    env: Env,
    oracle: Oracle,
    trace: Trace,
    seed: u64,
    has_holds: bool,
) -> SimAgentExit {
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut engine, client) = match engine(&site, &env) {
        Ok(engine) => engine,
        Err(error) => return SimAgentExit::Refused(error),
    };
    let mut files = site.files();
    let (mut held, mut epoch, mut ended_tasks) = (None, None, BTreeSet::new());
    loop {
        tokio::time::sleep(Duration::from_millis(random.u64(200..3000))).await;
        let now = Duration::from_millis(env.clock.now().as_millis());
        let is_append_only = oracle.are_sources_append_only();
        let written = if is_append_only {
            let name = format!("added-{}", files.len());
            site.write(&mut files, name.clone(), 20_000, &mut random);
            vec![name]
        } else {
            site.change(&mut files, &mut random)
        };
        // The other files keep their modification times, so that the backup is incremental.
        site.set_times(&written, SystemTime::UNIX_EPOCH + now);
        let content = Arc::new(files.clone());
        let full = !is_append_only && random.u8(0..20) == 0;
        let tasks = match epoch {
            Some(epoch) => {
                start_runs(&oracle, &client, (&site.cluster, epoch), &mut ended_tasks).await
            }
            None => Vec::new(),
        };
        let origin = match tasks.is_empty() {
            true => BackupOrigin::Own,
            false => BackupOrigin::Requested { tasks: tasks.clone() },
        };
        let request = BackupRequest { origin, full, ..BackupRequest::default() };
        match engine.run(request, Arc::new(NoProgress)).await {
            Ok(backup) => {
                trace.note(format!("acknowledged {}@{}", site.cluster, backup.sequence));
                oracle.record_backup(&site.cluster, &backup, content);
                oracle.tasks.record_backup(&site.cluster, &tasks);
                epoch = Some(backup.epoch);
                if has_holds && random.u8(0..6) == 0 {
                    let moved = move_hold(&client, held.replace(backup.sequence), &backup).await;
                    if moved == Err(Code::InvalidArgument) {
                        oracle.fail("a finding with a hold was rejected");
                    }
                    trace.note(format!(
                        "a finding holds {}@{}: {moved:?}",
                        site.cluster, backup.sequence
                    ));
                }
            }
            Err(error) => {
                trace.note(format!("not backed up: {}: {error}", error.code()));
                match error.code() {
                    Code::StaleEpoch => return SimAgentExit::Superseded,
                    code if code.is_retryable() => {}
                    // The next backup recovers from these errors.
                    Code::Busy | Code::SessionExpired | Code::StaleHead | Code::LeaseGone => {}
                    // A cloned agent committed newer backups, and this one's predecessor was pruned.
                    Code::PointNotFound => {}
                    _ => oracle.fail(format!("an agent was refused for good: {error}")),
                }
            }
        }
    }
}

/// Clears the finding that holds backup `previous`, and raises one that holds `backup`.
async fn move_hold(
    client: &FleetClient,
    previous: Option<u64>,
    backup: &v1::Point,
) -> Result<bool, Code> {
    let finding = |sequence: u64| v1::Finding {
        kind: HOLDING_FINDING.to_owned(),
        subject: sequence.to_string(),
        severity: v1::Severity::Warning.into(),
        message: "simulated data loss".to_owned(),
        remedy: "none".to_owned(),
        held_points: vec![sequence],
        ..v1::Finding::default()
    };
    let report = async |raise: Option<u64>, clear: Option<u64>| {
        let request = v1::ReportFindingsRequest {
            write_id: Some(client.next_write_id()),
            epoch: backup.epoch,
            raise: raise.map(finding).into_iter().collect(),
            clear: clear.map(finding).into_iter().collect(),
            ask: true,
        };
        let answer = client.call("reporting findings", |channel| {
            let request = request.clone();
            async move { BackupClient::new(channel).report_findings(request).await }
        });
        answer.await.map(|answer| answer.holds_points).map_err(|error| error.code())
    };
    // A new fleet may not have reached the feature level yet.
    Ok(report(None, previous).await? && report(Some(backup.sequence), None).await?)
}

fn engine(site: &SimAgentSite, env: &Env) -> Result<(Engine, Arc<FleetClient>), String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let config = Config::load(&site.directory.join("agent.toml")).map_err(|e| text(&e))?;
    let state_dir = StateDir::open(&config.state_dir, &*env.random).map_err(|e| text(&e))?;
    let recovery = load_recovery_public(&config.recovery_key).map_err(|e| text(&e))?;
    let tls = config.tls.load().map_err(|e| text(&e))?;
    let policy = RetryPolicy::default();
    let client = FleetClient::new(env.clone(), config.coordinators.clone(), &tls, policy);
    let client = client.map_err(|e| text(&e))?;
    let engine = Engine::new(config, env.clone(), state_dir, client.clone(), recovery);
    Ok((engine.map_err(|e| text(&e))?, client))
}
