//! Restores individual ACL policies, auth method roles, and identity entities and groups through
//! Vault's API, and reads each one back.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{
    ConflictPolicy, FailureReason, ItemOutcome, ItemReport, OmissionReason, RestoreAction,
    WriteLog, WriteResult,
};
use serde_json::{Value, json};
use source_http::{BackedUpSource, ServerError, ServerPlanEntry, WriteFailure};
use vault_format::vault::{
    ConfigFields, ConfigItem, ConfigItemKind, IdentityAlias, config_changes, normalize_policy,
    normalize_role, omitted_value,
};

use super::kv::{self, KvClient, MODIFIED};
use crate::api::closed_namespace;
use crate::name_list::list;

/// For each kind of group member: its field in a backup, and in Vault's API.
const MEMBERS: [(ConfigItemKind, &str, &str); 2] = [
    (ConfigItemKind::Entity, "member_entities", "member_entity_ids"),
    (ConfigItemKind::Group, "member_groups", "member_group_ids"),
];

/// The live state of a configuration item.
#[derive(Default, PartialEq)]
struct LiveConfigItem {
    id: String,
    /// The check-and-set version of an OpenBao policy.
    version: Option<i64>,
    fields: ConfigFields,
    aliases: BTreeMap<IdentityAlias, String>,
    /// Existing groups that had the item as a member in the backup, but no longer do.
    left_groups: Vec<String>,
}

pub(super) struct PlannedConfigItem {
    pub(super) line: ServerPlanEntry,
    pub(super) failure: Option<WriteFailure>,
    pub(super) item: ConfigItem,
    live: Option<LiveConfigItem>,
    /// The groups that a recreated item rejoins.
    pub(super) rejoined: Option<String>,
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

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Vault's API for one configuration item.
struct ConfigItemClient<'a> {
    vault: &'a KvClient,
    path: &'a str,
    item: &'a ConfigItem,
}

