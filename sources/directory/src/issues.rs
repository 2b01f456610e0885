//! Defines the problems that a directory backup can record for an entry: a special file, unreadable
//! extended attributes, or a symbolic link whose target is not backed up.

use backup::source::{IssueDetails, SourceIssue};

use super::finding_kinds as finding;

/// A FIFO, socket or device, which is not backed up.
pub(super) const SPECIAL: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::SPECIAL_FILE,
    messages: ["FIFO, socket or device was skipped", "FIFOs, sockets or devices were skipped"],
    incomplete_reason: None,
    still_exists: false,
});
/// Extended attributes could not be read.
pub(super) const ATTRIBUTES_UNREADABLE: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::ATTRIBUTES_UNREADABLE,
    messages: [
        "item was backed up without its extended attributes",
        "items were backed up without their extended attributes",
    ],
    incomplete_reason: Some("with unreadable attributes"),
    still_exists: false,
});
/// A symbolic link whose target is outside all sources.
pub(super) const LINK_OUTSIDE: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::LINKS_OUTSIDE,
    messages: [
        "symlink points outside the source: backups contain the link but not its target",
        "symlinks point outside the source: backups contain the links but not their targets",
    ],
    incomplete_reason: None,
    still_exists: false,
});

pub(super) const ALL: [SourceIssue; 3] = [SPECIAL, ATTRIBUTES_UNREADABLE, LINK_OUTSIDE];
