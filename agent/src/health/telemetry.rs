//! The agent's Prometheus metrics and log events. Each function records one event in both. Labels
//! never contain paths or IDs.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use backup::retry_log::RetryLog;
use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};
use proto::env::Env;
use proto::metric::{
    BUILD_INFO, CERTIFICATE_EXPIRY, COMMON, MetricKind, PROCESS_METRICS_INTERVAL, as_f64, seconds,
};
use proto::tls::TlsMaterial;
use proto::v1;
use proto_types::{Code, LogTime, Sequence};

use crate::backup_error::BackupError;

proto::metric_names! {
    /// The agent's metrics, in addition to those that it shares with coordinators.
    METRICS;
    BACKUPS_TOTAL Counter "strongroom_agent_backups_total" "Backups, by result (committed, failed).";
    BACKUP_SECONDS Histogram "strongroom_agent_backup_seconds" "Duration of backups, by `member_cluster` and result (committed, failed).";
    UPLOADED_BYTES_TOTAL Counter "strongroom_agent_uploaded_bytes_total" "Encrypted bytes in committed backups.";
    GOOD_TIME Gauge "strongroom_agent_last_good_backup_timestamp_seconds" "Commit time of the last complete backup, by `member_cluster`; 0 if the agent knows of none.";
    GOOD_SECONDS Gauge "strongroom_agent_last_good_backup_duration_seconds" "Duration of the last complete backup; absent until this process has made one.";
    GOOD_BYTES Gauge "strongroom_agent_last_good_backup_bytes" "Plaintext size of all items in the last complete backup; absent until this process has made one.";
    GOOD_ADDED Gauge "strongroom_agent_last_good_backup_added_bytes" "Encrypted bytes added by the last complete backup; absent until this process has made one.";
    GOOD_ITEMS Gauge "strongroom_agent_last_good_backup_items" "Number of items in the last complete backup; absent until this process has made one.";
    AUTO_RESTORES_TOTAL Counter "strongroom_agent_auto_restores_total" "Automatic restores of controllers that restarted empty, by result (restored, failed).";
}

/// The cluster name. A process has one recorder, so it reports metrics for one agent.
static CLUSTER: OnceLock<String> = OnceLock::new();

/// Returns the cluster label. It is not named `cluster` because scrapers set a target label with
/// that name, which would override it.
fn cluster_label() -> (&'static str, String) {
    ("member_cluster", CLUSTER.get().cloned().unwrap_or_default())
}

/// Registers the metrics and their initial values. Call it once, after starting the status server.
pub(crate) fn register_metrics(cluster: &str) {
    CLUSTER.get_or_init(|| cluster.to_owned());
    for metric in METRICS.iter().chain(COMMON) {
        match metric.kind {
            MetricKind::Counter => describe_counter!(metric.name, metric.help),
            MetricKind::Gauge => describe_gauge!(metric.name, metric.help),
            MetricKind::Histogram => describe_histogram!(metric.name, metric.help),
        }
    }
    let version = ("version", env!("CARGO_PKG_VERSION").to_owned());
    gauge!(BUILD_INFO.name, &[cluster_label(), ("program", "agent".to_owned()), version]).set(1.0);
    // Export these series from the start, so that a rate over them includes the first failure.
    for result in ["committed", "failed"] {
        counter!(BACKUPS_TOTAL, "result" => result).increment(0);
        let _ = histogram!(BACKUP_SECONDS, &[cluster_label(), ("result", result.to_owned())]);
    }
    for result in ["restored", "failed"] {
        counter!(AUTO_RESTORES_TOTAL, "result" => result).increment(0);
    }
    counter!(UPLOADED_BYTES_TOTAL).increment(0);
    record_complete_backup(LogTime::ZERO);
}

