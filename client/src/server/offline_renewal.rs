//! Renews the expired certificates of a coordinator and a user from the coordinator's files.

use std::path::Path;

use backup::text::escape;
use bundle::open_authority;
use coordinator::config::{AuthorityFiles, Config};
use coordinator::maintenance::offline::OfflineDataDir;
use proto::authority::{
    CertificateMetadata, CertificateTerms, EXPIRY_WARNING_MS, IntermediateCa, RootCa,
    certificate_digest, certificates_of,
};
use proto::env::Env;
use proto::identity::{Identity, Principal};
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{Code, FleetId, LogTime, NodeId};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::keyring::recovery::LoadedRecoveryKey;
use crate::{Error, Observer, Result, datetime};

/// The renewed certificates.
#[derive(Debug, Serialize)]
pub struct RenewedView {
    pub node_id: u64,
    pub certificate_ends: String,
    pub authority_ends: String,
    pub authority_renewed: bool,
    pub operator: Option<String>,
}

/// Renews a coordinator's certificate, and that of the user in `user_dir`. With
/// the recovery key, also renews the intermediate CA in `files`.
pub fn renew(
    config: &Config,
    files: &AuthorityFiles,
    recovery: Option<&LoadedRecoveryKey>,
    user_dir: Option<&Path>,
    env: &Env,
    observer: &dyn Observer,
) -> Result<RenewedView> {
    let (authority, authority_renewed) = match recovery {
        Some(recovery) => (renew_authority(config, files, recovery, env)?, true),
        None => (load_intermediate(files)?, false),
    };
    let now = env.clock.now();
    if authority.expires_at() <= now {
        return Err(Error::new(
            Code::Unauthenticated,
            "cannot renew the certificate: the coordinators' intermediate CA has also expired",
        )
        .with_remedy("pass the recovery key with --share or --recovery-key to renew the CA"));
    }
    if authority.expires_at().millis_since(now) < EXPIRY_WARNING_MS {
        observer.warn("the CA expires within a year; pass the recovery key to renew it");
    }
    let party = Principal::Coordinator(config.node_id);
    let life_ms = config.certificates.life_ms(&party);
    let identity = Identity { fleet: config.fleet.id, party };
    let term = CertificateTerms { generation: 0, life_ms };
    let ends = certify(&authority, &config.tls, &identity, &term, env)?;
    let user = user_dir.map(|dir| renew_user(dir, config, &authority, env)).transpose()?;
    Ok(RenewedView {
        node_id: NodeId::get(config.node_id),
        certificate_ends: datetime::rfc3339(ends),
        authority_ends: datetime::rfc3339(authority.expires_at()),
        authority_renewed,
        operator: user,
    })
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error))
}

fn load_intermediate(files: &AuthorityFiles) -> Result<IntermediateCa> {
    let key = read(&files.key)?;
    let key = std::str::from_utf8(&key).unwrap_or_default();
    Ok(IntermediateCa::from_pem(&read(&files.certificate)?, key)?)
}

/// Replaces the intermediate CA with a new one under the same root.
fn renew_authority(
    config: &Config,
    files: &AuthorityFiles,
    recovery: &LoadedRecoveryKey,
    env: &Env,
) -> Result<IntermediateCa> {
    let fleet = config.fleet.id;
    let (root, encrypted_key) = encrypted_root(config, files)?;
    let names = bundle::read_authority_key_owner(&encrypted_key)
        .map_err(|error| Error::new(error.code(), error.to_string()))?;
    recovery.check(names.recovery_key, "the fleet")?;
    let root = reopen(fleet, &root, &encrypted_key, recovery)?;
    // Keep the CA number, so that clients do not need to switch.
    let present = load_intermediate(files)?;
    let now = env.clock.now();
    let intermediate = root.intermediate(fleet, present.number(), now, &*env.random)?;
    let intermediate = intermediate.with_link(&[], &present.issuer_chain()?)?;
    let pair = TlsFiles {
        ca: config.tls.ca.clone(),
        certificate: files.certificate.clone(),
        key: files.key.clone(),
    };
    // If this is interrupted between the two writes, rerunning the command repairs it.
    pair.write_next_key(intermediate.key())?;
    pair.replace(intermediate.chain())?;
    Ok(intermediate)
}

fn reopen(
    fleet: FleetId,
    root: &[u8],
    encrypted_key: &[u8],
    recovery: &LoadedRecoveryKey,
) -> Result<RootCa> {
    let key = open_authority(encrypted_key, fleet, root, recovery.secret())
        .map_err(|error| Error::new(error.code(), error.to_string()))?;
    Ok(RootCa::reopen(root, &key)?)
}

/// Returns the root certificate and its encrypted key, from the first coordinator's file or from
/// the replicated state.
fn encrypted_root(config: &Config, files: &AuthorityFiles) -> Result<(Vec<u8>, Vec<u8>)> {
    if let Some(path) = files.sealed.as_ref().filter(|path| path.exists()) {
        let root = certificates_of(&read(&config.tls.ca)?)?.remove(0).to_vec();
        let encrypted_key = read(path)?.to_vec();
        // The file belongs to the first CA. Later ones are only in the state.
        let is_its = |names: bundle::AuthorityKeyOwner| names.root == certificate_digest(&root);
        if bundle::read_authority_key_owner(&encrypted_key).is_ok_and(is_its) {
            return Ok((root, encrypted_key));
        }
    }
    let offline = OfflineDataDir::open(&config.data_dir)?;
    let authority = offline.authority();
    authority.map(|(root, key)| (root.to_vec(), key.to_vec())).ok_or_else(|| {
        Error::new(
            Code::InvalidConfig,
            "cannot renew the certificate: this coordinator's data directory contains no CA",
        )
        .with_remedy("run this command on the host where the fleet was initialized")
    })
}

fn certify(
    authority: &IntermediateCa,
    files: &TlsFiles,
    identity: &Identity,
    term: &CertificateTerms,
    env: &Env,
) -> Result<LogTime> {
    let key = files.next_key()?;
    let now = env.clock.now();
    let certified = authority.certify(identity, &key, term, now, &*env.random)?;
    files.replace(&certified.chain)?;
    // Load the files back, as startup would.
    Ok(files.load()?.certificate_metadata().ends)
}

/// Renews a user's certificate with the same identity and generation, so that a revoked user stays
/// revoked.
fn renew_user(
    directory: &Path,
    config: &Config,
    authority: &IntermediateCa,
    env: &Env,
) -> Result<String> {
    let files = crate::Config::load(directory)?.tls;
    let leaf = certificates_of(&read(&files.certificate)?)?.remove(0);
    let identity = Identity::from_certificate(&leaf)?;
    if identity.fleet != config.fleet.id || !matches!(identity.party, Principal::User { .. }) {
        return Err(Error::new(
            Code::WrongFleet,
            format!("{} is not a user certificate of this fleet", escape::path(&files.certificate)),
        ));
    }
    if identity.party.is_sso() {
        let path = escape::path(&files.certificate);
        return Err(Error::usage(format!("cannot renew {path}: it is an SSO certificate"))
            .with_remedy(crate::error::SSO_LOGIN_REMEDY));
    }
    let life_ms = config.certificates.life_ms(&identity.party);
    let term = CertificateTerms { generation: CertificateMetadata::of(&leaf)?.generation, life_ms };
    certify(authority, &files, &identity, &term, env)?;
    Ok(identity.party.to_string())
}
