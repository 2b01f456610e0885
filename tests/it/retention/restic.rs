//! Tests that the retention rules keep the same backups as real restic, in simple cases where every
//! backup is complete and none is protected by a hold.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use coordinator::policy_file::PolicyFile;
use coordinator_core::{
    Completeness, KeepReason, RetentionCandidate, SourceStatus, evaluate_rules,
};
use jiff::Timestamp;
use proto_types::LogTime;
use serde_json::Value;
use tests::Cli;

const ZONE: &str = "Europe/Berlin";
/// Local backup times around midnight, a midweek New Year, a leap day and a daylight saving
/// transition.
const TIMES: [&str; 14] = [
    "2026-06-30 23:30:00",
    "2026-07-01 00:30:00",
    "2026-12-27 12:00:00",
    "2026-12-31 23:59:00",
    "2027-01-01 00:01:00",
    "2027-01-03 23:30:00",
    "2027-01-04 00:30:00",
    "2028-02-28 12:00:00",
    "2028-02-29 09:10:00",
    "2028-02-29 09:50:00",
    "2028-02-29 10:05:00",
    "2028-03-01 00:10:00",
    "2028-03-26 01:30:00",
    "2028-03-26 03:30:00",
];
const POLICIES: [&[(&str, &str)]; 7] = [
    &[("hourly", "5")],
    &[("daily", "7")],
    &[("weekly", "5")],
    &[("monthly", "5")],
    &[("yearly", "2"), ("last", "3")],
    &[("daily", "2"), ("weekly", "3"), ("monthly", "4"), ("yearly", "9")],
    &[("within", "628h"), ("monthly", "30")],
];

async fn restic(directory: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new("restic");
    command.arg("--no-cache").args(arguments).current_dir(directory);
    command.env("RESTIC_REPOSITORY", "repository").env("RESTIC_PASSWORD", "judge").env("TZ", ZONE);
    Cli::finish(command).await.success().stdout
}

#[tests::second_tier]
async fn retention_keeps_the_same_backups_as_restic() {
    if let Err(cause) = tests::skip::restic() {
        return tests::skip::skip("retention_keeps_the_same_backups_as_restic", &cause);
    }
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    std::fs::write(directory.join("file"), "x").expect("written");
    restic(directory, &["init"]).await;
    let zone = jiff::tz::TimeZoneDatabase::bundled().get(ZONE).expect("a zone");
    let mut moments = Vec::new();
    for time in TIMES {
        // restic ignores snapshots in the future. The calendar 28 years earlier is identical.
        let time = format!("{}{}", time[..4].parse::<u16>().expect("a year") - 28, &time[4..]);
        restic(directory, &["backup", "--quiet", "--time", &time, "file"]).await;
        let local: jiff::civil::DateTime = time.parse().expect("a time");
        moments.push(local.to_zoned(zone.clone()).expect("it exists").timestamp());
    }
    let source_statuses =
        [SourceStatus { source: "directory".to_owned(), state: Completeness::Complete }];
    let ours = TIMES.map(|time| {
        let local: jiff::civil::DateTime = time.parse().expect("a time");
        let millis = local.to_zoned(zone.clone()).expect("it exists").timestamp().as_millisecond();
        RetentionCandidate {
            is_requested: false,
            committed: LogTime::from_millis(millis.cast_unsigned()),
            source_statuses: &source_statuses,
        }
    });
    for rules in POLICIES {
        let flags: Vec<String> =
            rules.iter().map(|(rule, n)| format!("--keep-{rule}={n}")).collect();
        let mut arguments = vec!["forget", "--dry-run", "--json"];
        arguments.extend(flags.iter().map(String::as_str));
        let groups: Value =
            serde_json::from_str(&restic(directory, &arguments).await).expect("JSON");
        let place = |kept: &Value| {
            let time: Timestamp = kept["time"].as_str()?.parse().ok()?;
            moments.iter().position(|moment| *moment == time)
        };
        let kept = groups[0]["keep"].as_array().expect("a list").iter();
        let mut theirs: BTreeSet<usize> =
            kept.map(|kept| place(kept).expect("one of ours")).collect();

        let keep: Vec<String> = rules.iter().map(|(rule, n)| format!("{rule}: {n}")).collect();
        let text = format!(
            "{{version: 1, time_zone: {ZONE}, policies: [{{name: a, clusters: {{}}, keep: {{{}}}}}]}}",
            keep.join(", ")
        );
        let policies = PolicyFile::parse("file", &text).expect("a policy file").policies;
        let mut kept = BTreeSet::new();
        evaluate_rules(&ours, policies.list[0].keep, &policies.zone, &mut |at, reason| {
            kept.insert(at);
            // restic also keeps the oldest snapshot, but only since version 0.17.
            if matches!(reason, KeepReason::Oldest(_)) {
                theirs.insert(at);
            }
        });
        assert_eq!(kept, theirs, "{rules:?}");
        assert!(kept.len() < TIMES.len(), "{rules:?} decides nothing");
    }
}
