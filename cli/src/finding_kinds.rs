//! The combined catalog of coordinator and agent finding kinds. It is the source for
//! `strongroom explain` and `docs/findings.md`.

use proto_types::FindingKind;

/// The component that reports a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindingReporter {
    Coordinator,
    Agent,
}

impl FindingReporter {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Agent => "agent",
        }
    }

    /// Returns the commands that show the component's log in a standard `deploy` installation.
    pub const fn logs(self) -> &'static [&'static str] {
        match self {
            Self::Coordinator => &[
                "journalctl -u strongroom-coordinator -e",
                "kubectl logs -n strongroom strongroom-0",
            ],
            Self::Agent => &[
                "journalctl -u strongroom-agent -e",
                "kubectl logs -n strongroom-agent deployment/strongroom-agent",
            ],
        }
    }

    /// Returns the config key of the component's directory and its path in a standard `deploy`
    /// installation.
    pub const fn directory(self) -> (&'static str, &'static str) {
        match self {
            Self::Coordinator => ("data_dir", "/var/lib/strongroom/coordinator/data"),
            Self::Agent => ("state_dir", "/var/lib/strongroom/agent/state"),
        }
    }
}

/// Returns all finding kinds. Each table lists the most urgent first.
pub fn all() -> impl Iterator<Item = (FindingReporter, &'static FindingKind)> {
    let coordinators = coordinator::finding_kinds::ALL.iter();
    let agents = agent::health::findings::tables().flatten();
    coordinators
        .map(|kind| (FindingReporter::Coordinator, kind))
        .chain(agents.map(|kind| (FindingReporter::Agent, kind)))
}

/// Describes a kind's severity, including the conditions under which it differs.
pub fn severities(kind: &FindingKind) -> String {
    let others = kind.otherwise.iter();
    let others = others.map(|(severity, when)| format!("; {} {when}", severity.as_str()));
    kind.severity.as_str().to_owned() + &others.collect::<String>()
}

/// Returns the first sentence of a finding's description.
pub fn first_sentence(meaning: &str) -> &str {
    meaning.find(". ").map_or(meaning, |end| &meaning[..=end])
}
