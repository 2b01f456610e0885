//! The fleet's X.509 certificate authority (CA).
//!
//! The root's private key is stored only encrypted to the recovery key. The coordinators hold an
//! intermediate CA, with which they issue one certificate per principal. Identities are DNS names
//! (`crate::identity`), and name constraints limit both CAs to those names.

use std::time::Duration;

use proto_types::env::Random;
use proto_types::{Code, FleetId, LogTime, Sha256};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, PublicKeyData, SerialNumber, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivatePkcs8KeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

use crate::error::ApiError;
use crate::identity::{Identity, Principal, SUFFIX};
use link::{number_in, numbered};

mod link;

pub use link::needs_bridge;
pub(crate) use link::{is_link, presented_order};

/// Prefix of the generation number in a certificate's subject.
const GENERATION: &str = "generation ";
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const YEAR_MS: u64 = 365 * DAY_MS + DAY_MS / 4;
/// Validity period of a root certificate.
const ROOT_MS: u64 = 20 * YEAR_MS;
/// Validity period of an intermediate CA. No certificate that it issues outlives it.
const INTERMEDIATE_MS: u64 = 5 * YEAR_MS;
/// How long before the intermediate CA expires that users are warned.
pub const EXPIRY_WARNING_MS: u64 = YEAR_MS;

/// The generation and lifetime of a certificate to issue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateTerms {
    /// The principal's enrollment that the certificate belongs to. It is 0 for certificates created
    /// with the fleet's initial files.
    pub generation: u32,
    /// Lifetime in milliseconds. It is capped at the intermediate's expiry.
    pub life_ms: u64,
}

impl CertificateTerms {
    /// Returns the defaults for a principal's first certificate, issued directly by the CA.
    pub const fn first(party: &Principal) -> Self {
        Self { generation: 0, life_ms: default_life_ms(party) }
    }

    /// Returns the terms for the fleet's first admin. The fleet enrolls this admin itself, so the
    /// generation is 1.
    pub const fn first_admin(party: &Principal) -> Self {
        Self { generation: 1, ..Self::first(party) }
    }
}

/// Returns the default certificate lifetime. Coordinators get the longest, so that a fleet that was
/// shut down for months can restart without intervention.
pub const fn default_life_ms(party: &Principal) -> u64 {
    match party {
        Principal::Coordinator(_) => YEAR_MS,
        Principal::Agent(_) | Principal::User { .. } => 90 * DAY_MS,
    }
}

/// A certificate's issue time, expiry, generation and issuing CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateMetadata {
    /// See [`CertificateTerms`].
    pub generation: u32,
    /// Number of the issuing CA. It is 0 for the fleet's first CA and for an external CA.
    pub authority: u32,
    /// Issue time, with a resolution of one second.
    pub made: LogTime,
    /// Expiry time, with a resolution of one second.
    pub ends: LogTime,
}

impl CertificateMetadata {
    /// Parses a DER certificate. Fails with `UNAUTHENTICATED` if it is malformed.
    pub fn of(der: &[u8]) -> Result<Self, ApiError> {
        let parsed = parse(der)?;
        let unit = parsed.subject().iter_organizational_unit().next();
        let generation = match unit.and_then(|unit| unit.as_str().ok()) {
            None => 0,
            Some(text) => text
                .strip_prefix(GENERATION)
                .and_then(|number| number.parse().ok())
                .ok_or_else(|| unusable_ca_error("a certificate has an invalid generation"))?,
        };
        let at =
            |time: i64| LogTime::from_millis(u64::try_from(time).unwrap_or(0).saturating_mul(1000));
        let validity = parsed.validity();
        Ok(Self {
            generation,
            authority: number_in(parsed.issuer()),
            made: at(validity.not_before.timestamp()).plus_millis(DAY_MS),
            ends: at(validity.not_after.timestamp()),
        })
    }

    /// Returns the renewal time, at two thirds of the lifetime.
    pub fn renewal_time(&self) -> LogTime {
        self.made.plus_millis(self.ends.millis_since(self.made) / 3 * 2)
    }
}

