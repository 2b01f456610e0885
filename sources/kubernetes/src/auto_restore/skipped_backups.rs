//! Describes the backups that are newer than the one that an automatic restore uses.

use proto::v1;
use proto_types::{Sequence, count};

use super::backup_coverage::BackupCoverage;
use super::health::PersistedHealth;

/// The newer backups that an automatic restore skips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SkippedBackups {
    /// The backup that is restored.
    pub(super) restored: Sequence,
    /// The newest backup that has only some of the objects, and the number that it lacks.
    fewer: Option<(Sequence, u64)>,
    newest: Sequence,
}

impl SkippedBackups {
    pub(super) fn new(restored: Sequence, kept: PersistedHealth, coverage: BackupCoverage) -> Self {
        let fewer = coverage.backup.filter(|(backup, objects)| {
            kept.backup == Some(restored) && *backup > restored && *objects < kept.objects
        });
        Self {
            restored,
            fewer: fewer.map(|(backup, objects)| (backup, kept.objects - objects)),
            newest: coverage.newest.unwrap_or(restored),
        }
    }

    /// Adds the skipped backups and the reasons to the message of a finding.
    pub(super) fn add_to(self, mut finding: v1::Finding) -> v1::Finding {
        let mut after = self.restored;
        if let Some((backup, missing)) = self.fewer {
            finding.message += &format!(
                ". Skipped {}: backup {backup} lacks {}, possibly lost in the failure; if the \
                 deletion was intended, repeat it",
                range(after, backup),
                count(missing, "object")
            );
            after = backup;
        }
        if self.newest > after {
            finding.message += &format!(
                ". Skipped {}: incomplete, or taken after the loss began",
                range(after, self.newest)
            );
        }
        finding
    }
}

/// Names the backups that follow `after`, up to and including `last`.
fn range(after: Sequence, last: Sequence) -> String {
    match after.get() + 1 {
        first if first == last.get() => format!("backup {last}"),
        first => format!("backups {first} to {last}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::findings;
    use super::*;

    #[test]
    fn kubernetes_finding_names_every_skipped_backup() {
        let restored = Sequence::new(29);
        let kept = PersistedHealth { backup: Some(restored), objects: 5, ..Default::default() };
        let finding = || findings::given_up("nv", restored, restored, None);
        for (backup, objects, newest, expected) in [
            (29, 5, 29, &[][..]),
            (29, 5, 30, &["backup 30: incomplete"][..]),
            (31, 4, 31, &["backups 30 to 31: backup 31 lacks 1 object,"][..]),
            (
                30,
                3,
                33,
                &["backup 30: backup 30 lacks 2 objects", "backups 31 to 33: incomplete"][..],
            ),
        ] {
            let coverage = BackupCoverage {
                backup: Some((Sequence::new(backup), objects)),
                newest: Some(Sequence::new(newest)),
                ..BackupCoverage::default()
            };
            let message = SkippedBackups::new(restored, kept, coverage).add_to(finding()).message;
            let parts: Vec<&str> = message.split(". Skipped ").skip(1).collect();
            assert_eq!(parts.len(), expected.len(), "{message}");
            assert!(parts.iter().zip(expected).all(|(is, was)| is.starts_with(was)), "{message}");
            assert!(message.len() < 450, "{message}");
        }
    }
}
