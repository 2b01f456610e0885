//! Lists all objects in a cluster that the policy selects, several kinds at a time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use futures::{StreamExt, stream};
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use super::api::{Api, ApiFailure};
use super::catalog::KindCatalog;
use super::definitions::{Definitions, NOT_SERVED, is_missing, looks};
use super::earlier::Fuller;
use super::inventory::{Inventory, entry};
use super::kinds::{Kind, Kinds};
use super::list::{Listed, Lister};
use super::name::KindName;
use super::select::ANY_KIND;
use super::source::{
    ANOTHER_VERSION, Fingerprint, Held, NOT_FOUND, SILENT, WENT_AWAY, form, name_of,
};
use super::troubles::{self, API_UNAVAILABLE, KIND_VANISHED};
use super::{CLUSTER_ITEM, Policy, normal, versions};
use crate::sources::{Entry, Place, Trouble};

/// Number of kinds listed concurrently. Most kinds have few objects, so latency dominates.
const KINDS_AT_ONCE: usize = 4;

/// Performs one listing of a cluster.
pub(super) struct Collector<'a> {
    /// The source's name.
    pub(super) source: &'a str,
    pub(super) api: &'a Api,
    pub(super) policy: Arc<Policy>,
    /// The kinds that existed in the previous listing.
    pub(super) known: &'a [KindName],
    /// The discovery data of the previous backup, for kinds that discovery currently omits.
    pub(super) previous_catalog: &'a KindCatalog,
    pub(super) held: Arc<Mutex<Held>>,
}

