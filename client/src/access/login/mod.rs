//! Logs a user in: enrolls with a token or through SSO, and records how to reach in-cluster coordinators.
//!
//! Every step can be repeated after an interruption. Working credentials are never replaced, except
//! that an SSO login replaces the previous one.

pub(crate) mod admission;
pub(crate) mod helm_chart;
pub(crate) mod helm_release;
pub mod sso;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::text::escape;
use proto::authority::certificates_of;
use proto::env::Env;
use proto::identity::{Identity, Principal};
use proto::input_file::InputLimit;
use proto_types::{Code, FleetId};
use serde::Serialize;
use source_kubernetes::KubeConnection;

use self::helm_release::{BootstrapState, HelmRelease};
use self::sso::{SsoOptions, SsoSessionView};
use crate::access::tokens::enroll::{EnrollToken, TokenKind};
use crate::access::{LoadedRecoveryKey, enrollment};
use crate::connection::config;
use crate::connection::port_forward::{self, PortForwardConfig, is_pod_address};
use crate::connection::user_files::PENDING_TOKEN;
use crate::files::keys;
use crate::files::staging::StagingDir;
use crate::{Client, Config, Error, Result, Session};

/// How long to wait for the leader to write to the bootstrap Secret.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for checking the permission to forward ports.
const ACCESS_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The way in which a user authenticates.
pub enum LoginMethod {
    /// A token from `strongroom user add`.
    Token(EnrollToken),
    /// The first admin's token, from the Secret of a Helm release with this full name.
    HelmRelease { namespace: String, name: String },
    /// The credentials that are already in the operator directory.
    Existing,
    /// The fleet's OIDC provider.
    Sso(SsoOptions),
}

/// The inputs of [`login`].
pub struct LoginOptions {
    pub method: LoginMethod,
    /// The value of `--kubeconfig`.
    pub kubeconfig: Option<PathBuf>,
    /// The value of `KUBECONFIG`.
    pub default_kubeconfig: Option<PathBuf>,
    /// The value of `--context`.
    pub context: Option<String>,
}

/// The result of a login.
#[derive(Debug, Serialize)]
pub struct LoginView {
    pub name: String,
    pub role: String,
    /// The fleet name.
    pub fleet: String,
    pub recovery_key_fingerprint: String,
    /// The directory that contains `operator.toml`.
    pub operator_dir: PathBuf,
    /// The cluster through which the coordinators are reached, unless they are dialed directly.
    pub port_forward: Option<PortForwardConfig>,
    /// Whether the directory already had working credentials, so that no token was used.
    pub already_logged_in: bool,
    /// Whether the recovery key authorized this login, which raises the finding `admin-recovered`.
    pub admin_recovered: bool,
    /// The session that an SSO login has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sso: Option<SsoSessionView>,
}

/// Logs in, and writes the credentials to the session's operator directory.
///
/// # Errors
/// Returns `WRONG_FLEET` if the directory belongs to another fleet, and `PERMISSION_DENIED` if the
/// token was already used or a Kubernetes permission is missing.
#[proto::boxed]
pub async fn login(session: &Session, options: &LoginOptions) -> Result<LoginView> {
    login_or_recover(session, options, None).await
}

