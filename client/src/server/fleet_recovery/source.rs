//! Selects and verifies the state from which a fleet is recovered: its fleet record, or a snapshot.
//!
//! A writer of the bucket controls every object. Trust therefore starts from a root certificate that
//! the user has saved or confirmed.

use std::collections::BTreeSet;
use std::path::Path;

use backup::restore::FailureReason;
use backup::text::escape::{self, plain};
use coordinator_core::finding_kinds::CA_ROTATION_UNDONE;
use coordinator_core::{
    CLAIMS_DIRECTORY, FLEET_RECORD_DIRECTORY, FindingHandle, FindingScope, FleetRecord,
    FleetRecordName, PrincipalId, RaiseFinding, RecordedMember, State, newest_claim,
};
use coordinator_snapshot::RestorableSnapshot;
use proto::authority::certificate_digest;
use proto::ca_rotation::{CaHistory, resolve_trusted_roots};
use proto::detail::BUCKET_URL;
use proto::messages::record_signature::SignedRecord;
use proto::v1;
use proto_types::shared_finding_kinds::RECOVERY_KEY_RETIRED;
use proto_types::{Code, KeyFingerprint, LogTime, NodeId};

use super::admin::SavedLogin;
use super::later_changes::LaterChanges;
use super::options::{RecoveryOptions, RecoveryPlan, RecoveryPrompt};
use crate::connection::bucket_reader::ObjectClient;
use crate::keyring::access_catalog;
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::server::bootstrap::FleetSeed;
use crate::server::{bootstrap_from_snapshot, snapshots};
use crate::{Error, Result, Session};

/// The default location of scheduled snapshots.
const SNAPSHOTS_DIRECTORY: &str = "snapshots";
/// Number of listings to try, because running coordinators replace the record.
const LISTINGS_MAX: usize = 5;

/// The verified state of the lost fleet.
pub(super) struct RecoverySource {
    pub(super) found: RestorableSnapshot,
    /// The record behind `found`, with the number of its signer's CA. `None` for a snapshot.
    pub(super) record: Option<(FleetRecord, u32)>,
    /// The backups in a snapshot that was given beside a valid record, as catalog records.
    pub(super) snapshot_records: Vec<(String, Vec<u8>)>,
    /// The fleet records that the bucket had, including invalid ones.
    pub(super) listed: BTreeSet<FleetRecordName>,
    /// The highest generation that was claimed, or 0.
    pub(super) newest_claim: u32,
    pub(super) later: LaterChanges,
    /// The record's name or the snapshot's path.
    name: String,
    authority: CaHistory,
}

impl RecoverySource {
    pub(super) async fn load(
        bucket: &ObjectClient,
        options: &RecoveryOptions,
        login: Option<&SavedLogin>,
        prompt: &dyn RecoveryPrompt,
        session: &Session,
    ) -> Result<Self> {
        let newest_claim = read_newest_claim(bucket).await?;
        let (mut snapshot, mut snapshot_records) = (None, Vec::new());
        if let Some(file) = &options.snapshot {
            let (env, observer) = (session.env(), session.observer());
            let found = snapshots::damage::open(file, options.partial, env, observer).await?;
            // The record has the newer users and revocations.
            match has_valid_record(bucket, options, &found.state).await? {
                true => snapshot_records = found.catalog_records(),
                false => snapshot = Some((found, file)),
            }
        }
        let (found, signed, listed, name) = match snapshot {
            Some((found, file)) => (found, None, list_records(bucket).await?, escape::path(file)),
            None => {
                let (signed, listed) = read_selected(bucket, options).await?;
                let Some(signed) = signed else {
                    return Err(no_record(bucket, newest_claim).await);
                };
                let name = signed.record.name().to_string();
                (RestorableSnapshot::from_fleet_record(&signed.record), Some(signed), listed, name)
            }
        };
        let fleet = found.meta.fleet;
        if let Some(owner) = bucket.owner().await?.filter(|owner| *owner != fleet) {
            let url = bucket.url();
            let message = format!("{name} is of fleet {fleet}, but {url} belongs to fleet {owner}");
            return Err(Error::new(Code::WrongFleet, message)
                .with_detail(BUCKET_URL, url)
                .with_remedy("check the bucket's URL and the snapshot"));
        }
        login.map_or(Ok(()), |login| login.require_fleet(fleet))?;
        let authority = ca_history(&found.state)?;
        let trusted = trusted_roots(&authority, options, login, prompt)?;
        let record = match signed {
            Some(signed) => {
                let verified = signed.verify(&trusted);
                Some(verified.map_err(|error| advise_other_record(error, &name, &listed))?)
            }
            None => {
                follow_roots(&trusted, &authority)?;
                None
            }
        };
        let mut later = LaterChanges::read(bucket, record.as_ref().map(|it| &it.0)).await?;
        if login.is_some_and(|login| login.authority > authority.number) {
            later.replaced_authority = Some(authority.number);
        }
        Ok(Self { found, record, snapshot_records, listed, newest_claim, later, name, authority })
    }

