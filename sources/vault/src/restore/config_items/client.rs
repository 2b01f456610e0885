//! Reads and writes one policy, role, entity or group through Vault's API.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use source_http::ServerError;
use vault_format::vault::{
    ConfigItem, ConfigItemKind, IdentityAlias, normalize_policy, normalize_role, omitted_value,
};

use super::{LiveConfigItem, MEMBERS, alias_method, aliases_of, strings, text};
use crate::name_list::list;
use crate::restore::kv::KvClient;

/// The reason for refusing a policy that the server would enforce only in part.
const WEAKER_POLICY: &str = "only Vault 1.21 and later applies its denied_parameters to the elements of a list, so \
     a node of this cluster may accept denied values; upgrade every node to such a Vault, or rewrite it with allowed_parameters";

/// Returns whether a name survives the normalization of a URL, unlike Keycloak's `/team`.
fn fits_in_url(name: &str) -> bool {
    name.split('/').all(|part| !["", ".", ".."].contains(&part))
}

/// Vault's API for one configuration item.
pub(super) struct ConfigItemClient<'a> {
    pub(super) vault: &'a KvClient,
    pub(super) path: &'a str,
    pub(super) item: &'a ConfigItem,
}

impl ConfigItemClient<'_> {
    pub(super) fn is_identity(&self) -> bool {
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
    pub(super) fn api_path(&self, live: Option<&LiveConfigItem>) -> String {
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
    pub(super) async fn lost_enforcements(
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
    pub(super) async fn auth_methods(&self) -> Result<BTreeMap<String, Value>, ServerError> {
        let all = self.vault.data(&format!("{}sys/auth", self.item.namespace)).await?;
        let all = all.iter().filter_map(Value::as_object).flatten();
        Ok(all.map(|(path, method)| (format!("auth/{path}"), method.clone())).collect())
    }

    pub(super) async fn read(&self) -> Result<Option<LiveConfigItem>, ServerError> {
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
    pub(super) async fn with_live_names(&self) -> Result<ConfigItem, ServerError> {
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
    pub(super) async fn former_groups(&self) -> Result<Vec<(&String, Value)>, ServerError> {
        let mut groups = Vec::new();
        for name in &self.item.member_of {
            let group = self.identity(ConfigItemKind::Group, "name", name).await?;
            groups.extend(group.map(|group| (name, group)));
        }
        Ok(groups)
    }

    /// Returns whether a live group is the backed-up one, rather than another with its name.
    pub(super) fn is_same_group(&self, group: &Value) -> bool {
        self.item.group_ids.is_empty() || self.item.group_ids.contains(&text(&group["id"]))
    }

    /// Returns the reason for recreating the item, with its effects on groups.
    pub(super) async fn recreation_effects(&self) -> Result<String, ServerError> {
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
    pub(super) async fn obstacle(
        &self,
        live: Option<&LiveConfigItem>,
    ) -> Result<Option<String>, ServerError> {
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
        if live.is_none_or(|live| live.id != *id)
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
    pub(super) async fn write(&self, live: Option<&LiveConfigItem>) -> Result<(), ServerError> {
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
    pub(super) async fn link(
        &self,
        restored: &BTreeMap<String, String>,
    ) -> Result<(), ServerError> {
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
