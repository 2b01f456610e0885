//! Logs a user in through the fleet's OIDC provider.
//!
//! Every login uses a new key, to which the ID token's nonce is bound. No credential is written
//! until the coordinators' response has been validated, and other files in the directory, such as the
//! personal key, are kept.

mod provider;
mod redirect;

use std::sync::Arc;

use backup::text::escape::{self, plain};
use proto::authority::{PrivateKey, certificates_of, is_key_of, sso_nonce};
use proto::fleet_client::{FleetClient, RetryPolicy, address_cache};
use proto::identity::{Identity, Principal};
use proto::input_file::InputLimit;
use proto::tls::ClientTls;
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto::v1::join_client::JoinClient;
use proto_types::Code;
use serde::Serialize;

use self::provider::OidcProvider;
pub use self::provider::{SignInPage, SignInPrompt, SsoFlow};
use super::{ExistingLogin, Login, LoginView};
use crate::access::enrollment::{self, FleetPins, untrusted_response};
use crate::access::tokens::issuer::EnrollTokenIssuer;
use crate::access::tokens::profile::SsoProfile;
use crate::connection::config;
use crate::connection::user_files::UserFiles;
use crate::datetime::format_millis;
use crate::files::staging::StagingDir;
use crate::{Config, Error, Result};

const NEW_PROFILE_REMEDY: &str = "the fleet's CA or recovery key may have been rotated: ask a \
     colleague for the output of `strongroom user profile`, then run `strongroom login --sso PROFILE`";

/// The inputs of an SSO login.
pub struct SsoOptions {
    /// The fleet's profile. Without it, the addresses and the CA of the previous login are used.
    pub profile: Option<SsoProfile>,
    pub flow: SsoFlow,
    pub prompt: Box<SignInPrompt>,
}

/// A new SSO session.
#[derive(Debug, Serialize)]
pub struct SsoSessionView {
    /// The user's email address or name at the provider.
    pub identity: String,
    /// Expiry time in RFC 3339 format.
    pub expires: String,
    /// The label selector of a limited user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_limit: String,
}

/// A profile to publish.
#[derive(Debug, Serialize)]
pub struct SsoProfileView {
    pub profile: String,
    /// The URL of the provider.
    pub issuer: String,
}

impl EnrollTokenIssuer {
    /// Returns the fleet's SSO profile, which has the same pins as a token.
    ///
    /// # Errors
    /// Returns `SSO_NOT_CONFIGURED` if no user could log in with it.
    #[proto::boxed]
    pub async fn sso_profile(&self) -> Result<SsoProfileView> {
        let issuer = fetch_settings(self.client()).await?.issuer;
        Ok(SsoProfileView { profile: self.public_part()?.to_text(), issuer })
    }
}

async fn fetch_settings(client: &FleetClient) -> Result<v1::GetSsoSettingsResponse> {
    let request = v1::GetSsoSettingsRequest::default();
    let settings = rpc!(client, "reading the SSO settings", JoinClient::get_sso_settings, request);
    settings.await.map_err(explain)
}

/// Explains the errors of the `Join` service in terms of SSO.
fn explain(error: Error) -> Error {
    match error.code() {
        Code::WrongFleet => error.with_remedy(NEW_PROFILE_REMEDY),
        _ => error,
    }
}