    /// Returns the finding to raise if the state's recovery key was replaced later.
    pub(super) fn retired_key_finding(&self) -> Option<RaiseFinding> {
        let (newer, key) =
            (self.later.recovery_key?, self.found.state.fleet()?.recovery.fingerprint());
        let message = format!(
            "the recovered state predates a rotation of the recovery key: it has the retired key {key}, \
             and not {newer}"
        );
        Some(
            FindingHandle::new(&RECOVERY_KEY_RETIRED, FindingScope::Fleet, key.short())
                .raise(message),
        )
    }

    /// Returns the finding to raise if the state trusts a CA that was replaced later.
    pub(super) fn replaced_authority_finding(&self) -> Option<RaiseFinding> {
        let number = self.later.replaced_authority?;
        let message = format!(
            "the recovery has undone a CA rotation, so the fleet accepts the certificates of CA \
             number {number} again, including stolen ones"
        );
        Some(FindingHandle::new(&CA_ROTATION_UNDONE, FindingScope::Fleet, number).raise(message))
    }

    /// Returns the newest root certificate (DER).
    pub(super) fn root(&self) -> &[u8] {
        &self.authority.root
    }

    pub(super) fn root_sha256(&self) -> String {
        fingerprint(self.root())
    }

    pub(super) fn generation(&self) -> u32 {
        self.found.state.fleet().map_or(0, |fleet| fleet.generation)
    }

    /// Returns the lost coordinators. In a snapshot, the initial ones have no name or address.
    pub(super) fn members(&self) -> Vec<RecordedMember> {
        if let Some((record, _)) = &self.record {
            return record.members().to_vec();
        }
        let member = |id: NodeId| {
            let row = self.found.state.nodes().find(|row| row.id == id);
            let (name, address) =
                row.map(|row| (row.name.clone(), row.address.clone())).unwrap_or_default();
            RecordedMember { id, name, address }
        };
        self.found.meta.nodes.iter().copied().map(NodeId::new).map(member).collect()
    }

    /// Returns whether a status is that of a new coordinator that waits for its state.
    pub(super) fn is_empty_replacement(&self, status: &v1::GetStatusResponse) -> bool {
        let is_old = |node: &v1::NodeStatus| self.found.meta.nodes.contains(&node.node_id);
        status.generation == 0
            && status.cluster_count == Some(0)
            && !status.nodes.iter().any(is_old)
    }

    /// Decrypts the root CA.
    pub(super) fn open_authority(&self, key: &LoadedRecoveryKey) -> Result<FleetSeed> {
        if let Some(fleet) = self.found.state.fleet() {
            let (hpke, signing) = (&fleet.recovery.hpke, &fleet.recovery.signing);
            key.check(KeyFingerprint::of_recovery_key(hpke, signing), "the fleet")?;
        }
        bootstrap_from_snapshot::seed(&self.found, Path::new(&self.name), key)
    }

    /// Checks that restoring this state undoes no known revocation without the user's consent.
    pub(super) async fn require_restorable(
        &self,
        bucket: &ObjectClient,
        options: &RecoveryOptions,
        prompt: &dyn RecoveryPrompt,
        session: &Session,
    ) -> Result<()> {
        let Some((record, _)) = &self.record else {
            return self.require_snapshot_needed(bucket, options, session).await;
        };
        if !self.found.uses_bucket() {
            session.observer().warn(
                "the fleet was moving its bundles to disks, so the bucket may lack some of them; keep \
                 the old disks",
            );
        }
        if self.listed.last() != Some(&record.name()) {
            session.observer().warn(&format!(
                "{} is not the newest fleet record, so later revocations and policy changes are \
                 undone",
                self.name
            ));
        }
        match self.require_verified_entries(record, session) {
            Err(error) if prompt.accepts_undone_access(error.cli_message()) => Ok(()),
            result => result,
        }
    }

