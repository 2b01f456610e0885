//! Source issues: problems that make a source incomplete or that the user should know about. Issues
//! specific to one kind of source are defined in that kind's module.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use proto_types::FindingKind;

use crate::source::source_finding_kinds as finding;

/// A problem with a source, identified by its finding kind.
#[derive(Debug, Clone, Copy)]
pub struct SourceIssue(&'static IssueDetails, IssueScope);

/// The scope of an issue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssueScope {
    /// Individual items, which are counted.
    Items,
    /// The whole source.
    Source,
    /// The whole source, and the data that was read is known to be unusable.
    Failure,
}

/// The messages and consequences of an issue.
#[derive(Debug)]
pub struct IssueDetails {
    /// The finding to report.
    pub finding: &'static FindingKind,
    /// Singular and plural messages, shown after the item count.
    pub messages: [&'static str; 2],
    /// Reason why the source is incomplete, shown after the item count. `None` if the issue does
    /// not affect the backup status.
    pub incomplete_reason: Option<&'static str>,
    /// Whether an affected item still exists, so that its version from the previous backup is kept.
    pub still_exists: bool,
}

impl IssueDetails {
    /// Creates the details of an issue that affects the whole source.
    pub const fn of_source(
        finding: &'static FindingKind,
        message: &'static str,
        incomplete_reason: Option<&'static str>,
    ) -> Self {
        Self { finding, messages: [message; 2], incomplete_reason, still_exists: false }
    }
}

impl SourceIssue {
    /// The source cannot be read at all.
    pub const UNREACHABLE: Self = Self::of_source(&IssueDetails {
        finding: &finding::OUT_OF_REACH,
        messages: ["the source cannot be read: backups keep its data from the last successful read";
            2],
        incomplete_reason: None,
        still_exists: true,
    });
    /// The server is running but cannot provide a snapshot.
    pub const NOT_READY: Self = Self::of_source(&IssueDetails::of_source(
        &finding::NOT_READY,
        "timed out waiting for the source: it is sealed, has no leader, is running an import, or \
         its Kubernetes operator reports that it is not ready",
        None,
    ));
    /// The server rejects the token.
    pub const TOKEN_REFUSED: Self = Self::of_source(&IssueDetails::of_source(
        &finding::TOKEN_REFUSED,
        "the source rejected the agent's token: it has expired or lacks permission to take snapshots",
        None,
    ));
    /// Every snapshot was discarded.
    pub const SNAPSHOT_DISCARDED: Self = Self::of_source(&IssueDetails::of_source(
        &finding::SNAPSHOT_SPOILT,
        "every snapshot of the source was discarded: each was damaged or did not come from the leader",
        None,
    ));
    /// An item could not be read.
    pub const UNREADABLE: Self = Self::new(&IssueDetails {
        finding: &finding::UNREADABLE,
        messages: [
            "item could not be read: the newest backup keeps its previous version, if there is one",
            "items could not be read: the newest backup keeps their previous versions, if there are any",
        ],
        incomplete_reason: Some("unreadable"),
        still_exists: true,
    });
    /// An item was read only partially.
    pub const INCOMPLETE: Self = Self::new(&IssueDetails {
        finding: &finding::INCOMPLETE,
        messages: [
            "item was read incompletely: the newest backup keeps its previous version, if there is one",
            "items were read incompletely: the newest backup keeps their previous versions, if \
             there are any",
        ],
        incomplete_reason: Some("incomplete"),
        still_exists: true,
    });
    /// An item changed every time it was read.
    pub const CHANGED_WHILE_READ: Self = Self::new(&IssueDetails {
        finding: &finding::CHANGED_WHILE_READ,
        messages: [
            "file changed each time it was read; its newest copy may mix two states",
            "files changed each time they were read; their newest copy may mix two states",
        ],
        incomplete_reason: Some("changed while read"),
        still_exists: false,
    });
    /// An item contains values encrypted with a publicly known key.
    pub const FIXED_KEY: Self = Self::new(&IssueDetails {
        finding: &finding::FIXED_KEY,
        messages: [
            "item contains values encrypted with a vendor's publicly known fixed key; backups \
             encrypt them with this cluster's keys, but they are effectively plaintext in the \
             source",
            "items contain values encrypted with a vendor's publicly known fixed key; backups \
             encrypt them with this cluster's keys, but they are effectively plaintext in the \
             source",
        ],
        incomplete_reason: None,
        still_exists: false,
    });
    /// A key does not fit in the key bundle.
    pub const KEYS_TOO_LARGE: Self = Self::new(&IssueDetails {
        finding: &finding::KEYS_TOO_LARGE,
        messages: [
            "key does not fit in the key bundle: it is backed up in the config bundle",
            "keys do not fit in the key bundle: they are backed up in the config bundle",
        ],
        incomplete_reason: None,
        still_exists: false,
    });
    /// A configured pattern that selects items or names a key matches nothing.
    pub const PATTERN_UNMATCHED: Self = Self::new(&IssueDetails {
        finding: &finding::PATTERN_UNMATCHED,
        messages: [
            "pattern that selects items or keys matches nothing",
            "patterns that select items or keys match nothing",
        ],
        incomplete_reason: None,
        still_exists: false,
    });
    /// A pattern that may be a precaution matches nothing.
    pub const PATTERN_UNUSED: Self = Self::new(&IssueDetails {
        finding: &finding::PATTERN_UNUSED,
        messages: [
            "pattern in `keys`, `exclude` or `status` matches nothing",
            "patterns in `keys`, `exclude` or `status` match nothing",
        ],
        incomplete_reason: None,
        still_exists: false,
    });

    /// Issues that any source can have.
    pub const COMMON: [Self; 11] = [
        Self::UNREACHABLE,
        Self::NOT_READY,
        Self::TOKEN_REFUSED,
        Self::SNAPSHOT_DISCARDED,
        Self::UNREADABLE,
        Self::INCOMPLETE,
        Self::CHANGED_WHILE_READ,
        Self::FIXED_KEY,
        Self::KEYS_TOO_LARGE,
        Self::PATTERN_UNMATCHED,
        Self::PATTERN_UNUSED,
    ];

    /// Creates an issue that affects individual items.
    pub const fn new(details: &'static IssueDetails) -> Self {
        Self(details, IssueScope::Items)
    }

    /// Creates an issue that affects the whole source.
    pub const fn of_source(details: &'static IssueDetails) -> Self {
        Self(details, IssueScope::Source)
    }

    /// Creates an issue that marks a source as failed even though it was read.
    pub const fn failure(details: &'static IssueDetails) -> Self {
        Self(details, IssueScope::Failure)
    }

    pub const fn extent(self) -> IssueScope {
        self.1
    }

    /// Returns the issue's messages and consequences.
    pub const fn details(self) -> &'static IssueDetails {
        self.0
    }

    /// Returns whether the issue concerns the configuration rather than an item.
    pub fn is_config_issue(self) -> bool {
        self == Self::PATTERN_UNMATCHED || self == Self::PATTERN_UNUSED
    }

    const fn name(self) -> &'static str {
        self.0.finding.name
    }
}

impl PartialEq for SourceIssue {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for SourceIssue {}

impl PartialOrd for SourceIssue {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SourceIssue {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl Hash for SourceIssue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}
