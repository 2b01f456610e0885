//! Connects to the NeuVector installation to restore into: checks the cluster identity and version,
//! and authenticates.

use std::cell::Cell;
use std::sync::Arc;

use backup::restore::{FailureReason, RestoreError};
use neuvector_format::{ADVISORY, ApiKey, NeuVectorVersion, StoreSecret};
use proto::env::Net;
use proto_types::Code;
use source_http::{ServerEndpoint, SnapshotAttemptError, refusal};
use source_kubernetes::api::port_forward::is_in_pod;
use source_kubernetes::api::service_forward::ServiceForwarder;
use source_kubernetes::auto_restore::internal_state::RestoreAttempt;
use source_kubernetes::restore::KubeRestoreError;
use source_kubernetes::{ApiFailure, KubeApi};
use zeroize::Zeroizing;

use super::super::api::{Controller, Credential, ImportStatus, is_untrusted};
use super::super::cluster::{
    ControllerAccess, ControllerPod, LiveSecret, NeuVectorCluster, UNTRUSTED_REMEDY, kube_error,
};
use super::backup_contents::NeuVectorRestoreInput;
use super::{NeuVectorTarget, RestoreInitiator};

pub(super) const ADMIN: &str = "admin";
/// Suffix appended to the bootstrap password, which the first login must change. The new password
/// is derivable, so an interrupted restore and any reader of the bootstrap Secret can still log in.
pub(super) const BOOTSTRAP_PASSWORD_SUFFIX: &str = "-Restore-1";

const OTHER_CLUSTER_WARNING: &str = "in another cluster, learned groups and rules refer to workloads \
    that do not exist, the cluster name and group addresses keep their old values, SAML and OIDC \
    sign-on redirects to the old console, and the cluster must rejoin its federation";

/// Converts a failure to a restore error with a NeuVector-specific remedy.
pub(super) fn with_remedy(miss: impl Into<SnapshotAttemptError>) -> RestoreError {
    let miss = miss.into();
    let remedy = match (&miss, miss.code()) {
        (SnapshotAttemptError::Server(error), _) if is_untrusted(error) => UNTRUSTED_REMEDY,
        (SnapshotAttemptError::NotReady(_), _) => {
            "run the command again when the import has finished. If a controller died during the \
             import, only its replacement can export: wait for that pod, and include it if you \
             pass --neuvector-address"
        }
        (_, Code::Unavailable) => {
            "check the controllers with `kubectl get pods -n NAMESPACE -l \
             app=neuvector-controller-pod` and their logs, then run the command again"
        }
        (_, Code::PermissionDenied) => {
            "pass an API key with the admin role (fedAdmin on a primary cluster) with \
             --neuvector-key-file"
        }
        _ => "fix the reported problem and retry; docs/neuvector.md describes the flags",
    };
    refusal(miss.code(), miss, remedy)
}

/// Result of trying to authenticate with the controllers.
pub(super) enum ControllerLoginState {
    /// No controller is ready.
    Unavailable,
    /// The controllers are waiting for their first login, and know no API key from the backup.
    New(Controller),
    /// The controllers accept none of the available credentials.
    AccessDenied(Controller),
    Open(ControllerSession),
}

/// A controller and a credential that it accepts.
#[derive(Clone)]
pub(super) struct ControllerSession {
    pub(super) controller: Controller,
    pub(super) by: Credential,
}

impl ControllerSession {
    pub(super) async fn close(self) {
        self.controller.log_out(&self.by).await;
    }
}

/// Access level that an operation requires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequiredAccess {
    Read,
    Write,
}

pub(super) struct NeuVectorConnection<'t> {
    pub(super) target: &'t NeuVectorTarget,
    pub(super) cluster: NeuVectorCluster,
    /// UID of the target cluster.
    pub(super) uid: String,
    /// Whether the target differs from the cluster that was backed up.
    is_other: bool,
    /// API keys to try, in order of preference.
    pub(super) keys: Vec<ApiKey>,
    /// Whether the target is the backed-up installation, or is receiving the backup's API keys anyway.
    pub(super) may_send_backed_up_keys: Cell<bool>,
    /// Version of the controllers that were backed up.
    release: Option<NeuVectorVersion>,
    has_entered: Cell<bool>,
    /// Whether any controller has responded to this restore.
    pub(super) has_connected: Cell<bool>,
    /// Whether an interrupted restore may have left an import running.
    pub(super) may_be_importing: Cell<bool>,
}