impl ConfigItemClient<'_> {
    fn is_identity(&self) -> bool {
        matches!(self.item.kind, ConfigItemKind::Entity | ConfigItemKind::Group)
    }

    fn aliases(&self) -> Vec<IdentityAlias> {
        let aliases = self.item.fields.get("aliases").cloned().unwrap_or_default();
        serde_json::from_value(aliases).unwrap_or_default()
    }

    /// Reads an entity or group by `name` or `id`.
    async fn identity(
        &self,
        kind: ConfigItemKind,
        by: &str,
        key: &str,
    ) -> Result<Option<Value>, ServerError> {
        self.vault.data(&format!("{}{}/{by}/{key}", self.item.mount, kind.as_str())).await
    }

    /// Returns the auth methods of the namespace, by paths such as `auth/oidc/`.
    async fn auth_methods(&self) -> Result<BTreeMap<String, Value>, ServerError> {
        let all = self.vault.data(&format!("{}sys/auth", self.item.namespace)).await?;
        let all = all.iter().filter_map(Value::as_object).flatten();
        Ok(all.map(|(path, method)| (format!("auth/{path}"), method.clone())).collect())
    }

    async fn read(&self) -> Result<Option<LiveConfigItem>, ServerError> {
        let Some(data) = self.vault.data(self.path).await? else { return Ok(None) };
        let version = data["version"].as_i64();
        let fields = match self.item.kind {
            ConfigItemKind::Policy => {
                normalize_policy(serde_json::from_value(data).unwrap_or_default())
            }
            ConfigItemKind::Role => {
                let mut fields = normalize_role(serde_json::from_value(data).unwrap_or_default());
                if self.item.fields.contains_key("role_id") {
                    let id = self.vault.data(&format!("{}/role-id", self.path)).await?;
                    fields.insert("role_id".to_owned(), id.unwrap_or_default()["role_id"].take());
                }
                fields
            }
            ConfigItemKind::Entity | ConfigItemKind::Group => {
                return self.read_identity(&data).await.map(Some);
            }
        };
        Ok(Some(LiveConfigItem { version, fields, ..LiveConfigItem::default() }))
    }

    async fn read_identity(&self, data: &Value) -> Result<LiveConfigItem, ServerError> {
        let mut live = LiveConfigItem { id: text(&data["id"]), ..LiveConfigItem::default() };
        let methods = self.auth_methods().await?;
        for alias in data["aliases"].as_array().into_iter().flatten().chain([&data["alias"]]) {
            let method = methods.iter().find(|(_, of)| of["accessor"] == alias["mount_accessor"]);
            if let Some((mount, _)) = method {
                let custom = serde_json::from_value(alias["custom_metadata"].clone());
                let (mount, name) = (mount.clone(), text(&alias["name"]));
                let found =
                    IdentityAlias { mount, name, custom_metadata: custom.unwrap_or_default() };
                live.aliases.insert(found, text(&alias["id"]));
            }
        }
        for name in ["type", "metadata", "disabled"] {
            live.fields.extend(data.get(name).map(|value| (name.to_owned(), value.clone())));
        }
        let policies: BTreeSet<&str> = strings(&data["policies"]).collect();
        live.fields.insert("policies".to_owned(), json!(policies));
        live.fields.insert("aliases".to_owned(), json!(live.aliases.keys().collect::<Vec<_>>()));
        for (kind, field, ids) in MEMBERS.into_iter().filter(|_| data["type"] == "internal") {
            let mut names = BTreeSet::new();
            for id in strings(&data[ids]) {
                names.extend(self.identity(kind, "id", id).await?.map(|of| text(&of["name"])));
            }
            live.fields.insert(field.to_owned(), json!(names));
        }
        let groups =
            self.former_groups().await?.into_iter().filter(|(_, group)| self.is_same_group(group));
        let left = groups
            .filter(|(_, group)| !strings(&group[self.member_field()]).any(|id| id == live.id));
        live.left_groups = left.map(|(name, _)| name.clone()).collect();
        Ok(live)
    }

    /// Returns the live groups that have the name of a group to which the item belonged.
    async fn former_groups(&self) -> Result<Vec<(&String, Value)>, ServerError> {
        let mut groups = Vec::new();
        for name in &self.item.member_of {
            let group = self.identity(ConfigItemKind::Group, "name", name).await?;
            groups.extend(group.map(|group| (name, group)));
        }
        Ok(groups)
    }

    /// Returns whether a live group is the backed-up one, rather than another with its name.
    fn is_same_group(&self, group: &Value) -> bool {
        self.item.group_ids.is_empty() || self.item.group_ids.contains(&text(&group["id"]))
    }

    /// Returns the reason for recreating the item, with its effects on groups.
    async fn recreation_effects(&self) -> Result<String, ServerError> {
        let groups = self.former_groups().await?;
        let names = |is_same| {
            list(groups.iter().filter(|it| self.is_same_group(&it.1) == is_same).map(|it| it.0))
        };
        let effects = [
            Some("missing".to_owned()),
            names(true)
                .map(|all| format!("it rejoins these groups, and gains their policies: {all}")),
            names(false).map(|all| {
                format!("it joins these recreated groups only if they are restored too: {all}")
            }),
            Some(recreation_caveat(self.item).to_owned()).filter(|caveat| !caveat.is_empty()),
        ];
        Ok(Vec::from_iter(effects.into_iter().flatten()).join("; "))
    }

    /// Returns the field in which a group lists members of this item's kind.
    fn member_field(&self) -> &'static str {
        MEMBERS[usize::from(self.item.kind == ConfigItemKind::Group)].2
    }

    /// Returns the reason that writing the item would not restore it, or would harm another item.
    async fn obstacle(&self, live: Option<&LiveConfigItem>) -> Result<Option<String>, ServerError> {
        let ConfigItem { kind, mount, engine, namespace, id, unsupported, .. } = self.item;
        if let Some(reason) = unsupported {
            return Ok(Some(format!("{reason}; it can only be restored with the full snapshot")));
        }
        if let Some(reason) = self.vault.missing_namespace(namespace).await? {
            return Ok(Some(reason));
        }
        if *kind == ConfigItemKind::Policy && !self.vault.is_openbao {
            // Vault would ignore the field, and the policy could grant more or for longer.
            let other = self.item.fields.keys().find(|name| *name != "policy");
            return Ok(other.map(|name| format!("only OpenBao supports its field {name}")));
        }
        if *kind == ConfigItemKind::Role && live.is_none() {
            let methods = self.auth_methods().await?;
            let now = methods.get(&mount[namespace.len()..]).map(|of| text(&of["type"]));
            return Ok(now.is_none_or(|now| now.trim_start_matches("ns_") != engine).then(|| {
                format!(
                    "no {engine} auth method is enabled at {mount}; enable and configure it first"
                )
            }));
        }
        if !self.is_identity() {
            return Ok(None);
        }
        if live.is_none()
            && let Some(renamed) = self.identity(*kind, "id", id).await?
        {
            return Ok(Some(format!("renamed to {}; rename it back first", renamed["name"])));
        }
        let (methods, kind) = (self.auth_methods().await?, kind.as_str());
        for IdentityAlias { mount: method, name, .. } in self.aliases() {
            let Some(accessor) = methods.get(&method).map(|of| &of["accessor"]) else {
                return Ok(Some(format!(
                    "its alias {name} needs {method}; enable that auth method first"
                )));
            };
            // Vault would take the alias away from its current owner.
            let query = json!({"alias_name": name, "alias_mount_accessor": accessor});
            let KvClient { server, token, .. } = self.vault;
            let answer = server.post(&format!("{mount}lookup/{kind}"), Some(token), &query).await?;
            let owner = answer.ok()?.body::<Value>().unwrap_or_default()["data"].take();
            if owner["id"].as_str().is_some_and(|id| live.is_none_or(|live| live.id != id)) {
                let owner = &owner["name"];
                return Ok(Some(format!(
                    "its alias {name} now belongs to the {kind} {owner}; delete that alias first"
                )));
            }
        }
        Ok(None)
    }

    /// Writes the item's own fields.
    async fn write(&self, live: Option<&LiveConfigItem>) -> Result<(), ServerError> {
        let mut body = self.item.fields.clone();
        if self.item.kind == ConfigItemKind::Policy {
            if self.vault.is_openbao {
                body.insert("cas".to_owned(), live.map_or(Some(-1), |live| live.version).into());
            }
            body.retain(|_, value| !value.is_null());
            return self.vault.post(self.path, &body).await;
        }
        // An update keeps the fields that it omits.
        for name in live.iter().flat_map(|live| live.fields.keys()) {
            body.entry(name.clone()).or_insert_with(|| omitted_value(name));
        }
        body.retain(|name, _| match name.as_str() {
            "aliases" | "member_entities" | "member_groups" => false,
            // Vault rejects this field in an update, even if it is unchanged.
            "local_secret_ids" => live.is_none(),
            _ => true,
        });
        self.vault.post(self.path, &body).await
    }

    /// Writes the aliases and memberships of an entity or group. Members that do not exist are
    /// omitted, and the comparison reports them.
    async fn link(&self) -> Result<(), ServerError> {
        let Some(live) = self.read().await? else { return Ok(()) };
        let ConfigItem { kind, mount, fields, .. } = self.item;
        let (wanted, methods) = (self.aliases(), self.auth_methods().await?);
        let aliases = format!("{mount}{}-alias", kind.as_str());
        for (alias, id) in &live.aliases {
            if !wanted.iter().any(|of| (&of.mount, &of.name) == (&alias.mount, &alias.name)) {
                self.vault.delete_path(&format!("{aliases}/id/{id}")).await?;
            }
        }
        for alias in wanted.iter().filter(|alias| !live.aliases.contains_key(alias)) {
            let accessor = methods.get(&alias.mount).map(|of| &of["accessor"]);
            let body = json!({"name": alias.name, "mount_accessor": accessor,
                "canonical_id": live.id, "custom_metadata": alias.custom_metadata});
            self.vault.post(&aliases, &body).await?;
        }
        if fields.get("type").is_some_and(|of| of == "internal") {
            let mut body = json!({});
            for (kind, field, ids) in MEMBERS {
                let mut found = Vec::new();
                for name in fields.get(field).into_iter().flat_map(strings) {
                    found
                        .extend(self.identity(kind, "name", name).await?.map(|of| text(&of["id"])));
                }
                body[ids] = json!(found);
            }
            self.vault.post(self.path, &body).await?;
        }
        for name in &live.left_groups {
            if let Some(group) = self.identity(ConfigItemKind::Group, "name", name).await? {
                let field = self.member_field();
                let ids: Vec<&str> = strings(&group[field]).chain([&*live.id]).collect();
                self.vault.post(&format!("{mount}group/name/{name}"), &json!({field: ids})).await?;
            }
        }
        Ok(())
    }
}

