//! Metric definitions shared by coordinators and agents: metric descriptors, histogram buckets, and
//! the standard Prometheus process metrics.

use std::time::Duration;

use proto_types::LogTime;

use crate::platform::process_entry;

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
/// Linux reports process times in hundredths of a second, regardless of the kernel's tick rate.
const TICKS_PER_SECOND: u64 = 100;

/// Converts a value for use in a metric. The loss of precision above 2^53 is negligible.
#[allow(clippy::cast_precision_loss)]
pub const fn as_f64(value: u64) -> f64 {
    value as f64
}

/// Converts a time to seconds since the Unix epoch.
pub fn seconds(time: LogTime) -> f64 {
    as_f64(time.as_millis()) / 1000.0
}

/// Reads the process metrics from `/proc/self`, omitting unavailable values. The start time `began`
/// is passed in because strongroom's systemd units hide the rest of `/proc`, including the boot
/// time.
pub fn process(began: LogTime) -> Vec<(Metric, u64)> {
    let read = |name| {
        process_entry(name).and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
    };
    // Do not count the descriptor used to list the directory.
    let open = process_entry("fd").and_then(|path| path.read_dir().ok());
    let open = open.map(|all| all.count().saturating_sub(1) as u64);
    let samples = parse_proc_files(&read("stat"), &read("status"), &read("limits")).into_iter();
    let samples = samples.chain([(OPEN_FILES, open), (STARTED, Some(began.as_millis() / 1000))]);
    let metric = |name| COMMON.iter().copied().find(|metric| metric.name == name);
    samples.filter_map(|(name, value)| metric(name).zip(value)).collect()
}

/// Parses the contents of the `/proc/self` files as described in proc(5).
fn parse_proc_files(stat: &str, status: &str, limits: &str) -> [(&'static str, Option<u64>); 5] {
    // The second field is the program name in parentheses, and may contain any character.
    let field = |number: usize| -> Option<u64> {
        stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
    };
    let after = |text: &str, prefix: &str| -> Option<u64> {
        let line = text.lines().find_map(|line| line.strip_prefix(prefix))?;
        line.split_whitespace().next()?.parse().ok()
    };
    let ticks = field(14).zip(field(15)).map(|(user, system)| user + system);
    [
        (CPU, ticks.map(|ticks| ticks / TICKS_PER_SECOND)),
        (RESIDENT, after(status, "VmRSS:").map(|kibibytes| kibibytes * 1024)),
        (VIRTUAL, field(23)),
        (THREADS, field(20)),
        (OPEN_FILES_MAX, after(limits, "Max open files")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_parsed_for_any_process_name() {
        let stat =
            "7 (a) b (c) S 1 7 7 0 -1 4194304 84 0 0 0 250 160 9 9 20 0 12 0 4500 2654208 229 0";
        let status = "VmHWM:\t 9 kB\nVmRSS:\t     916 kB\n";
        let limits =
            "Max processes 5 6 processes\nMax open files            1024    4096   files\n";
        let values = parse_proc_files(stat, status, limits).map(|(_, value)| value);
        assert_eq!(values, [4, 916 * 1024, 2_654_208, 12, 1024].map(Some));
        assert_eq!(parse_proc_files("", "", "").map(|(_, value)| value), [None; 5]);
        assert_eq!(process(LogTime::ZERO).len(), 7);
    }
}
