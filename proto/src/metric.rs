//! Metric definitions shared by coordinators and agents: metric descriptors, histogram buckets, and
//! the standard Prometheus process metrics.

use std::time::Duration;

use proto_types::LogTime;

/// The Prometheus type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of values.
    Histogram,
}

/// Describes one metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The name, including the unit.
    pub name: &'static str,
    /// The metric's type.
    pub kind: MetricKind,
    /// The help text.
    pub help: &'static str,
}

/// Defines a constant for each metric name and a list of all the metrics. Metrics that are defined
/// elsewhere are added to the list with `+` on the first line.
#[macro_export]
macro_rules! metric_names {
    ($(#[$doc:meta])* $list:ident $(+ $other:ident)*; $($constant:ident $kind:ident $name:literal $help:literal;)*) => {
        $(const $constant: &str = $name;)*
        $(#[$doc])*
        pub const $list: &[$crate::metric::Metric] = &[
            $($crate::metric::Metric { name: $name, kind: $crate::metric::MetricKind::$kind, help: $help },)*
            $($other,)*
        ];
    };
}

/// An info metric: the value is always 1, and the labels carry the data.
pub const BUILD_INFO: Metric = Metric {
    name: "strongroom_build_info",
    kind: MetricKind::Gauge,
    help: "Always 1, by program (coordinator, agent) and version; agents also set `member_cluster`.",
};

/// Certificate expiry times, reported by both coordinators and agents.
pub const CERTIFICATE_EXPIRY: Metric = Metric {
    name: "strongroom_certificate_expiry_timestamp_seconds",
    kind: MetricKind::Gauge,
    help: "Certificate expiry time, by party: this `coordinator`, its CA (`authority`), and each \
         cluster's `agent` (by `member_cluster`; NaN after it is revoked or deleted). An agent \
         reports its own certificate.",
};

metric_names! {
    /// The metrics that both coordinators and agents export.
    COMMON + BUILD_INFO + CERTIFICATE_EXPIRY;
    CPU Counter "process_cpu_seconds_total" "User and system CPU time of the process, in whole seconds.";
    RESIDENT Gauge "process_resident_memory_bytes" "Resident memory of the process.";
    VIRTUAL Gauge "process_virtual_memory_bytes" "Virtual memory of the process.";
    THREADS Gauge "process_threads" "Threads of the process.";
    OPEN_FILES Gauge "process_open_fds" "Open file descriptors of the process.";
    OPEN_FILES_MAX Gauge "process_max_fds" "Maximum number of open file descriptors.";
    STARTED Gauge "process_start_time_seconds" "Time at which the process started serving, in seconds since the Unix epoch.";
}

/// Bucket bounds for all histograms, in seconds. They range from a fast fsync to an upload that
/// takes hours.
pub const SECONDS: [f64; 21] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 20.0, 60.0, 120.0,
    300.0, 600.0, 1800.0, 3600.0, 7200.0, 21600.0,
];

/// Interval between updates of the process metrics.
pub const PROCESS_METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// Converts a value for use in a metric. The loss of precision above 2^53 is negligible.
#[allow(clippy::cast_precision_loss)]
pub const fn as_f64(value: u64) -> f64 {
    value as f64
}

/// Converts a time to seconds since the Unix epoch.
pub fn seconds(time: LogTime) -> f64 {
    as_f64(time.as_millis()) / 1000.0
}

/// Reads the process metrics, omitting unavailable values. The start time `began` is passed in
/// because strongroom's systemd units hide the boot time in `/proc`.
pub fn process(began: LogTime) -> Vec<(Metric, u64)> {
    let names = [CPU, RESIDENT, VIRTUAL, THREADS, OPEN_FILES, OPEN_FILES_MAX];
    let samples = names.into_iter().zip(crate::platform::process_usage());
    let samples = samples.chain([(STARTED, Some(began.as_millis() / 1000))]);
    let metric = |name| COMMON.iter().copied().find(|metric| metric.name == name);
    samples.filter_map(|(name, value)| metric(name).zip(value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn every_process_metric_has_its_own_value() {
        let samples = process(LogTime::from_millis(7000));
        let value = |name| samples.iter().find(|(metric, _)| metric.name == name).unwrap().1;
        assert_eq!((samples.len(), value(STARTED)), (7, 7));
        assert!(value(THREADS) < value(RESIDENT) && value(RESIDENT) < value(VIRTUAL));
        assert!(value(OPEN_FILES) < value(OPEN_FILES_MAX));
    }
}
