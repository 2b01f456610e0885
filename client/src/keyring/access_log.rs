//! Verifies the access log against this machine's recovery key and its last verified entry, and
//! appends to it (decision 0037).

use std::path::{Path, PathBuf};

use backup::files::json_checksum::{append_checksum, is_intact};
use backup::files::state_files::versioned_path;
use backup::keys::access::FetchedLog;
use backup::keys::personal_access::ClusterGrant;
use backup::text::escape::{self, plain};
use bundle::{PersonalKey, PreviousRecoveryKey, RecoveryPublic, RecoverySecret, SigningKey};
use proto::v1;
use proto::v1::access_client::AccessClient;
use proto::v1::keys_client::KeysClient;
use proto_types::access::{
    AccessChange, AccessEntry, AccessError, AccessLogState, ClusterLeaf, LogPosition,
    PersonalPublicKey, TrustAnchors,
};
use proto_types::{AccessHash, ClusterId, Code, FleetId, KeyFingerprint, SigningPublicKey};
use serde::{Deserialize, Serialize};

use crate::connection::config;
use crate::connection::user_files::RECOVERY_PUB;
use crate::files::keys;
use crate::keyring::recovery_chain::{former_of, recovery_of};
use crate::{Client, Config, Error, Result, Session};

const FILE: &str = "access.json";
const VERSION: u32 = 1;

/// The contents of `access.json`: the newest state that this machine has verified.
#[derive(PartialEq, Serialize, Deserialize)]
struct Checkpoint {
    version: u32,
    fleet: FleetId,
    /// The text of `recovery.pub` for the newest recovery key.
    recovery: String,
    head: Option<LogPosition>,
}

/// The checks that a caller can do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tolerance {
    None,
    /// Accepts a log that only a previous recovery key has signed.
    FormerRecoveryKey,
    /// Also accepts a log that was rolled back. Only for decrypting, which changes nothing.
    Rollback,
    /// Accepts a log that was rolled back, and no other problem. Only for listing and revoking.
    LostEntries,
    /// Accepts any log, because it is about to be replaced.
    Everything,
}

/// The verified access log.
pub(crate) struct AccessLog {
    pub(crate) state: AccessLogState,
    /// The fleet's current recovery key.
    pub(crate) recovery: RecoveryPublic,
    pub(crate) fetched: FetchedLog,
    /// The highest epoch that this machine or the coordinators know.
    last_epoch: u64,
    /// Whether the log passed every check, without any tolerance.
    is_strict: bool,
    /// The error that [`Tolerance::LostEntries`] has suppressed.
    pub(crate) rollback: Option<Error>,
}

impl AccessLog {
    /// Returns whether the log contains this entry.
    pub(crate) fn contains(&self, position: &LogPosition) -> bool {
        let index = position.index.checked_sub(1).and_then(|index| usize::try_from(index).ok());
        let entry = index.and_then(|index| self.fetched.entries.get(index));
        entry.is_some_and(|entry| entry.position() == *position)
    }

    /// Returns a user's access to the cluster that the log was fetched for.
    pub(crate) fn grant_of(&self, key: &PersonalKey, owner: (FleetId, ClusterId)) -> ClusterGrant {
        let (leaves, packages) = (self.leaves_of(key.public()), self.fetched.packages.iter());
        ClusterGrant {
            signers: leaves.filter(|it| it.id == owner.1).map(|it| it.signing_key).collect(),
            read_keys: packages.filter_map(|it| it.open(key, owner)).flatten().collect(),
        }
    }

    /// Returns the fetched cluster's signing key, if the log passed every check, and the user's grant has
    /// exactly one key for it, under this name. With several, the earlier ones may have been stolen.
    pub(crate) fn certified_signer(&self, key: &PersonalKey, name: &str) -> Option<KeyFingerprint> {
        match self.leaves_of(key.public()).collect::<Vec<_>>()[..] {
            [leaf] if self.is_strict && leaf.name == name => Some(leaf.signing_key.fingerprint()),
            _ => None,
        }
    }

    fn leaves_of(&self, reader: PersonalPublicKey) -> impl Iterator<Item = &ClusterLeaf> {
        let grants = self.state.grants.values().filter(move |grant| grant.key == reader);
        grants.flat_map(|grant| self.fetched.leaves_in(grant.clusters))
    }

    /// Returns whether a machine without a checkpoint can verify the log with the current recovery key.
    pub(crate) fn is_endorsed(&self, fleet: FleetId) -> bool {
        let recovery_keys = &[SigningPublicKey::from_bytes(self.recovery.signing)];
        let trust = TrustAnchors { fleet, recovery_keys, checkpoint: None };
        AccessLogState::default().advance(&self.fetched.entries, &trust).is_ok()
    }

