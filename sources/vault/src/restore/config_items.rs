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

/// The reason for refusing to overwrite an entity or group that may be someone else's.
const NAMESAKE: &str =
    "an item with another ID and other aliases has its name; rename or delete that item first";

/// The reason for refusing to overwrite an external group.
const OTHER_MEMBERS: &str = "its alias differs, and members that joined after the backup would keep its \
                             policies; delete the group first, so that the restore recreates it without members";

/// The reason for refusing a policy that the server would enforce only in part.
const WEAKER_POLICY: &str = "only Vault 1.21 and later applies its denied_parameters to the elements of a list, so \
     a node of this cluster may accept denied values; upgrade every node to such a Vault, or rewrite it with allowed_parameters";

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

/// Returns whether a name survives the normalization of a URL, unlike Keycloak's `/team`.
fn fits_in_url(name: &str) -> bool {
    name.split('/').all(|part| !["", ".", ".."].contains(&part))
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

    /// Reads an entity or group by `name` or `id`.
    async fn identity(
        &self,
        kind: ConfigItemKind,
        by: &str,
        key: &str,
    ) -> Result<Option<Value>, ServerError> {
        let (mount, kind) = (&self.item.mount, kind.as_str());
        if fits_in_url(key) {
            return self.vault.data(&format!("{mount}{kind}/{by}/{key}")).await;
        }
        self.lookup(kind, &json!({by: key})).await
    }

    async fn lookup(&self, kind: &str, query: &Value) -> Result<Option<Value>, ServerError> {
        let KvClient { server, token, .. } = self.vault;
        let answer =
            server.post(&format!("{}lookup/{kind}", self.item.mount), Some(token), query).await?;
        let found = answer.ok()?.body::<Value>().unwrap_or_default()["data"].take();
        Ok(Some(found).filter(Value::is_object))
    }

    /// Returns the name of an entity or group, if it cannot be used in a URL.
    fn unaddressable_name(&self) -> Option<&str> {
        let name = self.path.strip_prefix(&format!(
            "{}{}/name/",
            self.item.mount,
            self.item.kind.as_str()
        ));
        name.filter(|name| self.is_identity() && !fits_in_url(name))
    }

    /// Returns the path at which the item is written or deleted.
    fn api_path(&self, live: Option<&LiveConfigItem>) -> String {
        let folder = format!("{}{}", self.item.mount, self.item.kind.as_str());
        match (self.unaddressable_name(), live) {
            (None, _) => self.path.to_owned(),
            (Some(_), Some(live)) => format!("{folder}/id/{}", live.id),
            (Some(_), None) => folder,
        }
    }

    /// Returns the login MFA enforcements by name.
    async fn enforcements(&self) -> Result<Value, ServerError> {
        let KvClient { server, token, .. } = self.vault;
        let path = format!("{}mfa/login-enforcement", self.item.mount);
        let request = server.request(http::Method::GET, &path, Some(token));
        let answer = request.query("list", true).send().await?;
        match answer.is_not_found() {
            true => Ok(Value::Null),
            false => Ok(answer.json::<Value>()?["data"]["key_info"].take()),
        }
    }

    /// Returns the login MFA enforcements that lack a recreated item, but name its backed-up ID, or a
    /// deleted group that may be an earlier restore of it.
    async fn lost_enforcements(
        &self,
        live: &LiveConfigItem,
    ) -> Result<Option<String>, ServerError> {
        if !self.is_identity() || live.id == self.item.id {
            return Ok(None);
        }
        let (all, kind, mut lost) = (self.enforcements().await?, self.item.kind, BTreeSet::new());
        let field = format!("identity_{}_ids", kind.as_str());
        for (name, enforcement) in all.as_object().into_iter().flatten() {
            let ids = &enforcement[field.as_str()];
            let lacks_item = strings(ids).all(|id| id != live.id);
            for id in strings(ids).filter(|_| lacks_item) {
                if id == self.item.id
                    || kind == ConfigItemKind::Group
                        && self.identity(kind, "id", id).await?.is_none()
                {
                    lost.insert(name.clone());
                }
            }
        }
        Ok(list(lost))
    }

    /// Returns the auth methods of the namespace, by paths such as `auth/oidc/`.
    async fn auth_methods(&self) -> Result<BTreeMap<String, Value>, ServerError> {
        let all = self.vault.data(&format!("{}sys/auth", self.item.namespace)).await?;
        let all = all.iter().filter_map(Value::as_object).flatten();
        Ok(all.map(|(path, method)| (format!("auth/{path}"), method.clone())).collect())
    }

    async fn read(&self) -> Result<Option<LiveConfigItem>, ServerError> {
        let data = match self.unaddressable_name() {
            Some(name) => self.identity(self.item.kind, "name", name).await?,
            None => self.vault.data(self.path).await?,
        };
        let Some(data) = data else { return Ok(None) };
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
                live.accessors.insert(mount.clone(), text(&alias["mount_accessor"]));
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
        live.member_ids.extend(strings(&data["member_entity_ids"]).map(str::to_owned));
        for (kind, field, ids) in MEMBERS.into_iter().filter(|_| data["type"] == "internal") {
            let mut names = BTreeSet::new();
            for id in strings(&data[ids]) {
                live.member_ids.insert(id.to_owned());
                names.extend(self.identity(kind, "id", id).await?.map(|of| text(&of["name"])));
            }
            live.fields.insert(field.to_owned(), json!(names));
        }
        let former = self.former_groups().await?;
        let mut groups =
            strings(&data["direct_group_ids"]).chain(strings(&data["parent_group_ids"]));
        live.has_other_groups = groups.any(|id| former.iter().all(|it| it.1["id"] != id));
        for (name, group) in former {
            if !strings(&group[self.member_field()]).any(|id| id == live.id) {
                match self.is_same_group(&group) {
                    true => live.left_groups.push(name.clone()),
                    false => live.namesake_groups.push(name.clone()),
                }
            }
        }
        for name in &self.item.not_member_of {
            let group = self.identity(ConfigItemKind::Group, "name", name).await?;
            if strings(&group.unwrap_or_default()[self.member_field()]).any(|id| id == live.id) {
                live.joined_groups.push(name.clone());
            }
        }
        Ok(live)
    }

    /// Returns the item with the live names of its groups and members, which may have been renamed.
    async fn with_live_names(&self) -> Result<ConfigItem, ServerError> {
        let mut renamed = Vec::new();
        for (id, relative) in &self.item.relatives {
            let live = self.identity(relative.kind, "id", id).await?.map(|it| text(&it["name"]));
            renamed.extend(live.filter(|name| *name != relative.name).map(|name| (relative, name)));
        }
        let rename = |names: BTreeSet<String>, kind, is_parent| -> BTreeSet<String> {
            let own = renamed.iter().filter(|it| (it.0.kind, it.0.is_parent) == (kind, is_parent));
            let kept = names.into_iter().filter(|name| own.clone().all(|it| it.0.name != *name));
            kept.chain(own.clone().map(|it| it.1.clone())).collect()
        };
        let mut item = self.item.clone();
        item.member_of = rename(item.member_of, ConfigItemKind::Group, true);
        for (kind, field, _) in MEMBERS {
            if let Some(names) = item.fields.get_mut(field).filter(|it| it.is_array()) {
                *names = json!(rename(strings(names).map(str::to_owned).collect(), kind, false));
            }
        }
        Ok(item)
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
        if self.item.denies_list_elements && !self.vault.checks_list_elements {
            return Ok(Some(WEAKER_POLICY.to_owned()));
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
        if live.is_none() {
            // Without this permission, the new ID could escape login MFA unnoticed.
            self.enforcements().await?;
        }
        let (methods, kind) = (self.auth_methods().await?, kind.as_str());
        for IdentityAlias { mount: method, name, .. } in aliases_of(self.item) {
            let Some((_, accessor)) = alias_method(self.item, &method, &methods) else {
                return Ok(Some(format!(
                    "its alias {name} needs {method}; enable an auth method of the backed-up type there first"
                )));
            };
            // Vault would take the alias away from its current owner.
            let query = json!({"alias_name": name, "alias_mount_accessor": accessor});
            let owner = self.lookup(kind, &query).await?.unwrap_or_default();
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
        body.extend(self.unaddressable_name().map(|name| ("name".to_owned(), name.into())));
        self.vault.post(&self.api_path(live), &body).await
    }

    /// Writes the aliases and memberships of an entity or group. It omits members that do not exist, and
    /// those that have only the name of a member. The comparison reports them. `restored` has the backed-up
    /// ID of each restored item, by path.
    async fn link(&self, restored: &BTreeMap<String, String>) -> Result<(), ServerError> {
        let Some(live) = self.read().await? else { return Ok(()) };
        let ConfigItem { kind, mount, fields, .. } = self.item;
        let (wanted, methods) = (aliases_of(self.item), self.auth_methods().await?);
        let aliases = format!("{mount}{}-alias", kind.as_str());
        for (alias, id) in &live.aliases {
            if !wanted.iter().any(|of| (&of.mount, &of.name) == (&alias.mount, &alias.name)) {
                self.vault.delete_path(&format!("{aliases}/id/{id}")).await?;
            }
        }
        for alias in wanted.iter().filter(|alias| !live.aliases.contains_key(alias)) {
            let accessor = alias_method(self.item, &alias.mount, &methods).map(|it| it.1);
            let body = json!({"name": alias.name, "mount_accessor": accessor,
                "canonical_id": live.id, "custom_metadata": alias.custom_metadata});
            self.vault.post(&aliases, &body).await?;
        }
        if fields.get("type").is_some_and(|of| of == "internal") {
            let mut body = json!({});
            for (kind, field, ids) in MEMBERS {
                let mut found = Vec::new();
                for name in fields.get(field).into_iter().flat_map(strings) {
                    let old = restored.get(&format!("{mount}{}/name/{name}", kind.as_str()));
                    let is_listed =
                        live.fields.get(field).into_iter().flat_map(strings).any(|it| it == name);
                    let is_member = |id: &String| {
                        let ids = self.item.member_ids.as_ref();
                        is_listed
                            || ids.is_none_or(|ids| {
                                old.into_iter().chain([id]).any(|it| ids.contains(it))
                            })
                    };
                    let id = self.identity(kind, "name", name).await?.map(|of| text(&of["id"]));
                    found.extend(id.filter(is_member));
                }
                body[ids] = json!(found);
            }
            self.vault.post(&self.api_path(Some(&live)), &body).await?;
        }
        for name in live.left_groups.iter().chain(&live.joined_groups) {
            if let Some(group) = self.identity(ConfigItemKind::Group, "name", name).await? {
                let field = self.member_field();
                let others = strings(&group[field]).filter(|id| *id != live.id);
                let own = live.left_groups.contains(name).then_some(live.id.as_str());
                let ids: Vec<&str> = others.chain(own).collect();
                let key = if fits_in_url(name) {
                    format!("name/{name}")
                } else {
                    format!("id/{}", text(&group["id"]))
                };
                self.vault.post(&format!("{mount}group/{key}"), &json!({field: ids})).await?;
            }
        }
        Ok(())
    }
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

/// Describes the data that a recreated item loses, because Vault's API cannot write it.
fn recreation_caveat(item: &ConfigItem) -> &'static str {
    match item.kind {
        ConfigItemKind::Entity | ConfigItemKind::Group => {
            "Vault assigns it a new ID, which MFA enforcements and OIDC assignments lack"
        }
        ConfigItemKind::Role if item.engine == "approle" => "its secret IDs are not restored",
        ConfigItemKind::Role | ConfigItemKind::Policy => "",
    }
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
