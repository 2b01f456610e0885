//! Restores random selections from the backups of a model of Vault's identity store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup::restore::ConflictPolicy;
use fastrand::Rng;
use serde_json::json;
use vault_format::vault::{ConfigItem, GroupMembership, IdentityGraph, VaultIdentity};

use super::identity_rules::{
    IdentityDecision, IdentitySurvey, IdentityWrite, Verdict, backed_up, decide,
};

/// The model appends this to the ID of an item that it recreates.
const NEW: char = '+';

fn disconnect(graph: &mut IdentityGraph, is_removed: impl Fn(&GroupMembership) -> bool) {
    graph.admitted.retain(|it| !is_removed(it));
    for own in graph.identities.values_mut() {
        own.memberships.retain(|it| !is_removed(it));
    }
}

fn delete(graph: &mut IdentityGraph, id: &str) {
    graph.identities.remove(id);
    disconnect(graph, |it| it.group == id || it.member == id);
}

/// Makes one change that Vault's API allows. Names, policies and aliases often collide.
fn change(vault: &mut IdentitySurvey, rng: &mut Rng) {
    let graph = &mut vault.graph;
    let (name, policy) = (format!("n{}", rng.u8(..5)), format!("p{}", rng.u8(..3)));
    let is_free = |graph: &IdentityGraph, is_group: bool| {
        graph.identities.values().all(|it| it.is_group != is_group || it.name != name)
    };
    let ids = Vec::from_iter(graph.identities.keys().cloned());
    if ids.len() < 2 || rng.u8(..5) == 0 {
        let is_group = rng.bool();
        let is_external = is_group && rng.u8(..4) == 0;
        if is_free(graph, is_group) {
            let new = VaultIdentity { name, is_group, is_external, ..VaultIdentity::default() };
            graph.identities.insert(format!("id{}", rng.u64(..)), new);
        }
        return;
    }
    let (id, other) = (&ids[rng.usize(..ids.len())], &ids[rng.usize(..ids.len())]);
    let (mut own, group) = (graph.identities[id].clone(), graph.identities[other].clone());
    let may_join = id != other && group.is_group && !(group.is_external && own.is_group);
    let membership =
        GroupMembership { group: other.clone(), is_nested: own.is_group, member: id.clone() };
    let accessor = format!("auth{}", rng.u8(..2));
    match rng.u8(..40) {
        0..16 if may_join => return graph.connect(membership),
        16..20 => return disconnect(graph, |it| *it == membership),
        20..25 => return delete(graph, id),
        25..28 if vault.accessors.contains(&accessor) && own.is_group == own.is_external => {
            let key = format!("{accessor}/{name}");
            for it in graph.identities.values_mut().filter(|it| it.is_group == own.is_group) {
                it.aliases.remove(&key);
            }
            own.aliases = BTreeMap::from([(key, BTreeMap::new())]);
        }
        28..31 => own.policies = BTreeSet::from([policy]),
        31..33 => own.policies.clear(),
        33..35 if is_free(graph, own.is_group) => own.name = name,
        35 => own.is_disabled = !own.is_group && !own.is_disabled,
        36 => vault.enforced.extend([(id.clone(), name)]),
        37 if rng.u8(..4) == 0 => {
            vault.accessors.remove(&accessor);
            for it in graph.identities.values_mut() {
                it.aliases.retain(|key, _| !key.starts_with(&accessor));
            }
            return;
        }
        _ => {}
    }
    graph.identities.insert(id.clone(), own);
}

/// Returns an item as a safety file has it.
fn saved(id: &str, own: &VaultIdentity) -> ConfigItem {
    let item = json!({"kind": own.kind(), "mount": "identity/", "engine": "identity",
        "namespace": "", "id": id, "member_of": [], "fields": {}, "identity": own});
    serde_json::from_value(item).unwrap()
}

/// Returns the groups and policies that an ID has, directly or through groups.
fn access(graph: &IdentityGraph, id: &str) -> BTreeSet<String> {
    let stated = graph.identities.values().flat_map(|it| &it.memberships);
    let all = Vec::from_iter(stated.chain(&graph.admitted));
    let (mut groups, mut count) = (BTreeSet::from([id]), 0);
    while groups.len() > count {
        count = groups.len();
        let next = Vec::from_iter(all.iter().filter(|it| groups.contains(it.member.as_str())));
        groups.extend(next.into_iter().map(|it| it.group.as_str()));
    }
    let own = groups.iter().filter_map(|id| graph.identities.get(*id));
    let policies = own.flat_map(|it| it.policies.clone());
    policies.chain(groups.iter().map(|id| id.trim_end_matches(NEW).to_owned())).collect()
}

