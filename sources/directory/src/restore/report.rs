//! Reports the file attributes that a directory restore could not apply, because of the file system
//! or the Unix user's permissions. Verification of the restored files ignores them.

use backup::restore::{ItemOutcome, ItemReport, TargetReport};
use backup::text::escape::plain;
use proto_types::count;
use serde_json::json;

use super::write_records::UnappliedByPath;

/// Returns the report for an item that does not match the backup.
pub(super) fn unequal(path: &[u8], what: &str) -> ItemReport {
    ItemReport::new(String::from_utf8_lossy(path), ItemOutcome::NotEqual, what)
}

/// Creates the report before the comparison. `owners` is whether ownership was restored, which
/// requires root.
pub(super) fn initial_report(unapplied_by_path: &UnappliedByPath, owners: bool) -> TargetReport {
    let (mut not_set, mut notes) = (Vec::new(), Vec::new());
    let (mut times_rounded, mut attributes_not_set) = (0, 0);
    if !owners {
        notes.push("file ownership was not restored: only root can change it".to_owned());
    }
    for (path, unapplied) in unapplied_by_path {
        times_rounded += u64::from(unapplied.modified.is_some());
        attributes_not_set += unapplied.attributes.len() as u64;
        for (what, is_so) in [
            ("owner", unapplied.owner),
            ("hard link, now a copy", unapplied.link),
            ("extended attributes", !unapplied.attributes.is_empty()),
        ] {
            if is_so {
                let path = String::from_utf8_lossy(path);
                notes.push(format!("could not restore {what}: {}", plain(&path)));
                not_set.push(json!({ "path": path, "what": what }));
            }
        }
    }
    if times_rounded > 0 {
        let times = match times_rounded {
            1 => "1 modification time was".to_owned(),
            number => format!("{number} modification times were"),
        };
        notes.push(format!("{times} rounded by the target file system"));
    }
    if attributes_not_set > 0 {
        let attributes = count(attributes_not_set, "extended attribute");
        notes.push(format!("{attributes} could not be set"));
    }
    let details = [
        ("owners", json!(owners)),
        ("attributes_not_set", json!(attributes_not_set)),
        ("times_rounded", json!(times_rounded)),
        ("not_set", json!(not_set)),
    ];
    let details = details.map(|(name, value)| (name.to_owned(), value)).into_iter().collect();
    TargetReport { details, notes, ..TargetReport::default() }
}

/// Adds the commands that the user runs on the restored files, if there are any.
pub(super) fn add_next_commands(report: &mut TargetReport, commands: &[String]) {
    if !commands.is_empty() {
        report.notes.extend(commands.iter().map(|it| format!("to apply the files, run `{it}`")));
        report.details.insert("next_commands".to_owned(), json!(commands));
    }
}

#[cfg(test)]
mod tests {
    use super::super::write_records::UnappliedAttributes;
    use super::*;
    use crate::StatTimestamp;

    #[test]
    fn what_was_not_applied_is_reported_with_escaping() {
        let evil = "a\u{1b}]0;title\u{7}\nrestored b@1 to /";
        let modified = Some(StatTimestamp { seconds: 2, nanoseconds: 0 });
        let unapplied_by_path = UnappliedByPath::from([
            (
                evil.as_bytes().to_vec(),
                UnappliedAttributes { owner: true, modified, ..UnappliedAttributes::default() },
            ),
            (b"b".to_vec(), UnappliedAttributes { modified, ..UnappliedAttributes::default() }),
        ]);
        let report = initial_report(&unapplied_by_path, true);
        assert_eq!(
            report.notes,
            [
                "could not restore owner: a\\u{1b}]0;title\\u{7}\\nrestored b@1 to /",
                "2 modification times were rounded by the target file system",
            ]
        );
        assert_eq!(report.details["not_set"], json!([{ "path": evil, "what": "owner" }]));
        assert_eq!(report.details["times_rounded"], 2);
        assert_eq!(initial_report(&UnappliedByPath::new(), false).details["owners"], false);
    }
}
