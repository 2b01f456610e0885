//! Enrolls a user with a token, and has the steps that the enrollment of an agent shares.
//!
//! Trusts only the root CA and recovery key that the token pins, obtains a certificate for a
//! locally generated key, and writes the directory atomically. The key is saved before the token is
//! used, so the request can be retried if the response is lost. In an existing directory, only the
//! certificate and its key are replaced.

use std::path::{Path, PathBuf};

use backup::text::escape;
use bundle::RecoveryPublic;
use proto::authority::{PrivateKey, certificate_digest, certificate_pem, certificates_of};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::identity::{Identity, Principal};
use proto::input_file::InputLimit;
use proto::tls::{ClientTls, TlsFiles};
use proto::v1;
use proto_types::{Code, FleetId, KeyFingerprint};
use serde::Serialize;

use crate::access::tokens::enroll::EnrollToken;
use crate::access::tokens::profile::SsoProfile;
use crate::connection::config;
use crate::connection::user_files::{PENDING_TOKEN, UserFiles};
use crate::files::staging::StagingDir;
use crate::{Error, Result};

/// File in the staging directory that holds the key until its certificate is issued.
pub(crate) const KEY: &str = ".enrol.key";

/// The result of enrolling a user.
#[derive(Debug, Serialize)]
pub struct UserEnrollment {
    pub name: String,
    pub role: String,
    /// The fleet name.
    pub fleet: String,
    /// The directory that contains `operator.toml`.
    pub operator_dir: PathBuf,
    /// Whether this was a re-enrollment, which replaces only the certificate.
    pub again: bool,
}

/// Enrolls a user into `directory`.
///
/// # Errors
/// Returns `UNAUTHENTICATED` if the server does not match the token's pins, and `ALREADY_EXISTS` if
/// the directory has other content.
#[proto::boxed]
pub async fn user(token: &EnrollToken, directory: &Path, env: &Env) -> Result<UserEnrollment> {
    StagingDir::recover(directory, config::FILE)?;
    let again = directory.join(config::FILE).exists();
    let (answer, verified) = if again {
        let files = crate::Config::load(directory)?.tls;
        require_fleet(token, &files)?;
        let key = files.next_key()?;
        let answer = request(token, &key, v1::EnrolRequest::default(), env).await?;
        let verified = verify_response(token, &answer)?;
        replace(&files, &verified, &answer.certificate_pem, &key)?;
        (answer, verified)
    } else {
        let staging = StagingDir::resume(directory, config::FILE)?;
        let key = staging.load_or_generate_key(KEY)?;
        let answer = request(token, &key, v1::EnrolRequest::default(), env).await?;
        let verified = verify_response(token, &answer)?;
        staging.clear_except(&[KEY, PENDING_TOKEN])?;
        UserFiles {
            coordinators: answer.members.iter().map(|member| member.address.clone()).collect(),
            root: &verified.root,
            certificate: &answer.certificate_pem,
            key: &key.to_pem(),
            recovery: verified.recovery,
        }
        .write(staging.path())?;
        crate::Config::load(staging.path())?.tls.load()?;
        staging.finish()?;
        (answer, verified)
    };
    let Principal::User { name, role } = verified.principal else {
        return Err(untrusted_response("a certificate for a different identity"));
    };
    // The enrollment is complete, and our own client does not need this.
    let _ = trust_both_roots(token, directory, env).await;
    Ok(UserEnrollment {
        name,
        role: role.as_str().to_owned(),
        fleet: answer.fleet_name,
        operator_dir: directory.to_owned(),
        again,
    })
}

/// Gives a new user the roots that standard TLS libraries need during a CA rotation: the new one, and
/// the previous one if the coordinators' chain leads OpenSSL only to that.
async fn trust_both_roots(token: &EnrollToken, directory: &Path, env: &Env) -> Result<()> {
    let files = crate::Config::load(directory)?.tls;
    let tls = files.load()?;
    if tls.certificate_metadata().authority == 0 {
        return Ok(());
    }
    let (addresses, retries) = (token.coordinators.clone(), RetryPolicy::default());
    let client =
        FleetClient::of_fleet(env.clone(), addresses, &tls.client(), token.fleet, retries)?;
    let Some(mut history) = proto::renewal::fetch_authorities(&client).await? else {
        return Ok(());
    };
    // The token may name the previous root.
    proto::renewal::follow_authority(env, &files, &tls, &history).await?;
    let previous = history.former.pop().filter(|it| !tls.trusted().contains(&it.certificate));
    if let Some(previous) = previous.filter(|it| {
        !it.ended && !it.link.is_empty() && proto::authority::needs_bridge(&it.certificate)
    }) {
        files.replace_ca(&[tls.trusted(), vec![previous.certificate]].concat())?;
    }
    Ok(())
}