impl Login<'_> {
    pub(super) async fn with_sso(
        &self,
        options: &SsoOptions,
        existing: Option<&ExistingLogin>,
    ) -> Result<LoginView> {
        let profile = options.profile.as_ref();
        let client = self.anonymous_client(profile, existing).await?;
        // An unusable directory is reported before the user signs in.
        let staging = existing.is_none().then(|| StagingDir::resume(&self.directory, config::FILE));
        let staging = staging.transpose()?;
        let settings = fetch_settings(&client).await?;
        let provider = OidcProvider::discover(settings, self.session.env()).await?;

        let key = PrivateKey::generate()?;
        let csr = key.request()?;
        let nonce = sso_nonce(&csr)?;
        let (id_token, access_token) =
            provider.sign_in(options.flow, &nonce, &*options.prompt, self.session).await?;
        let request = v1::SsoLoginRequest {
            fleet_id: client.fleet().as_bytes().to_vec().into(),
            id_token,
            access_token,
            request: csr.into(),
        };
        let response = rpc!(client, "logging in", JoinClient::sso_login, request);
        let response = response.await.map_err(explain)?;
        let answer = response.enrolment.ok_or_else(|| untrusted_response("no certificate"))?;

        let chain = &answer.certificate_pem;
        let leaf = certificates_of(chain.as_bytes())?.remove(0);
        let identity = Identity::from_certificate(&leaf)?;
        if identity.fleet != client.fleet() || !identity.party.is_sso() || !is_key_of(&key, &leaf)?
        {
            return Err(untrusted_response("a certificate for a different identity or key"));
        }
        let verified = profile.map(|profile| {
            let pins = FleetPins::of_profile(profile);
            let verified = enrollment::verify_pins(&pins, &answer);
            verified.map_err(|error| error.with_remedy(NEW_PROFILE_REMEDY))
        });
        let verified = verified.transpose()?;
        let recovery_key = enrollment::reported_recovery_key(&answer)?.fingerprint();
        let coordinators: Vec<_> = answer.members.iter().map(|it| it.address.clone()).collect();
        if let Some(existing) = existing {
            let files = &existing.config.tls;
            files.write_next_key(&key)?;
            match &verified {
                Some(verified) => {
                    enrollment::replace(files, verified, chain, &key)?;
                    if !coordinators.is_empty() && coordinators != existing.config.coordinators {
                        config::save_coordinators(&self.directory, coordinators)?;
                    }
                }
                None => files.replace(chain)?,
            }
        } else if let Some((staging, verified)) = staging.zip(verified) {
            let (root, recovery) = (&verified.root, verified.recovery);
            staging.clear_except(&[])?;
            UserFiles { coordinators, root, certificate: chain, key: &key.to_pem(), recovery }
                .write(staging.path())?;
            Config::load(staging.path())?.tls.load()?;
            staging.finish()?;
        }

        let config = Config::load(&self.directory)?;
        let user = config.user()?;
        if let Some(Principal::User { name, .. }) = existing.map(|it| &it.identity.party)
            && *name != user.name
        {
            self.session.observer().warn(&format!(
                "this login replaces that of {}, and keeps that user's personal key, if any. To use \
                 two accounts, give each its own --user-dir",
                plain(name)
            ));
        }
        // The login is complete, so a failure of this check is not an error.
        if let Err(error) = self.check_personal_key(config, &user.name).await {
            let warning = format!("cannot check your personal key: {}", error.cli_message());
            self.session.observer().warn(&warning);
        }
        Ok(LoginView {
            name: user.name,
            role: user.role.as_str().to_owned(),
            fleet: answer.fleet_name,
            recovery_key_fingerprint: recovery_key.to_string(),
            operator_dir: self.directory.clone(),
            port_forward: None,
            already_logged_in: false,
            admin_recovered: false,
            sso: Some(SsoSessionView {
                identity: response.identity,
                expires: format_millis(response.ends_ms),
                cluster_limit: response.cluster_limit,
            }),
        })
    }

    /// Refuses a directory whose credentials an SSO login must not replace.
    pub(super) fn require_replaceable_by_sso(
        &self,
        profile: Option<&SsoProfile>,
        existing: &ExistingLogin,
    ) -> Result<()> {
        if let Some(profile) = profile {
            self.require_fleet(existing, profile.fleet)?;
        }
        if existing.identity.party.is_sso() {
            return Ok(());
        }
        let message = format!(
            "cannot log in with SSO: {} holds the credentials of {}, which did not come from SSO",
            escape::path(&self.directory),
            plain(&existing.identity.party.to_string())
        );
        Err(Error::new(Code::AlreadyExists, message).with_remedy(
            "keep those credentials, which work while the provider is down, and pass a new \
             directory with --user-dir DIR",
        ))
    }

    /// Returns a client that authenticates the coordinators and presents no certificate, because the
    /// previous one may have expired. It rejects a fleet that the directory knows to be superseded.
    async fn anonymous_client(
        &self,
        profile: Option<&SsoProfile>,
        existing: Option<&ExistingLogin>,
    ) -> Result<Arc<FleetClient>> {
        let (fleet, tls, addresses) = match (profile, existing) {
            (Some(profile), _) => {
                let tls = ClientTls::pinned(profile.root, profile.fleet)?;
                (profile.fleet, tls, profile.coordinators.clone())
            }
            (None, Some(ExistingLogin { config, identity })) => {
                let path = &config.tls.ca;
                let ca = InputLimit::PEM.read(path).map_err(|it| Error::io("read", path, &it))?;
                let mut addresses = config.coordinators.clone();
                let cached = address_cache::read(&config.met).into_iter();
                addresses.extend(cached.filter(|it| !config.coordinators.contains(it)));
                (identity.fleet, ClientTls::new(&ca, None, identity.fleet)?, addresses)
            }
            (None, None) => {
                let directory = escape::path(&self.directory);
                let message =
                    format!("the SSO profile is missing: {directory} has no earlier login");
                return Err(Error::usage(message).with_remedy(
                    "ask a colleague for the output of `strongroom user profile`, then run \
                     `strongroom login --sso PROFILE`",
                ));
            }
        };
        let env = self.network_for(&addresses).await?;
        let policy = RetryPolicy::default();
        Ok(match existing.map(|existing| &existing.config.met) {
            Some(met) => FleetClient::of_known_fleet(env, addresses, &tls, fleet, policy, met)?,
            None => FleetClient::of_fleet(env, addresses, &tls, fleet, policy)?,
        })
    }

    /// Warns if the user has registered a personal key that this machine does not have.
    async fn check_personal_key(&self, config: Config, user: &str) -> Result<()> {
        let path = self.session.personal_key_path()?;
        // The file is not read, because decrypting it may need a hardware token.
        if path.exists() {
            return Ok(());
        }
        let client = self.connect(config)?;
        let request = v1::ListAccessRequest { users_only: true, ..Default::default() };
        let listed = rpc!(client, "listing personal keys", AccessClient::list_access, request);
        if listed.await?.users.iter().any(|it| it.user == user) {
            self.session.observer().warn(&format!(
                "this machine lacks your registered personal key, so it cannot decrypt backups. Copy \
                 personal.key from your other machine to {}. If the key is lost, ask an admin to run \
                 `strongroom user add {user} --again`",
                escape::path(&path)
            ));
        }
        Ok(())
    }
}
