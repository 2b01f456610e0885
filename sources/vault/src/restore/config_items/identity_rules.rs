//! Decides which entities and groups a restore writes, and in which order.
//!
//! They match by ID only. Vault gives a recreated one a new ID, so a repeated restore finds a
//! namesake instead. If that equals the backup, nothing is left to do. It is never written or
//! referred to.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::ConflictPolicy;
use vault_format::vault::{ConfigItem, GroupMembership, IdentityGraph, VaultIdentity};

use crate::name_list::list;

const UNKNOWN: &str = "its references are unknown, because the backup is damaged or the safety file is from an older version";
const NAMESAKE: &str = "an item with another ID has its name; rename or delete that item first";

/// The live facts about the selected entities and groups.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct IdentitySurvey {
    /// Those that have a selected ID, name or alias, or that a selected item refers to, and all
    /// groups above or below them.
    pub(super) graph: IdentityGraph,
    /// The accessors of the auth methods.
    pub(super) accessors: BTreeSet<String>,
    /// The name of a login MFA enforcement, for each ID that one contains.
    pub(super) enforced: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Verdict {
    Unchanged,
    Create,
    Overwrite,
    /// It differs, and the conflict policy keeps it.
    Keep,
    /// Vault or a newer backup has its ID under this name.
    Renamed(String),
    Refused(String),
}

impl Verdict {
    pub(super) const fn writes(&self) -> bool {
        matches!(self, Self::Create | Self::Overwrite)
    }
}

/// One write for an item. The IDs are those of the backup.
#[derive(Debug)]
pub(super) enum IdentityWrite {
    /// Creates the item or updates its own fields.
    Fields,
    /// Adds or removes an alias.
    Alias { key: String, is_added: bool },
    /// Adds or removes members of one kind in one group.
    Members { memberships: Vec<GroupMembership>, is_added: bool },
}

pub(super) struct IdentityDecision {
    /// The selected items by ID, each with the memberships that any of them states.
    pub(super) wanted: BTreeMap<String, VaultIdentity>,
    /// For each missing ID, the ID of the live item with its name.
    pub(super) namesakes: BTreeMap<String, String>,
    /// One for each item.
    pub(super) verdicts: Vec<Verdict>,
    /// The writes in order, each with the index of its item.
    pub(super) writes: Vec<(usize, IdentityWrite)>,
}

/// Returns an entity or group as its backup or safety file has it.
pub(super) fn backed_up(item: &ConfigItem) -> Option<&VaultIdentity> {
    item.identity.as_ref().or_else(|| item.graph.as_ref()?.identities.get(&item.id))
}

/// Describes the entity or group with an ID, as in `the group admins`.
pub(super) fn describe(id: &str, live: &IdentityGraph, item: &ConfigItem) -> String {
    let found = live.identities.get(id).or_else(|| item.graph.as_ref()?.identities.get(id));
    found.map_or_else(|| id.to_owned(), |it| format!("the {} {}", it.kind(), it.name))
}