/// Periodically updates the process and certificate metrics, if metrics are enabled. Runs until
/// dropped.
pub(crate) async fn update_process_metrics(env: &Env, tls: &TlsMaterial) {
    if CLUSTER.get().is_none() {
        return std::future::pending().await;
    }
    let began = env.clock.now();
    loop {
        let labels = [cluster_label(), ("party", "agent".to_owned())];
        gauge!(CERTIFICATE_EXPIRY.name, &labels).set(seconds(tls.certificate_metadata().ends));
        let samples = env.blocking("read-process", move || proto::metric::process(began)).await;
        for (metric, value) in samples.unwrap_or_default() {
            match metric.kind {
                MetricKind::Counter => counter!(metric.name).absolute(value),
                MetricKind::Gauge | MetricKind::Histogram => gauge!(metric.name).set(as_f64(value)),
            }
        }
        tokio::time::sleep(PROCESS_METRICS_INTERVAL).await;
    }
}

/// Records the commit time of a complete backup, which may predate this process.
pub(crate) fn record_complete_backup(committed: LogTime) {
    static NEWEST_MS: AtomicU64 = AtomicU64::new(0);
    let before = NEWEST_MS.fetch_max(committed.as_millis(), Ordering::Relaxed);
    gauge!(GOOD_TIME, &[cluster_label()]).set(seconds(committed.max(LogTime::from_millis(before))));
}

/// Records the result of an automatic restore. On success, `result` holds the number of objects,
/// the number that differ from the backup, and the backup that holds the previous state.
pub(crate) fn controller_restored(
    controller: &str,
    backup: Sequence,
    result: Result<(usize, usize, Sequence), Code>,
) {
    let backup = backup.get();
    match result {
        Ok((objects, unlike, safety)) => {
            counter!(AUTO_RESTORES_TOTAL, "result" => "restored").increment(1);
            let safety = safety.get();
            tracing::warn!(
                controller,
                point = backup,
                objects,
                unlike,
                safety,
                "controller_restored"
            );
        }
        Err(code) => {
            counter!(AUTO_RESTORES_TOTAL, "result" => "failed").increment(1);
            // Log only the code, because the message may name objects (invariant K1).
            tracing::error!(controller, point = backup, %code, "controller_restore_failed");
        }
    }
}

/// Records the result of a backup. `failures` throttles the logging of repeated identical failures.
pub(crate) fn backup_ended(
    result: &Result<v1::Point, BackupError>,
    took_ms: u64,
    failures: &RetryLog,
) {
    let outcome = if result.is_ok() { "committed" } else { "failed" };
    let took = as_f64(took_ms) / 1000.0;
    counter!(BACKUPS_TOTAL, "result" => outcome).increment(1);
    histogram!(BACKUP_SECONDS, &[cluster_label(), ("result", outcome.to_owned())]).record(took);
    match result {
        Ok(backup) => {
            failures.succeeded();
            counter!(UPLOADED_BYTES_TOTAL).increment(backup.added_bytes);
            let incomplete = backup.proofs.iter().filter(|p| p.state() != v1::ProofState::Proved);
            let incomplete = incomplete.count();
            if incomplete == 0 && !backup.proofs.is_empty() {
                record_complete_backup(LogTime::from_millis(backup.committed_ms));
                for (name, value) in [
                    (GOOD_SECONDS, took),
                    (GOOD_BYTES, as_f64(backup.logical_bytes)),
                    (GOOD_ADDED, as_f64(backup.added_bytes)),
                    (GOOD_ITEMS, as_f64(backup.items)),
                ] {
                    gauge!(name, &[cluster_label()]).set(value);
                }
            }
            tracing::info!(
                sequence = backup.sequence,
                items = backup.items,
                added_bytes = backup.added_bytes,
                unchanged = backup.unchanged,
                sources_not_proved = incomplete,
                "backup_committed"
            );
        }
        Err(error) => match failures.record_failure(error.code()) {
            Some(seconds) => {
                tracing::error!(code = %error.code(), %error, seconds, "backup_failed");
            }
            None => tracing::debug!(code = %error.code(), %error, "backup_failed"),
        },
    }
}
