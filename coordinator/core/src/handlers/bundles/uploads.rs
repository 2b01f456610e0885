//! Upload leases, which pin the parent backup's bundles until the upload is committed, canceled or
//! expired (B2).

use imbl::OrdSet;
use proto_types::{BundleId, Sequence};

use super::leases;
use crate::command::{EndUpload, OpenUpload, UploadEnd};
use crate::handlers::context::ApplyContext;
use crate::limits;
use crate::model::{Event, Field, LeaseEnd, Limit, Outcome, Refusal, UploadLease, check_limit};
use crate::state::State;
use crate::state::preconditions::require_epoch;

pub(crate) fn open(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &OpenUpload,
) -> Result<Outcome, Refusal> {
    let cluster = require_epoch(state, &command.cluster, command.epoch)?;
    if !(1..=limits::UPLOAD_TTL_MS_MAX).contains(&command.ttl_ms) {
        return Err(Refusal::InvalidField { field: Field::Ttl });
    }
    let head = cluster.head;
    let opened = |lease: &UploadLease| Outcome::UploadOpened {
        lease: command.lease,
        index: lease.index,
        parent_manifest: head.manifest.unwrap_or(BundleId::ZERO),
        expires: lease.expires,
    };
    if command.parent != head.sequence {
        return Err(Refusal::StaleHead {
            cluster: cluster.id,
            // Saturate, because the number is untrusted input.
            offered: Sequence::new(command.parent.get().saturating_add(1)),
            head: head.sequence,
        });
    }
    if let Some(lease) = state.uploads.get(&command.lease) {
        let same = lease.cluster == command.cluster
            && lease.epoch == command.epoch
            && lease.parent == command.parent
            && lease.ttl_ms == command.ttl_ms;
        return if same {
            Ok(opened(lease))
        } else {
            Err(Refusal::LeaseExists { lease: command.lease })
        };
    }
    if state.lease_live(&command.lease) {
        return Err(Refusal::LeaseExists { lease: command.lease });
    }
    let have = state.uploads_of(&command.cluster).count() + 1;
    check_limit(Limit::Uploads, have, limits::UPLOADS_PER_CLUSTER_MAX)?;
    let lease = UploadLease {
        cluster: command.cluster,
        epoch: command.epoch,
        parent: command.parent,
        index: context.log.index,
        ttl_ms: command.ttl_ms,
        expires: context.now.plus_millis(command.ttl_ms),
        pinned: state
            .backup(&command.cluster, head.sequence)
            .map_or_else(OrdSet::new, |parent| parent.needs.clone()),
    };
    let outcome = opened(&lease);
    state.uploads.insert(command.lease, lease);
    context.events.push(Event::UploadOpened { lease: command.lease, cluster: command.cluster });
    Ok(outcome)
}

pub(crate) fn end(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &EndUpload,
) -> Result<Outcome, Refusal> {
    let end = match command.reason {
        UploadEnd::Abandoned => LeaseEnd::Abandoned,
        UploadEnd::Failed => LeaseEnd::Failed,
    };
    let was_live = leases::end_upload(state, context, command.lease, end);
    Ok(Outcome::LeaseEnded { lease: command.lease, was_live })
}