impl<'t> NeuVectorConnection<'t> {
    pub(super) async fn new(
        target: &'t NeuVectorTarget,
        input: &NeuVectorRestoreInput<'_>,
    ) -> Result<Self, RestoreError> {
        let api =
            KubeApi::connect_as(&target.connection, target.restorer == RestoreInitiator::Person)
                .await?;
        let uid = api.cluster_uid().await?;
        let is_other = uid != input.installation.cluster;
        let known = input.installation.route.clone();
        let ServerEndpoint { ca, server_name, .. } =
            target.tls.apply_to(ServerEndpoint::default()).map_err(with_remedy)?;
        let is_named = !target.addresses.is_empty() || target.restorer != RestoreInitiator::Person;
        let route = ControllerAccess {
            // The addresses in the backup may still point to the old cluster.
            addresses: if is_named || is_other {
                target.addresses.clone()
            } else {
                known.addresses
            },
            namespace: target.namespace.clone().unwrap_or(known.namespace),
            server_name: server_name.or(known.server_name),
            ca: ca.or(known.ca),
            certificate_secret: known.certificate_secret,
            certificates: if is_other { Vec::new() } else { known.certificates },
        };
        let mut keys = Vec::new();
        for key in
            [&target.key, &input.backup.admin_key, &input.backup.api_key].into_iter().flatten()
        {
            keys.extend(Some(key.clone()).filter(|key| !keys.contains(key)));
        }
        // No controller is contacted before the cluster has been identified below.
        let net = (target.restorer == RestoreInitiator::Person && !is_in_pod()).then(|| {
            Arc::new(ServiceForwarder::new(api.clone(), &route.namespace, true)) as Arc<dyn Net>
        });
        let cluster = NeuVectorCluster { api, connection: target.connection.clone(), route, net };
        let live = cluster.store_secret().await.ok().flatten();
        let has_backed_up_secret =
            live.zip(input.backup.secret.as_ref()).is_some_and(|(live, own)| {
                live.secret.keys().any(|key| own.keys().any(|other| other == key))
            });
        // NeuVector's own exports do not record their cluster, so only the Secret identifies it.
        let is_unknown = input.installation.cluster.is_empty();
        let is_other = is_other && !(is_unknown && has_backed_up_secret);
        let name = cluster.api.name();
        match &target.into_cluster {
            Some(named) if named != name => {
                let (expected, found) = (named.clone(), name.to_owned());
                return Err(KubeRestoreError::OtherName { expected, found }.into());
            }
            None if is_other => {
                let problem = match is_unknown {
                    true if input.backup.secret.is_none() => {
                        format!("cannot tell whether the export was taken from cluster {name:?}")
                    }
                    true => format!(
                        "cannot tell whether the export was taken from cluster {name:?}, because \
                         namespace {} there does not have the export's store Secret",
                        cluster.route.namespace
                    ),
                    false => format!("the backup was not taken from cluster {name:?}"),
                };
                let hint = match is_unknown && input.backup.secret.is_none() {
                    true => {
                        ". If the export is from this cluster, pass its store Secret with --neuvector-secret"
                    }
                    false => "",
                };
                let message = format!(
                    "{problem}; nothing was changed. NeuVector's vendor advises against restoring \
                     into another cluster: {OTHER_CLUSTER_WARNING}. A rebuilt cluster also counts \
                     as another one{hint}"
                );
                let error = RestoreError::Target {
                    code: Code::WrongCluster,
                    remedy: None,
                    source: message.into(),
                };
                return Err(error
                    .with_flags_in(hint)
                    .because(FailureReason::OtherCluster.with_step(name)));
            }
            _ => {}
        }
        Ok(Self {
            may_send_backed_up_keys: Cell::new(!is_other || has_backed_up_secret),
            target,
            cluster,
            uid,
            is_other,
            keys,
            release: input.backup.export.header.release(),
            has_entered: Cell::default(),
            has_connected: Cell::default(),
            may_be_importing: Cell::default(),
        })
    }

