//! Restores individual ACL policies, auth method roles, and identity entities and groups through
//! Vault's API, and reads each one back.

mod client;

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{
    ConflictPolicy, FailureReason, ItemOutcome, ItemReport, OmissionReason, RestoreAction,
    WriteLog, WriteResult,
};
use serde_json::{Value, json};
use source_http::{BackedUpSource, ServerError, ServerPlanEntry, WriteFailure};
use vault_format::vault::{
    ConfigFields, ConfigItem, ConfigItemKind, IdentityAlias, config_changes,
};

use self::client::ConfigItemClient;
use super::kv::{self, KvClient, MODIFIED};
use crate::api::closed_namespace;
use crate::name_list::list;

/// For each kind of group member: its field in a backup, and in Vault's API.
const MEMBERS: [(ConfigItemKind, &str, &str); 2] = [
    (ConfigItemKind::Entity, "member_entities", "member_entity_ids"),
    (ConfigItemKind::Group, "member_groups", "member_group_ids"),
];

/// The reason for refusing to overwrite an entity or group that may be someone else's.
const NAMESAKE: &str =
    "an item with another ID and other aliases has its name; rename or delete that item first";

/// The reason for refusing to overwrite an external group.
const OTHER_MEMBERS: &str = "its alias differs, and members that joined after the backup would keep its \
                             policies; delete the group first, so that the restore recreates it without members";

/// The live state of a configuration item.
#[derive(Default, PartialEq)]
struct LiveConfigItem {
    id: String,
    /// The check-and-set version of an OpenBao policy.
    version: Option<i64>,
    fields: ConfigFields,
    aliases: BTreeMap<IdentityAlias, String>,
    accessors: BTreeMap<String, String>,
    /// Existing groups that had the item as a member in the backup, but no longer do.
    left_groups: Vec<String>,
    /// Groups that lack the item, and have the name of one of its backed-up groups, but another ID.
    namesake_groups: Vec<String>,
    /// Groups that have the item as a member, although a safety file says that they did not.
    joined_groups: Vec<String>,
    /// Whether the item is a direct member of a group other than its backed-up ones.
    has_other_groups: bool,
    member_ids: BTreeSet<String>,
}

pub(super) struct PlannedConfigItem {
    pub(super) line: ServerPlanEntry,
    pub(super) failure: Option<WriteFailure>,
    pub(super) item: ConfigItem,
    live: Option<LiveConfigItem>,
    /// The existing groups that a recreated item rejoins.
    rejoined: Vec<String>,
    /// The backed-up groups of a recreated item that did not exist during planning.
    missing_groups: Vec<String>,
    /// Whether the selection has the item's full path.
    is_exact: bool,
}

/// Returns a predicate that tests whether an item is selected by a pattern that names its kind.
pub(super) fn filter(
    source: &mut BackedUpSource<'_>,
) -> impl Fn(&str, &ConfigItem) -> bool + Send + use<> {
    let all = source.request.choice.include.clone();
    let filters = ConfigItemKind::ALL.map(|kind| {
        let naming = all.globs().iter().enumerate().filter(|(_, glob)| kind.is_named_by(glob));
        let naming: BTreeSet<usize> = naming.map(|(index, _)| index).collect();
        source.request.choice.include = all.only(&naming);
        (kind, (!naming.is_empty()).then(|| source.path_filter()))
    });
    source.request.choice.include = all;
    move |path, item| {
        let mut of_kind = filters.iter().filter(|(kind, _)| *kind == item.kind);
        of_kind.any(|(_, filter)| filter.as_ref().is_some_and(|matches| matches(path.as_bytes())))
    }
}

/// Explains how to select items that a broader pattern matches.
pub(super) fn selection_hint(path: &str, item: &ConfigItem) -> String {
    let folder = match item.kind {
        ConfigItemKind::Entity | ConfigItemKind::Group => item.kind.as_str(),
        _ => path[item.mount.len()..].split('/').next().unwrap_or_default(),
    };
    format!("restored only when selected by folder, as in --include {}{folder}", item.mount)
}

