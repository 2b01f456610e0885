//! Parses the fleet's current and previous recovery keys.

use bundle::{PreviousRecoveryKey, RecoveryPublic};
use proto::v1;
use proto_types::Code;

use crate::{Error, Result};

pub(crate) fn invalid_response(what: &str) -> Error {
    Error::new(Code::Internal, format!("invalid response from the coordinator: {what}"))
}

fn public(hpke: &[u8], signing: &[u8]) -> Result<RecoveryPublic> {
    let half = |bytes: &[u8]| {
        <[u8; 32]>::try_from(bytes)
            .map_err(|_| invalid_response("a recovery key must consist of two 32-byte keys"))
    };
    Ok(RecoveryPublic { hpke: half(hpke)?, signing: half(signing)? })
}

/// Returns the recovery key that the coordinators report.
pub(crate) fn recovery_of(answer: &v1::GetKeyStatusResponse) -> Result<RecoveryPublic> {
    public(&answer.recovery_hpke, &answer.recovery_signing)
}

/// Parses a previous recovery key and its signature of the successor.
pub(crate) fn former_of(row: &v1::FormerRecoveryKey) -> Result<PreviousRecoveryKey> {
    let signature = row.signature[..]
        .try_into()
        .map_err(|_| invalid_response("a signature must be 64 bytes long"))?;
    Ok(PreviousRecoveryKey { key: public(&row.hpke, &row.signing)?, signature })
}
