//! Appends to the access log, and stores personal keys and key packages.
//!
//! Agents and users verify the log themselves. These checks keep it valid, so that one bad request
//! cannot make them all refuse it.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::access::{
    AccessChange, AccessError, AccessLogState, ClusterSet, SignedEntry, TrustAnchors,
};
use proto_types::{ClusterId, KeyFingerprint, SigningPublicKey, count};

use super::cluster_limits::require_user;
use crate::command::{
    AppendAccessEntry, FindingHandle, PublishReadKeys, RegisterPersonalKey, ShareReadKeys,
};
use crate::finding_kinds::ACCESS_UNREVIEWED;
use crate::handlers::context::ApplyContext;
use crate::handlers::findings;
use crate::levels::ACCESS_REVIEW_LEVEL;
use crate::limits::{
    ACCESS_ENTRIES_MAX, ACKNOWLEDGEMENT_BYTES_MAX, AGENT_PACKAGES_MAX, CLUSTER_SET_BYTES_MAX,
    GRANTS_MAX, PACKAGE_BYTES_MAX, PACKAGES_BYTES_MAX, SHARED_PACKAGES_MAX, USER_ROWS_MAX,
};
use crate::model::{
    AccessProblem, AccessState, AuditSender, ClusterAccess, Field, KeyPackage, Limit, Outcome,
    PackageSource, PersonalKeys, PrincipalId, Refusal, UserRole, check_limit,
};
use crate::state::State;
use crate::state::access::grants::ReaderIndex;
use crate::state::preconditions::{require_cluster, require_epoch, require_fleet};

pub(crate) fn register_key(
    state: &mut State,
    sender: Option<&AuditSender>,
    command: &RegisterPersonalKey,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let (user, _) = require_user(state, sender)?;
    let key = command.key;
    if key.hpke == [0; 32] || key.signing.is_zero() {
        return Err(Refusal::InvalidField { field: Field::PublicKey });
    }
    // Someone who impersonates the user at the provider must not receive the user's next grant.
    if state.is_sso_user(user) && state.personal_keys.get(user).is_some_and(|known| *known != key) {
        return Err(AccessProblem::SsoKeyRegistered.into());
    }
    if !state.personal_keys.contains_key(user) {
        check_limit(Limit::UserRows, state.personal_keys.len() + 1, USER_ROWS_MAX)?;
    }
    let is_changed = state.personal_keys.insert(user.clone(), key) != Some(key);
    Ok(Outcome::AccessRecorded { is_changed })
}

pub(crate) fn append(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &AppendAccessEntry,
) -> Result<Outcome, Refusal> {
    if state.access.entries.last().is_some_and(|last| *last.bytes == *command.entry) {
        return Ok(Outcome::AccessRecorded { is_changed: false });
    }
    let signed = SignedEntry::decode(&command.entry)
        .map_err(|_| Refusal::InvalidField { field: Field::AccessEntry })?;
    let log = verify(state, &signed)?;
    let entry = signed.entry();
    if let AccessChange::Signers(signers) = &entry.change
        && signers.keys().any(|name| state.is_sso_user(name))
    {
        return Err(AccessProblem::SsoSigner.into());
    }
    let mut access = if entry.index == 1 { AccessState::default() } else { state.access.clone() };
    check_limit(Limit::AccessEntries, access.entries.len() + 1, ACCESS_ENTRIES_MAX)?;
    check_limit(Limit::Grants, log.grants.len(), GRANTS_MAX)?;
    let set = resolve_set(&access, &entry.change, &command.set)?;

    let is_reset = entry.index == 1 && state.access.log.head.is_some();
    let reset = if is_reset { "log reset, all access revoked; " } else { "" };
    context.audit_note = format!("entry {}: {reset}{}", entry.index, describe(&entry.change, &set));
    let previous = std::mem::replace(&mut access.log, Arc::new(log));
    access.entries.push_back((&signed).into());
    if let AccessChange::Grant { clusters, users, .. } = &entry.change {
        access.sets.insert(*clusters, set);
        let used: BTreeSet<_> = access.log.grants.values().map(|grant| grant.clusters).collect();
        let sets = access.sets.into_iter().filter(|(root, _)| used.contains(root));
        access.sets = sets.collect();
        let replaced = users.iter().filter_map(|grantee| previous.grants.get(&grantee.user));
        drop_envelopes(&mut access, &replaced.map(|grant| grant.key.fingerprint()).collect());
    }
    state.access = access;
    Ok(Outcome::AccessRecorded { is_changed: true })
}

/// Verifies an entry against the log and the current recovery key, and returns the log's next state.
fn verify(state: &State, signed: &SignedEntry) -> Result<AccessLogState, Refusal> {
    let fleet = require_fleet(state)?;
    if signed.entry().fleet != fleet.id {
        return Err(AccessProblem::OtherFleet.into());
    }
    let recovery_keys = [SigningPublicKey::from_bytes(fleet.recovery.signing)];
    let trust = TrustAnchors { fleet: fleet.id, recovery_keys: &recovery_keys, checkpoint: None };
    state.access.log.advance(std::slice::from_ref(signed), &trust).map_err(|error| match error {
        AccessError::OutOfOrder(_) | AccessError::Rollback(_) => AccessProblem::NotNext.into(),
        AccessError::Untrusted(_) => AccessProblem::NotASigner.into(),
        AccessError::Malformed | AccessError::NewerVersion => {
            Refusal::InvalidField { field: Field::AccessEntry }
        }
    })
}