    fn require_verified_entries(&self, record: &FleetRecord, session: &Session) -> Result<()> {
        access_catalog::require_verified_entries(session, record.state()).map_err(|error| {
            error.during(&format!("cannot recover from {}", record.name())).with_remedy(format!(
                "recover a newer record from the bucket's earlier versions, and check who can write \
                 to the bucket. To accept this record, confirm it in a terminal, or pass --user-dir with a \
                 new directory and --ca-fingerprint {}. Afterward, run `strongroom fleet recover \
                 --finish` with your usual login",
                self.root_sha256()
            ))
        })
    }

    async fn require_snapshot_needed(
        &self,
        bucket: &ObjectClient,
        options: &RecoveryOptions,
        session: &Session,
    ) -> Result<()> {
        if !self.found.uses_bucket() {
            let message =
                format!("the fleet in {} did not store its backups in a bucket", self.name);
            return Err(Error::usage(message).with_remedy(
                "use `strongroom snapshot restore`; see docs/lost-coordinators.md#recover-from-a-snapshot",
            ));
        }
        for name in self.listed.iter().rev() {
            let Some(bytes) = bucket.read(&name.to_string()).await? else { continue };
            let verified = UnverifiedRecord::decode(*name, &bytes)
                .and_then(|signed| signed.verify(&[self.root().to_vec()]));
            match verified {
                Ok(_) => {
                    let message = format!(
                        "--snapshot would undo revocations: the fleet record {name} is valid"
                    );
                    let remedy = format!("pass --record {name} instead");
                    return Err(Error::usage(message).with_flags().with_remedy(remedy));
                }
                Err(error) if error.code() == Code::UnsupportedVersion => return Err(error),
                Err(_) => {}
            }
        }
        if !options.old_fleet_is_off {
            return Err(Error::usage(
                "--snapshot requires --old-fleet-is-off: coordinators of release 0.2.0 or earlier \
                 would continue to delete from the bucket",
            )
            .with_flags()
            .with_advice(FailureReason::OldFleetUnconfirmed));
        }
        let observer = session.observer();
        observer.warn("revocations and policy changes made after the snapshot are undone");
        if self.newest_claim > 0 || !self.listed.is_empty() {
            observer.warn(TAMPERING);
        }
        if let Err(error) = access_catalog::require_verified_entries(session, &self.found.state) {
            observer.warn(&format!(
                "{}; after the recovery, run `strongroom fleet recover --finish` to sign the grants again",
                error.cli_message()
            ));
        }
        Ok(())
    }

    pub(super) fn plan(&self, agent: Option<(String, String)>) -> RecoveryPlan {
        let state = &self.found.state;
        let users = state.principals().filter_map(|(party, row)| match (party, row.role) {
            (PrincipalId::User(_), _) if row.is_revoked() => None,
            (PrincipalId::User(name), Some(role)) => Some(format!("{name} ({})", role.as_str())),
            (PrincipalId::User(name), None) => Some(name.clone()),
            _ => None,
        });
        RecoveryPlan {
            fleet: self.found.meta.fleet_name.clone(),
            source: self.name.clone(),
            written: LogTime::from_millis(self.found.meta.log_time_ms),
            signer_authority: self.record.as_ref().map(|(_, authority)| *authority),
            users: users.collect(),
            clusters: state.clusters().map(|cluster| cluster.name.clone()).collect(),
            agent,
        }
    }