impl Collector<'_> {
    /// Lists all selected objects and records the kinds that could not be listed. Object content is
    /// cached for the read that follows.
    pub(super) async fn collect(&mut self) -> Result<Inventory, ApiFailure> {
        let mut found = Inventory::default();
        let (uid, mut kinds) = tokio::try_join!(self.api.cluster_uid(), Kinds::discover(self.api))?;
        let mut catalog = kinds.catalog().clone();
        catalog.fill(self.previous_catalog, |kind| self.known.contains(kind));
        self.policy = Arc::new(self.policy.resolve(self.api, &catalog).await?);
        found.policy = self.policy.clone();
        let about = normal::encode(&json!({ "kubeSystemUid": uid }));
        found.add(CLUSTER_ITEM.to_vec(), Fingerprint::of(&about), Place::Config);
        self.with_held(|held| held.keep(CLUSTER_ITEM, about));
        let mut stored = versions::Stored::default();
        stored.prefer(self.api, &mut kinds, |kind| self.policy.lists(kind)).await;
        for group in kinds.unread().filter(|group| self.policy.lists(group)) {
            self.note(&mut found, API_UNAVAILABLE, &group.to_string(), SILENT);
            for kind in kinds.of_group(&group.group) {
                found.listing.unknown.except(kind.to_string().into_bytes());
            }
        }
        let wanted: Vec<Kind> = kinds.listable().cloned().collect();
        self.with_held(|held| held.kinds = kinds);
        self.collect_kinds(wanted, &mut found).await?;
        self.collect_promised(&mut found).await?;
        self.with_held(|held| {
            found.kinds = held.kinds.clone();
            found.used_excludes = std::mem::take(&mut held.used_excludes);
            let left = std::mem::take(&mut held.left);
            found.entries.retain(|entry| {
                let is_left = left.contains(&entry.path);
                if is_left {
                    held.forget(&entry.path);
                }
                !is_left
            });
        });
        found.entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(found)
    }

    async fn collect_kinds(
        &self,
        wanted: Vec<Kind>,
        found: &mut Inventory,
    ) -> Result<(), ApiFailure> {
        let mut vanished = Vec::new();
        let wanted = wanted.into_iter().filter(|kind| self.policy.lists_served(kind));
        let collecting = wanted.map(|kind| {
            let (api, policy, held) = (self.api.clone(), self.policy.clone(), self.held.clone());
            async move {
                let work = async move {
                    let entries = collect_versions(&api, &policy, &kind, &held).await;
                    (kind, entries)
                };
                AbortOnDropHandle::new(tokio::spawn(work)).await
            }
        });
        let mut collecting = stream::iter(collecting).buffer_unordered(KINDS_AT_ONCE);
        while let Some(collected) = collecting.next().await {
            let (kind, entries) = collected
                .map_err(|_| ApiFailure::Failed("a list task ended without a result".to_owned()))?;
            match entries {
                Ok(entries) => found.entries.extend(entries),
                Err(ApiFailure::NotFound) => vanished.push(kind),
                Err(failure) if self.api.is_away(&failure).await => return Err(failure),
                Err(failure) => {
                    let trouble = troubles::of_failure(&failure);
                    self.note(found, trouble, &kind.name.to_string(), &failure.to_string());
                }
            }
        }
        drop(collecting);
        if !vanished.is_empty() {
            let kinds = Kinds::discover(self.api).await?;
            for kind in &vanished {
                let is_there = kinds.get(&kind.name).is_some() || kinds.is_silent(&kind.name.group);
                let (trouble, why) = match kinds.still_serves(kind) {
                    true => (Trouble::UNREADABLE, NOT_FOUND),
                    false if is_there => (Trouble::UNREADABLE, ANOTHER_VERSION),
                    false => (KIND_VANISHED, WENT_AWAY),
                };
                self.note(found, trouble, &kind.name.to_string(), why);
            }
        }
        Ok(())
    }

    /// Lists the kinds that discovery omitted although a CRD defines them or they existed before.
    /// An API server that has just started may not know all of its extension APIs yet.
    async fn collect_promised(&self, found: &mut Inventory) -> Result<(), ApiFailure> {
        let unserved = || {
            self.with_held(|held| {
                let before = self.known.iter().filter(|kind| is_missing(&held.kinds, kind));
                let unserved = held.definitions.unserved(&held.kinds).chain(before);
                let unserved = unserved.filter(|kind| self.policy.lists(kind));
                unserved.cloned().collect::<BTreeSet<_>>()
            })
        };
        let mut looks = looks();
        loop {
            let missing = unserved();
            if missing.is_empty() {
                return Ok(());
            }
            let kinds = Kinds::discover(self.api).await?;
            let served: Vec<Kind> =
                missing.iter().filter_map(|name| kinds.get(name)).cloned().collect();
            self.with_held(|held| missing.iter().for_each(|name| held.kinds.adopt(&kinds, name)));
            let groups =
                missing.iter().map(|name| &name.group).filter(|group| kinds.is_silent(group));
            let silent: BTreeSet<&String> = groups.collect();
            for group in &silent {
                let group = KindName::new(group, ANY_KIND).to_string();
                self.note(found, API_UNAVAILABLE, &group, SILENT);
            }
            if !served.is_empty() {
                let served = served.into_iter().filter(|kind| kind.is_listable());
                self.collect_kinds(served.collect(), found).await?;
                continue;
            }
            if !silent.is_empty() {
                continue;
            }
            let Some(pause) = looks.next() else {
                let promised = self.with_held(|held| held.definitions.clone());
                // Kinds without a CRD were deleted.
                for kind in missing.iter().filter(|kind| promised.promise(kind)) {
                    self.note(found, Trouble::UNREADABLE, &kind.to_string(), NOT_SERVED);
                }
                return Ok(());
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn note(&self, found: &mut Inventory, trouble: Trouble, kind: &str, why: &str) {
        tracing::warn!(source = self.source, kind, why, "cannot list kind");
        found.note_kind(trouble, kind, why);
    }

    fn with_held<T>(&self, work: impl FnOnce(&mut Held) -> T) -> T {
        work(&mut self.held.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Lists one kind. If its conversion webhook fails, retries in a version that needs no conversion.
async fn collect_versions(
    api: &Api,
    policy: &Policy,
    kind: &Kind,
    held: &Mutex<Held>,
) -> Result<Vec<Entry>, ApiFailure> {
    let failure = match collect_kind(api, policy, kind, held).await {
        Err(failure) if failure.is_conversion() => failure,
        result => return result,
    };
    let kinds = held.lock().unwrap_or_else(PoisonError::into_inner).kinds.clone();
    for other in versions::others(api, &kinds, kind).await {
        if let Ok(entries) = collect_kind(api, policy, &other, held).await {
            tracing::warn!(kind = %kind.name, version = other.version, %failure, "conversion failed; reading the kind in another API version");
            held.lock().unwrap_or_else(PoisonError::into_inner).kinds.choose(other);
            return Ok(entries);
        }
    }
    Err(failure)
}

/// Lists one kind and caches its objects for the read that follows.
async fn collect_kind(
    api: &Api,
    policy: &Policy,
    kind: &Kind,
    held: &Mutex<Held>,
) -> Result<Vec<Entry>, ApiFailure> {
    let held = || held.lock().unwrap_or_else(PoisonError::into_inner);
    let mut entries: Vec<Entry> = Vec::new();
    let defines = Definitions::are(&kind.name);
    let (which, earlier) = (policy.which(&kind.name), held().kinds.earlier(&kind.name));
    let fuller = Fuller::list(api, &earlier, &which).await?;
    Lister::of_contents(api, kind, which)
        .all(|listed| match listed {
            Listed::Begin => {
                for entry in entries.drain(..) {
                    held().forget(&entry.path);
                }
            }
            Listed::Object(object) => {
                let (kind, object) = fuller.instead(kind, *object);
                let Some(name) = name_of(&kind, &object) else { return };
                if defines {
                    held().definitions.put(&object);
                }
                if let Some((endpoints, true)) = policy.endpoints_of(&name, &object) {
                    held().left.insert(endpoints);
                }
                if !policy.takes(&name, &object) {
                    held().used_excludes.extend(policy.selection.exclude.find(&name.path()).0);
                    return;
                }
                let bytes = form(policy, &kind, &name, object);
                let path = name.path();
                entries.push(entry(path.clone(), Fingerprint::of(&bytes), policy.place(&name)));
                held().keep(&path, bytes);
            }
        })
        .await?;
    Ok(entries)
}
