//! Reports to users that the agent's cluster key or signing key was lost, invalid or replaced.
//!
//! A notice is saved next to the keys before the change is made, and raised as a finding when the
//! agent connects or with the next backup. It stays open until a user clears it, because the
//! required action happens outside strongroom.

use proto::v1;
use proto_types::FindingKind;
use proto_types::shared_finding_kinds::KEY_LINEAGE_BEGUN;

use crate::finding_kinds::{
    SIGNING_KEY_FOUND, STORE_SECRET_CHANGED, STORE_SECRET_CREATED, STORE_SECRET_REPLACED,
};
use crate::keys::cluster_key::KekChange;

/// A key event that must be reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyNotice {
    /// The cluster key was missing.
    Created,
    /// The cluster key file did not contain a valid KEK.
    Replaced,
    /// The cluster key was replaced outside the agent.
    ByHand,
    /// The KEK of the newest backup is unknown.
    LineageBegun,
    /// The signing key was lost and was recovered from a key bundle.
    SigningKeyFound,
}

const ALL: [KeyNotice; 5] = [
    KeyNotice::Created,
    KeyNotice::Replaced,
    KeyNotice::ByHand,
    KeyNotice::LineageBegun,
    KeyNotice::SigningKeyFound,
];

impl KeyNotice {
    pub(crate) const fn of(change: KekChange) -> Self {
        match change {
            KekChange::Created => Self::Created,
            KekChange::Replaced => Self::Replaced,
            KekChange::ByHand => Self::ByHand,
        }
    }

    const fn kind(self) -> &'static FindingKind {
        match self {
            Self::Created => &STORE_SECRET_CREATED,
            Self::Replaced => &STORE_SECRET_REPLACED,
            Self::ByHand => &STORE_SECRET_CHANGED,
            Self::LineageBegun => &KEY_LINEAGE_BEGUN,
            Self::SigningKeyFound => &SIGNING_KEY_FOUND,
        }
    }

    /// Returns the stored form of the notice, which is its finding kind.
    pub(crate) const fn stored_name(self) -> &'static str {
        self.kind().name
    }

    pub(crate) fn from_stored_name(word: &str) -> Option<Self> {
        ALL.into_iter().find(|notice| notice.stored_name() == word)
    }

    pub(crate) fn finding(self) -> v1::Finding {
        let message = match self {
            Self::Created => {
                "the cluster key (kek.key) was missing: the agent created a new key, which \
                 decrypts all backups from now on"
            }
            Self::Replaced => {
                "the cluster key (kek.key) was truncated or damaged: the agent created a new key, \
                 which decrypts all backups from now on; the old file is kept as kek.unusable"
            }
            Self::ByHand => {
                "the cluster key (kek.key) was changed outside the agent: the agent now uses the new key"
            }
            Self::LineageBegun => {
                "the agent does not have the cluster key for earlier backups, so it started a new \
                 lineage with a full backup; to decrypt older backups, use a copy of the old \
                 cluster key or the recovery key"
            }
            Self::SigningKeyFound => {
                "signing.key was missing: the agent recovered it from the latest key bundle"
            }
        };
        backup::source::findings::raise(self.kind(), "", message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_round_trip_and_include_a_remedy() {
        for notice in ALL {
            assert_eq!(KeyNotice::from_stored_name(notice.stored_name()), Some(notice));
            let finding = notice.finding();
            assert!(
                finding.remedy.contains("finding clear") || finding.remedy.contains("strongroom")
            );
            assert!(finding.message.len() < 1024 && finding.remedy.len() < 1024);
        }
        assert_eq!(KeyNotice::from_stored_name("store-secret"), None);
    }
}