/// Applies a decision, and calls `check` after each write.
fn apply(
    graph: &mut IdentityGraph,
    items: &[ConfigItem],
    decision: &IdentityDecision,
    check: impl Fn(&IdentityGraph),
) {
    let existing = BTreeSet::from_iter(graph.identities.keys().cloned());
    let live_id =
        |id: &String| if existing.contains(id) { id.clone() } else { format!("{id}{NEW}") };
    for (at, write) in &decision.writes {
        let (id, own) = (live_id(&items[*at].id), &decision.wanted[&items[*at].id]);
        match write {
            IdentityWrite::Fields => {
                let now = graph.identities.remove(&id).unwrap_or_default();
                let mut others = graph.identities.values();
                assert!(others.all(|it| it.is_group != own.is_group || it.name != own.name));
                let VaultIdentity { aliases, memberships, .. } = now;
                graph.identities.insert(id, VaultIdentity { aliases, memberships, ..own.clone() });
            }
            IdentityWrite::Alias { key, is_added } => {
                graph.identities.get_mut(&id).unwrap().aliases.remove(key);
                let mut alike = graph.identities.values().filter(|it| it.is_group == own.is_group);
                assert!(alike.all(|it| !it.aliases.contains_key(key)), "an alias is taken away");
                let added = own.aliases.clone().into_iter().filter(|it| *is_added && it.0 == *key);
                graph.identities.get_mut(&id).unwrap().aliases.extend(added);
            }
            IdentityWrite::Members { memberships, is_added } => {
                for it in memberships {
                    let (group, member) = (live_id(&it.group), live_id(&it.member));
                    assert!(graph.identities.contains_key(&group));
                    assert!(graph.identities.contains_key(&member));
                    let membership = GroupMembership { group, is_nested: it.is_nested, member };
                    match is_added {
                        true => graph.connect(membership),
                        false => disconnect(graph, |it| *it == membership),
                    }
                }
            }
        }
        check(graph);
    }
}

fn decision(
    items: &[ConfigItem],
    vault: &IdentitySurvey,
    policy: ConflictPolicy,
) -> IdentityDecision {
    decide(&Vec::from_iter(items), vault, policy)
}

/// Asserts that a restored item has everything that its backup has.
fn assert_is_back(item: &ConfigItem, vault: &IdentitySurvey, plan: &IdentityDecision, seed: u64) {
    let live = &vault.graph.identities;
    let live_id = |id: &String| match live.contains_key(id) {
        true => id.clone(),
        false => plan.namesakes.get(id).cloned().unwrap_or_else(|| format!("{id}{NEW}")),
    };
    let (own, now) = (backed_up(item).unwrap(), &live[&live_id(&item.id)]);
    let memberships = own.memberships.clone();
    assert_eq!(&VaultIdentity { memberships, ..now.clone() }, own, "seed {seed}");
    for it in &own.memberships {
        let (group, member) = (live_id(&it.group), live_id(&it.member));
        let membership = GroupMembership { group, is_nested: it.is_nested, member };
        assert!(now.memberships.contains(&membership), "seed {seed}");
    }
    let is_referred_to = !item.referrers.is_empty() || vault.enforced.contains_key(&item.id);
    assert!(live.contains_key(&item.id) || !is_referred_to, "seed {seed}");
}