/// Returns a certificate's SHA-256 digest, which tokens pin.
pub fn certificate_digest(der: &[u8]) -> [u8; 32] {
    Sha256::digest(der)
}

/// Encodes a DER certificate as PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    pem::encode_config(
        &pem::Pem::new("CERTIFICATE", der),
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    )
}

/// Parses all certificates in a PEM file. Fails with `UNAUTHENTICATED` if there are none or one is
/// malformed.
pub fn certificates_of(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, ApiError> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    match all {
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) => Err(unusable_ca_error("it contains no certificate")),
        Err(error) => Err(unusable_ca_error(&error.to_string())),
    }
}

/// The key pair of a principal, an intermediate CA or a root CA.
pub struct PrivateKey(Zeroizing<KeyPair>);

impl PrivateKey {
    /// Generates an ECDSA P-256 key.
    pub fn generate() -> Result<Self, ApiError> {
        KeyPair::generate()
            .map(|key| Self(Zeroizing::new(key)))
            .map_err(|error| signing_error(&error))
    }

    /// Parses a PEM key. Fails with `UNAUTHENTICATED` if it is invalid.
    pub fn from_pem(pem: &str) -> Result<Self, ApiError> {
        let key = KeyPair::from_pem(pem);
        key.map(|key| Self(Zeroizing::new(key)))
            .map_err(|error| unusable_ca_error(&error.to_string()))
    }

    /// Parses a PKCS#8 key. Fails with `UNAUTHENTICATED` if it is invalid.
    pub fn from_der(der: &[u8]) -> Result<Self, ApiError> {
        let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(der));
        key.map(|key| Self(Zeroizing::new(key)))
            .map_err(|error| unusable_ca_error(&error.to_string()))
    }

    /// Encodes the key as PEM. Store it only in a file that is readable by its owner alone.
    pub fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.0.serialize_pem())
    }

    /// Returns the key as PKCS#8, for encryption.
    pub fn as_der(&self) -> &[u8] {
        self.0.serialized_der()
    }

    /// Creates a certificate signing request (PKCS#10, DER) for this key. It requests no name,
    /// because the issuer assigns the identity.
    pub fn request(&self) -> Result<Vec<u8>, ApiError> {
        let request = CertificateParams::default().serialize_request(&*self.0);
        request.map(|request| request.der().to_vec()).map_err(|error| signing_error(&error))
    }
}

/// The fleet's root CA with its private key. It is held in memory only while an intermediate is
/// signed.
pub struct RootCa {
    key: PrivateKey,
    certificate: Vec<u8>,
}

