//! Generates a CA and mTLS certificates as PEM files, for tests, benchmarks and the gRPC fuzz
//! target. The CA signs every certificate directly, with no intermediate CA.

use std::path::{Path, PathBuf};

use proto::identity::Identity;
use proto::tls::TlsFiles;
use proto_types::FleetId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};

/// A fleet's CA.
pub struct Pki {
    directory: PathBuf,
    fleet: FleetId,
    key: KeyPair,
    authority: CertificateParams,
}

impl Pki {
    /// Creates a CA with its files in `directory`.
    pub fn create(directory: &Path, fleet: FleetId) -> Self {
        std::fs::create_dir_all(directory).expect("a directory can be made");
        let key = KeyPair::generate().expect("a key can be made");
        let authority = authority(fleet);
        let certificate = authority.self_signed(&key).expect("a certificate can be made");
        std::fs::write(directory.join("ca.pem"), certificate.pem()).expect("a file can be made");
        Self { directory: directory.to_owned(), fleet, key, authority }
    }

    /// Returns the path of the CA certificate.
    pub fn ca(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// Issues a certificate for a principal, in files named after `name`.
    pub fn issue(&self, name: &str, party: proto::identity::Principal) -> TlsFiles {
        self.issue_identity(name, &Identity { fleet: self.fleet, party })
    }

    /// Issues a certificate for any identity, including one from a different fleet.
    pub fn issue_identity(&self, name: &str, identity: &Identity) -> TlsFiles {
        self.issue_until(name, identity, 4096)
    }

    /// Issues a certificate that expires at the start of `year`.
    pub fn issue_until(&self, name: &str, identity: &Identity, year: i32) -> TlsFiles {
        self.issue_names(name, &identity.party.to_string(), identity.dns_names(), year)
    }

    /// Like `issue_until`, for any common name, and any DNS names or IP addresses.
    pub fn issue_names(
        &self,
        name: &str,
        subject: &str,
        names: Vec<String>,
        year: i32,
    ) -> TlsFiles {
        let files = TlsFiles {
            ca: self.ca(),
            certificate: self.directory.join(format!("{name}.pem")),
            key: self.directory.join(format!("{name}.key")),
        };
        let key = KeyPair::generate().expect("a key can be made");
        let mut leaf = CertificateParams::new(names).expect("the names are valid");
        leaf.distinguished_name.push(DnType::CommonName, subject);
        leaf.not_after = rcgen::date_time_ymd(year, 1, 1);
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::from_params(&self.authority, &self.key);
        let certificate = leaf.signed_by(&key, &issuer).expect("a certificate can be signed");
        std::fs::write(&files.certificate, certificate.pem()).expect("a file can be made");
        std::fs::write(&files.key, key.serialize_pem()).expect("a file can be made");
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(&files.key, private).expect("the file exists");
        files
    }
}

fn authority(fleet: FleetId) -> CertificateParams {
    let mut ca = CertificateParams::new(Vec::<String>::new()).expect("no names are valid names");
    ca.distinguished_name.push(DnType::CommonName, format!("test fleet {fleet}"));
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    ca.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("strongroom.internal".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    ca
}
