//! Finding kinds, with their severity, description and remedy.
//!
//! Every finding is created from an entry in a `finding_kinds!` table. The findings reference page
//! and `strongroom explain` are generated from the same entries.

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Informational only.
    Info,
    /// Needs attention soon.
    Warning,
    /// A restore would fail, or data is at risk.
    Critical,
}

impl Severity {
    /// Returns the name used in output, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// How a finding is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindingEnd {
    /// Clears automatically when its cause is gone. If it is cleared earlier, it is raised again.
    ByItself,
    /// Must be cleared manually, because only a user can know whether it has been handled.
    ByPerson,
    /// Clears when its cause is gone, or when a user clears it to accept the condition.
    Either,
}

impl FindingEnd {
    /// Returns the name used in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ByItself => "by-itself",
            Self::ByPerson => "by-person",
            Self::Either => "either",
        }
    }
}

/// The definition of one kind of finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FindingKind {
    /// The stable name that alerts and users refer to.
    pub name: &'static str,
    /// The default severity.
    pub severity: Severity,
    /// Other possible severities, each with the condition under which it applies.
    pub otherwise: &'static [(Severity, &'static str)],
    /// How the finding is cleared.
    pub end: FindingEnd,
    /// The description. The first sentence states the condition, and the rest its effect on
    /// backups.
    pub meaning: &'static str,
    /// The suggested fix. An individual finding may give a more specific one.
    pub remedy: &'static str,
}

impl FindingKind {
    /// Returns `true` if a finding of this kind can have this severity.
    pub fn allows_severity(&self, severity: Severity) -> bool {
        severity == self.severity || self.otherwise.iter().any(|(other, _)| *other == severity)
    }
}

/// Defines a constant for each finding kind, and `ALL` as a list of them. List the most urgent
/// kinds first. An entry's doc comment becomes its description:
///
/// ```
/// proto_types::finding_kinds! {
///     /// The disk is full. Nothing more is backed up.
///     DISK_FULL = "disk-full", Warning or Critical "where no byte is free", ByItself,
///         "make room";
/// }
/// assert_eq!((ALL[0].name, ALL[0].meaning), (DISK_FULL.name, "The disk is full. Nothing more is backed up."));
/// ```
#[macro_export]
macro_rules! finding_kinds {
    ($(
        $(#[doc = $meaning:literal])+
        $constant:ident = $name:literal, $severity:ident $(or $other:ident $when:literal)*, $end:ident,
            $remedy:literal;
    )+) => {
        $(
            $(#[doc = $meaning])+
            pub const $constant: $crate::FindingKind = $crate::FindingKind {
                name: $name,
                severity: $crate::Severity::$severity,
                otherwise: &[$(($crate::Severity::$other, $when)),*],
                end: $crate::FindingEnd::$end,
                // Each doc comment line starts with a space.
                meaning: concat!($($meaning),+).trim_ascii(),
                remedy: $remedy,
            };
        )+
        /// All of this table.
        pub const ALL: &[$crate::FindingKind] = &[$($constant),+];
    };
}