    /// Returns the API keys with which a login may be tried.
    pub(super) fn keys_to_send(&self) -> &[ApiKey] {
        match self.may_send_backed_up_keys.get() {
            true => &self.keys,
            false => self.target.key.as_slice(),
        }
    }

    /// Returns the target's display name.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.cluster.api.name(), self.cluster.route.namespace)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.is_other.then(|| OTHER_CLUSTER_WARNING.to_owned()).into_iter().collect()
    }

    /// Returns the live store Secret, or `None` if it is missing or has no keys.
    pub(super) async fn secret(&self) -> Result<Option<LiveSecret>, RestoreError> {
        Ok(self.cluster.store_secret().await?.filter(|live| !live.secret.is_empty()))
    }

    /// Adds the backup's keys to the live Secret without removing any.
    pub(super) async fn add_keys(&self, keys: &StoreSecret) -> Result<(), RestoreError> {
        self.cluster.put_keys(keys, false).await?.map_err(key_conflict)
    }

    /// Lists the controller pods. Fails if their images are too old.
    pub(super) async fn pods(&self) -> Result<Vec<ControllerPod>, RestoreError> {
        let pods = self.cluster.pods().await?;
        if let Some(oldest) = pods.iter().filter_map(|pod| pod.release).min() {
            self.require_version(Some(oldest), oldest >= NeuVectorVersion::OWN_KEY)?;
        }
        Ok(pods)
    }

    pub(super) fn require_version(
        &self,
        release: Option<NeuVectorVersion>,
        has_own_key: bool,
    ) -> Result<(), RestoreError> {
        let least =
            self.release.max(Some(NeuVectorVersion::OWN_KEY)).unwrap_or(NeuVectorVersion::OWN_KEY);
        if has_own_key && release.is_none_or(|release| release >= least) {
            return Ok(());
        }
        let is =
            release.map_or_else(|| "older than 5.4.7".to_owned(), |release| release.to_string());
        let message = format!(
            "the controllers are {is}, but this backup needs {least} or later; nothing was \
             restored. NeuVector imports exports from newer versions without warning, and \
             versions up to 5.4.6 encrypt with a publicly known key ({ADVISORY})"
        );
        Err(refusal(Code::UnsupportedVersion, message, "upgrade NeuVector, then retry").unchanged())
    }

    /// Tries each credential once on one controller.
    pub(super) async fn log_in_to(
        &self,
        controller: Controller,
        need: RequiredAccess,
    ) -> Result<ControllerLoginState, SnapshotAttemptError> {
        let mut knows_a_key = false;
        for key in self.keys_to_send() {
            let Some(role) = controller.role_of(key).await? else { continue };
            if need == RequiredAccess::Read || ["admin", "fedAdmin"].contains(&&*role) {
                return Ok(ControllerLoginState::Open(ControllerSession {
                    controller,
                    by: Credential::Key(key.clone()),
                }));
            }
            // The import may not have written the admin key yet.
            if controller.import_status(&Credential::Key(key.clone())).await
                == ImportStatus::Running
            {
                return Err(SnapshotAttemptError::NotReady(
                    "cannot log in to NeuVector while an import is running".to_owned(),
                ));
            }
            knows_a_key = true;
        }
        let eula = controller.eula().await?;
        if eula.awaits_first_login && !knows_a_key {
            return Ok(ControllerLoginState::New(controller));
        }
        // Five failed logins lock a user for an hour, so try only passwords that are likely to be
        // right.
        let mut logins = Vec::from_iter(self.target.login.clone());
        let may_be_begun = logins.is_empty()
            && !knows_a_key
            && !eula.is_accepted
            && self.target.restorer != RestoreInitiator::Agent(RestoreAttempt::First);
        if may_be_begun || self.did_first_login() {
            logins.extend(
                self.bootstrap()
                    .await
                    .map_err(kube_error)?
                    .map(|[_, changed]| (ADMIN.to_owned(), changed)),
            );
        }
        for (user, password) in logins {
            if let Some(by) = controller.log_in(&user, &password, None).await? {
                self.has_entered.set(self.did_first_login() || may_be_begun);
                return Ok(ControllerLoginState::Open(ControllerSession { controller, by }));
            }
        }
        Ok(ControllerLoginState::AccessDenied(controller))
    }

    /// Returns whether this restore, or an interrupted one, performed the first login.
    pub(super) fn did_first_login(&self) -> bool {
        self.has_entered.get()
    }

    /// Returns the bootstrap password and the password that a restore changes it to.
    async fn bootstrap(&self) -> Result<Option<[Zeroizing<String>; 2]>, ApiFailure> {
        let both = |first: Zeroizing<String>| {
            let changed = [&first, BOOTSTRAP_PASSWORD_SUFFIX].concat().into();
            [first, changed]
        };
        Ok(self.cluster.bootstrap_password().await?.map(both))
    }

    /// Returns a session, performing the first login if the controllers are waiting for it.
    pub(super) async fn open_session(
        &self,
        login_state: ControllerLoginState,
    ) -> Result<ControllerSession, RestoreError> {
        match login_state {
            ControllerLoginState::Open(controller_session) => Ok(controller_session),
            ControllerLoginState::New(mut controller) => {
                let by = match self.bootstrap().await? {
                    Some(passwords) => self.first_login(&mut controller, &passwords).await?,
                    None => None,
                };
                self.has_entered.set(true);
                let message = "the newly installed controllers reject the password in neuvector-bootstrap-secret";
                let remedy = "delete all controller pods at once so that they restart with that password, \
                 then retry";
                Ok(ControllerSession {
                    by: by.ok_or_else(|| refusal(Code::Unauthenticated, message, remedy))?,
                    controller,
                })
            }
            login_state => Err(self.access_error(&login_state)),
        }
    }

    /// Returns the error for controllers that cannot be accessed.
    pub(super) fn access_error(&self, login_state: &ControllerLoginState) -> RestoreError {
        match login_state {
            ControllerLoginState::Unavailable => refusal(
                Code::Unavailable,
                self.cluster.no_ready_pod_message(),
                "start the controllers, or set their namespace with --neuvector-namespace",
            ),
            ControllerLoginState::New(_) => refusal(
                Code::Conflict,
                "cannot run a partial restore, because no available API key works and `admin` has \
                 never logged in",
                "if the controllers are empty, omit --include to run a full restore. Otherwise, \
                 create an admin API key in the console, and pass it with --neuvector-key-file",
            ),
            ControllerLoginState::AccessDenied(controller)
            | ControllerLoginState::Open(ControllerSession { controller, .. }) => refusal(
                Code::PermissionDenied,
                format!(
                    "cannot log in to {} as an admin: it accepts none of the available \
                     credentials",
                    controller.address()
                ),
                match self.target.login {
                    Some(_) => {
                        "five failed logins lock the `admin` account. For a partial restore, pass \
                         its current password. For a full restore after a password change, create \
                         a new API key with the admin role in the NeuVector console, and pass it \
                         with --neuvector-key-file, together with the password from the time of \
                         the backup in --neuvector-password-file"
                    }
                    None => {
                        "if an import is running, retry when it has finished. Otherwise, pass an \
                         API key with the admin role with --neuvector-key-file, or the `admin` \
                         password with --neuvector-password-file. An attempt without either may \
                         count as a failed login, and five failed logins lock the `admin` account"
                    }
                },
            ),
        }
    }
}

/// Returns the error for a key number that has different keys in the live Secret and the backup.
pub(super) fn key_conflict(number: u32) -> RestoreError {
    let message = format!(
        "key {number} of the live store Secret differs from key {number} in the backup; nothing \
         was imported. Replacing the Secret while controllers are running breaks their \
         admission webhooks at the next restart"
    );
    let remedy = "if NeuVector recreated the Secret, stop all controllers before you restore the old one \
     (see \"The store Secret\" in docs/neuvector.md). Otherwise, for a partial restore, pass \
     --keep-sessions. For a full restore, stop all controllers, empty their volume, delete the \
     Secret, then retry";
    refusal(Code::WrongKey, message, remedy)
}
