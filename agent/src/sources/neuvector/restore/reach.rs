//! Connects to the NeuVector installation to restore into: checks the cluster identity and version,
//! and authenticates.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use agent_neuvector::{ADVISORY, ApiKey, Export, Header, StoreSecret, Version};
use proto_types::Code;
use zeroize::Zeroizing;

use super::super::api::{Controller, Credential};
use super::super::cluster::{Cluster, LiveSecret, Pod, Route};
use super::super::take::{Doubt, Taking};
use super::past::Past;
use super::{NeuVector, Restorer};
use crate::archives::{Endpoint, Miss, Patience, refusal};
use crate::kubernetes::controllers::own::Try;
use crate::kubernetes::restore::KubeError;
use crate::kubernetes::{Api, ApiFailure};
use crate::restore::RestoreError;

pub(super) const ADMIN: &str = "admin";
/// Suffix appended to the bootstrap password, which the first login must change. The new password
/// is derivable, so an interrupted restore and any reader of the bootstrap Secret can still log in.
pub(super) const AFTER_BOOTSTRAP: &str = "-Restore-1";

/// How long to wait for the API. A pod becomes ready about ten seconds before its API listens.
const API_MAX: Duration = Duration::from_secs(20);

const OF_OTHER_CLUSTER: &str = "in another cluster, learned groups and rules refer to workloads \
    that do not exist, the cluster name and group addresses keep their old values, SAML and OIDC \
    sign-on redirects to the old console, and the cluster must rejoin its federation";

impl From<ApiFailure> for RestoreError {
    fn from(failure: ApiFailure) -> Self {
        KubeError::Api(failure).into()
    }
}

/// Converts a failure to a restore error with a NeuVector-specific remedy.
pub(super) fn missed(miss: impl Into<Miss>) -> RestoreError {
    let miss = miss.into();
    let remedy = match miss.code() {
        Code::Unavailable => {
            "from outside the cluster, run `kubectl port-forward -n NAMESPACE \
             deploy/neuvector-controller-pod 10443 20443 30443`, then retry with \
             --neuvector-address https://127.0.0.1:10443"
        }
        Code::PermissionDenied => {
            "pass an API key with the admin role (fedAdmin on a primary cluster) with \
             --neuvector-key-file"
        }
        _ => "fix the reported problem and retry; docs/neuvector.md describes the flags",
    };
    refusal(miss.code(), miss, remedy)
}

/// Result of trying to authenticate with the controllers.
pub(super) enum Door {
    /// No controller is ready.
    Away,
    /// The controllers are waiting for their first login, and know no API key from the backup.
    New(Controller),
    /// The controllers accept none of the available credentials.
    Shut(Controller),
    Open(Entrance),
}

/// A controller and a credential that it accepts.
pub(super) struct Entrance {
    pub(super) controller: Controller,
    pub(super) by: Credential,
}

impl Entrance {
    pub(super) async fn leave(self) {
        self.controller.log_out(&self.by).await;
    }
}

/// Access level that an operation requires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Read,
    Write,
}

pub(super) struct Reach<'t> {
    pub(super) target: &'t NeuVector,
    pub(super) cluster: Cluster,
    /// UID of the target cluster.
    pub(super) uid: String,
    /// Whether the target differs from the cluster that was backed up.
    is_other: bool,
    /// API keys to try, in order of preference.
    pub(super) keys: Vec<ApiKey>,
    /// Version of the controllers that were backed up.
    release: Option<Version>,
    has_entered: Cell<bool>,
}

