//! Cluster registration, and the epoch fencing that lets only one agent instance commit backups for
//! a cluster (E1).

use std::collections::BTreeMap;
use std::sync::Arc;

use proto_types::{Epoch, SigningPublicKey};

use super::context::ApplyContext;
use super::leases;
use crate::command::{AcquireEpoch, RegisterCluster};
use crate::limits;
use crate::model::{Cluster, ClusterHead, Event, Field, Outcome, Refusal};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_fleet};

pub(crate) fn register(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RegisterCluster,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    check_fields(command)?;
    if let Some(there) = state.cluster(&command.cluster) {
        let same = there.name == command.name
            && there.signing_key == command.signing_key
            && there.labels == command.labels
            && there.kube_system_uid == command.kube_system_uid;
        return if same {
            Ok(Outcome::ClusterRegistered { cluster: there.id })
        } else {
            Err(Refusal::ClusterExists { cluster: there.id })
        };
    }
    if let Some(there) = state.cluster_named(&command.name) {
        return Err(Refusal::ClusterNameTaken { name: there.name.clone(), cluster: there.id });
    }
    if let Some(uid) = &command.kube_system_uid
        && let Some(there) = state.clusters().find(|c| c.kube_system_uid.as_ref() == Some(uid))
    {
        return Err(Refusal::KubeSystemUidTaken { uid: uid.clone(), cluster: there.id });
    }
    let cluster = Cluster {
        id: command.cluster,
        name: command.name.clone(),
        signing_key: command.signing_key,
        labels: command.labels.clone(),
        kube_system_uid: command.kube_system_uid.clone(),
        registered: context.now,
        epoch: Epoch::new(0),
        instance: None,
        head: ClusterHead::default(),
        lineage: 0,
        sequence_floor: proto_types::Sequence::new(0),
        baseline: proto_types::Sequence::new(0),
        agent: None,
    };
    state.clusters.insert(command.cluster, Arc::new(cluster));
    context.events.push(Event::ClusterRegistered { cluster: command.cluster });
    Ok(Outcome::ClusterRegistered { cluster: command.cluster })
}

fn check_fields(command: &RegisterCluster) -> Result<(), Refusal> {
    if proto_types::check_cluster_name(&command.name).is_err() {
        return Err(Refusal::InvalidField { field: Field::ClusterName });
    }
    check_labels(&command.labels)?;
    check_identity(&command.signing_key, command.kube_system_uid.as_ref())
}

/// Validates the signing key and `kube-system` UID that an agent reports.
pub(crate) fn check_identity(
    signing_key: &SigningPublicKey,
    kube_system_uid: Option<&String>,
) -> Result<(), Refusal> {
    if *signing_key == SigningPublicKey::ZERO {
        return Err(Refusal::InvalidField { field: Field::PublicKey });
    }
    if kube_system_uid.is_some_and(|uid| !is_uid(uid)) {
        return Err(Refusal::InvalidField { field: Field::KubeSystemUid });
    }
    Ok(())
}

pub(crate) fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Refusal> {
    if labels_fit(labels) { Ok(()) } else { Err(Refusal::InvalidField { field: Field::Labels }) }
}

fn labels_fit(labels: &BTreeMap<String, String>) -> bool {
    let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    labels.len() <= limits::LABELS_MAX
        && bytes <= limits::LABEL_BYTES_MAX
        && labels.keys().all(|key| !key.is_empty())
}

fn is_uid(uid: &str) -> bool {
    (1..=limits::KUBE_SYSTEM_UID_BYTES_MAX).contains(&uid.len())
        && uid.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

pub(crate) fn acquire_epoch(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &AcquireEpoch,
) -> Result<Outcome, Refusal> {
    let cluster = require_cluster(state, &command.cluster)?;
    if cluster.instance == Some(command.instance) {
        return Ok(Outcome::EpochAcquired { cluster: cluster.id, epoch: cluster.epoch });
    }
    let mut cluster = cluster.clone();
    cluster.epoch = cluster.epoch.next().max(state.epochs_from());
    cluster.instance = Some(command.instance);
    let epoch = cluster.epoch;
    state.clusters.insert(command.cluster, Arc::new(cluster));
    // The previous instance's uploads can never be committed, so release them immediately.
    leases::supersede_uploads(state, context, &command.cluster);
    context.events.push(Event::EpochIssued {
        cluster: command.cluster,
        epoch,
        instance: command.instance,
    });
    Ok(Outcome::EpochAcquired { cluster: command.cluster, epoch })
}
