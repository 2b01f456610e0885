//! Claims and their volumes: no namespace chooses a volume, and a claim whose volume does not come waits for
//! ever.

use std::collections::HashSet;
use std::sync::Arc;

use bundle::{Item, ItemKind};
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::KubeOptions;
use super::plan::{Chosen, PlannedObject};
use crate::kubernetes::api::{Api, ApiFailure};
use crate::kubernetes::kinds::Kinds;
use crate::kubernetes::name::{KindName, ObjectName};
use crate::kubernetes::{given, normal};
use crate::opened::OpenedPoint;
use crate::restore::Action;

/// Claims whose volumes are looked at together.
const CLAIMS_AT_ONCE: usize = 8;

impl PlannedObject {
    /// The volume that a claim names.
    fn volume(&self) -> Option<String> {
        if !self.name.kind.is("", "PersistentVolumeClaim") {
            return None;
        }
        let value: Value = serde_json::from_slice(&self.bytes).ok()?;
        value["spec"]["volumeName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    }
}

/// The volumes of chosen claims, which no namespace chooses: without them claims would wait for ever.
pub(super) fn needed(
    point: &OpenedPoint,
    options: &KubeOptions,
    objects: &[PlannedObject],
) -> Vec<Chosen> {
    let known: HashSet<&ObjectName> = objects.iter().map(|object| &object.name).collect();
    let claimed: HashSet<String> = objects.iter().filter_map(PlannedObject::volume).collect();
    let items = point.manifest().items.iter().enumerate();
    let volume = |(place, item): (usize, &Item)| {
        let of_source = options.choice.is_of_source(item);
        let name = ObjectName::parse(&item.key.path).filter(|_| item.kind == ItemKind::Object)?;
        let is_needed = name.kind.is("", "PersistentVolume") && claimed.contains(&name.name);
        (is_needed
            && of_source
            && !options.choice.exclude.matches(&item.key.path)
            && !known.contains(&name))
        .then_some(Chosen { place, name, for_others: true })
    };
    if claimed.is_empty() { Vec::new() } else { items.filter_map(volume).collect() }
}

/// The volumes that claims will name when all is restored: one that stays as it is may have another by now, and
/// a volume that is kept for it would be given to the next of its name.
pub(super) fn claimed(objects: &[PlannedObject]) -> HashSet<String> {
    let volume = |claim: &PlannedObject| match &claim.live {
        Some(live) if claim.action != Action::Overwrite => {
            live.value()["spec"]["volumeName"].as_str().map(str::to_owned)
        }
        _ => claim.volume(),
    };
    let claims = objects.iter().filter(|object| object.name.kind.is("", "PersistentVolumeClaim"));
    // What is left out, and is not there, needs none.
    let claims = claims.filter(|claim| claim.live.is_some() || claim.action != Action::Skip);
    claims.filter_map(volume).collect()
}

/// Lets claims have another volume, where theirs is neither there nor restored, or belongs to another claim now.
pub(super) async fn free_claims(api: &Api, kinds: &Kinds, objects: &mut [PlannedObject]) {
    let Some(volumes) = kinds.get(&KindName::new("", "PersistentVolume")) else { return };
    let claims = objects.iter().enumerate();
    let claims = claims.filter_map(|(place, claim)| {
        let volume = volumes.object(None, &claim.volume()?);
        let is_restored = objects.binary_search_by(|object| object.name.cmp(&volume)).is_ok();
        Some((place, claim.name.clone(), volume, is_restored))
    });
    let looks = claims.map(|(place, claim, volume, is_restored)| async move {
        let is_lost = match volumes.read(api, &volume).await {
            Ok(there) => {
                let its_own = json!({ "spec": { "claimRef":
                    { "namespace": claim.namespace, "name": claim.name } } });
                given::robbed_claim(&volume.kind, &there, &its_own).is_some()
            }
            Err(failure) => failure == ApiFailure::NotFound && !is_restored,
        };
        is_lost.then_some(place)
    });
    let lost: Vec<Option<usize>> =
        stream::iter(looks.collect::<Vec<_>>()).buffer_unordered(CLAIMS_AT_ONCE).collect().await;
    for place in lost.into_iter().flatten() {
        let claim = &mut objects[place];
        let mut value: Value = serde_json::from_slice(&claim.bytes).unwrap_or_default();
        given::leave_open(&claim.name.kind, &mut value);
        claim.bytes = Arc::new(normal::encode(&value));
        claim.remark =
            "it gets a new volume, because its original volume is missing or bound to another PVC";
    }
}