impl<'t> Reach<'t> {
    pub(super) async fn new(target: &'t NeuVector, past: &Past<'_>) -> Result<Self, RestoreError> {
        let api = Api::connect(&target.connection).await?;
        let (uid, name) = (api.cluster_uid().await?, api.name());
        let is_other = uid != past.installation.cluster;
        match &target.into_cluster {
            Some(named) if named != name => {
                return Err(KubeError::OtherName {
                    expected: named.clone(),
                    found: name.to_owned(),
                }
                .into());
            }
            None if is_other => {
                let words = format!(
                    "the backup was not taken from cluster {name:?}; nothing was changed. \
                     NeuVector's vendor advises against this restore: \
                     {OF_OTHER_CLUSTER}. To restore anyway, pass --into-cluster {name}"
                );
                return Err(refusal(
                    Code::WrongCluster,
                    words,
                    "a rebuilt cluster also counts as a different cluster",
                ));
            }
            _ => {}
        }
        let known = past.installation.route.clone();
        let Endpoint { ca, server_name, .. } =
            target.tls.over(Endpoint::default()).map_err(missed)?;
        let is_named = !target.addresses.is_empty() || target.restorer != Restorer::Person;
        let route = Route {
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
        };
        let mut keys = Vec::new();
        for key in [&target.key, &past.backup.admin_key, &past.backup.api_key].into_iter().flatten()
        {
            keys.extend(Some(key.clone()).filter(|key| !keys.contains(key)));
        }
        let cluster = Cluster { api, connection: target.connection.clone(), route };
        Ok(Self {
            target,
            cluster,
            uid,
            is_other,
            keys,
            release: past.backup.export.header.release(),
            has_entered: Cell::default(),
        })
    }

