//! The tasks of a running coordinator pod. Every pod records the fleet ID. The leader also admits
//! pods and recovered admins, offers the first admin's token, and applies the policy file from the Helm values.

use std::convert::Infallible;
use std::time::Duration;

use coordinator::{FirstAdminState, FleetFacts, LocalControl};
use coordinator_policy::PolicyFile;
use proto::ApiError;
use proto::env::Env;
use proto_types::{Code, FleetId, Sha256};

use super::config::{POLICY_FILE, Pod};
use super::handoff::ONE_TIME_KEY;
use super::objects::{
    APPLIED_POLICY, FLEET_ID, JOIN_PREFIX, LOGIN, LOGIN_USED, REQUESTED, ReleaseObjects,
    STILL_MEMBER,
};
use crate::access::login::admission::{ADMISSION_PREFIX, AdmissionEntry};
use crate::access::login::helm_chart::Entries;
use crate::access::tokens::enroll::{EnrollToken, TokenKind};
use crate::access::tokens::join::JoinToken;
use crate::files::keys;
use crate::{Error, Result};

/// Interval between the leader's checks of the bootstrap Secret.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks of the fleet ConfigMap and the policy file.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// Lifetime of a token in the bootstrap Secret. An expired token is replaced.
const TOKEN_TTL_MS: u64 = 60 * 60 * 1000;
/// The user name under which changes from the Helm values appear in the audit log.
const POLICY_REQUESTER: &str = "helm-values";

/// Runs the pod's tasks until the future is dropped. Failures are logged and retried, because the
/// coordinator must keep running without the Kubernetes API.
#[proto::boxed]
pub async fn supervise(pod: &Pod, fleet: FleetId, control: LocalControl, env: &Env) -> Infallible {
    let mut problems = ProblemLog::default();
    let objects = loop {
        if let Some(objects) = problems.report(ReleaseObjects::connect(&pod.config).await) {
            break objects;
        }
        tokio::time::sleep(RECORD_INTERVAL).await;
    };
    let supervisor = Supervisor { pod, fleet, control, env, objects };
    // A pod must not join before the fleet is recorded.
    while problems.report(supervisor.record_fleet().await).is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let tokens = async {
        let mut problems = ProblemLog::default();
        loop {
            problems.report(supervisor.offer_tokens().await);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let records = async {
        let (mut policy_problems, mut key_problems) = Default::default();
        loop {
            tokio::time::sleep(RECORD_INTERVAL).await;
            problems.report(supervisor.record_fleet().await);
            if supervisor.control.is_leader() && supervisor.blocker().is_none() {
                ProblemLog::report(&mut policy_problems, supervisor.apply_policy().await);
                ProblemLog::report(&mut key_problems, supervisor.check_recovery_key().await);
            }
        }
    };
    tokio::select! { never = tokens => never, never = records => never }
}

/// Logs a recurring failure once.
#[derive(Default)]
struct ProblemLog(Option<String>);

impl ProblemLog {
    fn report<T>(&mut self, result: Result<T>) -> Option<T> {
        let problem = result.as_ref().err().map(|error| error.cli_message().to_owned());
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.0) {
            tracing::warn!(event = "supervision_failed", "{problem}");
        }
        self.0 = problem;
        result.ok()
    }
}

struct Supervisor<'a> {
    pod: &'a Pod,
    fleet: FleetId,
    control: LocalControl,
    env: &'a Env,
    objects: ReleaseObjects,
}