/// Decides on the `items` of one namespace. Those from newer backups come first.
pub(super) fn decide(
    items: &[&ConfigItem],
    survey: &IdentitySurvey,
    policy: ConflictPolicy,
) -> IdentityDecision {
    let live = &survey.graph.identities;
    let (mut selected, mut places) = (IdentityGraph::default(), BTreeMap::new());
    let mut verdicts = vec![Verdict::Refused(UNKNOWN.to_owned()); items.len()];
    let name_of = |it: &VaultIdentity| (it.is_group, it.name.to_lowercase());
    let names: BTreeMap<_, _> = live.iter().map(|(id, it)| (name_of(it), id)).collect();
    let mut namesakes = BTreeMap::new();
    for (at, item) in items.iter().enumerate() {
        let Some(own) = backed_up(item) else { continue };
        let renamed = live.get(&item.id).filter(|it| it.name != own.name);
        if let Some(newer) = selected.identities.get(&item.id).or(renamed) {
            verdicts[at] = match renamed.is_some() && policy == ConflictPolicy::Overwrite {
                true => {
                    Verdict::Refused(format!("renamed to {}; rename it back first", newer.name))
                }
                false => Verdict::Renamed(newer.name.clone()),
            };
            continue;
        }
        if let Some(other) = names.get(&name_of(own)).filter(|_| !live.contains_key(&item.id)) {
            namesakes.insert(item.id.clone(), (*other).clone());
        }
        selected.identities.insert(item.id.clone(), own.clone());
        places.insert(item.id.as_str(), at);
    }
    // An item from a later backup lacks its memberships with those that were deleted before it.
    let stated = Vec::from_iter(selected.identities.values().flat_map(|it| it.memberships.clone()));
    stated.into_iter().for_each(|membership| selected.connect(membership));
    let wanted = selected.identities;

    let live_id = |id: &String| namesakes.get(id).unwrap_or(id).clone();
    // Creating an item restores its memberships, so they are no difference in the other item.
    let is_created = |id: &String| wanted.contains_key(id) && !live.contains_key(id);
    let mut backups = Vec::from_iter(items.iter().filter_map(|item| item.graph.as_deref()));
    backups.dedup_by(|a, b| std::ptr::eq(*a, *b));
    let is_known = |id: &String| backups.iter().any(|graph| graph.identities.contains_key(id));
    let mut owners = BTreeMap::<(bool, &String), &String>::new();
    for (id, it) in live {
        owners.extend(it.aliases.keys().map(|key| ((it.is_group, key), id)));
    }
    for (id, own) in &wanted {
        let (at, now) = (places[id.as_str()], live.get(&live_id(id)));
        let item = items[at];
        let memberships = own.memberships.iter().map(|it| GroupMembership {
            group: live_id(&it.group),
            is_nested: it.is_nested,
            member: live_id(&it.member),
        });
        let memberships =
            memberships.filter(|it| !is_created(&it.group) && !is_created(&it.member));
        let expected = VaultIdentity { memberships: memberships.collect(), ..own.clone() };
        let is_equal = now == Some(&expected) && !namesakes.get(id).is_some_and(is_known);
        let enforcement =
            survey.enforced.get(id).map(|it| format!("the login MFA enforcement {it}"));
        let referrers = list(item.referrers.iter().cloned().chain(enforcement));
        verdicts[at] = match referrers.filter(|_| !live.contains_key(id)) {
            None if is_equal => Verdict::Unchanged,
            _ if now.is_some() && policy == ConflictPolicy::Skip => Verdict::Keep,
            Some(all) => Verdict::Refused(format!("Vault cannot reuse its ID, which is in {all}")),
            None if namesakes.contains_key(id) => Verdict::Refused(NAMESAKE.to_owned()),
            None => {
                let unsupported = item.unsupported.as_ref().map(|reason| {
                    format!("{reason}; it can only be restored with the full snapshot")
                });
                let alias = own.aliases.keys().find_map(|key| {
                    // Vault would take an alias away from its owner.
                    let owner = *owners.entry((own.is_group, key)).or_insert(id);
                    if owner != id {
                        let owner = describe(owner, &survey.graph, item);
                        return Some(format!("its alias {key} belongs to {owner}"));
                    }
                    let accessor = key.split('/').next().unwrap_or_default();
                    (!survey.accessors.contains(accessor))
                        .then(|| format!("the auth method of its alias {key} no longer exists"))
                });
                let write = if now.is_some() { Verdict::Overwrite } else { Verdict::Create };
                unsupported.or(alias).map_or(write, Verdict::Refused)
            }
        };
    }

    // Each refusal can leave the references of other items unresolved.
    loop {
        let unresolved = |(id, own): (&String, &VaultIdentity)| {
            let at = places[id.as_str()];
            let is_unchanged = verdicts[at] == Verdict::Unchanged;
            let resolves =
                |other: &&String| match places.get(other.as_str()).map(|it| &verdicts[*it]) {
                    Some(Verdict::Create) if live.contains_key(id) || !is_unchanged => true,
                    Some(Verdict::Unchanged) if is_unchanged => true,
                    _ => live.contains_key(*other),
                };
            let ends = own.memberships.iter().flat_map(|it| [&it.group, &it.member]);
            let ends = ends.filter(|other| *other != id && (is_unchanged || verdicts[at].writes()));
            let missing = ends.filter(|other| !resolves(other));
            let missing = list(missing.map(|other| describe(other, &survey.graph, items[at])))?;
            Some((
                at,
                format!(
                    "it needs these items, which neither exist under their backed-up IDs nor are recreated with it: {missing}"
                ),
            ))
        };
        let mut refused: Vec<(usize, String)> = wanted.iter().filter_map(unresolved).collect();
        let written = places.iter().filter(|(_, at)| verdicts[**at].writes());
        let written = Vec::from_iter(written.map(|(id, at)| (*at, *id, &wanted[*id])));
        if refused.is_empty() {
            refused = new_access(items, (&survey.graph, &backups), &written);
        }
        if refused.is_empty() {
            let writes = writes(&survey.graph, &written);
            return IdentityDecision { wanted, namesakes, verdicts, writes };
        }
        for (at, cause) in refused {
            let is_kept = policy == ConflictPolicy::Skip && live.contains_key(&items[at].id);
            verdicts[at] = if is_kept { Verdict::Keep } else { Verdict::Refused(cause) };
        }
    }
}

/// The index, ID and wanted state of an item that is written.
type Written<'a> = (usize, &'a str, &'a VaultIdentity);

/// Pairs in which the first gets everything that the second has.
type Grants = BTreeSet<(String, String)>;

/// The start of a grant's holder if that is a way to act as an entity or group, and not an ID.
const LOGIN: &str = "a login";