/// Returns the clusters of an entry, from the stored sets or from the command.
fn resolve_set(
    access: &AccessState,
    change: &AccessChange,
    encoded: &[u8],
) -> Result<Arc<ClusterSet>, Refusal> {
    let root = match change {
        AccessChange::Grant { clusters, .. } => *clusters,
        AccessChange::Signers(_) => proto_types::AccessHash::ZERO,
    };
    let set = match encoded.len() {
        0 => Some(access.sets.get(&root).cloned().unwrap_or_default()),
        1..=CLUSTER_SET_BYTES_MAX => ClusterSet::decode(encoded).ok().map(Arc::new),
        _ => None,
    };
    set.filter(|set| set.root() == root).ok_or(Refusal::InvalidField { field: Field::ClusterSet })
}

/// Returns the audit text of a change. The names come last, because long text is truncated.
fn describe(change: &AccessChange, set: &ClusterSet) -> String {
    match change {
        AccessChange::Signers(signers) if signers.is_empty() => "no signers".to_owned(),
        AccessChange::Signers(signers) => {
            let names: Vec<&str> = signers.keys().map(String::as_str).collect();
            format!("signers set to {}", names.join(", "))
        }
        AccessChange::Grant { users, .. } => {
            let names: Vec<&str> = users.iter().map(|grantee| grantee.user.as_str()).collect();
            let names = names.join(", ");
            match set.leaves().chunk_by(|a, b| a.id == b.id).count() as u64 {
                0 => format!("access revoked for {names}"),
                clusters => format!("access set to {} for {names}", count(clusters, "cluster")),
            }
        }
    }
}

/// Drops the envelopes of `readers` that no current grant covers, and packages that have none left.
/// Other rows stay shared with earlier states.
pub(crate) fn drop_envelopes(access: &mut AccessState, readers: &BTreeSet<KeyFingerprint>) {
    if readers.is_empty() {
        return;
    }
    let index = ReaderIndex::of(access);
    for (cluster, row) in &access.clusters.clone() {
        let lost: BTreeSet<_> = readers.iter().filter(|it| !index.allows(it, *cluster)).collect();
        let is_affected =
            |package: &KeyPackage| lost.iter().any(|reader| package.envelope(reader).is_some());
        if !row.packages.values().any(|package| is_affected(package)) {
            continue;
        }
        let mut row = ClusterAccess::clone(row);
        row.packages.retain(|_, package| {
            if is_affected(package) {
                Arc::make_mut(package).envelopes.retain(|it| !lost.contains(&it.reader));
            }
            !package.envelopes.is_empty()
        });
        put_row(access, *cluster, row);
    }
}

/// Stores a cluster's row, or removes it if it is empty. Returns whether that changed anything.
fn put_row(access: &mut AccessState, cluster: ClusterId, row: ClusterAccess) -> bool {
    if row == ClusterAccess::default() {
        return access.clusters.remove(&cluster).is_some();
    }
    let row = Arc::new(row);
    access.clusters.insert(cluster, row.clone()) != Some(row)
}

fn row_of(state: &State, cluster: &ClusterId) -> ClusterAccess {
    state.access.clusters.get(cluster).map(|row| ClusterAccess::clone(row)).unwrap_or_default()
}

pub(crate) fn publish(state: &mut State, command: &PublishReadKeys) -> Result<Outcome, Refusal> {
    let cluster = command.cluster;
    if require_epoch(state, &cluster, command.epoch)?.lineage != command.lineage {
        return Err(AccessProblem::OtherLineage.into());
    }
    if command.acknowledgement.len() > ACKNOWLEDGEMENT_BYTES_MAX {
        return Err(Refusal::InvalidField { field: Field::KeyPackage });
    }
    let mut row = row_of(state, &cluster);
    if let Some(package) = &command.package {
        let mut package = validated(package.clone())?;
        let index = ReaderIndex::of(&state.access);
        package.envelopes.retain(|envelope| index.allows(&envelope.reader, cluster));
        package.envelopes.shrink_to_fit();
        let source = PackageSource::Agent { lineage: command.lineage };
        if package.envelopes.is_empty() {
            row.packages.remove(&source);
        } else {
            row.packages.insert(source, Arc::new(package));
        }
        let is_from_agent = |source: &PackageSource| matches!(source, PackageSource::Agent { .. });
        check_packages(&row, AGENT_PACKAGES_MAX, is_from_agent)?;
    }
    // A restored fleet can lack the log that the agent knows. A refusal would block its backups.
    if !command.acknowledgement.is_empty() && state.access.log.head.is_some() {
        row.acknowledgement.clone_from(&command.acknowledgement);
    }
    Ok(Outcome::AccessRecorded { is_changed: put_row(&mut state.access, cluster, row) })
}