    /// Forgets the log, so that the next entry starts a new one.
    pub(crate) fn reset(&mut self) {
        (self.state, self.fetched) = Default::default();
    }
}

/// The recovery keys that the coordinators or a bucket report. They are not verified yet.
pub(crate) struct ReportedRecoveryKeys {
    /// The previous keys, oldest first.
    pub(crate) former: Vec<PreviousRecoveryKey>,
    pub(crate) newest: RecoveryPublic,
}

/// This machine's saved recovery key and checkpoint, against which it verifies a fleet's access log.
/// It needs no coordinator.
pub(crate) struct LogVerifier<'a> {
    session: &'a Session,
    fleet: FleetId,
    saved: Option<Checkpoint>,
}

fn checkpoint_path(config: &Config) -> PathBuf {
    versioned_path(config.pins.parent().unwrap_or(&config.pins), FILE, VERSION)
}

fn load_checkpoint(path: &Path) -> Result<Option<Checkpoint>> {
    let json = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| Error::io("read", path, &error))?,
    };
    let checkpoint = serde_json::from_slice::<Checkpoint>(&json).ok();
    checkpoint.filter(|_| is_intact(&json)).map(Some).ok_or_else(|| {
        Error::new(Code::Damaged, format!("{} is damaged", escape::path(path)))
            .with_remedy("delete the file; the access log is then verified from its start")
    })
}

impl Session {
    /// Returns the recovery key that this machine has pinned, or its newest verified successor.
    pub(crate) fn pinned_recovery_key(&self) -> Result<RecoveryPublic> {
        let config = self.config_if_any()?;
        let fleet = config.and_then(|it| it.tls.load().ok()).map(|tls| tls.identity().fleet);
        let saved = load_checkpoint(&self.checkpoint_path()?)?;
        self.recovery_key_of(saved.filter(|it| fleet.is_none_or(|id| id == it.fleet)).as_ref())
    }

    /// Returns the verifier for a log that does not come from the coordinators.
    pub(crate) fn log_verifier(&self, fleet: FleetId) -> Result<LogVerifier<'_>> {
        LogVerifier::load(self, fleet, &self.checkpoint_path()?)
    }

    /// A user who reads from a bucket needs only `personal.key` and `recovery.pub`.
    pub(crate) fn config_if_any(&self) -> Result<Option<Config>> {
        let directory = self.user_dir()?;
        directory.join(config::FILE).exists().then(|| Config::load(&directory)).transpose()
    }

    fn checkpoint_path(&self) -> Result<PathBuf> {
        Ok(match self.config_if_any()? {
            Some(config) => checkpoint_path(&config),
            None => versioned_path(&self.user_dir()?, FILE, VERSION),
        })
    }

    fn recovery_key_of(&self, checkpoint: Option<&Checkpoint>) -> Result<RecoveryPublic> {
        let saved = checkpoint.and_then(|it| RecoveryPublic::from_text(&it.recovery).ok());
        saved.map_or_else(|| self.enrolled_recovery_key(), Ok)
    }

    /// Returns the recovery key that this machine saved when the user logged in.
    pub(crate) fn enrolled_recovery_key(&self) -> Result<RecoveryPublic> {
        let path = self.user_dir()?.join(RECOVERY_PUB);
        keys::recovery_public(&path).map_err(|error| {
            error
                .during("cannot verify grants")
                .with_remedy(format!("copy the fleet's recovery.pub to {}", escape::path(&path)))
        })
    }
}

impl<'a> LogVerifier<'a> {
    fn load(session: &'a Session, fleet: FleetId, path: &Path) -> Result<Self> {
        let saved = load_checkpoint(path)?.filter(|checkpoint| checkpoint.fleet == fleet);
        Ok(Self { session, fleet, saved })
    }

    /// Returns whether this machine has verified any entry of the fleet's log.
    pub(crate) fn has_verified_entries(&self) -> bool {
        self.saved.as_ref().is_some_and(|saved| saved.head.is_some())
    }