impl RootCa {
    /// Generates the root for the fleet's CA with this number, which is 0 for a new fleet.
    pub fn create(
        fleet: FleetId,
        number: u32,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<Self, ApiError> {
        let key = PrivateKey::generate()?;
        let name = numbered(format!("strongroom fleet {fleet} root"), number);
        // After a rotation, the link to the next root and its intermediate are below this root.
        let mut params = authority_params(&name, 2, SUFFIX);
        set_validity(&mut params, now, now.plus_millis(ROOT_MS), random);
        let certificate = params.self_signed(&*key.0).map_err(|error| signing_error(&error))?;
        Ok(Self { key, certificate: certificate.der().to_vec() })
    }

    /// Loads a root from its certificate (DER) and its private key (PKCS#8), as decrypted with the
    /// recovery key. Fails with `UNAUTHENTICATED` if they do not match.
    pub fn reopen(certificate: &[u8], key: &[u8]) -> Result<Self, ApiError> {
        let key = PrivateKey::from_der(key)?;
        if !is_key_of(&key, certificate)? {
            return Err(unusable_ca_error("the root key does not match the root certificate"));
        }
        Ok(Self { key, certificate: certificate.to_vec() })
    }

    /// Returns the root certificate (DER), which all principals trust.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Returns the private key. It must be encrypted only to the recovery key.
    pub const fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// Issues a new intermediate for the coordinators, as part of the CA with this number.
    pub fn intermediate(
        &self,
        fleet: FleetId,
        number: u32,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<IntermediateCa, ApiError> {
        let key = PrivateKey::generate()?;
        let name = numbered(format!("strongroom fleet {fleet} coordinators"), number);
        let mut params = authority_params(&name, 0, &format!("{fleet}.{SUFFIX}"));
        let end = now.plus_millis(INTERMEDIATE_MS).min(not_after(&self.certificate)?);
        set_validity(&mut params, now, end, random);
        let der = CertificateDer::from(self.certificate.as_slice());
        let issuer =
            Issuer::from_ca_cert_der(&der, &*self.key.0).map_err(|error| signing_error(&error))?;
        let signed = params.signed_by(&*key.0, &issuer).map_err(|error| signing_error(&error))?;
        let chain = certificate_pem(signed.der()) + &certificate_pem(&self.certificate);
        IntermediateCa::new(chain, key)
    }
}

/// The intermediate CA with which coordinators issue certificates.
pub struct IntermediateCa {
    /// Its certificate followed by the root's, as PEM.
    chain: String,
    root: Vec<u8>,
    key: PrivateKey,
    certificate: Vec<u8>,
    ends: LogTime,
    number: u32,
}

/// An issued certificate and its chain up to the root.
pub struct IssuedCertificate {
    /// The chain as PEM, starting with the principal's certificate.
    pub chain: String,
    /// SHA-256 of the certified public key.
    pub key: [u8; 32],
}

impl IntermediateCa {
    /// Loads the CA from its PEM chain (its certificate, then the root's) and its key. Fails with
    /// `UNAUTHENTICATED` if they do not match.
    pub fn from_pem(chain: &[u8], key: &str) -> Result<Self, ApiError> {
        let chain =
            std::str::from_utf8(chain).map_err(|_| unusable_ca_error("it is not in PEM format"))?;
        Self::new(chain.to_owned(), PrivateKey::from_pem(key)?)
    }

    fn new(chain: String, key: PrivateKey) -> Result<Self, ApiError> {
        let all = certificates_of(chain.as_bytes())?;
        let [own, root, ..] = &all[..] else {
            return Err(unusable_ca_error(
                "it must contain the coordinators' CA certificate and the root certificate",
            ));
        };
        let parsed = parse(own)?;
        let issued = parsed.verify_signature(Some(parse(root)?.public_key())).is_ok();
        if !parsed.is_ca() || !issued || !is_key_of(&key, own)? {
            return Err(unusable_ca_error(
                "the certificate, root certificate and key do not match",
            ));
        }
        let number = number_in(parsed.subject());
        let (root, certificate, ends) = (root.to_vec(), own.to_vec(), not_after(own)?);
        Ok(Self { chain, root, key, certificate, ends, number })
    }

    /// Returns the CA number, which is 0 for the fleet's first CA.
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// Returns its certificate and the root's as PEM, for the file next to its key.
    pub fn chain(&self) -> &str {
        &self.chain
    }

    /// Returns the private key. Only coordinators may hold it.
    pub const fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// Returns the root certificate (DER).
    pub fn root(&self) -> &[u8] {
        &self.root
    }

    /// Returns the expiry time, which also limits all certificates that it issued.
    pub const fn expires_at(&self) -> LogTime {
        self.ends
    }

    /// Issues a certificate for a locally available key.
    pub fn certify(
        &self,
        identity: &Identity,
        key: &PrivateKey,
        term: &CertificateTerms,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<IssuedCertificate, ApiError> {
        self.sign(identity, &*key.0, term, now, random)
    }

    /// Issues a certificate for the key in a certificate signing request (PKCS#10, DER). The
    /// request's signature proves possession of the key, and its other fields are ignored.
    ///
    /// # Errors
    /// Fails with `INVALID_ARGUMENT` if the request is invalid.
    pub fn certify_request(
        &self,
        identity: &Identity,
        request: &[u8],
        term: &CertificateTerms,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<IssuedCertificate, ApiError> {
        self.sign(identity, &read_request(request)?.public_key, term, now, random)
    }

    fn sign(
        &self,
        identity: &Identity,
        key: &impl PublicKeyData,
        term: &CertificateTerms,
        now: LogTime,
        random: &dyn Random,
    ) -> Result<IssuedCertificate, ApiError> {
        let mut params =
            CertificateParams::new(identity.dns_names()).map_err(|error| signing_error(&error))?;
        params.distinguished_name = Default::default();
        params.distinguished_name.push(DnType::CommonName, identity.party.to_string());
        if term.generation > 0 {
            let unit = format!("{GENERATION}{}", term.generation);
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        set_validity(&mut params, now, now.plus_millis(term.life_ms).min(self.ends), random);
        let der = CertificateDer::from(self.certificate.as_slice());
        let issuer =
            Issuer::from_ca_cert_der(&der, &*self.key.0).map_err(|error| signing_error(&error))?;
        let signed = params.signed_by(key, &issuer).map_err(|error| signing_error(&error))?;
        let public = key.subject_public_key_info();
        Ok(IssuedCertificate {
            chain: certificate_pem(signed.der()) + &self.chain,
            key: Sha256::digest(public),
        })
    }
}

/// Returns the SHA-256 of the public key in a certificate signing request (PKCS#10, DER).
///
/// # Errors
/// Fails with `INVALID_ARGUMENT` if the request is malformed or not signed by that key.
pub fn requested_key(request: &[u8]) -> Result<[u8; 32], ApiError> {
    Ok(Sha256::digest(read_request(request)?.public_key.subject_public_key_info()))
}

/// Returns the OIDC nonce that binds an ID token to the key in a certificate signing request.
///
/// # Errors
/// Fails like [`requested_key`].
pub fn sso_nonce(request: &[u8]) -> Result<String, ApiError> {
    Ok(requested_key(request)?.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn read_request(request: &[u8]) -> Result<CertificateSigningRequestParams, ApiError> {
    let der = CertificateSigningRequestDer::from(request);
    CertificateSigningRequestParams::from_der(&der).map_err(|error| {
        ApiError::new(
            Code::InvalidArgument,
            format!("invalid certificate signing request: {error}"),
        )
    })
}

fn authority_params(name: &str, below: u8, may_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = Default::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(may_name.to_owned())],
        excluded_subtrees: Vec::new(),
    });
    params
}

fn set_validity(params: &mut CertificateParams, now: LogTime, end: LogTime, random: &dyn Random) {
    let at = |time: u64| date_time_ymd(1970, 1, 1) + Duration::from_secs(time / 1000);
    // Backdate by one day to tolerate clock skew.
    params.not_before = at(now.as_millis().saturating_sub(DAY_MS));
    params.not_after = at(end.as_millis());
    let mut serial = [0; 16];
    random.fill(&mut serial);
    // Keep the serial number positive and at its full length.
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, ApiError> {
    let parsed = X509Certificate::from_der(der);
    parsed
        .map(|(_, certificate)| certificate)
        .map_err(|_| unusable_ca_error("a certificate is damaged"))
}

fn not_after(der: &[u8]) -> Result<LogTime, ApiError> {
    let seconds = parse(der)?.validity().not_after.timestamp();
    Ok(LogTime::from_millis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)))
}

/// Returns `true` if the certificate (DER) belongs to this key. Fails with `UNAUTHENTICATED` if it
/// is malformed.
pub fn is_key_of(key: &PrivateKey, certificate: &[u8]) -> Result<bool, ApiError> {
    let certified = parse(certificate)?;
    Ok(certified.public_key().raw == key.0.subject_public_key_info())
}

fn unusable_ca_error(reason: &str) -> ApiError {
    ApiError::new(Code::Unauthenticated, format!("cannot use the CA: {reason}"))
}

fn signing_error(error: &rcgen::Error) -> ApiError {
    ApiError::new(Code::Internal, format!("cannot create a certificate: {error}"))
}

#[cfg(test)]
mod tests;
