//! The demo fleet's CA and one certificate per principal, stored as PEM files in `STATE/pki` and
//! reused across runs. Identities are encoded as DNS names (`proto::identity`).

use std::path::{Path, PathBuf};

use client::{Error, Result, private_file};
use jiff::civil::Date;
use proto::identity::Identity;
use proto_types::{Code, FleetId};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};

const CA_CERTIFICATE: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
/// Certificate lifetime. Demo certificates are never renewed.
const VALIDITY_YEARS: i16 = 10;

/// The demo fleet's CA.
pub(super) struct DemoPki {
    directory: PathBuf,
    fleet: FleetId,
    key: KeyPair,
    today: Date,
}

/// Paths of a principal's PEM files.
pub(super) struct DemoTlsPaths {
    /// The CA certificate.
    pub(super) ca: PathBuf,
    /// The principal's certificate.
    pub(super) certificate: PathBuf,
    /// The principal's private key.
    pub(super) key: PathBuf,
}

impl DemoPki {
    /// Opens the CA in `directory`, or creates it.
    pub(super) fn open(directory: &Path, fleet: FleetId, today: Date) -> Result<Self> {
        private_file::make_directory(directory)?;
        let key_path = directory.join(CA_KEY);
        if key_path.exists() {
            let text = std::fs::read_to_string(&key_path)
                .map_err(|error| Error::io("read", &key_path, &error))?;
            let key = KeyPair::from_pem(&text).map_err(|error| certificate_error(&error))?;
            return Ok(Self { directory: directory.to_owned(), fleet, key, today });
        }
        let key = KeyPair::generate().map_err(|error| certificate_error(&error))?;
        let pki = Self { directory: directory.to_owned(), fleet, key, today };
        let certificate =
            pki.authority()?.self_signed(&pki.key).map_err(|error| certificate_error(&error))?;
        private_file::create(&directory.join(CA_CERTIFICATE), certificate.pem().as_bytes())?;
        // Write the key last, because its presence marks the CA as complete.
        private_file::create(&key_path, pki.key.serialize_pem().as_bytes())?;
        Ok(pki)
    }

    /// Returns a principal's files, issuing them if they do not exist. `name` is the file stem and
    /// must always be used with the same identity.
    pub(super) fn issue(&self, name: &str, identity: &Identity) -> Result<DemoTlsPaths> {
        let files = DemoTlsPaths {
            ca: self.directory.join(CA_CERTIFICATE),
            certificate: self.directory.join(format!("{name}.pem")),
            key: self.directory.join(format!("{name}.key")),
        };
        if files.key.exists() && files.certificate.exists() {
            return Ok(files);
        }
        let key = KeyPair::generate().map_err(|error| certificate_error(&error))?;
        let mut leaf = CertificateParams::new(identity.dns_names())
            .map_err(|error| certificate_error(&error))?;
        leaf.distinguished_name.push(DnType::CommonName, identity.party.to_string());
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.set_validity(&mut leaf);
        let authority = self.authority()?;
        let issuer = Issuer::from_params(&authority, &self.key);
        let certificate =
            leaf.signed_by(&key, &issuer).map_err(|error| certificate_error(&error))?;
        // Remove an incomplete pair left by an interrupted start.
        for half in [&files.certificate, &files.key] {
            if half.exists() {
                std::fs::remove_file(half).map_err(|error| Error::io("remove", half, &error))?;
            }
        }
        private_file::create(&files.certificate, certificate.pem().as_bytes())?;
        private_file::create(&files.key, key.serialize_pem().as_bytes())?;
        Ok(files)
    }

    fn authority(&self) -> Result<CertificateParams> {
        let mut ca = CertificateParams::new(Vec::<String>::new())
            .map_err(|error| certificate_error(&error))?;
        ca.distinguished_name.push(DnType::CommonName, format!("strongroom fleet {}", self.fleet));
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Restrict the CA to principals of this fleet.
        ca.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName(format!(
                "{}.strongroom.internal",
                self.fleet
            ))],
            excluded_subtrees: Vec::new(),
        });
        self.set_validity(&mut ca);
        Ok(ca)
    }

    fn set_validity(&self, certificate: &mut CertificateParams) {
        // Backdate by a day to allow for clock skew.
        let first = self.today.yesterday().unwrap_or(self.today);
        let day = |date: Date, years: i16| {
            let month = u8::try_from(date.month()).unwrap_or(1);
            // Avoid February 29, which does not exist in most years.
            let day = u8::try_from(date.day().min(28)).unwrap_or(1);
            date_time_ymd(i32::from(date.year() + years), month, day)
        };
        certificate.not_before = day(first, 0);
        certificate.not_after = day(first, VALIDITY_YEARS);
    }
}

fn certificate_error(error: &rcgen::Error) -> Error {
    Error::new(Code::Internal, format!("cannot create a certificate: {error}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use proto::identity::{Principal, Role};
    use proto::tls::TlsFiles;
    use proto_types::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn certificates_identify_their_principal_and_are_reused() {
        let directory = tempfile::tempdir().unwrap();
        let fleet = FleetId::from_bytes([7; 16]);
        let today = jiff::civil::date(2026, 11, 21);
        for party in [
            Principal::Coordinator(NodeId::new(2)),
            Principal::Agent(ClusterId::from_bytes([9; 16])),
            Principal::Operator { name: "dev".into(), role: Role::Admin },
        ] {
            // Reopen the CA each time, as every start does.
            let pki = DemoPki::open(directory.path(), fleet, today).unwrap();
            let identity = Identity { fleet, party };
            let files = pki.issue("party", &identity).unwrap();
            let first = std::fs::read(&files.certificate).unwrap();
            pki.issue("party", &identity).unwrap();
            assert_eq!(std::fs::read(&files.certificate).unwrap(), first);
            let tls =
                TlsFiles { ca: files.ca, certificate: files.certificate, key: files.key.clone() };
            assert_eq!(tls.load().unwrap().identity(), &identity);
            assert_eq!(files.key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            std::fs::remove_file(files.key).unwrap();
        }
    }
}