/// Rejects a directory that belongs to another fleet. Compares fleet IDs, because the root CA may
/// have been rotated and the token's pin takes precedence.
pub(crate) fn require_fleet(token: &EnrollToken, files: &TlsFiles) -> Result<()> {
    let path = &files.certificate;
    let chain = InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error))?;
    let leaf = certificates_of(&chain)?.remove(0);
    if Identity::from_certificate(&leaf)?.fleet == token.fleet {
        return Ok(());
    }
    Err(Error::new(
        Code::WrongFleet,
        format!("{} belongs to a different fleet than the token", escape::path(path)),
    )
    .with_remedy("pass a new directory with --dir"))
}

pub(crate) fn replace(
    files: &TlsFiles,
    verified: &VerifiedEnrollment,
    chain: &str,
    key: &PrivateKey,
) -> Result<()> {
    let leaf = certificates_of(chain.as_bytes())?.remove(0);
    if !proto::authority::is_key_of(key, &leaf)? {
        return Err(untrusted_response("a certificate for a different key"));
    }
    let root = certificates_of(verified.root.as_bytes())?.remove(0).to_vec();
    files.replace_ca(&[root])?;
    Ok(files.replace(chain)?)
}

/// Sends one enrollment request. `details` has the fields that only an agent sets.
pub(crate) async fn request(
    token: &EnrollToken,
    key: &PrivateKey,
    details: v1::EnrolRequest,
    env: &Env,
) -> Result<v1::EnrolResponse> {
    let tls = ClientTls::pinned(token.root, token.fleet)?;
    let client = FleetClient::of_fleet(
        env.clone(),
        token.coordinators.clone(),
        &tls,
        token.fleet,
        RetryPolicy::default(),
    )?;
    let request = v1::EnrolRequest {
        fleet_id: token.fleet.as_bytes().to_vec().into(),
        secret: token.secret().to_vec().into(),
        request: key.request()?.into(),
        ..details
    };
    let result = client
        .call("enrolling", |channel| {
            let request = request.clone();
            async move { v1::join_client::JoinClient::new(channel).enrol(request).await }
        })
        .await;
    result.map_err(|error| {
        let converted = Error::from(error);
        match converted.code() {
            Code::Unavailable => converted.with_remedy(format!(
                "check that this host can reach {}",
                token.coordinators.join(", ")
            )),
            _ => converted,
        }
    })
}

pub(crate) fn untrusted_response(what: &str) -> Error {
    Error::new(Code::Unauthenticated, format!("the coordinator's response contains {what}"))
        .with_remedy("do not trust these coordinators until an admin has investigated")
}

pub(crate) struct VerifiedEnrollment {
    pub(crate) root: String,
    pub(crate) recovery: RecoveryPublic,
    pub(crate) principal: Principal,
}

/// The values that a token or an SSO profile pins.
pub(crate) struct FleetPins {
    /// The name of their source in errors.
    source: &'static str,
    fleet: FleetId,
    root: [u8; 32],
    recovery: KeyFingerprint,
}

impl FleetPins {
    pub(crate) fn of_profile(profile: &SsoProfile) -> Self {
        Self {
            source: "profile",
            fleet: profile.fleet,
            root: profile.root,
            recovery: profile.recovery,
        }
    }
}

/// Validates the response against the token before any of it is trusted.
pub(crate) fn verify_response(
    token: &EnrollToken,
    answer: &v1::EnrolResponse,
) -> Result<VerifiedEnrollment> {
    let (fleet, root, recovery) = (token.fleet, token.root, token.recovery);
    verify_pins(&FleetPins { source: "token", fleet, root, recovery }, answer)
}

pub(crate) fn verify_pins(
    pins: &FleetPins,
    answer: &v1::EnrolResponse,
) -> Result<VerifiedEnrollment> {
    let mismatch =
        |what: &str| untrusted_response(&format!("{what} that does not match the {}", pins.source));
    let chain = certificates_of(answer.certificate_pem.as_bytes())?;
    let identity = Identity::from_certificate(&chain[0])?;
    let named = match &identity.party {
        Principal::Agent(cluster) => cluster.as_bytes()[..] == answer.cluster_id[..],
        Principal::User { name, role } => *name == answer.name && role.as_str() == answer.role,
        Principal::Coordinator(_) => false,
    };
    if identity.fleet != pins.fleet || !named {
        return Err(untrusted_response("a certificate for a different identity"));
    }
    let root = chain.iter().find(|der| certificate_digest(der) == pins.root);
    let root = root.ok_or_else(|| mismatch("a root CA"))?;
    let recovery = reported_recovery_key(answer)?;
    // The recovery key decrypts every backup, so a coordinator must not be able to substitute its
    // own.
    if recovery.fingerprint() != pins.recovery {
        return Err(mismatch("a recovery key"));
    }
    Ok(VerifiedEnrollment { root: certificate_pem(root), recovery, principal: identity.party })
}

/// Returns the recovery key in a response, which is not verified.
pub(crate) fn reported_recovery_key(answer: &v1::EnrolResponse) -> Result<RecoveryPublic> {
    let half = |bytes: &[u8]| {
        <[u8; 32]>::try_from(bytes).map_err(|_| untrusted_response("an invalid recovery key"))
    };
    Ok(RecoveryPublic {
        hpke: half(&answer.recovery_hpke)?,
        signing: half(&answer.recovery_signing)?,
    })
}
