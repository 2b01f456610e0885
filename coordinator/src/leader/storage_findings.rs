//! Decides the findings about where backups are stored: a bucket that is not used, and backups that
//! would be lost together with their cluster.

use coordinator_core::finding_kinds::{BACKUPS_INSIDE_CLUSTER, BUCKET_OCCUPIED, BUCKET_UNUSED};
use coordinator_core::{BundleLocation, Cluster, Command, FindingHandle, State};

use coordinator_config::{BucketConfig, Config};

/// Returns the commands that raise or clear these findings.
pub(crate) fn due_commands(
    config: &Config,
    state: &State,
    waits_for_restore: bool,
) -> Vec<Command> {
    let occupied = FindingHandle::of_fleet(&BUCKET_OCCUPIED);
    let is_restored = state.fleet().is_some_and(|fleet| fleet.generation > 0);
    let mut commands = Vec::from_iter(occupied.reconcile(state, None).filter(|_| is_restored));

    // An empty fleet has to be restored first.
    let may_use_bucket = !waits_for_restore && occupied.open_finding(state).is_none();
    let is_unused = (config.bucket.is_some() || state.is_leaving_bucket_unasked())
        && may_use_bucket
        && state.location().to == BundleLocation::Disks;
    let unused = FindingHandle::of_fleet(&BUCKET_UNUSED);
    let message = match state.is_leaving_bucket_unasked() {
        true => {
            "since the snapshot restore, new backups are stored only on the coordinators' disks. \
             The bucket keeps the earlier ones, unless you run `strongroom fleet bundles --to disks`"
        }
        false => "a bucket is configured, but backups are stored only on the coordinators' disks",
    };
    commands.extend(unused.reconcile(state, is_unused.then(|| unused.raise(message))));

    for cluster in state.clusters() {
        let inside = FindingHandle::of_cluster(&BACKUPS_INSIDE_CLUSTER, cluster.id);
        let is_due =
            hosts_coordinators(config, cluster) && lacks_outside_copy(config, state, cluster);
        let message =
            "the only copies of this cluster's backups are inside it, and would be lost with it";
        commands.extend(inside.reconcile(state, is_due.then(|| inside.raise(message))));
    }
    commands
}

/// Returns whether the coordinators run in this cluster. Without an external address, only the agents
/// in their own cluster can reach them.
fn hosts_coordinators(config: &Config, cluster: &Cluster) -> bool {
    config.host_cluster.as_ref().is_some_and(|host| {
        config.external_address.is_none()
            || cluster.known_uids().any(|uid| Some(uid) == host.ca_fingerprint.as_ref())
    })
}

/// Returns whether a cluster has backups, and none has left the coordinators' cluster.
fn lacks_outside_copy(config: &Config, state: &State, cluster: &Cluster) -> bool {
    let Some(oldest) = state.backups(&cluster.id).next() else { return false };
    let location = state.location();
    let is_in_bucket = location.to == BundleLocation::Bucket
        && config.bucket.as_ref().is_some_and(|bucket| !is_service(bucket))
        && (location.settled
            || state.not_in_bucket().all(|(_, row)| row.facts.cluster != cluster.id));
    let snapshots = config.scheduled_snapshots(state);
    let is_in_snapshot = snapshots
        .is_some_and(|it| it.includes_bundles(state) && !is_service(&it.to))
        && state.last_good_snapshot().is_some_and(|row| row.ended >= oldest.committed);
    !is_in_bucket && !is_in_snapshot
}

