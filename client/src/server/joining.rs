//! Joins a coordinator to a fleet with a one-time token. Trusts only the root CA that the token
//! pins, obtains a certificate for a locally generated key, and writes the coordinator's directory.
//! The key is saved before the token is used, so the request can be retried if the response is
//! lost.

use std::path::{Path, PathBuf};

use backup::text::escape;
use bundle::RecoveryPublic;
use coordinator::config::{Config, SettingsFile, SharedFleetSettings};
use coordinator::maintenance::recover::require_member;
use proto::authority::{
    IntermediateCa, PrivateKey, certificate_digest, certificate_pem, certificates_of,
};
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::identity::{Identity, Principal};
use proto::tls::{ClientTls, TlsFiles};
use proto::v1;
use proto_types::{Code, NodeId, split_address};
use serde::Serialize;

use crate::access::tokens::join::JoinToken;
use crate::files::staging::StagingDir;
use crate::server::coordinator_files::{
    CONFIG, CoordinatorFiles, NODE_KEY, TLS, advertised_address,
};
use crate::{Error, Result};

/// Join options that are not part of the token.
#[derive(Debug)]
pub struct JoinOptions {
    /// `host:port` for gRPC.
    pub listen: String,
    /// Advertised `host:port`, which is checked against the address that the token was issued for.
    pub advertise: Option<String>,
    /// `host:port` for `/metrics`.
    pub metrics_listen: Option<String>,
    /// Data directory. Defaults to a directory next to the config.
    pub data_dir: Option<PathBuf>,
    /// Whether to fail if the coordinator joined earlier and has since been removed from the fleet.
    pub check_membership: bool,
}

/// A coordinator that has joined a fleet.
#[derive(Debug, Serialize)]
pub struct JoinedView {
    pub node_id: u64,
    pub name: String,
    pub fleet: String,
    pub config: PathBuf,
    /// Whether the coordinator had already joined, so that nothing was changed.
    pub already: bool,
    /// Config sections inherited from the fleet.
    pub settings: Vec<String>,
}

/// Joins the fleet and writes `directory`. If its coordinator has already joined, nothing is changed
/// and no token is needed.
///
/// # Errors
/// Returns `WRONG_FLEET` if the server or the directory does not belong to the token's fleet, and
/// `ALREADY_EXISTS` if the directory has other content.
#[proto::boxed]
pub async fn join(
    token: Option<&JoinToken>,
    options: &JoinOptions,
    directory: &Path,
    env: &Env,
) -> Result<JoinedView> {
    // An earlier run may have been interrupted after staging all files but before moving them.
    StagingDir::recover(directory, CONFIG)?;
    let config = directory.join(CONFIG);
    if !config.exists() {
        let token = token.ok_or_else(|| {
            Error::usage("missing join token").with_remedy(
                "pass the token from `strongroom node token` as an argument, or with \
                 --token-file FILE",
            )
        })?;
        return join_with_token(token, options, directory, env).await;
    }
    let known = load_joined_config(&config, token)?;
    if options.check_membership {
        require_member(&known, env).await?;
    }
    Ok(JoinedView {
        node_id: known.node_id.get(),
        name: known.name,
        fleet: known.fleet.name,
        config,
        already: true,
        settings: Vec::new(),
    })
}

async fn join_with_token(
    token: &JoinToken,
    options: &JoinOptions,
    directory: &Path,
    env: &Env,
) -> Result<JoinedView> {
    if let Some(advertise) = &options.advertise {
        advertised_address(&options.listen, Some(advertise))?;
    } else {
        // The advertised address comes from the token.
        split_address(&options.listen)
            .map_err(|error| Error::usage(format!("--listen {error}")).with_flags_in("--listen"))?;
    }
    let absolute = |path| std::path::absolute(path).map_err(|error| Error::io("use", path, &error));
    let data_dir = options.data_dir.as_deref().map(absolute).transpose()?;
    let staging = StagingDir::resume(directory, CONFIG)?;
    let key = staging.load_or_generate_key(KEY)?;
    let answer = redeem(token, options, &key, env).await?;
    let certified = verify_response(token, &answer)?;
    let files = answer.settings_files.iter();
    let files =
        files.map(|file| SettingsFile { path: file.path.clone(), content: file.content.to_vec() });
    let settings = SharedFleetSettings::received(&answer.settings_toml, files.collect())?;
    // Remove files that an interrupted run wrote from an earlier response.
    staging.clear_except(&[KEY])?;
    CoordinatorFiles {
        node_id: answer.node_id,
        name: &answer.name,
        data_dir: data_dir.as_deref(),
        listen: &options.listen,
        metrics_listen: options.metrics_listen.as_deref(),
        join: true,
        fleet: token.fleet,
        fleet_name: &answer.fleet_name,
        recovery: certified.recovery,
        members: answer
            .members
            .iter()
            .map(|member| (member.node_id, member.name.clone(), member.address.clone()))
            .collect(),
        root: &certified.root,
        certificate: &answer.certificate_pem,
        key: Some(&key.to_pem()),
        authority: &answer.authority_pem,
        authority_key: &answer.authority_key_pem,
        sealed: None,
        admin: None,
        policy: None,
        settings: &settings,
    }
    .write(staging.path())?;
    let tls = staging.path().join(TLS);
    let files = TlsFiles {
        ca: tls.join("ca.pem"),
        certificate: tls.join("node.pem"),
        key: tls.join(NODE_KEY),
    };
    // Loading also detects a certificate that does not match the key.
    files.load()?;
    staging.finish()?;
    Ok(JoinedView {
        node_id: answer.node_id,
        name: answer.name,
        fleet: answer.fleet_name,
        config: directory.join(CONFIG),
        already: false,
        settings: settings.sections(),
    })
}