    /// Returns the recovery keys from the pinned one to the newest, with every rotation verified.
    fn recovery_chain(&self, reported: &ReportedRecoveryKeys) -> Result<Vec<RecoveryPublic>> {
        let pinned = self.session.recovery_key_of(self.saved.as_ref())?;
        let (former, newest) = (&reported.former, reported.newest);
        if !pinned.leads_to(self.fleet, former, &newest) {
            let (newest, pinned) = (newest.fingerprint(), pinned.fingerprint());
            let message = format!(
                "cannot verify grants: the fleet's recovery key is reported as {newest}, which does \
                 not succeed the key that this machine trusts ({pinned})"
            );
            return Err(Error::new(Code::BadSignature, message).with_remedy(
                "if the fleet was recovered to a state from before a key rotation, have an admin run \
                 `strongroom fleet recover --finish`; otherwise do not trust the coordinators",
            ));
        }
        let keys = former.iter().map(|PreviousRecoveryKey { key, .. }| *key);
        let since = keys.skip_while(|key| *key != pinned).filter(|_| pinned != newest);
        Ok(since.chain([newest]).collect())
    }

    /// Verifies a complete log.
    pub(crate) fn verify(
        &self,
        fetched: FetchedLog,
        reported: &ReportedRecoveryKeys,
        tolerance: Tolerance,
    ) -> Result<AccessLog> {
        let chain = self.recovery_chain(reported)?;
        let keys: Vec<_> =
            chain.iter().map(|it| SigningPublicKey::from_bytes(it.signing)).collect();
        let checkpoint = self.saved.as_ref().and_then(|saved| saved.head);
        let verify = |recovery_keys, checkpoint| {
            let trust = TrustAnchors { fleet: self.fleet, recovery_keys, checkpoint };
            AccessLogState::default().advance(&fetched.entries, &trust)
        };
        let strict = verify(&keys[keys.len() - 1..], checkpoint);
        let state = match (&strict, tolerance) {
            (Ok(_), _) | (_, Tolerance::None) => strict.clone(),
            (_, Tolerance::FormerRecoveryKey) => verify(&keys, checkpoint),
            (Err(error), Tolerance::Rollback) => verify(&keys, None).inspect(|_| {
                self.session
                    .observer()
                    .warn(&format!("{error}; tell an admin to check `strongroom access list`"));
            }),
            (Err(AccessError::Rollback(_)), Tolerance::LostEntries) => {
                verify(&keys[keys.len() - 1..], None)
            }
            (_, Tolerance::LostEntries) => strict.clone(),
            (_, Tolerance::Everything) => Ok(AccessLogState::default()),
        };
        let epochs = fetched.entries.first().map(|first| first.position()).into_iter();
        let last_epoch = epochs.chain(checkpoint).map(|at| at.epoch).max().unwrap_or(0);
        let state = state.map_err(log_error)?;
        let (recovery, is_strict) = (reported.newest, strict.is_ok());
        let rollback = strict.err().filter(|_| tolerance == Tolerance::LostEntries).map(log_error);
        Ok(AccessLog { state, recovery, fetched, last_epoch, is_strict, rollback })
    }
}

impl Client {
    /// A failure is only a warning, because the directory may be mounted read-only.
    fn save_checkpoint(&self, log: &AccessLog) {
        // The saved entry is this machine's evidence of the rollback.
        if log.rollback.is_some() {
            return;
        }
        let (fleet, recovery) = (self.fleet(), log.recovery.to_text());
        let checkpoint = Checkpoint { version: VERSION, fleet, recovery, head: log.state.head };
        let path = checkpoint_path(&self.config);
        if load_checkpoint(&path).is_ok_and(|saved| saved.as_ref() == Some(&checkpoint)) {
            return;
        }
        let json = append_checksum(serde_json::to_vec(&checkpoint).unwrap_or_default());
        if let Err(error) = backup::files::replace(&path, &json) {
            self.observer().warn(&format!("cannot record the verified access log: {error}"));
        }
    }

    async fn reported_recovery_keys(&self) -> Result<ReportedRecoveryKeys> {
        let request = v1::GetKeyStatusRequest { page_size: 1, ..Default::default() };
        let known = rpc!(self, "getting the recovery key", KeysClient::get_key_status, request);
        let known = known.await?;
        let former = known.former.iter().map(former_of).collect::<Result<Vec<_>>>()?;
        Ok(ReportedRecoveryKeys { former, newest: recovery_of(&known)? })
    }

    /// Fetches and verifies the access log, with the proofs and key packages of `cluster` unless
    /// that is empty.
    pub(crate) async fn access_log(
        &self,
        cluster: &str,
        tolerance: Tolerance,
    ) -> Result<AccessLog> {
        let verifier =
            LogVerifier::load(&self.session, self.fleet(), &checkpoint_path(&self.config))?;
        let fetched = FetchedLog::fetch(self, None, cluster).await?;
        let log = verifier.verify(fetched, &self.reported_recovery_keys().await?, tolerance)?;
        if log.is_strict {
            self.save_checkpoint(&log);
        }
        Ok(log)
    }