pub(crate) fn share(
    state: &mut State,
    sender: Option<&AuditSender>,
    command: &ShareReadKeys,
) -> Result<Outcome, Refusal> {
    let cluster = require_cluster(state, &command.cluster)?.id;
    let (name, role) = require_user(state, sender)?;
    let own_set = state.access.log.grants.get(name).and_then(|it| state.cluster_set(&it.clusters));
    let is_admin = role == UserRole::Admin && !state.is_sso_user(name);
    if !is_admin && own_set.is_none_or(|set| set.leaves_of(cluster).is_empty()) {
        return Err(AccessProblem::ReaderNeeded.into());
    }
    let reader = command.envelope.reader;
    if !ReaderIndex::of(&state.access).allows(&reader, cluster) {
        return Err(AccessProblem::NoGrant.into());
    }
    let package = KeyPackage { keys: command.keys.clone(), envelopes: vec![command.envelope] };
    let mut row = row_of(state, &cluster);
    let source = PackageSource::User { name: name.clone(), reader };
    row.packages.insert(source, Arc::new(validated(package)?));
    check_packages(&row, SHARED_PACKAGES_MAX, |source| match source {
        PackageSource::User { reader: other, .. } => *other == reader,
        PackageSource::Agent { .. } => false,
    })?;
    Ok(Outcome::AccessRecorded { is_changed: put_row(&mut state.access, cluster, row) })
}

/// Checks a package's size, and sorts its envelopes.
fn validated(mut package: KeyPackage) -> Result<KeyPackage, Refusal> {
    package.envelopes.sort_by_key(|envelope| envelope.reader);
    let is_valid = (1..=PACKAGE_BYTES_MAX).contains(&package.keys.len())
        && package.envelopes.len() <= GRANTS_MAX
        && package.envelopes.is_sorted_by(|a, b| a.reader < b.reader);
    if is_valid { Ok(package) } else { Err(Refusal::InvalidField { field: Field::KeyPackage }) }
}

/// Limits the number and total size of a group of packages, so that a reader's packages fit in one
/// response.
fn check_packages(
    row: &ClusterAccess,
    max: usize,
    is_in_group: impl Fn(&PackageSource) -> bool,
) -> Result<(), Refusal> {
    let group = row.packages.iter().filter(|(source, _)| is_in_group(source));
    let sizes: Vec<usize> = group.map(|(_, package)| package.keys.len()).collect();
    check_limit(Limit::KeyPackages, sizes.len(), max)?;
    check_limit(Limit::KeyPackageBytes, sizes.iter().sum(), PACKAGES_BYTES_MAX)
}

/// Imports the access data of a snapshot, after its principals.
///
/// Agents refuse a log that lacks an entry that they verified, so the fleet keeps its own log unless
/// the snapshot's is newer.
pub(crate) fn restore(state: &mut State, mut theirs: AccessState, keys: PersonalKeys) {
    let age = |access: &AccessState| access.log.head.map(|head| (head.epoch, head.index));
    let (our_age, their_age) = (age(&state.access), age(&theirs));
    if our_age <= their_age {
        state.access = theirs;
    } else if our_age.map(|(epoch, _)| epoch) == their_age.map(|(epoch, _)| epoch) {
        // A fleet that is being restored has no clusters, and so no rows of its own.
        state.access.clusters = std::mem::take(&mut theirs.clusters);
        let readers = theirs.log.grants.values().map(|grant| grant.key.fingerprint());
        drop_envelopes(&mut state.access, &readers.collect());
    }
    // A login to the empty fleet must not replace an SSO user's key.
    for user in keys.keys() {
        if state.is_sso_user(user) {
            state.personal_keys.remove(user);
        }
    }
    let all = keys.into_iter().chain(std::mem::take(&mut state.personal_keys));
    let kept = all.filter(|(user, _)| {
        state.principal(&PrincipalId::User(user.clone())).is_none_or(|row| !row.is_revoked())
    });
    state.personal_keys = kept.collect();
}

/// Requires a review of the grants and SSO users, if there are any, after `cause` has discarded
/// committed changes.
pub(crate) fn require_review(state: &mut State, context: &mut ApplyContext<'_>, cause: &str) {
    if state.level >= ACCESS_REVIEW_LEVEL && state.has_access_to_review() {
        open_review(state, context, cause);
    }
}

/// Requires a review of the users and grants.
pub(crate) fn open_review(state: &mut State, context: &mut ApplyContext<'_>, cause: &str) {
    let message = format!("{cause} may have undone revocations of users and grants");
    let finding = FindingHandle::of_fleet(&ACCESS_UNREVIEWED).raise(message);
    findings::raise_internal(state, context, finding.with_remedy(REVIEW_REMEDY));
}

const REVIEW_REMEDY: &str = "check the users and grants in `strongroom access list`, and repeat any \
    revocations that were undone; then have an admin run `strongroom access list --confirm`";
