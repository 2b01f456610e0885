//! Logins and exports of a restore that survive the loss of a controller, and wait for a running
//! import. All controllers share their configuration and sessions.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use backup::restore::RestoreError;
use jiff::Timestamp;
use neuvector_format::Export;
use proto_types::Code;
use source_http::{ServerError, SnapshotAttemptError, refusal};
use zeroize::Zeroizing;

use super::super::api::{Controller, Credential, is_replica_failure, is_untrusted};
use super::super::export::{ExportGaps, NeuVectorExporter};
use super::super::import::UNAUTHENTICATED_MAX;
use super::connection::{
    ADMIN, ControllerLoginState, ControllerSession, NeuVectorConnection, RequiredAccess,
    with_remedy,
};

const PAUSE: Duration = Duration::from_millis(500);
/// How long to try controllers that have run for a long time but never responded to this restore.
/// They are probably unreachable from this machine.
const FIRST_CONTACT_MAX: Duration = Duration::from_secs(20);
/// Number of unusable exports after which a restore gives up.
const DISCARDED_MAX: u32 = 4;

impl NeuVectorConnection<'_> {
    async fn replicas(&self) -> Result<Vec<Controller>, RestoreError> {
        self.cluster.controllers(&self.pods().await?).await.map_err(with_remedy)
    }

    /// Waits for any controller to respond. Returns `None` if no pod is ready.
    async fn await_controller(&self) -> Result<Option<Controller>, RestoreError> {
        let (began, wait) = (Instant::now(), self.target.wait);
        loop {
            let pods = self.pods().await?;
            let all = self.cluster.controllers(&pods).await.map_err(with_remedy)?;
            let has_connected = self.has_connected.get();
            let is_young = |made| Timestamp::now().duration_since(made).unsigned_abs() < wait;
            let is_expected = has_connected || pods.iter().filter_map(|pod| pod.made).any(is_young);
            let limit = if is_expected { wait } else { FIRST_CONTACT_MAX.min(wait) };
            match Controller::first(all).await {
                Ok(Some(controller)) => {
                    self.has_connected.set(true);
                    return Ok(Some(controller));
                }
                Ok(None) if !has_connected || began.elapsed() > wait => return Ok(None),
                Err(error) if is_untrusted(&error) && !has_connected => {
                    return Err(with_remedy(error));
                }
                Err(error) if began.elapsed() > limit => return Err(self.unreachable_error(error)),
                Ok(None) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Returns the error for controllers of which none responds.
    pub(super) fn unreachable_error(&self, error: ServerError) -> RestoreError {
        if self.has_connected.get() || is_untrusted(&error) {
            return with_remedy(error);
        }
        let remedy = "from outside the cluster, run `kubectl port-forward -n NAMESPACE \
             deploy/neuvector-controller-pod 10443 20443 30443`, then retry with \
             --neuvector-address https://127.0.0.1:10443";
        refusal(error.code(), error, remedy)
    }

    /// Replaces a controller that no longer responds with another one.
    pub(super) async fn replace_if_lost(
        &self,
        controller: &mut Controller,
    ) -> Result<(), RestoreError> {
        if controller.check_health().await.is_err() {
            let other = self.await_controller().await?;
            *controller =
                other.ok_or_else(|| self.access_error(&ControllerLoginState::Unavailable))?;
        }
        Ok(())
    }

    /// Authenticates with any controller.
    pub(super) async fn try_login(
        &self,
        need: RequiredAccess,
    ) -> Result<ControllerLoginState, RestoreError> {
        let began = Instant::now();
        loop {
            let Some(controller) = self.await_controller().await? else {
                return Ok(ControllerLoginState::Unavailable);
            };
            let has_time = began.elapsed() < self.target.wait;
            let had_key = self.knows_a_key(&controller).await;
            match self.log_in_to(controller, need).await {
                Ok(ControllerLoginState::AccessDenied(_))
                    if has_time && !had_key && self.await_api_keys().await? => {}
                Ok(login_state) => {
                    self.may_be_importing.set(false);
                    return Ok(login_state);
                }
                Err(error) if has_time && is_temporary(&error) => tokio::time::sleep(PAUSE).await,
                Err(error) => return Err(with_remedy(error)),
            }
        }
    }

    async fn knows_a_key(&self, controller: &Controller) -> bool {
        for key in self.keys_to_send() {
            match controller.role_of(key).await {
                Ok(None) => {}
                found => return found.is_ok(),
            }
        }
        false
    }

    /// Waits for a running import to write the API keys, and returns whether it did. Between its
    /// purge and that write, an import looks the same as wrong credentials. Passwords are not
    /// retried, because failed logins lock the user.
    async fn await_api_keys(&self) -> Result<bool, RestoreError> {
        let (began, wait) = (Instant::now(), self.target.wait);
        let limit = if self.may_be_importing.get() { wait } else { UNAUTHENTICATED_MAX.min(wait) };
        while began.elapsed() < limit {
            tokio::time::sleep(PAUSE).await;
            if let Some(controller) = self.await_controller().await?
                && self.knows_a_key(&controller).await
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Logs in with the bootstrap password and changes it.
    pub(super) async fn first_login(
        &self,
        controller: &mut Controller,
        [first, changed]: &[Zeroizing<String>; 2],
    ) -> Result<Option<Credential>, RestoreError> {
        match controller.log_in(ADMIN, first, Some(changed)).await {
            Err(ServerError::Silent { .. }) => self.replace_if_lost(controller).await?,
            done => return done.map_err(with_remedy),
        }
        // The lost controller may have changed the password.
        let login = match controller.eula().await.map_err(with_remedy)?.awaits_first_login {
            true => controller.log_in(ADMIN, first, Some(changed)).await,
            false => controller.log_in(ADMIN, changed, None).await,
        };
        login.map_err(with_remedy)
    }

    /// Exports the live configuration from any controller. Fails if the controllers are too old.
    /// `known` has the keys that they may have.
    pub(super) async fn export(
        &self,
        session: &ControllerSession,
        known: &Export,
    ) -> Result<(Export, ExportGaps), RestoreError> {
        let known: BTreeSet<String> = known.pairs.keys().cloned().collect();
        let (began, slow, mut discarded) = (Instant::now(), self.target.slow, 0);
        let (mut left, mut is_last_round) = (vec![session.controller.clone()], false);
        let (mut by, mut is_importing) = (session.by.clone(), false);
        let mut failure = None;
        loop {
            let Some(controller) = &left.pop() else {
                if let Some(error) = failure.take().filter(|_| is_last_round) {
                    return Err(with_remedy(error));
                }
                tokio::time::sleep(PAUSE).await;
                (left, is_last_round) =
                    (self.replicas().await?, began.elapsed() > self.target.wait);
                if left.is_empty() && is_last_round {
                    return Err(self.access_error(&ControllerLoginState::Unavailable));
                }
                continue;
            };
            let exporter = NeuVectorExporter {
                controller,
                by: &by,
                is_policy_only: false,
                known: &known,
                slow,
            };
            let error = match exporter.export().await {
                Ok((export, export_gaps)) => {
                    self.require_version(export.header.release(), export.header.has_own_key())?;
                    return Ok((export, export_gaps));
                }
                Err(error) => error,
            };
            discarded += u32::from(matches!(error, SnapshotAttemptError::Discarded(_)));
            if error.code() == Code::PermissionDenied && std::mem::take(&mut is_importing) {
                // The import has ended the session or purged the API key.
                self.may_be_importing.set(true);
                by = match self.try_login(RequiredAccess::Read).await? {
                    ControllerLoginState::Open(session) => session.by,
                    login_state => return Err(self.access_error(&login_state)),
                };
            } else if error.code() != Code::Unavailable || discarded == DISCARDED_MAX {
                return Err(with_remedy(error));
            } else if matches!(error, SnapshotAttemptError::NotReady(_)) {
                (is_importing, failure) = (true, Some(error));
            } else {
                failure.get_or_insert(error);
            }
        }
    }

    /// Logs in, exports the live configuration, and logs out.
    pub(super) async fn login_and_export(
        &self,
        login_state: ControllerLoginState,
        known: &Export,
    ) -> Result<(Export, ExportGaps), RestoreError> {
        let controller_session = self.open_session(login_state).await?;
        let export = self.export(&controller_session, known).await;
        controller_session.close().await;
        export
    }

    /// Returns whether some controllers are still waiting for the end of an interrupted import.
    pub(super) async fn is_import_interrupted(&self) -> Result<bool, RestoreError> {
        let session = self.open_session(self.try_login(RequiredAccess::Read).await?).await?;
        let all = self.replicas().await?;
        let is_interrupted = session.controller.is_import_interrupted(&all, &session.by).await;
        session.close().await;
        Ok(is_interrupted)
    }
}

fn is_temporary(error: &SnapshotAttemptError) -> bool {
    is_replica_failure(error) || matches!(error, SnapshotAttemptError::NotReady(_))
}