    /// Reads and verifies the record again, because the old fleet could write one until the claim.
    pub(super) async fn reload_record(
        &self,
        bucket: &ObjectClient,
        options: &RecoveryOptions,
        session: &Session,
    ) -> Result<FleetRecord> {
        let changed = |what: &str| {
            Error::new(Code::Conflict, format!("{what} during the recovery; nothing was restored"))
                .with_advice(FailureReason::OldFleetUnconfirmed.with_step(
                    "stop the old coordinators, and erase the new coordinator's files or volume",
                ))
        };
        let (signed, listed) = read_selected(bucket, options).await?;
        let signed = signed.ok_or_else(|| changed("the fleet record was deleted"))?;
        let name = signed.record.name();
        let verified = signed.verify(&[self.root().to_vec()]);
        let (record, _) =
            verified.map_err(|error| advise_other_record(error, &name.to_string(), &listed))?;
        if self.record.as_ref().is_some_and(|(first, _)| name < first.name()) {
            return Err(changed("an older fleet record was put back"));
        }
        let keys = |state: &State| state.fleet().map(|fleet| (fleet.id, fleet.recovery));
        if ca_history(record.state())? != self.authority
            || keys(record.state()) != keys(&self.found.state)
        {
            return Err(changed("the fleet's CA or recovery key was rotated"));
        }
        // The first record was checked, or accepted by the user.
        if record.state().access_log().head != self.found.state.access_log().head {
            self.require_verified_entries(&record, session)?;
        }
        Ok(record)
    }
}

const TAMPERING: &str = "the bucket should have a valid fleet record, so it may have been tampered \
    with; use only a snapshot that no writer of the bucket could change";

/// An intact record whose signer is not yet trusted.
pub(super) struct UnverifiedRecord {
    signed: SignedRecord,
    pub(super) record: FleetRecord,
}

impl UnverifiedRecord {
    pub(super) fn decode(name: FleetRecordName, bytes: &[u8]) -> Result<Self> {
        let signed = SignedRecord::decode(&name.to_string(), bytes)?;
        let record = FleetRecord::decode(name, signed.body())
            .map_err(|error| Error::new(error.code(), format!("cannot read {name}: {error}")))?;
        Ok(Self { signed, record })
    }

    /// Returns the record with the number of its signer's CA, if `trusted` leads to that CA.
    fn verify(self, trusted: &[Vec<u8>]) -> Result<(FleetRecord, u32)> {
        let state = self.record.state();
        let fleet = state.fleet().ok_or_else(|| Error::new(Code::Damaged, "it has no fleet"))?.id;
        let roots = follow_roots(trusted, &ca_history(state)?)?;
        let authority =
            self.signed.verify(roots, fleet, state.least_authority(), self.record.written())?;
        Ok((self.record, authority))
    }
}

pub(super) async fn list_records(bucket: &ObjectClient) -> Result<BTreeSet<FleetRecordName>> {
    let listed = bucket.list(FLEET_RECORD_DIRECTORY).await?;
    Ok(listed.iter().filter_map(|name| name.parse().ok()).collect())
}

pub(super) async fn read_newest_claim(bucket: &ObjectClient) -> Result<u32> {
    Ok(newest_claim(bucket.list(CLAIMS_DIRECTORY).await?.iter().map(String::as_str)))
}

/// Returns the record that the options select, or `None` if the bucket has none, and all names.
pub(super) async fn read_selected(
    bucket: &ObjectClient,
    options: &RecoveryOptions,
) -> Result<(Option<UnverifiedRecord>, BTreeSet<FleetRecordName>)> {
    for _ in 0..LISTINGS_MAX {
        let listed = list_records(bucket).await?;
        let Some(newest) = listed.last().copied() else { return Ok((None, listed)) };
        let name = match &options.record {
            Some(wanted) => find_record(wanted, &listed)?,
            None => newest,
        };
        let Some(bytes) = bucket.read(&name.to_string()).await? else { continue };
        let decoded = UnverifiedRecord::decode(name, &bytes)
            .map_err(|error| advise_other_record(error, &name.to_string(), &listed))?;
        return Ok((Some(decoded), listed));
    }
    Err(Error::new(Code::Conflict, format!("the fleet record in {} keeps changing", bucket.url()))
        .with_remedy("stop the coordinators that write to the bucket"))
}

/// Returns whether the selected fleet record is intact, and signed under the CA of a snapshot's `state`.
async fn has_valid_record(
    bucket: &ObjectClient,
    options: &RecoveryOptions,
    state: &State,
) -> Result<bool> {
    let root = ca_history(state)?.root;
    // Without a valid record, the recovery reads them all again, and reports any failure.
    let signed = read_selected(bucket, options).await.ok().and_then(|(signed, _)| signed);
    Ok(signed.is_some_and(|signed| signed.verify(&[root]).is_ok()))
}