/// Like [`login`]. If no login to a Helm release works, `recovery` authorizes a new admin certificate.
#[proto::boxed]
pub async fn login_or_recover(
    session: &Session,
    options: &LoginOptions,
    recovery: Option<&LoadedRecoveryKey>,
) -> Result<LoginView> {
    let directory = session.user_dir()?;
    StagingDir::recover(&directory, config::FILE)?;
    let exists = directory.join(config::FILE).exists();
    let existing = exists.then(|| ExistingLogin::load(&directory)).transpose()?;
    let mut login = Login { session, directory, port_forward: None };
    let view = match (&options.method, &existing) {
        (LoginMethod::HelmRelease { namespace, name }, _) => {
            login.port_forward = PortForwardConfig::resolve(&options.connection())?;
            let release =
                HelmRelease::connect(login.port_forward.as_ref(), namespace, name).await?;
            login.with_release(&release, existing.as_ref(), recovery).await?
        }
        (LoginMethod::Token(token), _) => {
            if token.kind != TokenKind::Operator {
                return Err(Error::usage("this token is for an agent, not a user")
                    .with_remedy("use it with `strongroom agent enroll`"));
            }
            let mut addresses = token.coordinators.clone();
            let config = existing.as_ref().map(|existing| &existing.config);
            addresses.extend(config.into_iter().flat_map(|config| config.coordinators.clone()));
            login.port_forward = options.select_cluster(&addresses, config)?;
            login.with_token(token, existing.as_ref()).await?
        }
        (LoginMethod::Sso(sso), existing) => {
            let mut addresses = Vec::new();
            if let Some(existing) = existing {
                login.require_replaceable_by_sso(sso.profile.as_ref(), existing)?;
                addresses.clone_from(&existing.config.coordinators);
            }
            addresses.extend(sso.profile.iter().flat_map(|profile| profile.coordinators.clone()));
            // Without addresses, the missing profile is the error to report.
            if !addresses.is_empty() {
                let config = existing.as_ref().map(|existing| &existing.config);
                login.port_forward = options.select_cluster(&addresses, config)?;
            }
            Box::pin(login.with_sso(sso, existing.as_ref())).await?
        }
        (LoginMethod::Existing, Some(existing)) => {
            let config = &existing.config;
            login.port_forward = options.select_cluster(&config.coordinators, Some(config))?;
            login.verify(existing).await?
        }
        (LoginMethod::Existing, None) => {
            let directory = escape::path(&login.directory);
            return Err(Error::usage(format!("not logged in: {directory} has no credentials"))
                .with_remedy(
                    "pass a token from `strongroom user add`, --sso PROFILE, or --namespace \
                     NAMESPACE to become the first admin of a Helm release. If no admin is left, follow \
                     docs/users.md#recover-admin-access",
                ));
        }
    };
    // Record the cluster only after it has worked.
    let config = Config::load(&login.directory)?;
    let is_needed = config.coordinators.iter().any(|address| is_pod_address(address));
    let port_forward = login.port_forward.filter(|_| is_needed);
    if port_forward != config.port_forward
        && let Some(port_forward) = &port_forward
    {
        port_forward.save(&login.directory)?;
    }
    Ok(LoginView { port_forward, ..view })
}

impl LoginOptions {
    fn connection(&self) -> KubeConnection {
        let kubeconfig = self.kubeconfig.clone().or_else(|| self.default_kubeconfig.clone());
        KubeConnection { kubeconfig, context: self.context.clone() }
    }

    /// Selects the cluster through which to reach `addresses`. Flags take precedence over the
    /// recorded cluster, and that over the current context.
    fn select_cluster(
        &self,
        addresses: &[String],
        existing: Option<&Config>,
    ) -> Result<Option<PortForwardConfig>> {
        let has_flags = self.kubeconfig.is_some() || self.context.is_some();
        let pods = addresses.iter().filter(|address| is_pod_address(address)).count();
        let recorded = existing.and_then(|config| config.port_forward.clone());
        match (pods, has_flags) {
            (0, true) => Err(Error::usage(format!(
                "--kubeconfig and --context do not apply: the coordinators are reached directly, \
                 at {}",
                escape::plain(&addresses.join(", "))
            ))
            .with_flags()
            .with_remedy("run the command without these flags")),
            (0, false) => Ok(None),
            (_, false) if recorded.is_some() => Ok(recorded),
            _ => match PortForwardConfig::resolve(&self.connection()) {
                // The other addresses need no kubeconfig.
                Err(_) if !has_flags && pods < addresses.len() => Ok(None),
                resolved => resolved.map_err(|error| {
                    error.during("the coordinators are reachable only by port forwarding")
                }),
            },
        }
    }
}

/// The contents of an operator directory that is already in use.
struct ExistingLogin {
    config: Config,
    identity: Identity,
}

impl ExistingLogin {
    /// Reads the identity without validating the certificate, which may have expired.
    fn load(directory: &Path) -> Result<Self> {
        let config = Config::load(directory)?;
        let path = &config.tls.certificate;
        let chain = InputLimit::PEM.read(path).map_err(|error| Error::io("read", path, &error))?;
        let identity = Identity::from_certificate(&certificates_of(&chain)?.remove(0))?;
        Ok(Self { config, identity })
    }
}

/// A login in progress.
struct Login<'a> {
    session: &'a Session,
    directory: PathBuf,
    port_forward: Option<PortForwardConfig>,
}

