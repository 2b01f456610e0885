//! Reports how far the origin and freshness of a decrypted backup are verified.

use backup::OpenedBackup;
use bundle::{BundleOrigin, Freshness};
use proto_types::Sequence;
use serde::Serialize;

use crate::Observer;

/// The verification status of a decrypted backup.
#[derive(Debug, Clone, Serialize)]
pub struct TrustView {
    /// `proven`, or `unproven` if the signing key is not, or no longer, pinned on this machine.
    pub origin: &'static str,
    /// Whether a user on this machine has replaced the pinned signing key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub signer_replaced: bool,
    /// Fingerprint of the signing key, for the user to compare. Empty for a server's own file.
    pub signer: String,
    /// `proven`, `unproven`, or `None` if the latest backup was not requested.
    pub freshness: Option<&'static str>,
    /// The latest sequence number seen on this machine, if it is newer than this backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer_seen: Option<u64>,
    /// Whether this is a safety file instead of a backup.
    pub safety_file: bool,
    /// Items that are lost because the file is damaged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// Items that are omitted because they contain a strongroom key, which a personal key cannot decrypt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<String>,
}

impl TrustView {
    /// Returns the status of `opened`.
    pub fn of(opened: &OpenedBackup) -> Self {
        let is_unsigned = opened.info().is_server_file() && !opened.is_safety_file();
        Self {
            origin: match opened.origin() {
                _ if is_unsigned => "unproven",
                BundleOrigin::Proven => "proven",
                BundleOrigin::Unproven(_) => "unproven",
            },
            signer_replaced: opened.is_signer_replaced(),
            signer: if is_unsigned {
                String::new()
            } else {
                opened.signer().fingerprint().to_string()
            },
            freshness: opened.freshness().map(|freshness| match freshness {
                Freshness::Proven => "proven",
                Freshness::Unproven => "unproven",
            }),
            newer_seen: opened.newer_seen().map(Sequence::get),
            safety_file: opened.is_safety_file(),
            lost: opened.lost().to_vec(),
            withheld: opened.withheld().to_vec(),
        }
    }

    /// Reports the problems and the summary.
    pub fn warn(&self, observer: &dyn Observer) {
        self.warn_of_problems(observer);
        if let Some(summary) = self.summary() {
            observer.note(&summary);
        }
    }

    /// Returns the note for a backup that is not the newest.
    pub fn older_backup_note(&self) -> Option<String> {
        Some(format!(
            "using an older backup, as requested; the newest known backup is @{}",
            self.newer_seen?
        ))
    }

    /// Returns whether pinning the cluster's signing key would verify the backup's origin.
    pub fn needs_pin(&self) -> bool {
        self.origin == "unproven" && !self.signer_replaced && !self.signer.is_empty()
    }

    /// Reports a replaced signing key, a safety file, or a backup that is not the newest.
    pub fn warn_of_problems(&self, observer: &dyn Observer) {
        if self.safety_file {
            observer.note("this is a safety file: it holds the data that a restore overwrote");
        } else if let Some(note) = self.older_backup_note() {
            observer.note(&note);
        }
        if !self.withheld.is_empty() {
            observer.warn(&format!(
                "omitting items that contain a strongroom key, which need --kek or the shares: {}",
                backup::text::escape::plain(&crate::name_list::first_names(&self.withheld))
            ));
        }
        if self.signer_replaced {
            observer.warn(&format!(
                "origin: unverified. This backup is signed by {}, a signing key that has been replaced. That is \
                 expected for older backups, but anyone who has the old key could have forged it",
                self.signer
            ));
        }
    }

    /// Returns a one-line summary of the checks that this machine cannot make yet, which is normal
    /// on first use.
    pub fn summary(&self) -> Option<String> {
        let origin = (self.origin == "unproven" && !self.signer_replaced).then(|| {
            match self.signer.as_str() {
                "" => "origin: unverified (the file is not signed)".to_owned(),
                signer => format!("origin: unverified (signing key {signer} is not pinned)"),
            }
        });
        // A user who asks for an earlier time knows that newer backups exist.
        let freshness =
            (self.freshness == Some("unproven") && self.newer_seen.is_none()).then(|| {
                "freshness: unverified (this machine has no record of earlier backups)".to_owned()
            });
        let parts: Vec<String> = origin.into_iter().chain(freshness).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}