impl Supervisor<'_> {
    async fn record_fleet(&self) -> Result<()> {
        let own = self.fleet.to_string();
        match self.objects.fleet_record().await?.unwrap_or_default().get(FLEET_ID) {
            None => self.objects.record(FLEET_ID, &own).await,
            Some(recorded) if *recorded == own => Ok(()),
            Some(recorded) => Err(Error::new(
                Code::WrongFleet,
                format!(
                    "this pod's volume belongs to fleet {own}, but ConfigMap {} records fleet \
                     {recorded}, so this pod admits no other pods or users. Attach the right \
                     volume, or delete the ConfigMap if it is outdated",
                    self.objects.fleet_record_name()
                ),
            )),
        }
    }

    /// Returns the reason why the fleet must not admit pods or users, or apply a policy, yet.
    fn blocker(&self) -> Option<ApiError> {
        let message = "the fleet is being recovered. If `strongroom fleet recover` was \
                       interrupted, run it again";
        match self.control.is_recovering() {
            true => Some(ApiError::new(Code::Unavailable, message)),
            false => self.control.initialization_blocker(),
        }
    }

    async fn offer_tokens(&self) -> Result<()> {
        if !self.control.is_leader() {
            return Ok(());
        }
        let bootstrap = self.objects.bootstrap().await?;
        if bootstrap.contains_key(ONE_TIME_KEY) {
            // Pod 0 no longer waits for a recovery. If it is this pod, it need not join either.
            self.objects.set_bootstrap(&format!("{JOIN_PREFIX}{}", self.pod.name()), None).await?;
            return self.objects.set_one_time_key(&bootstrap, None).await;
        }
        let blocker = self.blocker();
        self.objects.set_blocker(&bootstrap, blocker.as_ref()).await?;
        if blocker.is_some() {
            return Ok(());
        }
        let facts = match self.control.facts().await {
            // The fleet is being initialized or has no quorum, which the coordinator logs itself.
            Err(error) if error.is_retryable() => return Ok(()),
            facts => facts?,
        };
        let admitted = self.admit_pods(&bootstrap, &facts).await;
        let recovered = self.admit_admins(&bootstrap, &facts).await;
        self.offer_login(&bootstrap, &facts).await.and(admitted).and(recovered)
    }

    /// Responds to each request of `login --shares`.
    async fn admit_admins(&self, bootstrap: &Entries, facts: &FleetFacts) -> Result<()> {
        for (key, value) in bootstrap.iter().filter(|(key, _)| key.starts_with(ADMISSION_PREFIX)) {
            let request = AdmissionEntry::parse_request(value, facts.id);
            let Some((admission, signature)) = request else { continue };
            let response = match self.control.admit_admin(&admission, &signature).await {
                Ok(()) => AdmissionEntry::Granted { root: hex::encode(facts.root) },
                Err(error) if error.is_retryable() => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(event = "admission_refused", %error, "refused to recover an admin");
                    let (code, message) = (error.code().to_string(), error.message().to_owned());
                    AdmissionEntry::Refused { code, message }
                }
            };
            self.objects.set_bootstrap(key, Some(&response.to_text())).await?;
        }
        Ok(())
    }

    /// Responds to each replica's request to join. A pod is not admitted while its name belongs to a
    /// coordinator, because only an admin may decide that the old volume is lost.
    async fn admit_pods(&self, bootstrap: &Entries, facts: &FleetFacts) -> Result<()> {
        let config = &self.pod.config;
        for (key, value) in bootstrap {
            let Some(name) = key.strip_prefix(JOIN_PREFIX) else { continue };
            let Some(ordinal) = config.ordinal_of(name) else { continue };
            let is_member = facts.coordinators.iter().any(|(member, _)| member == name);
            match (value.as_str(), is_member) {
                (REQUESTED, true) => self.objects.set_bootstrap(key, Some(STILL_MEMBER)).await?,
                (REQUESTED | STILL_MEMBER, false) => {
                    if ordinal >= self.objects.replicas().await?.unwrap_or(config.replicas) {
                        continue;
                    }
                    let addresses = facts.coordinators.iter().map(|(_, address)| address.clone());
                    let token =
                        JoinToken::generate(facts.id, facts.root, addresses, &*self.env.random)?;
                    let address = config.raft_address(ordinal);
                    self.control
                        .create_join_token(token.hash(), name, &address, TOKEN_TTL_MS)
                        .await?;
                    self.objects.set_bootstrap(key, Some(&token.to_text())).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Keeps a valid token for the first admin in the bootstrap Secret until somebody has used one.
    async fn offer_login(&self, bootstrap: &Entries, facts: &FleetFacts) -> Result<()> {
        match facts.first_admin {
            FirstAdminState::Unrecorded => Ok(()),
            FirstAdminState::Claimed => {
                if !bootstrap.contains_key(LOGIN_USED) {
                    self.objects.set_bootstrap(LOGIN_USED, Some("true")).await?;
                }
                if bootstrap.contains_key(LOGIN) {
                    self.objects.set_bootstrap(LOGIN, None).await?;
                }
                Ok(())
            }
            FirstAdminState::Unclaimed(_) => {
                if bootstrap.contains_key(LOGIN_USED) {
                    self.objects.set_bootstrap(LOGIN_USED, None).await?;
                }
                let token = EnrollToken::generate(
                    TokenKind::Operator,
                    facts.id,
                    facts.root,
                    facts.recovery,
                    &facts.client_addresses,
                    &*self.env.random,
                )?;
                let offered =
                    bootstrap.get(LOGIN).and_then(|text| EnrollToken::from_text(text).ok());
                // A replacement would invalidate a token that somebody is about to use, so keep the
                // offered one as long as it leads to a coordinator.
                if let Some(offered) = offered
                    && offered.coordinators.iter().any(|known| token.coordinators.contains(known))
                    && self.control.is_enroll_token_open(&offered.hash()).await
                {
                    return Ok(());
                }
                if self.control.create_first_admin_token(token.hash(), TOKEN_TTL_MS).await? {
                    self.objects.set_bootstrap(LOGIN, Some(&token.to_text())).await?;
                }
                Ok(())
            }
        }
    }

    /// Applies each version of the policy file once, so that an admin can cancel a pending change.
    async fn apply_policy(&self) -> Result<()> {
        let Some(text) = self.objects.policy().await? else { return Ok(()) };
        let digest = hex::encode(Sha256::digest(text.as_bytes()));
        let record = self.objects.fleet_record().await?.unwrap_or_default();
        if record.get(APPLIED_POLICY) == Some(&digest) {
            return Ok(());
        }
        let failed = |error| Error::from(error).during("cannot apply the Helm value `policy`");
        let file = PolicyFile::parse(POLICY_FILE, &text).map_err(failed)?;
        match self.control.apply_policies(file, POLICY_REQUESTER).await.map_err(failed)? {
            None => {
                tracing::info!(event = "policy_applied", "the Helm value `policy` is in effect")
            }
            Some(change) => tracing::warn!(
                event = "policy_pending",
                "the Helm value `policy` keeps fewer backups, so it needs an admin's approval and a \
                 delay; run `strongroom pending show {change}`"
            ),
        }
        self.objects.record(APPLIED_POLICY, &digest).await
    }

    async fn check_recovery_key(&self) -> Result<()> {
        let configured = keys::recovery_public(&self.pod.config.recovery_key())?.fingerprint();
        match self.control.facts().await {
            Ok(facts) if facts.recovery != configured => Err(Error::new(
                Code::WrongKey,
                format!(
                    "the Helm value `recoveryKey` is {configured}, but the fleet's recovery key is \
                     {}. The value is used only to initialize a fleet; to change the key, see \
                     docs/keys.md#keys-and-certificates",
                    facts.recovery
                ),
            )),
            _ => Ok(()),
        }
    }
}