/// Adds each item to the selected groups that it belonged to. A group from a later backup no longer
/// lists the members that were deleted before it.
pub(super) fn merge_memberships(items: &mut [(String, ConfigItem)]) {
    let mut members: BTreeMap<(String, &str), BTreeMap<String, String>> = BTreeMap::new();
    for (path, item) in &*items {
        let folder = format!("{}{}/name/", item.mount, item.kind.as_str());
        let Some(name) = path.strip_prefix(&folder) else { continue };
        for group in &item.group_ids {
            let key = (group.clone(), item.kind.as_str());
            members.entry(key).or_default().insert(name.to_owned(), item.id.clone());
        }
    }
    for (_, group) in items {
        for (kind, field, _) in MEMBERS {
            let Some(added) = members.remove(&(group.id.clone(), kind.as_str())) else { continue };
            let listed = group.fields.get(field).into_iter().flat_map(strings).map(str::to_owned);
            let names: BTreeSet<String> = listed.chain(added.keys().cloned()).collect();
            group.fields.insert(field.to_owned(), json!(names));
            group.member_ids.get_or_insert_default().extend(added.into_values());
        }
    }
}

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn aliases_of(item: &ConfigItem) -> Vec<IdentityAlias> {
    let aliases = item.fields.get("aliases").cloned().unwrap_or_default();
    serde_json::from_value(aliases).unwrap_or_default()
}

/// Returns the live path and accessor of the auth method that an alias had at `path`. That is the
/// same method, even if it has moved, or else a replacement of the same type at that path.
fn alias_method(
    item: &ConfigItem,
    path: &str,
    methods: &BTreeMap<String, Value>,
) -> Option<(String, String)> {
    let all = || methods.iter().map(|(path, method)| (path.clone(), text(&method["accessor"])));
    let at_path = all().find(|it| it.0 == path);
    let Some(own) = item.accessors.get(path) else { return at_path };
    // An accessor has the form `auth_TYPE_RANDOM`.
    let engine = |accessor: &str| accessor.rsplit_once('_').map(|it| it.0.to_owned());
    let is_unknown = |accessor: &String| item.accessors.values().all(|it| it != accessor);
    let replacement = at_path.filter(|it| engine(&it.1) == engine(own) && is_unknown(&it.1));
    all().find(|it| it.1 == *own).or(replacement)
}

/// Returns the item with its aliases at the live paths of their auth methods, if all of those exist.
fn with_live_methods(item: &ConfigItem, methods: &BTreeMap<String, Value>) -> Option<ConfigItem> {
    let (mut aliases, mut accessors) = (BTreeSet::new(), BTreeMap::new());
    for alias in aliases_of(item) {
        let (mount, accessor) = alias_method(item, &alias.mount, methods)?;
        accessors.insert(mount.clone(), accessor);
        aliases.insert(IdentityAlias { mount, ..alias });
    }
    let mut item = ConfigItem { accessors, ..item.clone() };
    item.fields.insert("aliases".to_owned(), json!(aliases));
    Some(item)
}

/// Lists the changes that make the live item equal to the backup.
fn differences(item: &ConfigItem, live: &LiveConfigItem) -> Vec<String> {
    let groups = live.left_groups.iter().map(|name| format!("+ member of {name}"));
    let groups = groups.chain(live.joined_groups.iter().map(|name| format!("- member of {name}")));
    config_changes(&live.fields, &item.fields).into_iter().chain(groups).collect()
}

/// Returns whether a live item may be someone else's: it has another ID and none of the backed-up
/// aliases, and overwriting it would remove its logins, or give its groups to the restored ones.
fn is_namesake(item: &ConfigItem, live: &LiveConfigItem) -> bool {
    let wanted = aliases_of(item);
    let is_wanted = |alias: &IdentityAlias| {
        wanted.iter().any(|of| (&of.mount, &of.name) == (&alias.mount, &alias.name))
    };
    live.id != item.id
        && !live.aliases.keys().any(is_wanted)
        && (!live.aliases.is_empty() || !wanted.is_empty() && live.has_other_groups)
}

