//! Enrolls an agent pod, initially and whenever there is a new token. The token is mounted, or is in
//! the identity Secret, which no GitOps tool manages.
//!
//! The token and both private keys are stored before the request is sent, so a pod that is replaced
//! at any point repeats the same request. The cluster key is created once the coordinators accept
//! the agent, and before the certificate is stored. A refused agent therefore leaves no unused
//! cluster key that would keep a restore from putting the real one back.
//!
//! An agent that enrolls again without its cluster's keys is accepted, and then begins a new lineage.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ::agent::keys::identity_secret::{
    CA, CERTIFICATE, ENROLLMENT, ENROLLMENT_KEY, IdentitySecret, KEY, NEXT_SIGNING_KEY,
    RECOVERY_KEY, SIGNING_KEY,
};
use backup::retry_log::RetryLog;
use bundle::SigningKey;
use proto::authority::PrivateKey;
use proto::backoff::{ExponentialBackoff, doubling};
use proto::env::Env;
use proto_types::{Code, SigningPublicKey};
use source_kubernetes::{ApiFailure, SecretLocation};

use super::config::{AgentPodConfig, invalid_value};
use super::record::{EnrollmentRecord, TokenAction};
use crate::access::tokens::enroll::{EnrollToken, TokenKind};
use crate::files::keys;
use crate::server::agent_enrollment::{self, AgentCredentials, AgentEnrollOptions, AgentResponse};
use crate::{Error, Result};

/// Interval between checks for a new token and for approval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which an enrolled agent looks for a token in its identity Secret.
const DELIVERY_CHECK_MS: u64 = 30_000;
/// Backoff for a refused token. Each attempt adds an audit event.
const REFUSED_DELAY_MIN: Duration = Duration::from_secs(10);
const REFUSED_DELAY_MAX: Duration = Duration::from_secs(300);

/// Enrolls one agent pod.
pub(super) struct Enroller<'a> {
    pod: &'a AgentPodConfig,
    identity: Arc<IdentitySecret>,
    env: &'a Env,
    record: EnrollmentRecord,
    /// The backoff of each refused combination of token hash and signing key.
    refused: HashMap<([u8; 32], SigningPublicKey), Backoff>,
    /// The throttle of each message that is logged while waiting.
    logged: HashMap<String, RetryLog>,
    /// Whether the running agent's signing key turned out not to be the registered one.
    is_key_outdated: bool,
    /// When to look for a token in the identity Secret again.
    next_delivery_check_ms: u64,
}

struct Backoff {
    delays: ExponentialBackoff,
    until_ms: u64,
}

impl<'a> Enroller<'a> {
    pub(super) fn new(
        pod: &'a AgentPodConfig,
        identity: Arc<IdentitySecret>,
        env: &'a Env,
    ) -> Self {
        let (refused, logged) = (HashMap::new(), HashMap::new());
        Self {
            pod,
            identity,
            env,
            record: EnrollmentRecord::default(),
            refused,
            logged,
            is_key_outdated: false,
            next_delivery_check_ms: 0,
        }
    }

