//! Finds the PVCs that are gone once the deletions that have already begun are finished.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::kinds::name_of;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::terminating;
use crate::restore::KubeOptions;
use crate::restore::apply::rejections::describe_failure;
use crate::restore::plan::{KubePlan, PlannedObject};
use crate::restore::rules::{decide, order};

/// The PVCs, each with the terminating namespace or owner that takes it along, if there is one. They
/// include planned PVCs that do not exist, and would be deleted again.
pub(super) type DoomedClaims = BTreeMap<ObjectName, Option<ObjectName>>;

/// `siblings` count only if they are deleted with another object.
pub(super) async fn find(
    plan: &mut KubePlan,
    options: &KubeOptions,
    siblings: &BTreeSet<ObjectName>,
) -> DoomedClaims {
    let terminating =
        plan.objects.iter().filter(|it| it.target.is_terminating && !siblings.contains(&it.name));
    let (claims, mut causes): (BTreeSet<ObjectName>, BTreeSet<ObjectName>) =
        terminating.map(|it| it.name.clone()).partition(decide::is_claim);
    let mut doomed: DoomedClaims = claims.into_iter().map(|claim| (claim, None)).collect();
    // A write removes the owners that the backup lacks, such as the pod of a removed replica.
    let live_owners = |it: &PlannedObject| -> Vec<ObjectName> {
        it.target.live.iter().flat_map(|live| order::owners(&it.name, &live.value())).collect()
    };
    doomed.extend(
        with_terminating_owner(plan, live_owners).await.into_keys().map(|claim| (claim, None)),
    );
    let is_surplus =
        |it: &&mut PlannedObject| it.volume().is_some() && is_surplus(&it.name, &live_owners(it));
    for claim in plan.objects.iter_mut().filter(is_surplus) {
        // Only an overwrite takes it back, so it must not be treated as a mere dependency.
        claim.is_dependency = false;
        doomed.insert(claim.name.clone(), None);
    }
    let owned = with_terminating_owner(plan, |it| it.backup.owners.clone()).await;
    doomed.extend(owned.into_iter().map(|(claim, owner)| (claim, Some(owner))));

    // People also make a copy to get around a namespace that is stuck.
    let originals = options.namespaces.keys().map(|name| ObjectName {
        kind: KindName::new("", "Namespace"),
        namespace: None,
        name: name.clone(),
    });
    let originals = plan.read_live(originals.collect()).await.into_iter();
    causes.extend(
        originals
            .filter(|(_, live)| {
                live.as_ref().is_ok_and(|it| terminating::deletion_timestamp(it).is_some())
            })
            .map(|it| it.0),
    );
    let (kind, mut failure) = (KindName::new("", "PersistentVolumeClaim"), None);
    for namespace in causes.into_iter().filter(|it| it.kind.is("", "Namespace")) {
        let listed = plan
            .list_live(&kind, Some(&namespace.name))
            .await
            .inspect_err(|it| failure = Some(describe_failure(it)));
        let listed = listed.iter().flatten().filter_map(|it| name_of(plan.kinds.get(&kind)?, it));
        let planned = plan.objects.iter().map(|it| &it.name);
        let planned =
            planned.filter(|it| it.kind == kind && it.namespace.as_ref() == Some(&namespace.name));
        doomed.extend(listed.chain(planned.cloned()).map(|claim| (claim, Some(namespace.clone()))));
    }
    plan.warnings.extend(failure.map(|it| {
        format!("an unfinished deletion may erase the volumes of PVCs that are not selected: {it}")
    }));
    doomed
}

/// Returns whether a PVC is deleted with its pod. A StatefulSet hands the PVCs to all surplus pods at
/// once, but may stop these one by one.
fn is_surplus(claim: &ObjectName, owners: &[ObjectName]) -> bool {
    owners.iter().any(|it| decide::is_pod(it) && claim.name.ends_with(&format!("-{}", it.name)))
}

/// Returns the planned PVCs with a direct or indirect owner that is terminating, even if that is not
/// selected.
async fn with_terminating_owner(
    plan: &KubePlan,
    owners: impl Fn(&PlannedObject) -> Vec<ObjectName>,
) -> BTreeMap<ObjectName, ObjectName> {
    let claims = plan.objects.iter().filter(|it| it.volume().is_some());
    let mut open: Vec<(&ObjectName, ObjectName)> =
        claims.flat_map(|it| owners(it).into_iter().map(|owner| (&it.name, owner))).collect();
    let (mut found, mut seen) = (BTreeMap::new(), BTreeSet::new());
    loop {
        let has_scope = |name: &ObjectName| {
            plan.kinds.get(&name.kind).is_some_and(|it| it.namespaced == name.namespace.is_some())
        };
        open.retain(|pair| has_scope(&pair.1) && seen.insert(pair.clone()));
        if open.is_empty() {
            return found;
        }
        let names: BTreeSet<ObjectName> = open.iter().map(|it| it.1.clone()).collect();
        let live: BTreeMap<_, _> =
            plan.read_live(names.into_iter().collect()).await.into_iter().collect();
        for (claim, name) in std::mem::take(&mut open) {
            let Some(Ok(owner)) = live.get(&name) else { continue };
            match terminating::deletion_timestamp(owner) {
                Some(_) => drop(found.insert(claim.clone(), name)),
                None => open.extend(order::owners(&name, owner).into_iter().map(|it| (claim, it))),
            }
        }
    }
}
