//! Text and JSON output for backups.

use backup::text::escape::plain;
use client::backup::{BackupView, BundleView, HoldView, status_word};
use client::datetime;
use jiff::tz::TimeZone;
use proto_types::LogTime;

use super::size;
use crate::output::{TextTable, count, is_wide};

/// Renders the backup's details, one per line.
pub fn describe_backup(backup: &BackupView, zone: &TimeZone) -> String {
    let taken = LogTime::from_millis(backup.taken_ms);
    let committed_ms = LogTime::from_millis(backup.committed_ms);
    let committed = datetime::local(committed_ms, zone);
    let mut facts = vec![
        ("backup", backup.point.clone()),
        ("committed", committed),
        ("taken", format!("{} (agent's clock)", datetime::local(taken, zone))),
        ("type", backup.backup_type().to_owned()),
        ("items", backup.items.to_string()),
        ("size", size(backup.logical_bytes)),
        ("added", format!("{} (encrypted)", size(backup.added_bytes))),
        ("status", backup.condition().to_owned()),
    ];
    if is_wide() {
        facts.push(("epoch", backup.epoch.to_string()));
        facts.push(("manifest", backup.manifest.clone().unwrap_or_default()));
        facts.extend(backup.base_manifest.clone().map(|base| ("base", base)));
        facts.push(("key bundle", backup.key_bundle.clone().unwrap_or_default()));
    }
    let mut text: String =
        facts.iter().map(|(name, value)| format!("{name:<11} {}\n", plain(value))).collect();
    if let Some(warning) = time_skew_warning(taken, committed_ms).filter(|_| !backup.safety_file) {
        text.push_str(&format!("{:<11} {warning}\n", "warning"));
    }
    if backup.unreadable_bundles > 0 {
        text.push_str(&format!(
            "{:<11} this backup cannot be restored: the bucket does not return {}; run `strongroom \
             explain bundles-unreadable`\n",
            "unreadable",
            count(backup.unreadable_bundles, "bundle")
        ));
    }
    if backup.absent_bundles > backup.unreadable_bundles {
        text.push_str(&format!(
            "{:<11} this backup cannot be restored: no coordinator has an intact copy of {}\n",
            "damaged",
            count(backup.absent_bundles - backup.unreadable_bundles, "bundle")
        ));
    }
    if backup.bucket_bundles > 0 {
        let seen = match &backup.bucket_seen {
            Some(at) => format!("last checked at {at}"),
            None => {
                "unchecked because no coordinator can reach the bucket; run `strongroom status`"
                    .to_owned()
            }
        };
        let bundles = count(backup.bucket_bundles, "bundle");
        text.push_str(&format!("{:<11} {bundles}, {seen}\n", "bucket"));
    }
    for status in backup.proofs.iter().filter(|status| status.state != "proved") {
        let (source, reason) = (plain(&status.source), plain(&status.reason));
        text.push_str(&format!("{:<11} {source}: {reason}\n", status_word(status.state)));
    }
    if is_wide() && !backup.bundles.is_empty() {
        let mut rows = TextTable::new(&["KIND", "SIZE", "STORED ON", "BUNDLE"]);
        let mut bundles: Vec<&BundleView> = backup.bundles.iter().collect();
        bundles.sort_by_key(|bundle| &bundle.kind);
        for bundle in bundles {
            let holders: Vec<String> = bundle.holders.iter().map(u64::to_string).collect();
            rows.push([
                bundle.kind.clone(),
                size(bundle.bytes),
                match (&holders[..], bundle.in_log) {
                    ([], _) if bundle.in_bucket => "bucket".to_owned(),
                    ([], true) => "quorum".to_owned(),
                    ([], false) => "-".to_owned(),
                    _ => holders.join(","),
                },
                bundle.id.clone(),
            ]);
        }
        text.push('\n');
        text.push_str(&rows.render());
    }
    text
}

/// Largest difference between the agent's timestamp and the commit time that causes no warning.
const TIME_SKEW_MAX_MS: u64 = 10 * 60 * 1000;

/// Returns a warning if a backup was taken long before or after it was committed.
///
/// `taken` comes from the agent's clock and is signed. `committed` comes from the coordinators and
/// is the time that `--at` matches.
pub fn time_skew_warning(taken: LogTime, committed: LogTime) -> Option<String> {
    let (early, late) = (committed.millis_since(taken), taken.millis_since(committed));
    if early.max(late) <= TIME_SKEW_MAX_MS {
        return None;
    }
    Some(if early > 0 {
        format!(
            "taken {} before it was committed, so its data is older than the time that --at matches. \
             Either the upload was slow or the agent's clock is behind the coordinators'",
            datetime::age(taken, committed)
        )
    } else {
        format!(
            "taken {} after it was committed, so its data may be newer than the time that --at \
             matches. Either the coordinators' time was behind, as after an outage, or the \
             agent's clock is ahead",
            datetime::age(committed, taken)
        )
    })
}

