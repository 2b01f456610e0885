//! What keeps a source from being proved complete, or a person should know of it. Those of one kind of
//! source are in its folder.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use proto_types::FindingKind;

use super::KINDS;
use crate::finding_kinds::source as finding;

/// A trouble by its finding.
#[derive(Debug, Clone, Copy)]
pub struct Trouble(&'static Details, Extent);

/// What a trouble is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Items, which are counted.
    Items,
    /// The source as a whole.
    Source,
    /// The same, and what was read of it is known to be of no use as it is.
    Failure,
}

/// What is to be said of a trouble, and what follows from it.
#[derive(Debug)]
pub struct Details {
    /// What people are told.
    pub finding: &'static FindingKind,
    /// The same of one item and of several, behind their number.
    pub words: [&'static str; 2],
    /// Why a source that has it is not proved complete, behind the number; none: it is, all the same.
    pub unproved: Option<&'static str>,
    /// Whether an item that has it is there, so that what the last point has of it stays.
    pub is_there: bool,
}

impl Details {
    /// Of a source as a whole.
    pub(crate) const fn of_source(
        finding: &'static FindingKind,
        words: &'static str,
        unproved: Option<&'static str>,
    ) -> Self {
        Self { finding, words: [words; 2], unproved, is_there: false }
    }
}

impl Trouble {
    /// Nothing of the source can be taken.
    pub const OUT_OF_REACH: Self = Self::of_source(&Details {
        finding: &finding::OUT_OF_REACH,
        words: ["the source is unreachable: backups keep its data from the last successful read";
            2],
        unproved: None,
        is_there: true,
    });
    /// Its server runs and cannot give a snapshot.
    pub const NOT_READY: Self = Self::of_source(&Details::of_source(
        &finding::NOT_READY,
        "timed out waiting for the source: it is sealed, has no leader, or its Kubernetes \
         operator reports that it is not ready",
        None,
    ));
    /// Its server does not take the token.
    pub const TOKEN_REFUSED: Self = Self::of_source(&Details::of_source(
        &finding::TOKEN_REFUSED,
        "the source rejected the agent's token: it has expired or lacks permission to take snapshots",
        None,
    ));
    /// No snapshot of it counted.
    pub const SNAPSHOT_SPOILT: Self = Self::of_source(&Details::of_source(
        &finding::SNAPSHOT_SPOILT,
        "every snapshot of the source was discarded: each was damaged or did not come from the leader",
        None,
    ));
    /// It could not be read.
    pub const UNREADABLE: Self = Self::new(&Details {
        finding: &finding::UNREADABLE,
        words: [
            "item could not be read: the newest backup keeps its previous version, if there is one",
            "items could not be read: the newest backup keeps their previous versions, if there are any",
        ],
        unproved: Some("unreadable"),
        is_there: true,
    });
    /// What was read of it is not whole.
    pub const INCOMPLETE: Self = Self::new(&Details {
        finding: &finding::INCOMPLETE,
        words: [
            "item was read incompletely: the newest backup keeps its previous version, if there is one",
            "items were read incompletely: the newest backup keeps their previous versions, if \
             there are any",
        ],
        unproved: Some("incomplete"),
        is_there: true,
    });
    /// It changed each time it was read.
    pub const CHANGED_WHILE_READ: Self = Self::new(&Details {
        finding: &finding::CHANGED_WHILE_READ,
        words: [
            "file changed each time it was read; its newest copy may mix two states",
            "files changed each time they were read; their newest copy may mix two states",
        ],
        unproved: Some("changed while read"),
        is_there: false,
    });
    /// It holds values sealed under a key that everybody knows.
    pub const FIXED_KEY: Self = Self::new(&Details {
        finding: &finding::FIXED_KEY,
        words: [
            "item contains values encrypted with a vendor's publicly known fixed key; backups \
             encrypt them with this cluster's keys, but they are effectively plaintext in the \
             source",
            "items contain values encrypted with a vendor's publicly known fixed key; backups \
             encrypt them with this cluster's keys, but they are effectively plaintext in the \
             source",
        ],
        unproved: None,
        is_there: false,
    });
    /// It is a key, and the key bundle has no room for it.
    pub const KEYS_TOO_LARGE: Self = Self::new(&Details {
        finding: &finding::KEYS_TOO_LARGE,
        words: [
            "key does not fit in the key bundle: it is backed up in the config bundle",
            "keys do not fit in the key bundle: they are backed up in the config bundle",
        ],
        unproved: None,
        is_there: false,
    });
    /// A pattern of the config that says what to take, or names a key, and matches nothing.
    pub const PATTERN_UNMATCHED: Self = Self::new(&Details {
        finding: &finding::PATTERN_UNMATCHED,
        words: [
            "pattern that selects items or keys matches nothing",
            "patterns that select items or keys match nothing",
        ],
        unproved: None,
        is_there: false,
    });
    /// One that may be a precaution, and matches nothing.
    pub const PATTERN_UNUSED: Self = Self::new(&Details {
        finding: &finding::PATTERN_UNUSED,
        words: [
            "pattern in `keys`, `exclude` or `status` matches nothing",
            "patterns in `keys`, `exclude` or `status` match nothing",
        ],
        unproved: None,
        is_there: false,
    });

    /// Those that any source may have.
    const COMMON: [Self; 11] = [
        Self::OUT_OF_REACH,
        Self::NOT_READY,
        Self::TOKEN_REFUSED,
        Self::SNAPSHOT_SPOILT,
        Self::UNREADABLE,
        Self::INCOMPLETE,
        Self::CHANGED_WHILE_READ,
        Self::FIXED_KEY,
        Self::KEYS_TOO_LARGE,
        Self::PATTERN_UNMATCHED,
        Self::PATTERN_UNUSED,
    ];

    /// One of a kind of source.
    pub(crate) const fn new(details: &'static Details) -> Self {
        Self(details, Extent::Items)
    }

    /// One of a source as a whole.
    pub(crate) const fn of_source(details: &'static Details) -> Self {
        Self(details, Extent::Source)
    }

    /// One by which a source has failed, although it was read.
    pub(crate) const fn failure(details: &'static Details) -> Self {
        Self(details, Extent::Failure)
    }

    pub(crate) const fn extent(self) -> Extent {
        self.1
    }

    /// All there are.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let of_kinds = KINDS.into_iter().flat_map(|kind| kind.troubles);
        Self::COMMON.into_iter().chain(of_kinds.copied())
    }

    /// What is to be said of it, and what follows from it.
    #[must_use]
    pub const fn details(self) -> &'static Details {
        self.0
    }

    /// Whether it is about the config, and about no item.
    pub(crate) fn is_of_config(self) -> bool {
        self == Self::PATTERN_UNMATCHED || self == Self::PATTERN_UNUSED
    }

    const fn name(self) -> &'static str {
        self.0.finding.name
    }
}

impl PartialEq for Trouble {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Trouble {}

impl PartialOrd for Trouble {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Trouble {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl Hash for Trouble {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}
