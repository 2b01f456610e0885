//! Decides which of the deletions that `--prune` or an undo proposes are safe, and what else they
//! delete. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use backup::restore::RestoreAction;

use super::ownership::OwnershipGraph;
use crate::objects::name::{KindName, ObjectName};
use crate::objects::references::{self, Reference};
use crate::restore::plan::PlannedObject;
use crate::restore::rules::decide;

/// The objects that a restore's source lacks.
#[derive(Default)]
pub(crate) struct DeletionProposal {
    /// The objects to delete, unless they are in `kept`.
    pub(crate) names: BTreeSet<ObjectName>,
    /// The objects that stay, with the reasons.
    pub(crate) kept: BTreeMap<ObjectName, String>,
    /// Whether objects that were created after their owner may be deleted with it.
    pub(crate) takes_dependents: bool,
    /// Other objects that must not be deleted with their owner.
    pub(crate) pinned: HashSet<ObjectName>,
}

/// The objects that the cluster deletes with one proposed object.
#[derive(Default)]
pub(crate) struct DeletionEffect {
    pub(crate) saved: Vec<ObjectName>,
    /// The objects that the cluster generated, which backups omit.
    pub(crate) generated: BTreeSet<ObjectName>,
}

/// Returns whether deleting an object of this kind deletes the objects in it.
pub(crate) fn is_container(kind: &KindName) -> bool {
    kind.is("", "Namespace") || kind.is_crd()
}

/// The objects that are deleted, each with the proposed object that causes it.
type DeletedObjects<'a> = HashMap<&'a ObjectName, &'a ObjectName>;
type KeptObjects = BTreeMap<ObjectName, String>;

/// The cluster as it will be after the plan's writes.
pub(crate) struct DeletionRules<'a> {
    graph: &'a OwnershipGraph,
    proposal: &'a DeletionProposal,
    /// The planned objects, which stay.
    planned: HashSet<&'a ObjectName>,
    /// The objects that are overwritten without their owner references.
    released: HashSet<&'a ObjectName>,
    /// A planned dependent of each owner. The restore links them by name.
    owned: HashMap<&'a ObjectName, &'a ObjectName>,
    users: HashMap<Reference, Vec<&'a ObjectName>>,
}

impl<'a> DeletionRules<'a> {
    pub(crate) fn new(
        graph: &'a OwnershipGraph,
        objects: &'a [PlannedObject],
        proposal: &'a DeletionProposal,
    ) -> Self {
        let objects = if proposal.names.is_empty() { &[] } else { objects };
        let written = || objects.iter().filter(|object| object.action.writes());
        let rewritten: HashSet<&ObjectName> = written().map(|object| &object.name).collect();
        let live = graph.references().filter(|(name, _)| !rewritten.contains(name));
        let wanted = written().filter(|object| references::may_refer(&object.name.kind));
        let wanted = wanted.map(|it| (&it.name, references::of(&it.name, &it.value())));
        let mut users: HashMap<Reference, Vec<&ObjectName>> = HashMap::new();
        for (user, used) in live.map(|(name, used)| (name, used.to_vec())).chain(wanted) {
            used.into_iter().for_each(|reference| users.entry(reference).or_default().push(user));
        }
        users.values_mut().for_each(|users| users.sort());
        let linked = objects.iter().filter(|object| object.action != RestoreAction::Skip);
        Self {
            graph,
            proposal,
            planned: objects.iter().map(|object| &object.name).collect(),
            released: written()
                .filter(|it| it.backup.owners.is_empty())
                .map(|it| &it.name)
                .collect(),
            owned: linked
                .flat_map(|it| it.backup.owners.iter().map(|owner| (owner, &it.name)))
                .collect(),
            users,
        }
    }

    /// Returns the objects that stay, with the reasons. One that stays can keep others.
    pub(crate) fn kept(&self) -> KeptObjects {
        let mut kept = self.proposal.kept.clone();
        loop {
            let deleted = self.deleted(&kept);
            let reason =
                |name: &'a ObjectName| Some((name.clone(), self.obstacle(name, &kept, &deleted)?));
            let more: Vec<_> = self.roots(&kept).into_iter().filter_map(reason).collect();
            if more.is_empty() {
                return kept;
            }
            kept.extend(more);
        }
    }

