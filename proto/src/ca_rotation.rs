//! Client-side verification of a CA rotation.
//!
//! Trust moves to a new root only through a *link*: a certificate for the new root's key, signed by
//! the old root. A coordinator's claim alone is never enough. The link also lets clients that trust
//! only the old root verify chains under the new one.

use crate::authority::is_link;
use crate::error::ApiError;
use crate::v1;

/// The current and previous CAs, as reported by the fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaHistory {
    /// Number of the newest CA, starting at 0.
    pub number: u32,
    /// The newest CA's root certificate (DER).
    pub root: Vec<u8>,
    /// The previous CAs, oldest first.
    pub former: Vec<FormerRoot>,
}

/// The root of a CA that has been replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerRoot {
    /// The root certificate (DER).
    pub certificate: Vec<u8>,
    /// Certificate (DER) for the next root's key, signed by this root. Empty if the root did not
    /// change.
    pub link: Vec<u8>,
    /// Whether the CA is retired, so that its certificates are no longer accepted.
    pub ended: bool,
}

impl From<v1::GetAuthorityResponse> for CaHistory {
    fn from(message: v1::GetAuthorityResponse) -> Self {
        let former = message.former.into_iter().map(|former| FormerRoot {
            certificate: former.certificate.to_vec(),
            link: former.link.to_vec(),
            ended: former.ended,
        });
        Self { number: message.number, root: message.root.to_vec(), former: former.collect() }
    }
}

/// Returns the roots that a client that trusts `trusted` should trust from now on: the newest root,
/// followed by previous roots that are not retired. A root is accepted only if it is already
/// trusted or is linked from an accepted root.
///
/// # Errors
/// Fails with `UNAUTHENTICATED` if no trusted root leads to the newest one. The server may be an
/// impostor.
pub fn resolve_trusted_roots(
    trusted: &[Vec<u8>],
    ca_history: &CaHistory,
) -> Result<Vec<Vec<u8>>, ApiError> {
    let roots: Vec<&Vec<u8>> = ca_history
        .former
        .iter()
        .map(|former| &former.certificate)
        .chain([&ca_history.root])
        .collect();
    let mut is_trusted: Vec<bool> = roots.iter().map(|root| trusted.contains(root)).collect();
    for (at, former) in ca_history.former.iter().enumerate() {
        let next = roots[at + 1];
        let names_next = if former.link.is_empty() {
            former.certificate == *next
        } else {
            is_link(&former.certificate, &former.link, next)
        };
        is_trusted[at + 1] |= is_trusted[at] && names_next;
    }
    if !is_trusted[ca_history.former.len()] {
        return Err(ApiError::new(
            proto_types::Code::Unauthenticated,
            "the coordinators present a new root certificate that is not signed by the CA that \
             this machine trusts: do not trust these coordinators, and compare their \
             tls/ca.pem with yours",
        ));
    }
    let mut from_now_on = vec![ca_history.root.clone()];
    for (at, former) in ca_history.former.iter().enumerate().rev() {
        if is_trusted[at] && !former.ended && !from_now_on.contains(&former.certificate) {
            from_now_on.push(former.certificate.clone());
        }
    }
    Ok(from_now_on)
}

#[cfg(test)]
#[path = "ca_rotation_tests.rs"]
mod tests;