#[test]
fn vault_identity_restores_are_complete_repeatable_and_grant_nothing_new() {
    let (mut recreations, mut prevented_gains) = (0, 0);
    for seed in 0..1000 {
        let mut rng = Rng::with_seed(seed);
        let accessors = ["auth0", "auth1"].map(str::to_owned).into();
        let mut vault = IdentitySurvey { accessors, ..IdentitySurvey::default() };
        let mut backups = Vec::new();
        for changes in [50, rng.usize(..8)] {
            (0..changes).for_each(|_| change(&mut vault, &mut rng));
            backups.push((Arc::new(vault.graph.clone()), vault.enforced.clone()));
        }
        (0..rng.usize(1..14)).for_each(|_| change(&mut vault, &mut rng));
        vault.enforced.retain(|_, _| rng.bool());
        let backups = &backups[rng.usize(..2)..];

        let (mut items, mut paths, share) = (Vec::new(), BTreeSet::new(), rng.u8(1..5));
        for (graph, enforced) in backups.iter().rev() {
            for (id, own) in &graph.identities {
                if rng.u8(..4) < share && paths.insert((own.is_group, own.name.clone())) {
                    let (graph, referrers) = (Some(graph.clone()), enforced.get(id).cloned());
                    let referrers = referrers.into_iter().collect();
                    items.push(ConfigItem { graph, referrers, identity: None, ..saved(id, own) });
                }
            }
        }
        let policy =
            if rng.u8(..4) == 0 { ConflictPolicy::Skip } else { ConflictPolicy::Overwrite };
        let (plan, before) = (decision(&items, &vault, policy), vault.graph.clone());
        let had = |id: &str| -> BTreeSet<String> {
            let graphs = backups.iter().map(|it| &*it.0).chain([&before]);
            graphs.flat_map(|graph| access(graph, id.trim_end_matches(NEW))).collect()
        };
        apply(&mut vault.graph, &items, &plan, |now| {
            for id in now.identities.keys() {
                assert!(access(now, id).is_subset(&had(id)), "seed {seed}: {id} gains access");
            }
        });
        for (id, own) in &vault.graph.identities {
            let old = before.identities.get(id);
            let is_new = |key: &&String| old.is_none_or(|it| !it.aliases.contains_key(*key));
            for key in own.aliases.keys().filter(is_new) {
                let had = backups.iter().flat_map(|(graph, _)| {
                    let owners =
                        graph.identities.iter().filter(|it| it.1.aliases.contains_key(key));
                    Vec::from_iter(owners.flat_map(|it| access(graph, it.0)))
                });
                let had: BTreeSet<String> = had.collect();
                assert!(
                    access(&vault.graph, id).is_subset(&had),
                    "seed {seed}: {key} gains access"
                );
            }
        }

        let is_gain =
            |it: &Verdict| matches!(it, Verdict::Refused(why) if why.contains("would get"));
        prevented_gains += usize::from(plan.verdicts.iter().any(is_gain));
        recreations += usize::from(plan.verdicts.contains(&Verdict::Create));
        let is_success =
            !plan.verdicts.iter().any(|it| matches!(it, Verdict::Refused(_) | Verdict::Keep));
        if is_success {
            let again = decision(&items, &vault, policy);
            for (item, verdict) in items.iter().zip(&again.verdicts) {
                if !matches!(verdict, Verdict::Renamed(_)) {
                    assert_eq!(*verdict, Verdict::Unchanged, "seed {seed}");
                    assert_is_back(item, &vault, &plan, seed);
                }
            }
        }

        // An undo finds the written items as the journal has them, reverts some and deletes the others.
        let written = items.iter().zip(&plan.verdicts).filter(|it| it.1.writes());
        let written = Vec::from_iter(written.map(|it| saved(&it.0.id, &plan.wanted[&it.0.id])));
        let found = decision(&written, &vault, ConflictPolicy::Overwrite);
        assert!(found.verdicts.iter().all(|it| *it == Verdict::Unchanged), "seed {seed}");
        let old =
            written.iter().filter_map(|it| Some(saved(&it.id, before.identities.get(&it.id)?)));
        let old = Vec::from_iter(old);
        let revert = decision(&old, &vault, ConflictPolicy::Overwrite);
        apply(&mut vault.graph, &old, &revert, |_| {});
        found.namesakes.values().for_each(|id| delete(&mut vault.graph, id));
        assert_eq!(vault.graph, before, "seed {seed}");
    }
    assert!(recreations > 20 && prevented_gains > 0, "{recreations} {prevented_gains}");
}

#[test]
fn vault_identity_without_readable_references_is_refused() {
    let item = ConfigItem { identity: None, ..saved("id", &VaultIdentity::default()) };
    let plan = decision(&[item], &IdentitySurvey::default(), ConflictPolicy::Overwrite);
    assert!(matches!(plan.verdicts[..], [Verdict::Refused(_)]) && plan.writes.is_empty());
}