/// Resolves `--record`, which may omit the directory.
fn find_record(wanted: &str, listed: &BTreeSet<FleetRecordName>) -> Result<FleetRecordName> {
    let full = format!("{FLEET_RECORD_DIRECTORY}/{wanted}");
    let name = wanted.parse::<FleetRecordName>().or_else(|_| full.parse()).ok();
    name.filter(|name| listed.contains(name)).ok_or_else(|| {
        let names: Vec<String> = listed.iter().map(ToString::to_string).collect();
        Error::new(Code::NothingMatches, format!("the bucket has no fleet record {wanted:?}"))
            .with_remedy(format!(
                "pass one of {}; if an earlier run has restored the fleet, omit --record",
                names.join(", ")
            ))
    })
}

fn advise_other_record(error: Error, name: &str, listed: &BTreeSet<FleetRecordName>) -> Error {
    if error.code() == Code::UnsupportedVersion {
        return error.with_remedy("upgrade strongroom");
    }
    let older = listed.iter().rev().map(ToString::to_string).skip_while(|it| it != name).nth(1);
    let other = older.map_or("--snapshot FILE".to_owned(), |older| format!("--record {older}"));
    error.and_remedy(&format!(
        "check who can write to the bucket. To use an older state, which may undo revocations, pass \
         {other}"
    ))
}

async fn no_record(bucket: &ObjectClient, newest_claim: u32) -> Error {
    let mut message = format!("{} has no fleet record", bucket.url());
    if newest_claim > 0 {
        message = format!("{message}. Unless its bundles were moved to disks, {TAMPERING}");
    }
    let mut saved = bucket.list(SNAPSHOTS_DIRECTORY).await.unwrap_or_default();
    saved.sort_unstable();
    let newest: Vec<String> = saved.iter().rev().take(3).map(|name| plain(name)).collect();
    let place = match newest.is_empty() {
        true => String::new(),
        false => format!(
            ". The bucket has {}; download the newest with `strongroom snapshot fetch FILE --config SETTINGS`",
            newest.join(", ")
        ),
    };
    Error::new(Code::NothingMatches, message).with_detail(BUCKET_URL, bucket.url()).with_remedy(format!(
        "check the URL. Coordinators write the record from feature level 9; for an older fleet, pass \
         --snapshot FILE and --old-fleet-is-off{place}"
    ))
}

fn fingerprint(root: &[u8]) -> String {
    hex::encode(certificate_digest(root))
}

fn ca_history(state: &State) -> Result<CaHistory> {
    let authority = state.authority().ok_or_else(|| {
        Error::new(Code::InvalidConfig, "cannot recover a fleet that has an external CA")
            .with_remedy("use `strongroom snapshot restore`; see docs/lost-coordinators.md#recover-from-a-snapshot")
    })?;
    let (number, root) = (state.authority_number(), authority.root_certificate.clone());
    Ok(CaHistory { number, root, former: bootstrap_from_snapshot::former_roots(state) })
}

/// Returns the roots that the user vouches for.
fn trusted_roots(
    authority: &CaHistory,
    options: &RecoveryOptions,
    login: Option<&SavedLogin>,
    prompt: &dyn RecoveryPrompt,
) -> Result<Vec<Vec<u8>>> {
    match (&options.ca_fingerprint, login) {
        (Some(given), _) => {
            // OpenSSL prints uppercase pairs with colons.
            let given = given.replace(':', "").to_lowercase();
            let former = authority.former.iter().map(|former| &former.certificate);
            let roots = former.chain([&authority.root]);
            Ok(roots.filter(|root| fingerprint(root) == given).cloned().collect())
        }
        (None, Some(login)) => login.roots(),
        (None, None) => {
            prompt.confirm_root(&fingerprint(&authority.root))?;
            Ok(vec![authority.root.clone()])
        }
    }
}

fn follow_roots(trusted: &[Vec<u8>], authority: &CaHistory) -> Result<Vec<Vec<u8>>> {
    resolve_trusted_roots(trusted, authority).map_err(|_| {
        let message = format!(
            "the root certificate to recover ({}) is neither the one that you trust nor its \
             successor, so it may be forged or outdated",
            fingerprint(&authority.root)
        );
        Error::new(Code::Unauthenticated, message).with_remedy(
            "compare it with `root` in a saved `strongroom fleet authority status`. If it is the root \
             from before a CA rotation, pass it with --ca-fingerprint",
        )
    })
}
