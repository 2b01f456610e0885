//! How trust moves from one root to the next: by the word of the one before, and by nothing that a
//! coordinator says. That word is a certificate of the new root's key, signed by the old root (a
//! *link*); it also lets those who know the old root only check chains below the new one.

use crate::authority::is_link;
use crate::error::ApiError;
use crate::v1;

/// What the fleet says of its certificate authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authorities {
    /// Number of the newest; 0: it is the first one.
    pub number: u32,
    /// Certificate of its root (DER).
    pub root: Vec<u8>,
    /// Those before it, oldest first.
    pub former: Vec<FormerRoot>,
}

/// A root that another one followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerRoot {
    /// Its certificate (DER).
    pub certificate: Vec<u8>,
    /// The next root's key, certified by this one (DER); empty where the root stayed.
    pub link: Vec<u8>,
    /// Whether nothing counts any more that it certified.
    pub ended: bool,
}

impl From<v1::GetAuthorityResponse> for Authorities {
    fn from(message: v1::GetAuthorityResponse) -> Self {
        let former = message.former.into_iter().map(|former| FormerRoot {
            certificate: former.certificate.to_vec(),
            link: former.link.to_vec(),
            ended: former.ended,
        });
        Self { number: message.number, root: message.root.to_vec(), former: former.collect() }
    }
}

/// Whom somebody who trusts `trusted` is to trust from now on, the newest root first: that one, and the
/// one before for as long as it counts. Nobody is believed who was not named by one who is.
///
/// # Errors
/// `UNAUTHENTICATED` when no trusted root leads to the newest one: whoever says so may be an impostor.
pub fn follow(trusted: &[Vec<u8>], said: &Authorities) -> Result<Vec<Vec<u8>>, ApiError> {
    let roots: Vec<&Vec<u8>> =
        said.former.iter().map(|former| &former.certificate).chain([&said.root]).collect();
    let mut believed: Vec<bool> = roots.iter().map(|root| trusted.contains(root)).collect();
    for (at, former) in said.former.iter().enumerate() {
        let next = roots[at + 1];
        let names_next = if former.link.is_empty() {
            former.certificate == *next
        } else {
            is_link(&former.certificate, &former.link, next)
        };
        believed[at + 1] |= believed[at] && names_next;
    }
    if !believed[said.former.len()] {
        return Err(ApiError::new(
            proto_types::Code::Unauthenticated,
            "the coordinators present a root certificate that the trusted root did not sign: do \
             not trust them, and compare their tls/ca.pem with yours",
        ));
    }
    let mut from_now_on = vec![said.root.clone()];
    for (at, former) in said.former.iter().enumerate().rev() {
        if believed[at] && !former.ended && !from_now_on.contains(&former.certificate) {
            from_now_on.push(former.certificate.clone());
        }
    }
    Ok(from_now_on)
}

#[cfg(test)]
#[path = "succession_tests.rs"]
mod tests;