    /// Makes the log that the `retired` key has signed this machine's checkpoint. The caller must have
    /// that key's shares, because anyone can claim that a key preceded the trusted one.
    pub(crate) async fn trust_retired_log(
        &self,
        retired: &RecoverySecret,
        newer: &RecoveryPublic,
    ) -> Result<()> {
        let fetched = FetchedLog::fetch(self, None, "").await?;
        let recovery_keys = &[retired.signing_key().public()];
        let trust = TrustAnchors { fleet: self.fleet(), recovery_keys, checkpoint: None };
        let state =
            AccessLogState::default().advance(&fetched.entries, &trust).map_err(log_error)?;
        self.save_checkpoint(&AccessLog {
            state,
            recovery: *newer,
            fetched,
            last_epoch: 0,
            is_strict: true,
            rollback: None,
        });
        Ok(())
    }

    /// Signs a change and appends it. `set` is the encoded cluster set of a grant.
    pub(crate) async fn append_access_entry(
        &self,
        log: &mut AccessLog,
        author: &SigningKey,
        change: AccessChange,
        set: Vec<u8>,
    ) -> Result<()> {
        let next_epoch = self.env().clock.now().as_millis().max(log.last_epoch.saturating_add(1));
        let start = LogPosition { epoch: next_epoch, index: 0, hash: AccessHash::ZERO };
        let LogPosition { epoch, index, hash: previous } = log.state.head.unwrap_or(start);
        let (fleet, index, key) = (self.fleet(), index + 1, author.public());
        let entry = AccessEntry { fleet, epoch, index, previous, author: key, change };
        let signed = author.sign_access_entry(&entry).map_err(|_| {
            Error::new(Code::TooLarge, "the change is too large for one entry of the access log")
                .with_remedy("use fewer or shorter selectors")
        })?;
        let request = v1::AppendAccessEntryRequest {
            write_id: Some(self.next_write_id()),
            entry: signed.to_vec().into(),
            set: set.into(),
        };
        let appended = rpc!(self, "changing access", AccessClient::append_access_entry, request);
        appended.await.map_err(|error| match error.code() {
            Code::Conflict => {
                error.with_remedy("another signer changed access meanwhile; run the command again")
            }
            _ => error,
        })?;
        log.state.apply(&signed);
        log.fetched.entries.push(signed);
        self.save_checkpoint(log);
        Ok(())
    }

    /// Signs the log with a new recovery key, so that machines that never knew the previous one can
    /// verify it. `log` was verified before the rotation, and is `None` if the fleet has none.
    pub(crate) async fn endorse_access_log(
        &self,
        log: Result<Option<AccessLog>>,
        recovery: &RecoverySecret,
    ) {
        let endorsed = async {
            let Some(mut log) = log? else { return Ok(()) };
            let signers = log.state.signers.clone();
            let names: Vec<String> = signers.keys().map(|name| plain(name)).collect();
            log.recovery = recovery.public();
            let (author, change) = (recovery.signing_key(), AccessChange::Signers(signers));
            self.append_access_entry(&mut log, &author, change, Vec::new()).await?;
            self.observer()
                .note(&format!("the new key certifies these signers: {}", names.join(", ")));
            Ok::<_, Error>(())
        };
        if let Err(error) = endorsed.await {
            self.observer().warn(&format!(
                "the new key has not signed the grants: {}. New agents and users cannot verify \
                 them until you run `strongroom access init` with the new shares",
                error.cli_message()
            ));
        }
    }

    /// Returns the verified log, or `None` if the fleet does not use personal keys.
    pub(crate) async fn access_log_if_any(&self) -> Result<Option<AccessLog>> {
        match FetchedLog::fetch(self, None, "").await {
            Ok(fetched) if fetched.head.is_none() => Ok(None),
            _ => self.access_log("", Tolerance::None).await.map(Some),
        }
    }
}

fn log_error(error: AccessError) -> Error {
    let remedy = match error {
        AccessError::Untrusted(_) => {
            "if the recovery key was rotated, run `strongroom access init` with the new shares; \
             otherwise the coordinators have altered the log"
        }
        AccessError::Rollback(_) => {
            "if the fleet was recovered, run `strongroom fleet recover --finish`, or run `strongroom \
             access init --reset` with the shares and grant access again; otherwise the coordinators \
             have altered the log"
        }
        AccessError::NewerVersion => "upgrade strongroom",
        AccessError::Malformed | AccessError::OutOfOrder(_) => "try another coordinator",
    };
    Error::new(error.code(), error.to_string()).with_remedy(remedy)
}