fn grants_of(id: &str, own: &VaultIdentity) -> Grants {
    let kind = own.kind();
    let logins = own.aliases.keys().map(|key| format!("{LOGIN} with the {kind} alias {key}"));
    let logins = logins.chain((!own.is_disabled).then(|| format!("{LOGIN} as the {kind} {id}")));
    let policies = own.policies.iter().map(|name| (id.to_owned(), format!("the policy {name}")));
    let memberships = own.memberships.iter().map(|it| (it.member.clone(), it.group.clone()));
    logins.map(|login| (login, id.to_owned())).chain(policies).chain(memberships).collect()
}

fn all_grants(graph: &IdentityGraph) -> Grants {
    let admitted = graph.admitted.iter().map(|it| (it.member.clone(), it.group.clone()));
    graph.identities.iter().flat_map(|(id, own)| grants_of(id, own)).chain(admitted).collect()
}

/// Returns `holder` and everything that it gets.
fn reach<'a>(grants: &'a Grants, holder: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut pending) = (BTreeSet::from([holder]), vec![holder]);
    while let Some(next) = pending.pop() {
        let own = grants.range((next.to_owned(), String::new())..).take_while(|it| it.0 == next);
        pending.extend(own.map(|it| it.1.as_str()).filter(|it| found.insert(*it)));
    }
    found
}

/// Refuses the items through which anyone would get a group or policy that they have neither now nor
/// in a backup. A safety file holds too little for this check, and returns to an earlier live state.
fn new_access(
    items: &[&ConfigItem],
    (live, backups): (&IdentityGraph, &[&IdentityGraph]),
    written: &[Written<'_>],
) -> Vec<(usize, String)> {
    if backups.is_empty() || written.is_empty() {
        return Vec::new();
    }
    let known = Vec::from_iter(backups.iter().copied().map(all_grants));
    let before = all_grants(live);
    let mut after = before.clone();
    for (id, old) in written.iter().filter_map(|it| live.identities.get_key_value(it.1)) {
        for grant in grants_of(id, old) {
            after.remove(&grant);
        }
    }
    after.extend(written.iter().flat_map(|it| grants_of(it.1, it.2)));
    // A login that is already in place shares the access of its entity or group.
    let holders = after.iter().filter(|it| !it.0.starts_with(LOGIN) || !before.contains(*it));
    let mut gains: Vec<(&str, &str, BTreeSet<&str>)> = Vec::new();
    for holder in BTreeSet::from_iter(holders.map(|it| it.0.as_str())) {
        let had: BTreeSet<&str> =
            known.iter().chain([&before]).flat_map(|grants| reach(grants, holder)).collect();
        let has = reach(&after, holder);
        gains.extend(has.difference(&had).next().map(|gain| (holder, *gain, has.clone())));
    }
    let refusal = |&(at, id, own): &Written<'_>| {
        let added =
            Vec::from_iter(grants_of(id, own).into_iter().filter(|it| !before.contains(it)));
        let (holder, gain, _) = gains.iter().find(|(_, gain, has)| {
            added
                .iter()
                .any(|it| has.contains(it.0.as_str()) && reach(&after, &it.1).contains(gain))
        })?;
        let [holder, gain] = [holder, gain].map(|it| describe(it, live, items[at]));
        Some((at, format!("{holder} would get {gain}, which it has neither now nor in the backup")))
    };
    written.iter().filter_map(refusal).collect()
}

/// Orders the writes so that access is removed before any is added, and logins come last.
fn writes(live: &IdentityGraph, written: &[Written<'_>]) -> Vec<(usize, IdentityWrite)> {
    let (absent, mut seen) = (VaultIdentity::default(), BTreeSet::new());
    let mut phases: [Vec<(usize, IdentityWrite)>; 4] = Default::default();
    for &(at, id, new) in written {
        let old = live.identities.get(id).unwrap_or(&absent);
        let stale = old.aliases.keys().filter(|key| !new.aliases.contains_key(*key));
        let fresh = new.aliases.iter().filter(|it| old.aliases.get(it.0) != Some(it.1));
        let alias =
            |key: &String, is_added| (at, IdentityWrite::Alias { key: key.clone(), is_added });
        phases[0].extend(stale.map(|key| alias(key, false)));
        phases[1].push((at, IdentityWrite::Fields));
        phases[3].extend(fresh.map(|it| alias(it.0, true)));
        for (phase, is_added, with, without) in [(0, false, old, new), (2, true, new, old)] {
            let changed = with.memberships.difference(&without.memberships);
            let changed = Vec::from_iter(changed.filter(|it| seen.insert(*it)).cloned());
            for alike in changed.chunk_by(|a, b| a.group == b.group && a.is_nested == b.is_nested) {
                phases[phase]
                    .push((at, IdentityWrite::Members { memberships: alike.to_vec(), is_added }));
            }
        }
    }
    phases.into_iter().flatten().collect()
}