/// Renders backups as a table, newest first.
pub fn backup_rows(backups: &[BackupView], zone: &TimeZone, now: LogTime) -> String {
    let mut rows =
        TextTable::new(&["BACKUP", "COMMITTED", "AGE", "TYPE", "ITEMS", "SIZE", "ADDED", "STATUS"])
            .wide_only(&["TYPE"]);
    for backup in backups {
        let committed = LogTime::from_millis(backup.committed_ms);
        rows.push([
            backup.point.clone(),
            datetime::local(committed, zone),
            datetime::age(committed, now),
            backup.backup_type().to_owned(),
            backup.items.to_string(),
            size(backup.logical_bytes),
            size(backup.added_bytes),
            backup.condition().to_owned(),
        ]);
    }
    rows.render()
}

pub(crate) fn hold_rows(views: &[HoldView], zone: &TimeZone) -> String {
    if views.is_empty() {
        return "no holds\n".to_owned();
    }
    let mut rows = TextTable::new(&["BACKUP", "UNTIL", "BY"]);
    for view in views {
        rows.push([
            view.point.clone(),
            match &view.finding {
                Some(kind) => format!("the finding {kind} is cleared"),
                None if view.releasable => super::local(&view.until, zone) + ", or its release",
                None => super::local(&view.until, zone),
            },
            view.by.clone().unwrap_or_default(),
        ]);
    }
    rows.render()
}

#[cfg(test)]
mod tests {
    use proto::v1;

    use super::*;

    const COMMITTED_MS: u64 = 1_795_269_930_125;
    const MINUTE_MS: i64 = 60_000;

    fn taken(offset_ms: i64) -> LogTime {
        LogTime::from_millis(COMMITTED_MS.checked_add_signed(offset_ms).unwrap())
    }

    #[test]
    fn times_far_apart_produce_a_warning() {
        for (offset_ms, expected) in [
            (0, None),
            (-10 * MINUTE_MS, None),
            (10 * MINUTE_MS, None),
            (-10 * MINUTE_MS - 1, Some("taken 10min before it was committed")),
            (10 * MINUTE_MS + 1, Some("taken 10min after it was committed")),
            (-180 * MINUTE_MS, Some("taken 3h before it was committed")),
            (3 * 1440 * MINUTE_MS, Some("taken 3d after it was committed")),
        ] {
            let warning = time_skew_warning(taken(offset_ms), LogTime::from_millis(COMMITTED_MS));
            match (&warning, expected) {
                (None, None) => {}
                (Some(warning), Some(expected)) => {
                    assert!(warning.starts_with(expected), "{warning}");
                }
                (warning, expected) => panic!("{offset_ms}: {warning:?}, not {expected:?}"),
            }
        }
    }

    #[test]
    fn a_backup_shows_its_taken_and_committed_times() {
        let backup = |offset_ms| v1::Point {
            cluster_name: "harbour".to_owned(),
            sequence: 7,
            committed_ms: COMMITTED_MS,
            taken_ms: taken(offset_ms).as_millis(),
            ..v1::Point::default()
        };
        let text = describe_backup(&BackupView::from(&backup(-5000)), &TimeZone::UTC);
        let lines: Vec<&str> = text.lines().skip(1).take(2).collect();
        let committed = "committed   2026-11-21 14:05:30";
        assert_eq!(lines, [committed, "taken       2026-11-21 14:05:25 (agent's clock)"]);
        assert!(!text.contains("\nwarning "), "{text}");
        let text = describe_backup(&BackupView::from(&backup(-60 * MINUTE_MS)), &TimeZone::UTC);
        assert!(text.contains("\nwarning     taken 60min before it was committed"), "{text}");
        let safety = BackupView { safety_file: true, ..BackupView::from(&backup(60 * MINUTE_MS)) };
        assert!(!describe_backup(&safety, &TimeZone::UTC).contains("\nwarning "));
    }

    #[test]
    fn backup_without_content_is_listed_as_empty() {
        for (items, status) in [(0, "empty"), (1, "complete")] {
            let backup = v1::Point { items, logical_bytes: items, ..v1::Point::default() };
            let view = BackupView::from(&backup);
            assert!(view.proved, "JSON does not distinguish them");
            let table = backup_rows(&[view], &TimeZone::UTC, LogTime::ZERO);
            assert!(table.trim_end().ends_with(status), "{table}");
        }
    }
}
