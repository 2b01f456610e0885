//! CA numbering and link certificates for CA rotation.
//!
//! Each CA's number is part of its name. A link is a cross-signed certificate with which a client
//! that trusts an older root can verify certificates issued under a newer one.

use proto_types::LogTime;
use proto_types::env::Random;
use rcgen::Issuer;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{X509Certificate, X509Name};

use super::{
    IntermediateCa, PrivateKey, RootCa, authority_params, certificate_pem, certificates_of,
    not_after, parse, set_validity, signing_error,
};
use crate::error::ApiError;
use crate::identity::SUFFIX;

/// Separator before the number at the end of a CA's name. The first CA has no number.
const NUMBER: &str = " number ";
/// Maximum number of previous roots and links in a chain, which covers the last two roots.
const OLDER_MAX: usize = 4;

impl RootCa {
    /// Cross-signs the successor root's key and returns the link certificate (DER).
    pub fn link(
        &self,
        successor: &Self,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<Vec<u8>, ApiError> {
        self.cross_sign((&successor.certificate, &successor.key), 1, now, random)
    }

    /// Adds a cross-signed copy of the next intermediate to its chain, if this root [needs one](needs_bridge).
    pub fn bridge(
        &self,
        next: IntermediateCa,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<IntermediateCa, ApiError> {
        if !needs_bridge(&self.certificate) || next.root == self.certificate {
            return Ok(next);
        }
        let bridge = self.cross_sign((&next.certificate, &next.key), 0, now, random)?;
        IntermediateCa::new(next.chain + &certificate_pem(&bridge), next.key)
    }

    /// Certifies another CA's name and key, with room for `below` more CAs.
    fn cross_sign(
        &self,
        (certificate, key): (&[u8], &PrivateKey),
        below: u8,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<Vec<u8>, ApiError> {
        let mut params =
            authority_params(common_name(parse(certificate)?.subject()), below, SUFFIX);
        let end = not_after(&self.certificate)?.min(not_after(certificate)?);
        set_validity(&mut params, now, end, random);
        let der = CertificateDer::from(self.certificate.as_slice());
        let issuer =
            Issuer::from_ca_cert_der(&der, &*self.key.0).map_err(|error| signing_error(&error))?;
        let signed = params.signed_by(&*key.0, &issuer).map_err(|error| signing_error(&error))?;
        Ok(signed.der().to_vec())
    }
}

impl IntermediateCa {
    /// Extends the chain so that clients that trust only an older root can verify it.
    ///
    /// `link` is the link to this CA's root, and is empty if the root has not changed. `above` is
    /// the previous chain above the coordinators' CA certificate: its root, followed by the older
    /// links and roots.
    pub fn with_link(self, link: &[u8], above: &[Vec<u8>]) -> Result<Self, ApiError> {
        let (mut chain, known) = match link {
            [] => (self.chain, 1),
            link => (self.chain + &certificate_pem(link), 0),
        };
        for der in above.iter().skip(known).take(OLDER_MAX) {
            chain.push_str(&certificate_pem(der));
        }
        Self::new(chain, self.key)
    }

    /// Returns the chain above this CA's certificate: its root, followed by the older links and
    /// roots. It cannot fail, because the chain was already parsed.
    pub fn issuer_chain(&self) -> Result<Vec<Vec<u8>>, ApiError> {
        let chain = certificates_of(self.chain.as_bytes())?;
        Ok(chain.iter().skip(1).map(|der| der.to_vec()).collect())
    }

    /// Returns the roots (DER) that can verify this CA, starting with its own. It cannot fail,
    /// because the chain was already parsed.
    pub fn roots(&self) -> Result<Vec<Vec<u8>>, ApiError> {
        let is_root =
            |der: &Vec<u8>| parse(der).is_ok_and(|parsed| parsed.verify_signature(None).is_ok());
        Ok(self.issuer_chain()?.into_iter().filter(is_root).collect())
    }
}

/// Returns whether a root (DER) has no room for a link below it, like those of releases up to 0.4.0.
/// Standard TLS libraries enforce that limit.
pub fn needs_bridge(root: &[u8]) -> bool {
    let limit =
        |root: X509Certificate<'_>| root.basic_constraints().ok()??.value.path_len_constraint;
    parse(root).ok().and_then(limit) == Some(1)
}

/// Orders a server's chain for clients that follow the first possible issuer, as OpenSSL does.
///
/// While two roots are `trusted` (newest first), a client may know only the older one, so a
/// [bridge](RootCa::bridge) to it comes first. The roots, which only pinning needs, come last.
pub(crate) fn presented_order(chain: &mut [CertificateDer<'static>], trusted: &[Vec<u8>]) {
    let Some((leaf, above)) = chain.split_first_mut() else { return };
    let (leaf, older) = (parse(leaf).ok(), trusted.get(1).and_then(|root| parse(root).ok()));
    let is_bridge = |it: &X509Certificate<'_>| {
        older.as_ref().is_some_and(|root| root.subject() == it.issuer())
            && leaf
                .as_ref()
                .is_some_and(|leaf| leaf.verify_signature(Some(it.public_key())).is_ok())
    };
    above.sort_by_cached_key(|der| match parse(der) {
        Ok(it) if it.subject() == it.issuer() => 2,
        Ok(it) if is_bridge(&it) => 0,
        _ => 1,
    });
}

/// Returns `true` if `link` certifies the key of the root `next` and is signed by the root
/// `former`. All three are DER.
pub(crate) fn is_link(former: &[u8], link: &[u8], next: &[u8]) -> bool {
    let (Ok(former), Ok(link), Ok(next)) = (parse(former), parse(link), parse(next)) else {
        return false;
    };
    link.is_ca()
        && next.is_ca()
        && link.subject().as_raw() == next.subject().as_raw()
        && link.public_key().raw == next.public_key().raw
        && link.verify_signature(Some(former.public_key())).is_ok()
        && next.verify_signature(None).is_ok()
}

/// Appends the number to a CA's name. The first CA has none, for compatibility with names from
/// before CA rotation existed.
pub(super) fn numbered(name: String, number: u32) -> String {
    // A common name has at most 64 characters.
    if number == 0 {
        name
    } else {
        format!("{}{NUMBER}{number}", name.trim_start_matches("strongroom "))
    }
}

fn common_name<'a>(name: &'a X509Name<'_>) -> &'a str {
    name.iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default()
}

/// Returns the number in a CA's name, or 0 if there is none.
pub(super) fn number_in(name: &X509Name<'_>) -> u32 {
    let number = common_name(name).rsplit_once(NUMBER);
    number.and_then(|(_, number)| number.parse().ok()).unwrap_or(0)
}