impl Login<'_> {
    async fn with_token(
        &self,
        token: &EnrollToken,
        existing: Option<&ExistingLogin>,
    ) -> Result<LoginView> {
        if let Some(existing) = existing {
            self.require_fleet(existing, token.fleet)?;
            match self.verify(existing).await {
                Ok(view) => {
                    self.session.observer().warn(
                        "the token was not used, because you are already logged in. To log in as \
                         another user, pass --user-dir DIR. To replace your credentials, run \
                         `strongroom user enroll TOKEN`",
                    );
                    return Ok(view);
                }
                // The credentials may still be valid.
                Err(error) if error.code().is_retryable() || error.code() == Code::Rollback => {
                    return Err(error);
                }
                Err(_) => {}
            }
        }
        self.enroll(token, &self.network_for(&token.coordinators).await?).await
    }

    async fn with_release(
        &self,
        release: &HelmRelease,
        existing: Option<&ExistingLogin>,
        recovery: Option<&LoadedRecoveryKey>,
    ) -> Result<LoginView> {
        let clock = &self.session.env().clock;
        let started = clock.elapsed_millis();
        let (mut refused, mut is_announced) = (None, false);
        loop {
            if let Some(existing) = existing
                && let Some(fleet) = release.fleet().await?
            {
                self.require_fleet(existing, fleet)?;
                return match (self.verify(existing).await, recovery) {
                    // The certificate has expired or was revoked, or its CA was retired.
                    (Err(error), Some(recovery))
                        if matches!(error.code(), Code::Unauthenticated | Code::WrongFleet) =>
                    {
                        self.with_admission(release, recovery, Some(existing)).await
                    }
                    (verified, _) => verified,
                };
            }
            let state = release.bootstrap_state().await?;
            let is_used = matches!(state, BootstrapState::Used);
            let is_late = Duration::from_millis(clock.elapsed_millis() - started) >= TOKEN_TIMEOUT;
            let token = match state {
                BootstrapState::Blocked(reason) if is_late || !reason.code().is_retryable() => {
                    return Err(reason);
                }
                BootstrapState::Token(token) => Some(token),
                BootstrapState::Used => self.pending_token(release).await?,
                BootstrapState::Empty | BootstrapState::Blocked(_) => None,
            };
            if let Some(token) = token.filter(|token| refused != Some(token.to_text())) {
                if let Some(existing) = existing {
                    return self.with_token(&token, Some(existing)).await;
                }
                let env = self.network_for(&token.coordinators).await?;
                self.save_pending_token(&token)?;
                match self.enroll(&token, &env).await {
                    // The leader is about to renew the token, or to mark it as used.
                    Err(error) if error.code() == Code::PermissionDenied => {
                        refused = Some(token.to_text());
                    }
                    result => return result,
                }
            }
            if is_used {
                let recovery = recovery.ok_or_else(|| release.token_used_error())?;
                return self.with_admission(release, recovery, existing).await;
            }
            if is_late {
                return Err(release.timeout_error());
            }
            if !std::mem::replace(&mut is_announced, true) {
                self.session.observer().note("waiting for the coordinators to write a login token");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the token until enrollment is complete. The leader removes a used token from the
    /// Secret, so a lost response would otherwise lock out the only admin.
    fn save_pending_token(&self, token: &EnrollToken) -> Result<()> {
        let path = StagingDir::resume(&self.directory, config::FILE)?.path().join(PENDING_TOKEN);
        Ok(proto::atomic_file::write_atomically(&path, token.to_text().as_bytes())?)
    }

    /// Returns the token of an interrupted login to the same fleet.
    async fn pending_token(&self, release: &HelmRelease) -> Result<Option<EnrollToken>> {
        let Ok(staging) = StagingDir::resume(&self.directory, config::FILE) else {
            return Ok(None);
        };
        let path = staging.path().join(PENDING_TOKEN);
        if !path.exists() {
            return Ok(None);
        }
        let token = EnrollToken::from_text(&keys::token(&path)?)?;
        Ok((release.fleet().await? == Some(token.fleet)).then_some(token))
    }

    fn require_fleet(&self, existing: &ExistingLogin, fleet: FleetId) -> Result<()> {
        if existing.identity.fleet == fleet {
            return Ok(());
        }
        let message = format!(
            "cannot log in to fleet {fleet}: {} holds credentials for another fleet ({})",
            escape::path(&self.directory),
            existing.identity.fleet
        );
        Err(Error::new(Code::WrongFleet, message).with_remedy(
            "pass a new directory with --user-dir DIR, or move this directory away if you no \
             longer use that fleet",
        ))
    }

    /// Returns the network for these addresses. Fails at once if Kubernetes denies access to
    /// all of them, instead of retrying until a timeout.
    async fn network_for(&self, addresses: &[String]) -> Result<Env> {
        let is_pod: Vec<bool> = addresses.iter().map(|it| is_pod_address(it)).collect();
        let config = self.port_forward.as_ref().filter(|_| is_pod.contains(&true));
        let env = port_forward::apply(config, self.session.env(), true);
        let mut denial = None;
        for address in addresses.iter().filter(|_| !is_pod.contains(&false)) {
            match tokio::time::timeout(ACCESS_CHECK_TIMEOUT, env.net.connect(address)).await {
                Ok(Err(error)) if error.kind() == ErrorKind::PermissionDenied => {
                    denial = Some(
                        Error::new(Code::PermissionDenied, error.to_string()).caused_by(&error),
                    );
                }
                _ => return Ok(env),
            }
        }
        denial.map_or(Ok(env), Err)
    }

    async fn enroll(&self, token: &EnrollToken, env: &Env) -> Result<LoginView> {
        let enrolled = enrollment::user(token, &self.directory, env).await;
        let enrolled = enrolled.map_err(|error| match error.code() {
            Code::Unavailable if token.coordinators.iter().all(|it| is_pod_address(it)) => error
                .with_remedy(
                    "check that the coordinator pods are running in this Kubernetes cluster, or \
                     select another with --context NAME; then run this command again",
                ),
            _ => error,
        })?;
        Ok(LoginView {
            name: enrolled.name,
            role: enrolled.role,
            fleet: enrolled.fleet,
            recovery_key_fingerprint: token.recovery.to_string(),
            operator_dir: enrolled.operator_dir,
            port_forward: None,
            already_logged_in: false,
            admin_recovered: false,
            sso: None,
        })
    }

    /// Connects through the selected cluster, which is not recorded yet.
    fn connect(&self, config: Config) -> Result<Client> {
        let is_needed = config.coordinators.iter().any(|it| is_pod_address(it));
        let port_forward = self.port_forward.clone().filter(|_| is_needed);
        self.session.connect_with(Config { port_forward, ..config }, None)
    }

    /// Checks that the fleet accepts the existing credentials.
    async fn verify(&self, existing: &ExistingLogin) -> Result<LoginView> {
        let Principal::User { name, role } = &existing.identity.party else {
            let path = escape::path(&existing.config.tls.certificate);
            return Err(Error::new(
                Code::InvalidConfig,
                format!("{path} is not a user certificate"),
            ));
        };
        let status = self.connect(existing.config.clone())?.brief_status(true).await;
        let status = status.map_err(|error| match error.code() {
            Code::Unauthenticated => error.with_remedy(config::login_remedy(name, *role, None)),
            _ => error,
        })?;
        Ok(LoginView {
            name: name.clone(),
            role: role.as_str().to_owned(),
            fleet: status.fleet_name,
            recovery_key_fingerprint: hex::encode(&status.recovery_key_fingerprint),
            operator_dir: self.directory.clone(),
            port_forward: None,
            already_logged_in: true,
            admin_recovered: false,
            sso: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_flags_are_refused_for_direct_addresses() {
        let mut options = LoginOptions {
            method: LoginMethod::Existing,
            kubeconfig: None,
            default_kubeconfig: Some("/nonexistent".into()),
            context: None,
        };
        let (direct, pod) = ("backup.example:7401".to_owned(), "sr-0.backup.svc:7401".to_owned());
        let both = [direct, pod];
        assert_eq!(options.select_cluster(&both[..1], None).unwrap(), None);
        assert_eq!(options.select_cluster(&both, None).unwrap(), None);
        let error = options.select_cluster(&both[1..], None).unwrap_err();
        assert!(error.cli_message().contains("only by port forwarding"), "{error}");
        options.context = Some("hub".to_owned());
        let error = options.select_cluster(&both[..1], None).unwrap_err();
        assert!(error.cli_message().contains("do not apply"), "{error}");
    }
}