    /// Loads the identity from its Secret. If there is none, enrolls, however long that takes.
    pub(super) async fn load_or_enroll(&mut self) -> Result<EnrollmentRecord> {
        while let Err(error) = self.identity.load().await {
            self.wait_or_fail(error.into())?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Some(bytes) = self.identity.read(ENROLLMENT)? {
            self.record = serde_json::from_slice(&bytes).map_err(|_| self.damaged(ENROLLMENT))?;
        }
        let (enrolled, configured) = (&self.record.cluster, &self.pod.cluster);
        if self.record.is_enrolled() && !configured.is_empty() && configured != enrolled {
            return Err(invalid_value(format!(
                "cluster: {configured:?} differs from the name with which this agent enrolled: set \
                 it to {enrolled:?}"
            )));
        }
        while !self.record.is_enrolled() {
            if let Err(error) = self.poll().await {
                self.wait_or_fail(error)?;
            }
            if !self.record.is_enrolled() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(self.record.clone())
    }

    /// Enrolls again with each new token. The running agent then reloads its certificate. Returns
    /// only if it must restart instead.
    pub(super) async fn watch_token(&mut self) -> Error {
        let addresses = self.record.coordinators.clone();
        loop {
            // A bad token must not stop backups.
            if let Err(error) = self.poll().await {
                self.warn("token_ignored", &error);
            }
            if self.is_key_outdated {
                return Error::new(Code::Unavailable, "the cluster has another signing key")
                    .with_remedy("Kubernetes restarts the agent, which then registers its own");
            }
            let is_reachable = addresses.is_empty()
                || self.record.coordinators.iter().any(|address| addresses.contains(address));
            if !is_reachable && self.pod.coordinators().is_none() {
                return Error::new(Code::Unavailable, "the coordinators have new addresses")
                    .with_remedy("Kubernetes restarts the agent, which then uses them");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Logs an error that can go away while the pod waits, and returns any other.
    fn wait_or_fail(&mut self, error: Error) -> Result<()> {
        let code = error.code();
        if code.is_retryable()
            || matches!(code, Code::Unauthenticated | Code::PermissionDenied | Code::Conflict)
        {
            self.warn("enrollment_failed", &error);
            return Ok(());
        }
        Err(error)
    }

    /// Returns whether to log a recurring message now.
    fn is_due(&mut self, message: &str) -> bool {
        let new = || RetryLog::new("enrollment", self.env.clock.clone());
        let log = self.logged.entry(message.to_owned()).or_insert_with(new);
        log.record_failure(Code::Unavailable).is_some()
    }

    fn warn(&mut self, event: &str, error: &Error) {
        let code = error.code();
        if self.is_due(&format!("{event} {code} {:?}", error.cli_remedy())) {
            tracing::warn!(event, %code, remedy = error.cli_remedy(), "{}", error.cli_message());
        }
    }

    fn damaged(&self, file: &str) -> Error {
        let (identity, key) = (self.pod.identity_secret(), self.pod.key_secret());
        Error::new(
            Code::Damaged,
            format!("{file} is invalid in Secret {} or {}", identity.name, key.name),
        )
        .with_remedy(
            "delete the identity Secret, keep the cluster key's Secret, and give the agent a \
                 token from `strongroom cluster enroll NAME --again`",
        )
    }

    /// Returns the mounted token, if there is one that the agent should use.
    fn mounted_token(&self) -> Result<Option<EnrollToken>> {
        if !self.pod.token_file.exists() {
            return Ok(None);
        }
        let text = keys::token(&self.pod.token_file)?;
        if text.trim().is_empty() {
            return Ok(None);
        }
        let token = EnrollToken::from_text(&text).map_err(|error| {
            let remedy = error.cli_remedy().unwrap_or_default();
            invalid_value(format!("token: {}: {remedy}", error.cli_message()))
        })?;
        match self.record.action(&token, !self.pod.cluster.is_empty()) {
            TokenAction::Redeem => Ok(Some(token)),
            TokenAction::Ignore => Ok(None),
            TokenAction::Reject(problem) => Err(invalid_value(problem)),
        }
    }

    /// Returns the token in the identity Secret, if there is one that the agent should use.
    async fn delivered_token(&mut self) -> Result<Option<EnrollToken>> {
        let now_ms = self.env.clock.elapsed_millis();
        if self.record.is_enrolled() && now_ms < self.next_delivery_check_ms {
            return Ok(None);
        }
        self.next_delivery_check_ms = now_ms + DELIVERY_CHECK_MS;
        let token = self.identity.delivered_token().await?;
        let token = token.and_then(|text| EnrollToken::from_text(text.trim()).ok());
        Ok(token.filter(|token| self.record.action(token, false) == TokenAction::Redeem))
    }

    /// Tries the tokens of unfinished requests, the one in the identity Secret, and the mounted one.
    async fn poll(&mut self) -> Result<()> {
        let open = self.record.open_tokens.clone();
        let mut open: Vec<_> =
            open.iter().filter_map(|text| EnrollToken::from_text(text).ok()).collect();
        let mut is_pending = false;
        for token in &open {
            is_pending |= self.redeem(token).await?;
            if self.record.open_tokens.is_empty() {
                return Ok(());
            }
        }
        let delivered = self.delivered_token().await?;
        if let Some(token) =
            delivered.filter(|it| open.iter().all(|other| other.hash() != it.hash()))
        {
            self.redeem(&token).await?;
            open.push(token);
        }
        match self.mounted_token()? {
            Some(token) if open.iter().any(|other| other.hash() == token.hash()) => {}
            // The request that is waiting for approval already holds the cluster's name.
            Some(token) if is_pending && token.kind == TokenKind::Agents => {}
            Some(token) => drop(self.redeem(&token).await?),
            None if !self.record.is_enrolled() && open.is_empty() && self.is_due("no token") => {
                tracing::warn!(
                    event = "waiting_for_token",
                    file = %self.pod.token_file.display(),
                    "waiting for an enrollment token: set the Helm value `token` to the output of \
                     `strongroom cluster enroll NAME`, with --again if the cluster was enrolled before"
                );
            }
            None => {}
        }
        Ok(())
    }

    /// Returns the signing key to enroll with. Until the agent is enrolled, the key that is stored
    /// with the cluster key takes precedence, because it belongs to an earlier enrollment.
    async fn signing_key(&self) -> Result<SigningKey> {
        let own = self.identity.read(SIGNING_KEY)?;
        let stored = match own {
            Some(own) if self.record.is_enrolled() => Some(own),
            own => self.identity.signing_key_copy().await?.or(own),
        };
        match stored {
            Some(bytes) => SigningKey::from_text(&String::from_utf8_lossy(&bytes)).ok(),
            None => (!self.record.is_enrolled()).then(|| SigningKey::generate(&*self.env.random)),
        }
        .ok_or_else(|| self.damaged("signing.key"))
    }

    /// Stores a new record together with other files.
    async fn store(
        &mut self,
        record: EnrollmentRecord,
        mut files: Vec<(&'static str, Option<Vec<u8>>)>,
    ) -> Result<()> {
        let bytes = serde_json::to_vec(&record);
        let bytes = bytes.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        files.push((ENROLLMENT, Some(bytes)));
        self.identity.write(files).await?;
        self.record = record;
        Ok(())
    }

    /// Sends one request with a token, unless it was refused recently. Returns whether the request
    /// is waiting for approval.
    async fn redeem(&mut self, token: &EnrollToken) -> Result<bool> {
        let signing = self.signing_key().await?;
        let attempt = (token.hash(), signing.public());
        let now_ms = self.env.clock.elapsed_millis();
        if self.refused.get(&attempt).is_some_and(|backoff| now_ms < backoff.until_ms) {
            return Ok(false);
        }
        let key = match self.identity.read(ENROLLMENT_KEY)? {
            Some(pem) => PrivateKey::from_pem(&String::from_utf8_lossy(&pem))?,
            None => PrivateKey::generate()?,
        };
        let mut record = self.record.clone();
        record.open(token);
        let mut keys = vec![(ENROLLMENT_KEY, content(&key.to_pem()))];
        // An enrolled agent manages its signing key, which may not be registered yet.
        if !record.is_enrolled() {
            keys.push((SIGNING_KEY, content(&signing.to_text())));
        }
        self.store(record, keys).await?;

        let options = self.options().await?;
        let mut addressed = EnrollToken::from_text(&token.to_text())?;
        addressed.coordinators = self.pod.coordinators().unwrap_or(addressed.coordinators);
        let request = agent_enrollment::request_agent_certificate(
            &addressed, &key, attempt.1, &options, self.env,
        );
        match request.await {
            Ok(AgentResponse::Enrolled(credentials)) => {
                self.finish(token, &key, &signing, *credentials).await?;
            }
            Ok(AgentResponse::Pending(id)) => {
                if self.is_due(&id) {
                    tracing::info!(
                        event = "waiting_for_approval",
                        signing_key = %attempt.1.fingerprint(),
                        "waiting for an admin to run `strongroom cluster approve {id}`"
                    );
                }
                return Ok(true);
            }
            Err(error) if error.code().is_retryable() => self.warn("enrollment_failed", &error),
            Err(error) => self.record_refusal(token, attempt.1, error).await?,
        }
        Ok(false)
    }

    async fn options(&self) -> Result<AgentEnrollOptions> {
        let name = if self.record.is_enrolled() { &self.record.cluster } else { &self.pod.cluster };
        let kube_system_uid = match self.identity.cluster_uid().await {
            // The UID is optional, and a narrow role may not include it.
            Err(ApiFailure::Forbidden { .. }) => None,
            uid => Some(uid?),
        };
        let name = Some(name.clone()).filter(|name| !name.is_empty());
        Ok(AgentEnrollOptions { name, kube_system_uid, ..AgentEnrollOptions::default() })
    }

    async fn record_refusal(
        &mut self,
        token: &EnrollToken,
        signing: SigningPublicKey,
        error: Error,
    ) -> Result<()> {
        let (code, attempt) = (error.code(), (token.hash(), signing));
        let delays = doubling(REFUSED_DELAY_MIN, REFUSED_DELAY_MAX);
        let backoff = self.refused.entry(attempt).or_insert(Backoff { delays, until_ms: 0 });
        let delay = backoff.delays.next().unwrap_or(REFUSED_DELAY_MAX);
        backoff.until_ms = self.env.clock.elapsed_millis() + delay.as_secs() * 1000;
        let error = match code {
            Code::PermissionDenied | Code::AlreadyExists => error.with_remedy(
                "if this cluster was enrolled before, run `strongroom cluster enroll NAME --again \
                 --shares`, which gives the agent its keys and a new token. Otherwise set the Helm \
                 value `token` to a token from `strongroom cluster enroll NAME`",
            ),
            _ => error,
        };
        self.warn("enrollment_failed", &error.during("cannot enroll"));
        // The request may have succeeded if it was the response that failed verification.
        if code == Code::Unauthenticated {
            return Ok(());
        }
        let mut record = self.record.clone();
        let is_invalid = matches!(code, Code::PermissionDenied | Code::WrongCluster);
        record.close(token, is_invalid && record.is_enrolled());
        self.store(record, Vec::new()).await
    }

    async fn finish(
        &mut self,
        token: &EnrollToken,
        key: &PrivateKey,
        signing: &SigningKey,
        credentials: AgentCredentials,
    ) -> Result<()> {
        let AgentCredentials {
            cluster,
            coordinators,
            root,
            certificate,
            recovery,
            is_key_replaced,
        } = credentials;
        let mut files = vec![
            (CA, content(&root)),
            (KEY, content(&key.to_pem())),
            (CERTIFICATE, content(&certificate)),
            (ENROLLMENT_KEY, None),
        ];
        if is_key_replaced {
            files.extend([(SIGNING_KEY, None), (NEXT_SIGNING_KEY, content(&signing.to_text()))]);
        }
        let again = self.record.is_enrolled();
        if !again {
            self.identity
                .create_cluster_key(signing.to_text().as_bytes(), &*self.env.random)
                .await?;
            files.push((RECOVERY_KEY, content(&recovery.to_text())));
        }
        let mut record = self.record.clone();
        record.close(token, true);
        record.open_tokens.clear();
        (record.fleet, record.cluster, record.coordinators) =
            (Some(token.fleet), cluster, coordinators);
        self.store(record, files).await?;
        self.is_key_outdated = again && is_key_replaced;
        let SecretLocation { namespace, name, .. } = self.pod.key_secret();
        tracing::info!(
            event = "enrolled",
            cluster = self.record.cluster,
            again,
            signing_key = %signing.public().fingerprint(),
            "enrolled; to restore without the recovery key, save the cluster key outside this \
             cluster: kubectl get secret -n {namespace} {name} -o 'jsonpath={{.data.kek\\.key}}' | \
             base64 -d > kek.key"
        );
        Ok(())
    }
}

fn content(text: &str) -> Option<Vec<u8>> {
    Some(text.as_bytes().to_vec())
}
