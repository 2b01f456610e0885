//! Writes and reads the state rows of the access log, personal keys, key packages, cluster limits
//! and SSO users.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::access::{ClusterSet, SignedEntry};
use proto_types::{ClusterId, LogTime};

use super::rows::StateRow;
use super::{ROW, RowWriter, contradiction, insert_row, insert_unique, unless_default};
use crate::codec::DecodeError;
use crate::codec::access::{decode_package, package_rows};
use crate::codec::convert::WireEntry;
use crate::levels::{ACCESS_LEVEL, SSO_LEVEL};
use crate::model::ClusterAccess;
use crate::state::State;

pub(super) fn write(state: &State, writer: &mut RowWriter<'_>) -> std::io::Result<()> {
    for entry in &state.access.entries {
        writer.row(StateRow::AccessEntry(entry.bytes.to_vec()))?;
    }
    for set in state.access.sets.values() {
        writer.row(StateRow::ClusterSet(set.to_vec()))?;
    }
    for (cluster, row) in &state.access.clusters {
        if !row.acknowledgement.is_empty() {
            writer.row(StateRow::Acknowledgement(row.acknowledgement.to_entry(cluster)))?;
        }
        for package in package_rows(*cluster, &row.packages) {
            writer.row(StateRow::KeyPackage(package))?;
        }
    }
    writer.entries(StateRow::PersonalKey, &state.personal_keys)?;
    writer.entries(StateRow::ClusterLimit, &state.cluster_limits)?;
    writer.entries(StateRow::SsoUser, &state.sso.users)?;
    writer.values(StateRow::SsoTokensFrom, unless_default(&state.sso.tokens_from))
}

pub(super) fn add(state: &mut State, row: StateRow) -> Result<(), DecodeError> {
    match row {
        _ if state.level < ACCESS_LEVEL => Err(contradiction("a row needs a higher feature level")),
        StateRow::AccessEntry(bytes) => {
            let signed = SignedEntry::decode(&bytes).map_err(|_| ROW.invalid())?;
            let (entry, access) = (signed.entry(), &mut state.access);
            let follows = access.log.head.map_or(entry.previous.is_zero(), |head| {
                (head.epoch, head.hash) == (entry.epoch, entry.previous)
            });
            if !follows || entry.index != access.entries.len() as u64 + 1 {
                return Err(contradiction("the access log has a gap"));
            }
            Arc::make_mut(&mut access.log).apply(&signed);
            access.entries.push_back((&signed).into());
            Ok(())
        }
        StateRow::ClusterSet(bytes) => {
            let set = ClusterSet::decode(&bytes).map_err(|_| ROW.invalid())?;
            insert_unique(&mut state.access.sets, set.root(), Arc::new(set))
        }
        StateRow::Acknowledgement(row) => {
            let (cluster, acknowledgement) = Vec::from_entry(ROW, row)?;
            let row = cluster_row(state, cluster)?;
            if acknowledgement.is_empty() || !row.acknowledgement.is_empty() {
                return Err(ROW.invalid());
            }
            row.acknowledgement = acknowledgement;
            Ok(())
        }
        StateRow::KeyPackage(row) => {
            let (cluster, source, package) = decode_package(ROW, row)?;
            match cluster_row(state, cluster)?.packages.insert(source, package) {
                None => Ok(()),
                Some(_) => Err(contradiction("duplicate row")),
            }
        }
        StateRow::PersonalKey(row) => insert_row(&mut state.personal_keys, row),
        StateRow::ClusterLimit(row) => insert_row(&mut state.cluster_limits, row),
        _ if state.level < SSO_LEVEL => Err(contradiction("a row needs a higher feature level")),
        StateRow::SsoUser(row) => insert_row(&mut state.sso.users, row),
        // The default value is never written.
        StateRow::SsoTokensFrom(ms) if ms > 0 && state.sso.tokens_from == LogTime::ZERO => {
            state.sso.tokens_from = LogTime::from_millis(ms);
            Ok(())
        }
        _ => Err(ROW.invalid()),
    }
}

fn cluster_row(state: &mut State, cluster: ClusterId) -> Result<&mut ClusterAccess, DecodeError> {
    state.cluster(&cluster).ok_or_else(|| contradiction("access data has no cluster"))?;
    Ok(Arc::make_mut(state.access.clusters.entry(cluster).or_default()))
}

/// Checks that the stored sets are exactly those that current grants use.
pub(super) fn check_sets(state: &State) -> Result<(), DecodeError> {
    let used: BTreeSet<_> = state.access.log.grants.values().map(|grant| &grant.clusters).collect();
    match used.into_iter().eq(state.access.sets.keys()) {
        true => Ok(()),
        false => Err(contradiction("the cluster sets do not match the grants")),
    }
}