    /// Returns the target's display name.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.cluster.api.name(), self.cluster.route.namespace)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.is_other.then(|| OF_OTHER_CLUSTER.to_owned()).into_iter().collect()
    }

    /// Returns the live store Secret, or `None` if it is missing or has no keys.
    pub(super) async fn secret(&self) -> Result<Option<LiveSecret>, RestoreError> {
        Ok(self.cluster.store_secret().await?.filter(|live| !live.secret.is_empty()))
    }

    /// Adds the backup's keys to the live Secret without removing any.
    pub(super) async fn add_keys(&self, keys: &StoreSecret) -> Result<(), RestoreError> {
        self.cluster.put_keys(keys, false).await?.map_err(clash)
    }

    /// Lists the controller pods. Fails if their images are too old.
    pub(super) async fn pods(&self) -> Result<Vec<Pod>, RestoreError> {
        let pods = self.cluster.pods().await?;
        if let Some(oldest) = pods.iter().filter_map(|pod| pod.release).min() {
            self.require(Some(oldest), oldest >= Version::OWN_KEY)?;
        }
        Ok(pods)
    }

    fn require(&self, release: Option<Version>, has_own_key: bool) -> Result<(), RestoreError> {
        let least = self.release.max(Some(Version::OWN_KEY)).unwrap_or(Version::OWN_KEY);
        if has_own_key && release.is_none_or(|release| release >= least) {
            return Ok(());
        }
        let is =
            release.map_or_else(|| "older than 5.4.7".to_owned(), |release| release.to_string());
        let words = format!(
            "the controllers are {is}, but this backup needs {least} or later; nothing was \
             restored. NeuVector imports exports from newer versions without warning, and \
             versions up to 5.4.6 encrypt with a publicly known key ({ADVISORY})"
        );
        Err(refusal(Code::UnsupportedVersion, words, "upgrade NeuVector, then retry"))
    }

    pub(super) async fn door(&self, need: Need) -> Result<Door, RestoreError> {
        let began = Instant::now();
        let controller = loop {
            let all = self.cluster.controllers(&self.pods().await?).await.map_err(missed)?;
            match Controller::first(all).await {
                Ok(Some(controller)) => break controller,
                Ok(None) => return Ok(Door::Away),
                Err(error) if began.elapsed() > API_MAX.min(self.target.wait) => {
                    return Err(missed(error));
                }
                Err(_) => tokio::time::sleep(API_MAX / 40).await,
            }
        };
        let mut knows_a_key = false;
        for key in &self.keys {
            let Some(role) = controller.role_of(key).await.map_err(missed)? else { continue };
            if need == Need::Read || ["admin", "fedAdmin"].contains(&&*role) {
                return Ok(Door::Open(Entrance { controller, by: Credential::Key(key.clone()) }));
            }
            knows_a_key = true;
        }
        let eula = controller.eula().await.map_err(missed)?;
        if eula.awaits_first_login && !knows_a_key {
            return Ok(Door::New(controller));
        }
        // Five failed logins lock a user for an hour, so try only passwords that are likely to be
        // right.
        let mut logins = Vec::from_iter(self.target.login.clone());
        let may_be_begun = logins.is_empty()
            && !knows_a_key
            && !eula.is_accepted
            && self.target.restorer != Restorer::Agent(Try::First);
        if may_be_begun || self.has_entered() {
            logins.extend(self.bootstrap().await?.map(|[_, changed]| (ADMIN.to_owned(), changed)));
        }
        for (user, password) in logins {
            if let Some(by) = controller.log_in(&user, &password, None).await.map_err(missed)? {
                self.has_entered.set(self.has_entered() || may_be_begun);
                return Ok(Door::Open(Entrance { controller, by }));
            }
        }
        Ok(Door::Shut(controller))
    }

    /// Returns whether this restore, or an interrupted one, performed the first login.
    pub(super) fn has_entered(&self) -> bool {
        self.has_entered.get()
    }

    /// Returns the bootstrap password and the password that a restore changes it to.
    async fn bootstrap(&self) -> Result<Option<[Zeroizing<String>; 2]>, RestoreError> {
        let both = |first: Zeroizing<String>| {
            let changed = [&first, AFTER_BOOTSTRAP].concat().into();
            [first, changed]
        };
        Ok(self.cluster.bootstrap_password().await?.map(both))
    }

    /// Returns a session, performing the first login if the controllers are waiting for it.
    pub(super) async fn enter(&self, door: Door) -> Result<Entrance, RestoreError> {
        match door {
            Door::Open(entrance) => Ok(entrance),
            Door::New(controller) => {
                let by = match self.bootstrap().await? {
                    Some([first, changed]) => {
                        controller.log_in(ADMIN, &first, Some(&changed)).await.map_err(missed)?
                    }
                    None => None,
                };
                self.has_entered.set(true);
                let words = "the newly installed controllers reject the password in neuvector-bootstrap-secret";
                let remedy = "delete all controller pods at once so that they restart with that password, \
                 then retry";
                Ok(Entrance {
                    by: by.ok_or_else(|| refusal(Code::Unauthenticated, words, remedy))?,
                    controller,
                })
            }
            door => Err(self.closed(&door)),
        }
    }

    /// Returns the error for controllers that cannot be accessed.
    pub(super) fn closed(&self, door: &Door) -> RestoreError {
        match door {
            Door::Away => refusal(
                Code::Unavailable,
                self.cluster.none_runs(),
                "start the controllers, or set their namespace with --neuvector-namespace",
            ),
            Door::New(_) => refusal(
                Code::Conflict,
                "cannot run a partial restore, because the controllers have no configuration",
                "omit --include to run a full restore",
            ),
            Door::Shut(controller) | Door::Open(Entrance { controller, .. }) => refusal(
                Code::PermissionDenied,
                format!(
                    "{} accepts none of the available credentials for admin access",
                    controller.address()
                ),
                "pass an API key with the admin role with --neuvector-key-file, or the `admin` \
                 password with --neuvector-password-file. An attempt without either may count \
                 as a failed login, and five failed logins lock the `admin` account",
            ),
        }
    }

    /// Exports the live configuration. Fails if the controllers are too old. `known` has the keys
    /// that they may have.
    pub(super) async fn export(
        &self,
        entrance: &Entrance,
        known: &Export,
    ) -> Result<(Export, Doubt), RestoreError> {
        let (Entrance { controller, by }, slow) = (entrance, self.target.slow);
        let known: BTreeSet<String> = known.pairs.keys().cloned().collect();
        let taking = Taking { controller, by, is_policy_only: false, known: &known, slow };
        let (export, doubt) =
            Patience::briefly(async |_| taking.export().await).await.map_err(missed)?;
        let header: &Header = &export.header;
        self.require(header.release(), header.has_own_key())?;
        Ok((export, doubt))
    }

    /// Logs in, exports the live configuration, and logs out.
    pub(super) async fn export_by(
        &self,
        door: Door,
        known: &Export,
    ) -> Result<(Export, Doubt), RestoreError> {
        let entrance = self.enter(door).await?;
        let export = self.export(&entrance, known).await;
        entrance.leave().await;
        export
    }
}

/// Returns the error for a key number that has different keys in the live Secret and the backup.
pub(super) fn clash(number: u32) -> RestoreError {
    let words = format!(
        "key {number} of the live store Secret differs from key {number} in the backup; nothing \
         was imported. Replacing the Secret while controllers are running breaks their \
         admission webhooks at the next restart"
    );
    let remedy = "if NeuVector recreated the Secret while the controllers were running, restore the old \
     Secret (see docs/neuvector.md). For a partial restore, pass --keep-sessions. For a full \
     restore, stop all controllers, empty their volume, delete the Secret, then retry";
    refusal(Code::WrongKey, words, remedy)
}
