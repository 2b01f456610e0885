//! Describes a drill record, and checks its signature.

use backup::keys::pin_store::KnownHeads;
use proto::v1;
use proto_types::{BackupId, ClusterId, DrillResult, FleetId, KeyFingerprint, SigningPublicKey};
use serde::Serialize;

use crate::datetime::format_millis;

/// How far the signature of a drill record is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillSignature {
    /// Made with the cluster's signing key, which is pinned on this machine.
    Verified,
    /// Made with the key that the coordinators list for the cluster. This machine has no pin.
    Unpinned,
    /// Made with a key that is no longer the cluster's signing key.
    OldKey,
    /// Made with a certificate that names the user. The certificate's issuer is not checked.
    UserCertificate,
    /// Made with a key that contradicts this machine's pin.
    WrongKey,
    /// Does not match the record.
    Invalid,
}

impl DrillSignature {
    /// Returns whether the signature is evidence against the record.
    pub const fn is_bad(self) -> bool {
        matches!(self, Self::WrongKey | Self::Invalid)
    }

    fn check(drill: &v1::Drill, cluster: &v1::Cluster, fleet: FleetId, pins: &KnownHeads) -> Self {
        let id = ClusterId::from_slice(&cluster.cluster_id).ok();
        let Some(id) = id.filter(|id| drill.has_valid_signature(fleet, *id)) else {
            return Self::Invalid;
        };
        if !drill.user.is_empty() {
            return Self::UserCertificate;
        }
        let Ok(signer) = SigningPublicKey::from_slice(&drill.signer) else { return Self::Invalid };
        let known = pins.cluster(id);
        match known.and_then(|known| known.signing_key) {
            // This machine knows the name as another cluster.
            _ if pins.check_name(fleet, &cluster.name, id).is_err() => Self::WrongKey,
            _ if known.is_some_and(|known| known.has_replaced(&signer)) => Self::OldKey,
            Some(pinned) if pinned != signer => Self::WrongKey,
            _ if drill.signer != cluster.signing_key => Self::OldKey,
            Some(_) => Self::Verified,
            None => Self::Unpinned,
        }
    }
}

/// A recorded drill.
#[derive(Debug, Serialize)]
pub struct DrillReport {
    pub point: String,
    pub passed: bool,
    /// An error code, and the sources that it concerns.
    pub error: Option<String>,
    /// `decrypt`, `validate` or `restore`.
    pub depth: &'static str,
    pub items: u64,
    pub duration_ms: u64,
    /// By the signer's clock. The signature covers it.
    pub finished: String,
    /// `None` if the cluster's agent ran the drill.
    pub user: Option<String>,
    pub signature: DrillSignature,
    /// SHA-256 of the agent's signing key, or of the user's certificate.
    pub signer: String,
}

impl DrillReport {
    pub(super) fn new(
        drill: &v1::Drill,
        cluster: &v1::Cluster,
        fleet: FleetId,
        pins: &KnownHeads,
    ) -> Self {
        let result = drill.result.clone().unwrap_or_default();
        Self {
            point: BackupId::new(&cluster.name, result.sequence).to_string(),
            passed: drill.result.is_some() && result.error.is_empty(),
            depth: DrillResult::try_from(&result).map_or("unknown", |it| it.depth.as_str()),
            error: Some(result.error).filter(|error| !error.is_empty()),
            items: result.items,
            duration_ms: result.duration_ms,
            finished: format_millis(result.finished_ms),
            user: Some(drill.user.clone()).filter(|user| !user.is_empty()),
            signature: DrillSignature::check(drill, cluster, fleet, pins),
            signer: KeyFingerprint::of(&drill.signer).to_string(),
        }
    }
}