/// File in the staging directory that holds the key until its certificate is issued.
const KEY: &str = ".node.key";

async fn redeem(
    token: &JoinToken,
    options: &JoinOptions,
    key: &PrivateKey,
    env: &Env,
) -> Result<v1::JoinFleetResponse> {
    let tls = ClientTls::pinned(token.root, token.fleet)?;
    let client = FleetClient::of_fleet(
        env.without_proxy(),
        token.coordinators.clone(),
        &tls,
        token.fleet,
        RetryPolicy::default(),
    )?;
    let request = v1::JoinFleetRequest {
        fleet_id: token.fleet.as_bytes().to_vec().into(),
        secret: token.secret().to_vec().into(),
        request: key.request()?.into(),
        address: options.advertise.clone().unwrap_or_default(),
    };
    let joined = client
        .call("joining the fleet", |channel| {
            let request = request.clone();
            async move { v1::join_client::JoinClient::new(channel).join_fleet(request).await }
        })
        .await;
    joined.map_err(|error| {
        let converted = Error::from(error);
        match converted.code() {
            Code::WrongFleet => converted.with_remedy(
                "the server at the token's addresses belongs to a different fleet: check what is \
                 listening there, and create a new token with `strongroom node token`",
            ),
            Code::Unavailable => converted.with_remedy(format!(
                "check that this host can reach {}",
                token.coordinators.join(", ")
            )),
            _ => converted,
        }
    })
}

struct VerifiedJoin {
    root: String,
    recovery: RecoveryPublic,
}

/// Validates the response against the token before any of it is trusted.
fn verify_response(token: &JoinToken, answer: &v1::JoinFleetResponse) -> Result<VerifiedJoin> {
    let wrong = |what: &str| {
        Error::new(Code::Unauthenticated, format!("the coordinator's response contains {what}"))
            .with_remedy("do not trust these coordinators until an admin has investigated")
    };
    let chain = certificates_of(answer.certificate_pem.as_bytes())?;
    let identity = Identity::from_certificate(&chain[0])?;
    let expected = Principal::Coordinator(NodeId::new(answer.node_id));
    if identity.fleet != token.fleet || identity.party != expected {
        return Err(wrong("a certificate for a different identity"));
    }
    let authority =
        IntermediateCa::from_pem(answer.authority_pem.as_bytes(), &answer.authority_key_pem)?;
    let roots = authority.roots()?;
    if !roots.iter().any(|root| certificate_digest(root) == token.root) {
        return Err(wrong("a root CA that does not match the token"));
    }
    let half =
        |bytes: &[u8]| <[u8; 32]>::try_from(bytes).map_err(|_| wrong("an invalid recovery key"));
    Ok(VerifiedJoin {
        // During a CA rotation, peers present certificates from either CA.
        root: roots.iter().map(|root| certificate_pem(root)).collect(),
        recovery: RecoveryPublic {
            hpke: half(&answer.recovery_hpke)?,
            signing: half(&answer.recovery_signing)?,
        },
    })
}

/// Loads the config of a coordinator that has already joined. A token, if passed, must be for the
/// same fleet.
fn load_joined_config(path: &Path, token: Option<&JoinToken>) -> Result<Config> {
    let config = Config::load(path)?;
    if let Some(token) = token
        && token.fleet != config.fleet.id
    {
        return Err(Error::new(
            Code::WrongFleet,
            format!(
                "{} belongs to a coordinator of fleet {}, but the token is for fleet {}",
                escape::path(path),
                config.fleet.id.short(),
                token.fleet.short()
            ),
        )
        .with_remedy("pass a different --dir for a coordinator of a different fleet"));
    }
    Ok(config)
}
