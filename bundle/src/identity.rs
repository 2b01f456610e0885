//! Checks that a bundle file belongs to the expected fleet, cluster and backup, that a trusted key
//! signed it (origin), and that it is not older than a backup seen before (freshness). Performs no
//! I/O. The caller stores the pinned keys and the newest known backups.

use proto_types::{
    BundleFormat, BundleId, BundleKind, ClearHeader, ClusterId, Epoch, FleetId, HeaderError,
    KeyFingerprint, LogTime, Sequence, SignedHeader, SigningPublicKey,
};

use crate::OpenError;

/// The owner and creation time that are recorded in a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BundleIdentity {
    /// ID of the fleet.
    pub fleet: FleetId,
    /// ID of the cluster.
    pub cluster: ClusterId,
    /// Number of times the key chain was restarted. Must match the keyring's lineage.
    pub lineage: u32,
    /// Sequence number of the backup, starting at 1.
    pub sequence: Sequence,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Creation time according to the agent's clock.
    pub created: LogTime,
}

/// The properties that a reader expects of a bundle file. Fields that are `None` are not checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BundleExpectation {
    /// Expected bundle kind.
    pub kind: Option<BundleKind>,
    /// Expected fleet.
    pub fleet: Option<FleetId>,
    /// Expected cluster.
    pub cluster: Option<ClusterId>,
    /// Expected backup sequence number.
    pub sequence: Option<Sequence>,
    /// Expected bundle ID.
    pub id: Option<BundleId>,
    /// The cluster's pinned signing key. Without it, the origin is unverified.
    pub signer: Option<SigningPublicKey>,
}

impl BundleExpectation {
    /// Expects nothing. Integrity is still checked, but the origin is unverified.
    pub fn anything() -> Self {
        Self::default()
    }
    /// Expects a file of this fleet and cluster.
    pub fn of(fleet: FleetId, cluster: ClusterId) -> Self {
        Self { fleet: Some(fleet), cluster: Some(cluster), ..Self::default() }
    }
    /// Also requires a signature by this key.
    #[must_use]
    pub fn signed_by(self, signer: SigningPublicKey) -> Self {
        Self { signer: Some(signer), ..self }
    }
    /// Also requires this backup sequence number.
    #[must_use]
    pub fn at(self, sequence: Sequence) -> Self {
        Self { sequence: Some(sequence), ..self }
    }
    /// Also requires this bundle ID.
    #[must_use]
    pub fn with_id(self, id: BundleId) -> Self {
        Self { id: Some(id), ..self }
    }
    /// Also requires this kind. Functions that decrypt one kind of bundle set it themselves.
    #[must_use]
    pub fn of_kind(self, kind: BundleKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    /// Verifies a header's signature, and checks its kind, fleet, cluster, signer and sequence
    /// number. The ID is checked separately, by code that has the file's bytes.
    pub fn check(&self, signed: &SignedHeader) -> Result<BundleOrigin, OpenError> {
        let header = signed.header();
        // Check the header's own signature first, so that a damaged header is not reported as
        // another cluster's or as a rollback.
        signed.verify(&header.signer)?;
        self.check_names(header)?;
        let origin = match self.signer {
            Some(signer) => {
                signed.verify(&signer)?;
                BundleOrigin::Proven
            }
            None => BundleOrigin::Unproven(header.signer.fingerprint()),
        };
        match self.sequence {
            Some(expected) if expected != header.sequence => {
                Err(OpenError::WrongSequence { expected, found: header.sequence })
            }
            _ => Ok(origin),
        }
    }

    fn check_names(&self, header: &ClearHeader) -> Result<(), OpenError> {
        if let Some(expected) = self.kind.filter(|kind| *kind != header.kind) {
            return Err(OpenError::WrongKind { expected, found: header.kind });
        }
        if let Some(expected) = self.fleet.filter(|fleet| *fleet != header.fleet) {
            return Err(OpenError::WrongFleet { expected, found: header.fleet });
        }
        if let Some(expected) = self.cluster.filter(|cluster| *cluster != header.cluster) {
            return Err(OpenError::WrongCluster { expected, found: header.cluster });
        }
        Ok(())
    }
}

/// Whether the creator of a file is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BundleOrigin {
    /// Signed by the pinned key.
    Proven,
    /// Signed by this key, which is not pinned. The user must compare the fingerprint.
    Unproven(KeyFingerprint),
}

/// Whether a backup is verified to be the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Not older than a previously seen head.
    Proven,
    /// No head was seen before, so there is nothing to compare with.
    Unproven,
}

/// Compares a manifest that was returned as the newest with the newest one seen before.
///
/// # Errors
/// Returns [`OpenError::Rollback`] if it is older, and [`OpenError::Forked`] if it is a different
/// manifest for the same backup.
pub fn check_freshness(
    known_head: Option<(Sequence, BundleId)>,
    offered: (Sequence, BundleId),
) -> Result<Freshness, OpenError> {
    let Some((sequence, manifest)) = known_head else {
        return Ok(Freshness::Unproven);
    };
    if offered.0 < sequence {
        return Err(OpenError::Rollback { known: sequence, offered: offered.0 });
    }
    if offered.0 == sequence && offered.1 != manifest {
        return Err(OpenError::Forked { sequence, known: manifest, offered: offered.1 });
    }
    Ok(Freshness::Proven)
}

/// Returns the header for a new file, with the body fields still empty.
pub(crate) fn blank_header(
    kind: BundleKind,
    identity: &BundleIdentity,
    signer: SigningPublicKey,
) -> ClearHeader {
    ClearHeader {
        format: BundleFormat::V1,
        kind,
        suite: proto_types::SUITE_AES256GCM_HKDF_SHA256,
        fleet: identity.fleet,
        cluster: identity.cluster,
        lineage: identity.lineage,
        sequence: identity.sequence,
        epoch: identity.epoch,
        created: identity.created,
        body_bytes: 0,
        blob_count: 0,
        body_sha256: [0; 32],
        signer,
        predecessor: BundleId::ZERO,
        base: BundleId::ZERO,
        recovery_key: KeyFingerprint::ZERO,
        kek_generation: proto_types::Generation::default(),
        dek_ids: Vec::new(),
    }
}

/// Returns the error for an invalid header field.
pub(crate) fn bad_field(field: &'static str) -> OpenError {
    OpenError::Header(HeaderError::Field { field })
}