    /// Returns the effects of deleting the proposed objects that are not `kept`.
    pub(crate) fn effects(&self, kept: &KeptObjects) -> BTreeMap<ObjectName, DeletionEffect> {
        let mut deleted = self.deleted(kept);
        for root in self.roots(kept) {
            for name in self.graph.contents(root) {
                deleted.entry(name).or_insert(root);
            }
        }
        let mut effects: BTreeMap<ObjectName, DeletionEffect> = BTreeMap::new();
        for (name, root) in BTreeMap::from_iter(deleted).into_iter().filter(|it| it.0 != it.1) {
            let effect = effects.entry(root.clone()).or_default();
            // A Lease or a finished Pod in a namespace has no owner that could create it again.
            let is_saved = !self.graph.is_generated(name)
                || self.graph.is_standalone(name) && !decide::is_in_every_namespace(name);
            match is_saved {
                true => effect.saved.push(name.clone()),
                false => drop(effect.generated.insert(name.clone())),
            }
        }
        effects
    }

    fn roots(&self, kept: &KeptObjects) -> Vec<&'a ObjectName> {
        self.proposal.names.iter().filter(|name| !kept.contains_key(name)).collect()
    }

    fn deleted(&self, kept: &KeptObjects) -> DeletedObjects<'a> {
        let mut deleted = self.graph.collected_with(self.roots(kept));
        deleted.retain(|name, _| !self.released.contains(name));
        deleted
    }

    fn obstacle(
        &self,
        name: &'a ObjectName,
        kept: &KeptObjects,
        deleted: &DeletedObjects<'_>,
    ) -> Option<String> {
        let graph = self.graph;
        let stays = |name: &&ObjectName| !deleted.contains_key(name);
        // A controller could replace the object, for example with a new password.
        let controller = || graph.controller(name).filter(stays);
        let owner = || graph.owners(name).find(|owner| kept.contains_key(owner));
        let companion = || {
            let mut others = kept.keys().filter(|other| other.namespace == name.namespace);
            others.find(|other| !decide::is_rbac(name) && graph.belongs_to(name, other))
        };
        self.own_obstacle(name, deleted)
            .or_else(|| {
                let owner = controller().or_else(owner).or_else(companion)?;
                Some(format!("it belongs to {owner}, which is not deleted"))
            })
            .or_else(|| graph.unlisted_obstacle(name))
            .or_else(|| {
                let is_held = |other: &&ObjectName| {
                    !self.released.contains(other) && self.must_stay(other, name, kept, deleted)
                };
                let planned = self.owned.get(name).copied();
                let other =
                    planned.or_else(|| graph.all_dependents(name).into_iter().find(is_held))?;
                Some(format!("deleting it would also delete {other}"))
            })
            .or_else(|| {
                let is_held = |other: &&ObjectName| {
                    stays(other) && !graph.is_expendable(other)
                        || self.must_stay(other, name, kept, deleted)
                };
                let other = graph.contents(name).filter(is_held).min()?;
                Some(format!("it contains {other}, which is not deleted"))
            })
    }

    /// Returns why an object must not be deleted, regardless of its owners and dependents.
    fn own_obstacle(&self, name: &ObjectName, deleted: &DeletedObjects<'_>) -> Option<String> {
        let user = || {
            let mut users = self.users.get(&Reference::to(name))?.iter();
            let user = users.find(|user| !deleted.contains_key(*user) && !decide::is_rbac(name))?;
            Some(format!("{user} remains, and may use it"))
        };
        let holder = || {
            let claim = self.graph.held_claim(name)?;
            Some(format!(
                "stopping its pods may erase the volume of {claim}, which is being deleted"
            ))
        };
        self.graph
            .obstacle(name)
            .or_else(|| self.graph.operator_obstacle(name))
            .or_else(user)
            .or_else(holder)
    }

    /// Returns whether an object must not be deleted as a consequence of deleting `root`.
    fn must_stay(
        &self,
        name: &ObjectName,
        root: &ObjectName,
        kept: &KeptObjects,
        deleted: &DeletedObjects<'_>,
    ) -> bool {
        let DeletionProposal { names, pinned, takes_dependents, .. } = self.proposal;
        if kept.contains_key(name) || self.planned.contains(name) || pinned.contains(name) {
            return true;
        }
        if names.contains(name) || self.graph.is_terminating(name) && !decide::is_claim(name) {
            return false;
        }
        match self.graph.is_expendable(name) {
            true => self.graph.obstacle(name).is_some(),
            // An older dependent was adopted, and does not come from its owner.
            false => {
                !takes_dependents
                    || is_container(&name.kind)
                    || self.graph.is_older(name, root)
                    || self.own_obstacle(name, deleted).is_some()
            }
        }
    }
}