/// Lists the changes that make the live item equal to the backup.
fn differences(item: &ConfigItem, live: &LiveConfigItem) -> Vec<String> {
    let groups = live.left_groups.iter().map(|name| format!("+ member of {name}"));
    config_changes(&live.fields, &item.fields).into_iter().chain(groups).collect()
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

/// Describes the data that a recreated item loses, because Vault's API cannot write it.
fn recreation_caveat(item: &ConfigItem) -> &'static str {
    match item.kind {
        ConfigItemKind::Entity | ConfigItemKind::Group => "Vault assigns it a new ID",
        ConfigItemKind::Role if item.engine == "approle" => "its secret IDs are not restored",
        ConfigItemKind::Role | ConfigItemKind::Policy => "",
    }
}

impl PlannedConfigItem {
    pub(super) async fn plan(
        vault: &KvClient,
        (path, item): (String, ConfigItem),
        policy: ConflictPolicy,
        (now, is_exact): (u64, bool),
    ) -> Result<Self, ServerError> {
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
            let line = match (client.obstacle(live.as_ref()).await?, changes) {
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
                let cause = "the token lacks read permission on this item, sys/auth or identity/";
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
        let mut rejoined = None;
        if line.action == RestoreAction::Create {
            let groups = client.former_groups().await?.into_iter();
            rejoined = list(groups.filter(|it| client.is_same_group(&it.1)).map(|it| it.0));
        }
        Ok(Self { line, failure: None, item, live, rejoined })
    }

    fn client<'a>(&'a self, vault: &'a KvClient) -> ConfigItemClient<'a> {
        ConfigItemClient { vault, path: &self.line.path, item: &self.item }
    }

    /// Returns the live item for the safety file, if the restore overwrites it.
    pub(super) fn overwritten(&self) -> Option<ConfigItem> {
        let live = self.live.as_ref().filter(|_| self.line.action == RestoreAction::Overwrite)?;
        let (id, fields) = (live.id.clone(), live.fields.clone());
        Some(ConfigItem { id, fields, member_of: BTreeSet::new(), ..self.item.clone() })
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
        vault.delete_path(&self.line.path).await.map_err(|error| error.to_string())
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
            Ok(Some(live)) if let Some(missing) = missing_members(item, &live) => {
                let step = format!(
                    "add its missing members to the selection, if they should exist: {missing}"
                );
                line.report_with(
                    ItemOutcome::NotEqual,
                    format!("these members do not exist: {missing}"),
                )
                .because(FailureReason::MissingDependency.with_step(step))
            }
            Ok(Some(live)) => match differences(item, &live).join("; ") {
                changes if !changes.is_empty() => line.report_with(
                    ItemOutcome::NotEqual,
                    format!("Vault (-) differs from the backup (+): {changes}"),
                ),
                _ if line.action == RestoreAction::Create => {
                    line.report_with(ItemOutcome::Created, &line.reason)
                }
                _ => line.as_planned(),
            },
        };
        (report, true)
    }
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
    for one in all.iter_mut().filter(|one| one.line.action.writes() && one.failure.is_none()) {
        if one.client(vault).is_identity() {
            one.failure = one.client(vault).link().await.err().map(|error| {
                WriteFailure::from(error).during("cannot restore its aliases and memberships")
            });
        }
    }
}
