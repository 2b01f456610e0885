//! The schema of the config file, and the checks that turn it into a [`Config`].

use std::path::{Path, PathBuf};

use proto::tls::TlsFiles;
use proto_types::{FleetId, Level, NodeId};
use serde::Deserialize;

use super::notifications::{
    HeartbeatFile, NotificationsConfig, ReceiverFile, heartbeat_file, receiver_files,
};
use super::settings::SharedSections;
use super::sso::SsoFile;
use super::targets::SnapshotsFile;

use super::{
    AuthorityFiles, BucketConfig, CertificatesConfig, Config, FindingsConfig, FleetConfig, Limits,
    Member, MembershipConfig, RaftConfig, RetentionConfig, ScrubConfig, UpgradeConfig,
};

/// Upper bound for concurrent uploads. Each occupies one of the 512 blocking threads.
const UPLOADS_MAX: usize = 128;
/// One year.
const SCRUB_HOURS_MAX: u64 = 366 * 24;
/// Upper bound for the election timeout: one minute.
const ELECTION_MS_MAX: u64 = 60_000;
/// Upper bound for the number of log entries between snapshots, which amounts to a few hundred
/// megabytes.
const SNAPSHOT_ENTRIES_MAX: u64 = 10_000_000;

/// The config file as written, before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawCoordinatorConfig {
    node_id: u64,
    name: String,
    data_dir: PathBuf,
    listen: String,
    external_address: Option<String>,
    metrics_listen: Option<String>,
    tls: TlsFiles,
    authority: Option<AuthorityFiles>,
    fleet: FleetFile,
    members: Vec<MemberFile>,
    #[serde(default)]
    join: bool,
    #[serde(default)]
    membership: MembershipConfig,
    #[serde(default)]
    raft: RaftConfig,
    #[serde(default)]
    limits: Limits,
    #[serde(default)]
    scrub: ScrubConfig,
    bucket: Option<BucketConfig>,
    snapshots: Option<SnapshotsFile>,
    #[serde(default)]
    certificates: CertificatesConfig,
    sso: Option<SsoFile>,
    #[serde(default)]
    findings: FindingsConfig,
    #[serde(default, deserialize_with = "receiver_files")]
    notify: Vec<ReceiverFile>,
    #[serde(default, deserialize_with = "heartbeat_file")]
    heartbeat: Option<HeartbeatFile>,
    #[serde(default)]
    retention: RetentionConfig,
    #[serde(default)]
    upgrade: UpgradeConfig,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FleetFile {
    id: String,
    name: String,
    recovery_hpke: String,
    recovery_signing: String,
    policy: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberFile {
    id: u64,
    name: String,
    address: String,
}

impl Config {
    /// Validates a parsed file. On failure, returns a message for every problem.
    pub(super) fn check(
        file: RawCoordinatorConfig,
        sections: toml::Table,
        directory: &Path,
    ) -> Result<Self, Vec<String>> {
        let mut problems = Vec::new();
        let mut hex32 = |key: &str, text: &str| {
            let mut bytes = [0; 32];
            if hex::decode_to_slice(text, &mut bytes).is_err() {
                problems.push(format!(
                    "fleet.{key}: expected 64 hexadecimal digits, as in recovery.pub"
                ));
            }
            bytes
        };
        let recovery_hpke = hex32("recovery_hpke", &file.fleet.recovery_hpke);
        let recovery_signing = hex32("recovery_signing", &file.fleet.recovery_signing);
        let fleet_id = file.fleet.id.parse().unwrap_or_else(|error| {
            problems.push(format!("fleet.id: {error}"));
            FleetId::ZERO
        });
        check_members(&file, &mut problems);
        check_addresses(&file, &mut problems);
        check_raft(&file.raft, &mut problems);
        check_limits(&file, &mut problems);
        check_upgrade(file.upgrade, &mut problems);
        file.certificates.check(&mut problems);
        let sso = file.sso.map(|sso| sso.check(directory, &mut problems));
        if file.limits.request_bytes_max < (2 << 20) {
            problems.push(
                "limits.request_bytes_max: must be at least 2 MiB to fit a 1 MiB bundle chunk"
                    .to_owned(),
            );
        }
        if file.scrub.bytes_per_second == 0 || file.scrub.interval_hours == 0 {
            problems.push(
                "scrub: interval_hours and bytes_per_second must be larger than 0".to_owned(),
            );
        }
        let bucket = file.bucket;
        if let Some(bucket) = &bucket {
            bucket.check("bucket", "url", &mut problems);
        }
        let never_snapshots = file.snapshots.as_ref().is_some_and(SnapshotsFile::is_never);
        let snapshots = file.snapshots.filter(|_| !never_snapshots);
        let default_snapshots = (snapshots.is_none() && !never_snapshots && bucket.is_some())
            .then(SnapshotsFile::default);
        let [snapshots, default_snapshots] = [snapshots, default_snapshots]
            .map(|file| file?.check(bucket.as_ref(), directory, &mut problems));
        let notifications =
            NotificationsConfig::check(file.notify, file.heartbeat, directory, &mut problems);
        if !problems.is_empty() {
            return Err(problems);
        }
        Ok(Self {
            node_id: NodeId::new(file.node_id),
            name: file.name,
            data_dir: directory.join(file.data_dir),
            listen: file.listen,
            external_address: file.external_address,
            metrics_listen: file.metrics_listen,
            tls: file.tls.relative_to(directory),
            authority: file.authority.map(|files| AuthorityFiles {
                certificate: directory.join(files.certificate),
                key: directory.join(files.key),
                sealed: files.sealed.map(|sealed| directory.join(sealed)),
            }),
            fleet: FleetConfig {
                id: fleet_id,
                name: file.fleet.name,
                recovery_hpke,
                recovery_signing,
                policy: file.fleet.policy.map(|policy| directory.join(policy)),
            },
            members: file
                .members
                .into_iter()
                .map(|m| (NodeId::new(m.id), Member { name: m.name, address: m.address }))
                .collect(),
            join: file.join,
            membership: file.membership,
            raft: file.raft,
            limits: file.limits,
            scrub: file.scrub,
            bucket: bucket.map(|bucket| bucket.relative_to(directory)),
            snapshots,
            default_snapshots,
            never_snapshots,
            certificates: file.certificates,
            sso,
            findings: file.findings,
            notifications,
            retention: file.retention,
            upgrade: file.upgrade,
            host_cluster: None,
            file: None,
            sections: SharedSections(sections),
            directory: directory.to_owned(),
        })
    }
}

fn check_addresses(file: &RawCoordinatorConfig, problems: &mut Vec<String>) {
    if let Err(error) = proto_types::split_address(&file.listen) {
        problems.push(format!("listen: {error}"));
    }
    if let Some(Err(error)) = file.external_address.as_deref().map(proto_types::check_advertised) {
        problems.push(format!("external_address: {error}"));
    }
    let members = file.members.iter().map(|member| &member.address);
    for error in members.filter_map(|address| proto_types::check_address(address).err()) {
        problems.push(format!("members.address: {error}"));
    }
}

fn check_members(file: &RawCoordinatorConfig, problems: &mut Vec<String>) {
    if file.node_id == 0 {
        problems.push("node_id: must be larger than 0".to_owned());
    }
    let ids: std::collections::BTreeSet<u64> = file.members.iter().map(|m| m.id).collect();
    if ids.len() != file.members.len() {
        problems.push("members: duplicate ID; each coordinator needs a unique ID".to_owned());
    }
    if file.join {
        return;
    }
    if !ids.contains(&file.node_id) {
        problems.push(format!(
            "members: node_id {} is not listed; list every coordinator, including this one, or \
             set `join = true` if this coordinator was added later",
            file.node_id
        ));
    }
    if file.members.len().is_multiple_of(2) {
        problems.push(format!(
            "members: {} coordinators tolerate no more failures than {}; use an odd number",
            file.members.len(),
            file.members.len().saturating_sub(1)
        ));
    }
}

fn check_upgrade(upgrade: UpgradeConfig, problems: &mut Vec<String>) {
    let (lowest, newest) = (Level::RUNNING, Level::NEWEST);
    if upgrade.level_max().is_some_and(|max| !(lowest..=newest).contains(&max)) {
        problems.push(format!(
            "upgrade.level_max: must be at least {lowest} and at most {newest}; remove the key. To \
             upgrade a fleet from a lower feature level, see docs/operations/upgrade.md"
        ));
    }
}

fn check_limits(file: &RawCoordinatorConfig, problems: &mut Vec<String>) {
    if !(1..=UPLOADS_MAX).contains(&file.limits.uploads_max) {
        problems.push(format!(
            "limits.uploads_max: {} is not between 1 and {UPLOADS_MAX}",
            file.limits.uploads_max
        ));
    }
    if file.limits.uploads_per_cluster_max == 0 {
        problems.push(
            "limits.uploads_per_cluster_max: 0 would reject every backup; set it to at least 1"
                .to_owned(),
        );
    }
    if file.limits.connections_max == 0 || file.limits.connections_per_address_max == 0 {
        problems.push(
            "limits.connections_max, limits.connections_per_address_max: 0 would reject every \
             connection; set both to at least 1"
                .to_owned(),
        );
    }
    if file.limits.cluster_bytes_max == Some(0) {
        problems.push(
            "limits.cluster_bytes_max: 0 would reject every backup; remove the key for no limit"
                .to_owned(),
        );
    }
    if file.scrub.interval_hours > SCRUB_HOURS_MAX {
        problems.push(format!(
            "scrub.interval_hours: {} exceeds the maximum of {SCRUB_HOURS_MAX} (one year)",
            file.scrub.interval_hours
        ));
    }
    // With an invalid name, the leader could never create the fleet and every request would wait
    // for it.
    if let Err(error) = proto_types::check_cluster_name(&file.fleet.name) {
        problems.push(format!("fleet.name: {error}"));
    }
}

fn check_raft(raft: &RaftConfig, problems: &mut Vec<String>) {
    if raft.heartbeat_ms == 0
        || raft.heartbeat_ms * 2 > raft.election_timeout_min_ms
        || raft.election_timeout_min_ms >= raft.election_timeout_max_ms
    {
        problems.push(format!(
            "raft: heartbeat_ms ({}) must be at most half of election_timeout_min_ms ({}), which \
             must be less than election_timeout_max_ms ({})",
            raft.heartbeat_ms, raft.election_timeout_min_ms, raft.election_timeout_max_ms
        ));
    }
    if raft.election_timeout_max_ms > ELECTION_MS_MAX {
        problems.push(format!(
            "raft.election_timeout_max_ms: {} exceeds the maximum of {ELECTION_MS_MAX}",
            raft.election_timeout_max_ms
        ));
    }
    if !(1..=SNAPSHOT_ENTRIES_MAX).contains(&raft.snapshot_every_entries) {
        problems.push(format!(
            "raft.snapshot_every_entries: {} is not between 1 and {SNAPSHOT_ENTRIES_MAX}",
            raft.snapshot_every_entries
        ));
    }
}
