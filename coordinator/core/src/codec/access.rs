//! Encodes access data and cluster limits, in log entries and in the state.

use std::sync::Arc;

use proto_types::access::PersonalPublicKey;
use proto_types::{ClusterId, KeyFingerprint};

use super::convert::{FieldLocation, WireEntry};
use super::retention::WireSelector;
use super::{DecodeError, decode_versioned, encode_versioned};
use crate::command::{
    AppendAccessEntry, PublishReadKeys, RegisterPersonalKey, SetClusterLimit, ShareReadKeys,
};
use crate::model::{ClusterLimit, KeyEnvelope, KeyPackage, KeyPackages, PackageSource};

/// Length of an envelope: the fingerprint, then the ciphertext.
const ENVELOPE_BYTES: usize = KeyFingerprint::LEN + 80;
const PACKAGES_VERSION: u8 = 1;
const PACKAGES_NAME: &str = "list of key packages";

wire_messages! {
    message WireKeyPackage for KeyPackage {
        bytes keys = 1;
        bytes envelopes = 2;
    }

    message WireRegisterPersonalKey for RegisterPersonalKey {
        bytes key = 1;
    }

    message WireAppendAccessEntry for AppendAccessEntry {
        bytes entry = 1;
        bytes set = 2;
    }

    message WirePublishReadKeys for PublishReadKeys {
        bytes cluster = 1;
        uint64 epoch = 2;
        uint32 lineage = 3;
        message<WireKeyPackage> package = 4;
        bytes acknowledgement = 5;
    }

    message WireShareReadKeys for ShareReadKeys {
        bytes cluster = 1;
        bytes keys = 2;
        bytes envelope = 3;
    }

    message WireSetClusterLimit for SetClusterLimit {
        string user = 1;
        message<WireSelector> limit = 2;
        bool unlisted = 3;
    }

    message WirePersonalKeyEntry for String => PersonalPublicKey {
        #[key] string user = 1;
        #[value] bytes key = 2;
    }

    message WireClusterLimitEntry for String => ClusterLimit {
        #[key] string user = 1;
        #[value] message<WireSelector> limit = 2;
    }

    message WireAcknowledgementEntry for ClusterId => Vec<u8> {
        #[key] bytes cluster = 1;
        #[value] bytes acknowledgement = 2;
    }

    message WireKeyPackageEntry for (ClusterId, u32, String) => KeyPackage {
        #[key] bytes cluster = 1;
        // Zero for a user's package.
        #[key] uint32 lineage = 2;
        // Empty for an agent's package.
        #[key] string user = 3;
        #[value] message<WireKeyPackage> package = 4;
    }
}

wire_wrappers! {
    ClusterLimit.0 as WireSelector;
    ClusterLimit.0 as Option<WireSelector>;
}

wire_structs! {
    message WireKeyPackages {
        list<WireKeyPackageEntry> rows = 1;
    }
}

wire_value!(PersonalPublicKey as Vec<u8>, |key| key.to_vec(), |at, wire| {
    PersonalPublicKey::from_slice(&wire).map_err(|_| at.invalid())
});

wire_value!(
    KeyEnvelope as Vec<u8>,
    |envelope| [&envelope.reader.as_bytes()[..], &envelope.ciphertext].concat(),
    |at, wire| {
        let (reader, ciphertext) = wire.split_at(wire.len().min(KeyFingerprint::LEN));
        let reader = KeyFingerprint::from_bytes(at.array(reader)?);
        Ok(KeyEnvelope { reader, ciphertext: at.array(ciphertext)? })
    }
);

// A list of envelopes is stored as their concatenation.
wire_value!(
    Vec<KeyEnvelope> as Vec<u8>,
    |list| list.iter().flat_map(KeyEnvelope::to_wire).collect(),
    |at, wire| wire.chunks(ENVELOPE_BYTES).map(|envelope| at.decode(envelope.to_vec())).collect()
);

/// Returns the rows for a cluster's key packages.
pub(super) fn package_rows(
    cluster: ClusterId,
    packages: &KeyPackages,
) -> impl Iterator<Item = WireKeyPackageEntry> {
    packages.iter().map(move |(source, package)| match source {
        PackageSource::Agent { lineage } => package.to_entry(&(cluster, *lineage, String::new())),
        PackageSource::User { name, .. } => package.to_entry(&(cluster, 0, name.clone())),
    })
}

/// Decodes one of the [`package_rows`].
pub(super) fn decode_package(
    at: FieldLocation,
    row: WireKeyPackageEntry,
) -> Result<(ClusterId, PackageSource, Arc<KeyPackage>), DecodeError> {
    let ((cluster, lineage, name), package) = KeyPackage::from_entry(at, row)?;
    let is_sorted = package.envelopes.is_sorted_by(|a, b| a.reader < b.reader);
    let source = match (name.is_empty(), package.envelopes.as_slice()) {
        (true, [_, ..]) if is_sorted => PackageSource::Agent { lineage },
        (false, [one]) if lineage == 0 => PackageSource::User { name, reader: one.reader },
        _ => return Err(at.invalid()),
    };
    Ok((cluster, source, Arc::new(package)))
}

/// Encodes a cluster's key packages for the bucket catalog.
pub(crate) fn encode_key_packages(cluster: ClusterId, packages: &KeyPackages) -> Vec<u8> {
    let rows = package_rows(cluster, packages).collect();
    encode_versioned(PACKAGES_VERSION, &WireKeyPackages { rows })
}

/// Decodes the output of [`encode_key_packages`].
pub(crate) fn decode_key_packages(bytes: &[u8]) -> Result<KeyPackages, DecodeError> {
    let list: WireKeyPackages = decode_versioned(PACKAGES_NAME, PACKAGES_VERSION, bytes)?;
    let at = FieldLocation(PACKAGES_NAME, "row");
    let rows = list.rows.into_iter().map(|row| decode_package(at, row));
    rows.map(|row| row.map(|(_, source, package)| (source, package))).collect()
}