/// Returns whether an external group may have members that another alias admitted. Vault's API cannot
/// remove them, and changing the alias does not.
fn keeps_other_members(item: &ConfigItem, live: &LiveConfigItem) -> bool {
    live.fields.get("type").is_some_and(|it| it == "external")
        && !live.aliases.keys().eq(&aliases_of(item))
        && !live.member_ids.is_subset(&item.member_ids.clone().unwrap_or_default())
}

/// Lists the paths of the backed-up members that a live group lacks, if any.
fn missing_members(item: &ConfigItem, live: &LiveConfigItem) -> Option<String> {
    list(MEMBERS.into_iter().flat_map(|(kind, field, _)| {
        let has = move |name: &&str| {
            live.fields.get(field).into_iter().flat_map(strings).any(|it| it == *name)
        };
        let missing =
            item.fields.get(field).into_iter().flat_map(strings).filter(move |name| !has(name));
        missing.map(move |name| format!("{}{}/name/{name}", item.mount, kind.as_str()))
    }))
}

impl PlannedConfigItem {
    pub(super) async fn plan(
        vault: &KvClient,
        (path, mut item): (String, ConfigItem),
        policy: ConflictPolicy,
        (now, is_exact, is_undo): (u64, bool, bool),
    ) -> Result<Self, ServerError> {
        if !item.accessors.is_empty() {
            let client = ConfigItemClient { vault, path: &path, item: &item };
            // The checks below report a failure to read the auth methods.
            let methods = client.auth_methods().await.unwrap_or_default();
            item = with_live_methods(&item, &methods).unwrap_or(item);
        }
        match (ConfigItemClient { vault, path: &path, item: &item }).with_live_names().await {
            Ok(renamed) => item = renamed,
            // The checks below name the cause.
            Err(ServerError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
        let line =
            |action, reason: &str| ServerPlanEntry::new(&path, item.kind.as_str(), action, reason);
        let client = ConfigItemClient { vault, path: &path, item: &item };
        let decide = async {
            let left_out = |reason| ServerPlanEntry {
                left_out: Some(OmissionReason::Unnamed),
                ..line(RestoreAction::Skip, reason)
            };
            // An item that a broader pattern matches is left out, and one that was named is refused.
            let unrestorable = |reason, is_wanted: bool| match is_wanted {
                true => line(RestoreAction::Refused, reason).because(FailureReason::Unrestorable),
                false => left_out(reason),
            };
            if item.is_built_in {
                return Ok((
                    unrestorable("the server maintains this built-in policy", is_exact),
                    None,
                ));
            }
            let live = client.read().await?;
            if item.expires().is_some_and(|time| time <= now) {
                let is_wanted = is_exact || live.is_some() && policy != ConflictPolicy::Skip;
                return Ok((
                    unrestorable("this version of the policy has expired", is_wanted),
                    live,
                ));
            }
            let changes = live.as_ref().map(|live| differences(&item, live));
            if changes.as_ref().is_some_and(Vec::is_empty) {
                return Ok((line(RestoreAction::Unchanged, "matches the backup"), live));
            }
            let action = ServerPlanEntry::by_policy(policy);
            // An undo has to save an item that it created before deleting it, despite the new ID.
            let obstacle = match live.as_ref().filter(|_| !is_undo) {
                Some(live) if is_namesake(&item, live) => Some(NAMESAKE.to_owned()),
                Some(live) if keeps_other_members(&item, live) => Some(OTHER_MEMBERS.to_owned()),
                _ => client.obstacle(live.as_ref()).await?,
            };
            let line = match (obstacle, changes) {
                (Some(cause), changes) if changes.is_none() || action != RestoreAction::Skip => {
                    line(RestoreAction::Refused, &cause)
                }
                (_, Some(changes)) => ServerPlanEntry { changes, ..line(action, "differs") },
                (_, None) => line(RestoreAction::Create, &client.recreation_effects().await?),
            };
            Ok::<_, ServerError>((line, live))
        };
        let (line, live) = match decide.await {
            Err(error) if error.is_forbidden() => {
                let cause = "the token lacks read permission on this item, sys/auth or identity/, or list permission on identity/mfa/login-enforcement";
                (line(RestoreAction::Refused, cause).because(FailureReason::Forbidden), None)
            }
            Err(error) if kv::is_damaged(&error) => {
                (line(RestoreAction::Refused, kv::DAMAGED), None)
            }
            Err(error) if let Some(cause) = closed_namespace(&error, &item.namespace) => {
                (line(RestoreAction::Refused, &cause), None)
            }
            decided => decided?,
        };
        let (mut rejoined, mut missing_groups) = (Vec::new(), Vec::new());
        if line.action == RestoreAction::Create && client.is_identity() {
            let groups = client.former_groups().await?;
            for name in &item.member_of {
                match groups.iter().find(|it| it.0 == name) {
                    Some((_, group)) if client.is_same_group(group) => rejoined.push(name.clone()),
                    Some(_) => {}
                    None => missing_groups.push(name.clone()),
                }
            }
        }
        Ok(Self { line, failure: None, item, live, rejoined, missing_groups, is_exact })
    }

    /// Skips an entity or group whose ID is among the items of a `later` backup that lacks its path.
    pub(super) fn skip_if_renamed(&mut self, later: &BTreeMap<String, ConfigItem>) {
        let Some((path, _)) = later.iter().find(|it| it.1.id == self.item.id) else { return };
        // It has been renamed back.
        if self.live.as_ref().is_some_and(|live| live.id == self.item.id) {
            return;
        }
        let (kind, reason) = (self.item.kind.as_str(), format!("it was renamed to {path}"));
        let line = ServerPlanEntry::new(&self.line.path, kind, RestoreAction::Skip, &reason);
        self.line = ServerPlanEntry { left_out: Some(OmissionReason::Renamed), ..line };
        (self.live, self.rejoined, self.missing_groups) = (None, Vec::new(), Vec::new());
    }

    /// Returns whether restored groups accept the item even with a new ID. Without a write, it may be a
    /// namesake that a wildcard happens to match.
    fn counts_as_restored(&self) -> bool {
        self.line.action.writes() || self.is_exact && self.line.action == RestoreAction::Unchanged
    }

    fn group_path(&self, name: &str) -> String {
        format!("{}group/name/{name}", self.item.mount)
    }

    fn client<'a>(&'a self, vault: &'a KvClient) -> ConfigItemClient<'a> {
        ConfigItemClient { vault, path: &self.line.path, item: &self.item }
    }

    /// Returns the live item for the safety file, if the restore overwrites it.
    pub(super) fn overwritten(&self) -> Option<ConfigItem> {
        let live = self.live.as_ref().filter(|_| self.line.action == RestoreAction::Overwrite)?;
        let (id, fields) = (live.id.clone(), live.fields.clone());
        Some(ConfigItem {
            id,
            fields,
            member_of: live.joined_groups.iter().cloned().collect(),
            not_member_of: live.left_groups.iter().cloned().collect(),
            member_ids: Some(live.member_ids.clone()),
            accessors: live.accessors.clone(),
            ..self.item.clone()
        })
    }

    /// Deletes the item, unless it has changed since planning.
    pub(super) async fn delete(&self, vault: &KvClient) -> Result<(), String> {
        // Undoing the other items of the same restore changes memberships.
        let own = |live: &LiveConfigItem| {
            let mut fields = live.fields.clone();
            fields.retain(|name, _| !name.starts_with("member_"));
            (live.id.clone(), fields)
        };
        let now = self.client(vault).read().await.map_err(|error| error.to_string())?;
        if now.as_ref().map(own) != self.live.as_ref().map(own) {
            return Err(MODIFIED.to_owned());
        }
        vault
            .delete_path(&self.client(vault).api_path(now.as_ref()))
            .await
            .map_err(|error| error.to_string())
    }

    /// Reads the item back. Returns its report, and whether it was compared.
    pub(super) async fn verify(&self, vault: &KvClient) -> (ItemReport, bool) {
        let Self { line, item, .. } = self;
        if let Some(failure) = &self.failure {
            return (line.report_failure(failure), false);
        }
        if !line.action.writes() && line.action != RestoreAction::Unchanged {
            return (line.as_planned(), false);
        }
        let report = match self.client(vault).read().await {
            Err(error) => return (line.report_with(ItemOutcome::NotCompared, error), false),
            Ok(None) => line.report_with(ItemOutcome::NotEqual, "missing after the restore"),
            // This comes first, because users may accept a missing member.
            Ok(Some(live))
                if let Some(lost) =
                    self.client(vault).lost_enforcements(&live).await.transpose() =>
            {
                let lost = match lost {
                    Ok(lost) => lost,
                    Err(error) => {
                        let note = format!("cannot check its login MFA enforcements: {error}");
                        let report = line.report_with(ItemOutcome::NotCompared, note);
                        return (report.because(FailureReason::of_code(error.code())), false);
                    }
                };
                let step = format!(
                    "replace its earlier ID, such as {}, with {} in these login MFA enforcements, and \
                     remove any other deleted groups from them: {lost}",
                    item.id, live.id
                );
                let note = format!(
                    "it has a new ID, so it may be exempt from these login MFA enforcements: {lost}"
                );
                line.report_with(ItemOutcome::NotEqual, note)
                    .because(FailureReason::MissingDependency.with_step(step))
            }
            Ok(Some(live)) if let Some(missing) = missing_members(item, &live) => {
                let step = format!(
                    "if these members belong in the group, add them to it in Vault, or restore both it and them from a backup that has both, by their full paths: {missing}"
                );
                line.report_with(
                    ItemOutcome::NotEqual,
                    format!("these members do not exist, or others have their names: {missing}"),
                )
                .because(FailureReason::MissingDependency.with_step(step))
            }
            Ok(Some(live)) => match differences(item, &live).join("; ") {
                changes if !changes.is_empty() => line.report_with(
                    ItemOutcome::NotEqual,
                    format!("Vault (-) differs from the backup (+): {changes}"),
                ),
                // The restore may have recreated a namesake of its group from another backup.
                _ if line.action == RestoreAction::Create
                    && !live.namesake_groups.iter().any(|it| self.missing_groups.contains(it)) =>
                {
                    line.report_with(ItemOutcome::Created, &line.reason)
                }
                _ if let Some(groups) =
                    list(live.namesake_groups.iter().map(|it| self.group_path(it))) =>
                {
                    let step = format!(
                        "if it belongs in these groups, restore both it and them from a backup that has both, by their full paths: {groups}"
                    );
                    let note = format!("it is not a member of these recreated groups: {groups}");
                    line.report_with(ItemOutcome::NotEqual, note)
                        .because(FailureReason::MissingDependency.with_step(step))
                }
                _ => line.as_planned(),
            },
        };
        (report, true)
    }
}

/// Returns warnings about the groups that the items belong to afterward.
pub(super) fn membership_warnings(
    all: &[PlannedConfigItem],
) -> impl Iterator<Item = String> + use<> {
    let written = all.iter().filter(|one| one.line.action.writes());
    let written: BTreeMap<&String, _> =
        written.map(|one| (&one.line.path, one.line.action)).collect();
    let (mut joining, mut outside, mut stranded) = (Vec::new(), Vec::new(), Vec::new());
    for one in all {
        let (mut joined, mut lacked) = (one.rejoined.clone(), Vec::new());
        for name in &one.item.member_of {
            let Some(live) = &one.live else { break };
            let action = written.get(&one.group_path(name));
            if action == Some(&RestoreAction::Create) || live.namesake_groups.contains(name) {
                match action.is_some() && (live.id == one.item.id || one.counts_as_restored()) {
                    true => joined.push(name.clone()),
                    false => lacked.push(name),
                }
            }
        }
        let describe = |groups: String| format!("{} ({groups})", one.line.path);
        joining.extend(list(joined).map(describe));
        outside.extend(list(lacked).map(describe));
        let missing = one.missing_groups.iter();
        let missing = missing.filter(|name| !written.contains_key(&one.group_path(name)));
        stranded.extend(list(missing).map(describe));
    }
    let warnings = [
        ("rejoin their backed-up groups, and gain their policies", joining),
        (
            "stay outside their recreated groups, unless you select both by their full paths",
            outside,
        ),
        ("stay outside their missing groups, unless you restore both from one backup", stranded),
    ];
    warnings
        .into_iter()
        .filter_map(|(effect, items)| Some(format!("these items {effect}: {}", list(items)?)))
}

/// Writes all items, and then their aliases and memberships, which may refer to any of them.
pub(super) async fn apply(vault: &KvClient, all: &mut [PlannedConfigItem], log: &WriteLog) {
    for one in all.iter_mut().filter(|one| one.line.action.writes()) {
        let client = one.client(vault);
        // These endpoints have no check-and-set. Reading again narrows the race window.
        let is_as_planned = |now: &Option<LiveConfigItem>| {
            now.as_ref().map(|of| &of.fields) == one.live.as_ref().map(|of| &of.fields)
        };
        one.failure = match client.read().await {
            Ok(now) if !is_as_planned(&now) => Some(kv::KvWriteError::Modified.into()),
            Ok(now) => {
                let path = one.line.path.as_bytes();
                log.begin(path);
                let result = client.write(now.as_ref()).await;
                match &result {
                    Ok(()) => log.finish(path, WriteResult::Written),
                    Err(error) if error.is_rejection() => log.finish(path, WriteResult::Unchanged),
                    Err(_) => {}
                }
                result.err().map(Into::into)
            }
            Err(error) => Some(error.into()),
        };
    }
    let is_restored = |one: &&PlannedConfigItem| one.failure.is_none() && one.counts_as_restored();
    let restored = all.iter().filter(is_restored);
    let restored: BTreeMap<String, String> =
        restored.map(|one| (one.line.path.clone(), one.item.id.clone())).collect();
    for one in all.iter_mut().filter(|one| one.line.action.writes() && one.failure.is_none()) {
        if one.client(vault).is_identity() {
            one.failure = one.client(vault).link(&restored).await.err().map(|error| {
                WriteFailure::from(error).during("cannot restore its aliases and memberships")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an entity with one alias at `auth/corp/`.
    fn entity() -> ConfigItem {
        let item = json!({"kind": "entity", "mount": "identity/", "engine": "identity",
            "namespace": "", "id": "old", "member_of": [],
            "fields": {"aliases": [{"mount": "auth/corp/", "name": "ana"}]},
            "accessors": {"auth/corp/": "auth_ldap_1"}});
        serde_json::from_value(item).unwrap()
    }

    #[test]
    fn vault_external_group_with_another_alias_must_lack_new_members() {
        let item = ConfigItem { member_ids: Some(["ana".to_owned()].into()), ..entity() };
        for (alias, member, expected) in [
            (Some("ana"), "bob", false),
            (Some("staff"), "ana", false),
            (Some("staff"), "bob", true),
            (None, "bob", true),
        ] {
            let alias = alias
                .map(|name| IdentityAlias { name: name.to_owned(), ..aliases_of(&item).remove(0) });
            let live = LiveConfigItem {
                fields: [("type".to_owned(), json!("external"))].into(),
                aliases: alias.into_iter().map(|alias| (alias, String::new())).collect(),
                member_ids: [member.to_owned()].into(),
                ..LiveConfigItem::default()
            };
            assert_eq!(keeps_other_members(&item, &live), expected, "{member}");
        }
    }

    #[test]
    fn vault_alias_follows_its_accessor_and_keeps_its_type() {
        for (at_path, elsewhere, expected) in [
            ("auth_ldap_1", "auth_ldap_2", Some("auth/corp/")),
            ("auth_ldap_2", "auth_ldap_1", Some("auth/moved/")),
            ("auth_ldap_2", "auth_ldap_3", Some("auth/corp/")),
            ("auth_userpass_2", "auth_ldap_3", None),
        ] {
            let methods = BTreeMap::from([
                ("auth/corp/".to_owned(), json!({"accessor": at_path})),
                ("auth/moved/".to_owned(), json!({"accessor": elsewhere})),
            ]);
            let aliases = with_live_methods(&entity(), &methods).map(|it| aliases_of(&it));
            let mount = aliases.as_ref().map(|all| all[0].mount.as_str());
            assert_eq!(mount, expected, "{at_path} {elsewhere}");
        }
    }
}