/// Returns whether the object store is a Service of the cluster that the coordinators run in.
fn is_service(bucket: &BucketConfig) -> bool {
    let address = bucket.endpoint.as_deref().and_then(|url| Some(url.split_once("://")?.1));
    let host = address.and_then(|address| address.split([':', '/']).next()).unwrap_or_default();
    let is_short_name = host.starts_with(char::is_alphabetic) && !host.contains('.');
    is_short_name || host.split('.').nth(2) == Some("svc")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use coordinator_core::{RaiseLevel, RecordClusterUids, RecordObjects, SetBundleLocation};
    use proto_types::Level;

    use super::*;
    use crate::auth::authority::tests::run_at;
    use coordinator_config::HostCluster;

    /// Snapshot of a fleet that stores its bundles on disk.
    const FLEET: &[u8] = include_bytes!("../../snapshot/tests/fixtures/v4.snapshot");
    const BUCKET: &str = "[bucket]\nurl = 's3://b'\n";
    const INSIDE: &str = BACKUPS_INSIDE_CLUSTER.name;

    fn config(is_pod: bool, more: &str) -> Config {
        let text = format!(
            "node_id = 1\nname = 'a'\ndata_dir = 'data'\nlisten = '127.0.0.1:7401'\n{more}\n\
             [tls]\nca = 'ca'\ncertificate = 'c'\nkey = 'k'\n\
             [fleet]\nid = '{id}'\nname = 'home'\nrecovery_hpke = '{id}{id}'\n\
             recovery_signing = '{id}{id}'\n\
             [[members]]\nid = 1\nname = 'a'\naddress = '127.0.0.1:7401'\n",
            id = "11".repeat(16)
        );
        let mut config = Config::parse(&text, Path::new("/")).unwrap();
        config.host_cluster = is_pod.then(|| HostCluster { ca_fingerprint: Some("ab".to_owned()) });
        config
    }

    fn raised(config: &Config, state: &State) -> Vec<String> {
        let commands = due_commands(config, state, false).into_iter();
        let kinds = commands.filter_map(|command| match command {
            Command::RaiseFinding(finding) => Some(finding.key.kind),
            _ => None,
        });
        let mut kinds: Vec<String> = kinds.collect();
        kinds.dedup();
        kinds
    }

    #[test]
    fn backups_are_inside_until_they_reach_an_outside_bucket() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let now = state.log_time();
        assert!(raised(&config(false, ""), &state).is_empty());
        assert_eq!(raised(&config(true, ""), &state), [INSIDE]);
        assert_eq!(raised(&config(true, BUCKET), &state), [BUCKET_UNUSED.name, INSIDE]);
        assert!(due_commands(&config(false, BUCKET), &state, true).is_empty());

        let begin = SetBundleLocation::Begin { to: BundleLocation::Bucket };
        run_at(&mut state, now, Command::SetBundleLocation(begin));
        assert_eq!(raised(&config(true, BUCKET), &state), [INSIDE], "nothing is copied yet");
        let (began, present) =
            (state.location().began, state.bundles().map(|(id, _)| *id).collect());
        let record = RecordObjects { began, present, absent: vec![], gone: vec![] };
        run_at(&mut state, now, Command::RecordObjects(record));
        assert!(raised(&config(true, BUCKET), &state).is_empty());
        for (host, is_inside) in [
            ("minio:9000", true),
            ("minio.storage.svc:9000", true),
            ("minio.storage.svc.cluster.local/", true),
            ("svc.example.com", false),
            ("[2001:db8::1]:9000", false),
        ] {
            let config = config(true, &format!("{BUCKET}endpoint = 'https://{host}'"));
            assert_eq!(raised(&config, &state) == [INSIDE], is_inside, "{host}");
        }
    }

    #[test]
    fn default_snapshots_include_bundles_until_the_bucket_has_all() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let includes = |state: &State| {
            ["", "include_bundles = true", "include_bundles = false"].map(|line| {
                let config = config(false, &format!("{BUCKET}[snapshots]\n{line}"));
                config.scheduled_snapshots(state).unwrap().includes_bundles(state)
            })
        };
        assert_eq!(includes(&state), [true, true, false]);
        let (now, begin) =
            (state.log_time(), SetBundleLocation::Begin { to: BundleLocation::Bucket });
        run_at(&mut state, now, Command::SetBundleLocation(begin));
        assert_eq!(includes(&state), [true, true, false], "nothing is copied yet");
        let (began, present) =
            (state.location().began, state.bundles().map(|(id, _)| *id).collect());
        let record = RecordObjects { began, present, absent: vec![], gone: vec![] };
        run_at(&mut state, now, Command::RecordObjects(record));
        assert_eq!(includes(&state), [false, true, false]);
    }

    #[test]
    fn exposed_coordinators_recognize_their_cluster_by_its_ca() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let (now, exposed) = (state.log_time(), config(true, "external_address = 'a.example:443'"));
        assert!(raised(&exposed, &state).is_empty());
        let cluster = state.clusters().find(|it| it.head.manifest.is_some()).unwrap().id;
        run_at(&mut state, now, Command::RaiseLevel(RaiseLevel { to: Level::NEWEST }));
        let uids = vec!["ab".to_owned()];
        run_at(&mut state, now, Command::RecordClusterUids(RecordClusterUids { cluster, uids }));
        assert_eq!(raised(&exposed, &state), [INSIDE]);
    }
}
