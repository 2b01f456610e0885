//! Reads and writes the entities and groups of one namespace, as [`decide`] prescribes.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{ConflictPolicy, ItemReport, OmissionReason, RestoreAction, WriteLog};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use source_http::{ServerError, ServerPlanEntry, WriteFailure};
use vault_format::vault::{
    ConfigFields, ConfigItem, GroupMembership, IdentityGraph, VaultIdentity, config_changes,
};

use super::identity_rules::{
    IdentityDecision, IdentitySurvey, IdentityWrite, Verdict, backed_up, decide, describe,
};
use super::{CALLS_AT_ONCE, MISSING, PlannedConfigItem, difference, unreadable};
use crate::name_list::list;
use crate::restore::kv::{KvClient, KvWriteError};

#[derive(Deserialize)]
struct Answer<T> {
    data: T,
}

/// A request for an entity or group: whether it is a group, and its ID, name or alias.
type Query = (bool, &'static str, String);

pub(super) struct IdentityClient<'a> {
    pub(super) vault: &'a KvClient,
    /// Path of the identity mount, including the namespace.
    pub(super) mount: &'a str,
}

fn strings(value: &Value) -> impl Iterator<Item = String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

const fn member_field(is_nested: bool) -> &'static str {
    if is_nested { "member_group_ids" } else { "member_entity_ids" }
}

/// Returns the aliases of a live entity or group, each with its `ACCESSOR/NAME`.
fn aliases(data: &Value) -> impl Iterator<Item = (String, &Value)> {
    let all = data["aliases"].as_array().into_iter().flatten().chain([&data["alias"]]);
    all.filter_map(|it| {
        Some((format!("{}/{}", it["mount_accessor"].as_str()?, text(&it["name"])), it))
    })
}

/// Decodes a live entity or group, without its memberships.
fn decode(is_group: bool, data: &Value, accessors: &BTreeSet<String>) -> VaultIdentity {
    let map = |value: &Value| -> BTreeMap<String, String> {
        serde_json::from_value(value.clone()).unwrap_or_default()
    };
    // An alias of a disabled auth method has no effect, and backups omit it too.
    let active = aliases(data).filter(|it| accessors.contains(&text(&it.1["mount_accessor"])));
    VaultIdentity {
        name: text(&data["name"]),
        is_group,
        is_external: data["type"] == "external",
        is_disabled: data["disabled"] == true,
        policies: strings(&data["policies"]).collect(),
        metadata: map(&data["metadata"]),
        aliases: active.map(|(key, it)| (key, map(&it["custom_metadata"]))).collect(),
        memberships: BTreeSet::new(),
    }
}

/// Returns the fields that a plan shows for the entity or group with an ID.
fn shown(
    (id, own): (&str, &VaultIdentity),
    live: &IdentityGraph,
    item: &ConfigItem,
) -> ConfigFields {
    let all = || own.memberships.iter();
    let groups = all().filter(|it| it.member == id).map(|it| describe(&it.group, live, item));
    let members = all().filter(|it| it.group == id).map(|it| describe(&it.member, live, item));
    let fields = json!({"policies": own.policies, "metadata": own.metadata, "aliases": own.aliases,
        "disabled": own.is_disabled, "member_of": Vec::from_iter(groups), "members": Vec::from_iter(members)});
    serde_json::from_value(fields).unwrap_or_default()
}

/// Returns the plan of one item.
fn planned(
    (path, item): (&str, &ConfigItem),
    verdict: &Verdict,
    (survey, decision): &(IdentitySurvey, IdentityDecision),
    policy: ConflictPolicy,
) -> PlannedConfigItem {
    let graph = &survey.graph;
    let id = decision.namesakes.get(&item.id).unwrap_or(&item.id);
    let live = graph.identities.get(id).map(|now| ConfigItem {
        id: id.clone(),
        fields: shown((id, now), graph, item),
        member_of: BTreeSet::new(),
        identity: Some(now.clone()),
        ..item.clone()
    });
    let wanted = decision.wanted.get(&item.id);
    let fields = wanted.map(|own| shown((&item.id, own), graph, item)).unwrap_or_default();
    let changes = live.iter().zip(wanted).flat_map(|it| config_changes(&it.0.fields, &fields));
    let changes: Vec<String> = changes.collect();
    let line =
        |action, reason: &str| ServerPlanEntry::new(path, item.kind.as_str(), action, reason);
    let line = match verdict {
        Verdict::Unchanged => line(RestoreAction::Unchanged, "matches the backup"),
        Verdict::Create => {
            let groups = list(strings(&fields["member_of"]));
            let groups = groups.map(|all| format!("; it rejoins {all}")).unwrap_or_default();
            line(RestoreAction::Create, &format!("missing; Vault assigns it a new ID{groups}"))
        }
        Verdict::Overwrite | Verdict::Keep => {
            ServerPlanEntry { changes, ..line(ServerPlanEntry::by_policy(policy), "differs") }
        }
        Verdict::Renamed(name) => ServerPlanEntry {
            left_out: Some(OmissionReason::Renamed),
            ..line(RestoreAction::Skip, &format!("it was renamed to {name}"))
        },
        Verdict::Refused(cause) => {
            let mut fields = item.fields.clone();
            fields.entry("member_of".to_owned()).or_insert_with(|| json!(item.member_of));
            let fields = config_changes(&ConfigFields::new(), &fields);
            let has = list(fields.iter().map(|it| it.trim_start_matches("+ ")));
            let has = has.unwrap_or_else(|| "only its name".to_owned());
            let reason = format!("{cause}. The backup has {has}");
            ServerPlanEntry { changes, ..line(RestoreAction::Refused, &reason) }
        }
    };
    let item = ConfigItem { identity: wanted.cloned(), ..item.clone() };
    PlannedConfigItem { line, failure: None, item, live }
}

impl IdentityClient<'_> {
    fn path(&self, is_group: bool, id: &str) -> String {
        format!("{}{}/id/{id}", self.mount, if is_group { "group" } else { "entity" })
    }

    fn namespace(&self) -> &str {
        self.mount.strip_suffix("identity/").unwrap_or_default()
    }

    /// Sends a POST request. Returns the `data` of the response, if it has a body.
    async fn post(&self, path: &str, body: &Value) -> Result<Option<Value>, ServerError> {
        let answer = self.vault.server.post(path, Some(&self.vault.token), body).await?.ok()?;
        match answer.body.is_empty() {
            true => Ok(None),
            false => Ok(answer.json::<Answer<Option<Value>>>()?.data),
        }
    }

    async fn find(&self, (is_group, by, key): Query) -> Result<Option<(bool, Value)>, ServerError> {
        let lookup = format!("{}lookup/{}", self.mount, if is_group { "group" } else { "entity" });
        let found = match (by, key.split_once('/')) {
            ("id", _) => self.vault.data(&self.path(is_group, &key)).await?,
            ("alias", Some((accessor, name))) => {
                let query = json!({"alias_mount_accessor": accessor, "alias_name": name});
                self.post(&lookup, &query).await?
            }
            _ => self.post(&lookup, &json!({"name": key})).await?,
        };
        Ok(found.map(|data| (is_group, data)))
    }

    async fn accessors(&self) -> Result<BTreeSet<String>, ServerError> {
        let path = format!("{}sys/auth", self.namespace());
        let answer = self.vault.server.get(&path, Some(&self.vault.token)).await?;
        let methods = answer.json::<Answer<BTreeMap<String, Value>>>()?.data;
        Ok(methods.values().map(|method| text(&method["accessor"])).collect())
    }

    async fn survey(&self, items: &[&ConfigItem]) -> Result<IdentitySurvey, ServerError> {
        let (accessors, mut pending) = (self.accessors().await?, BTreeSet::<Query>::new());
        for (id, own) in items.iter().filter_map(|item| Some((&item.id, backed_up(item)?))) {
            let is_group = own.is_group;
            pending.extend([(is_group, "id", id.clone()), (is_group, "name", own.name.clone())]);
            pending.extend(own.aliases.keys().map(|key| (is_group, "alias", key.clone())));
            for it in &own.memberships {
                pending.insert((true, "id", it.group.clone()));
                pending.insert((it.is_nested, "id", it.member.clone()));
            }
        }
        let (mut graph, mut memberships) = (IdentityGraph::default(), BTreeSet::new());
        let mut asked = BTreeSet::new();
        while !pending.is_empty() {
            let queries = std::mem::take(&mut pending).into_iter();
            let queries = Vec::from_iter(queries.filter(|it| asked.insert(it.clone())));
            let found = stream::iter(queries).map(|query| self.find(query));
            let found: Vec<_> = found.buffered(CALLS_AT_ONCE).try_collect().await?;
            for (is_group, data) in found.into_iter().flatten() {
                let id = text(&data["id"]);
                for field in ["direct_group_ids", "parent_group_ids", member_field(true)] {
                    pending.extend(strings(&data[field]).map(|group| (true, "id", group)));
                }
                for is_nested in [false, true] {
                    let members = strings(&data[member_field(is_nested)]);
                    memberships.extend(members.map(|member| GroupMembership {
                        group: id.clone(),
                        is_nested,
                        member,
                    }));
                }
                graph.identities.insert(id, decode(is_group, &data, &accessors));
            }
        }
        memberships.into_iter().for_each(|membership| graph.connect(membership));
        let mut enforced = BTreeMap::new();
        if items.iter().any(|item| !graph.identities.contains_key(&item.id)) {
            let KvClient { server, token, .. } = self.vault;
            let path = format!("{}mfa/login-enforcement", self.mount);
            let request = server.request(http::Method::GET, &path, Some(token));
            let answer = request.query("list", true).send().await?;
            if !answer.is_not_found() {
                let data = answer.json::<Answer<Value>>()?.data;
                for (name, it) in data["key_info"].as_object().into_iter().flatten() {
                    let ids = strings(&it["identity_entity_ids"])
                        .chain(strings(&it["identity_group_ids"]));
                    enforced.extend(ids.map(|id| (id, name.clone())));
                }
            }
        }
        Ok(IdentitySurvey { graph, accessors, enforced })
    }

    async fn examine(
        &self,
        items: &[&ConfigItem],
        policy: ConflictPolicy,
    ) -> Result<(IdentitySurvey, IdentityDecision), ServerError> {
        let survey = self.survey(items).await?;
        let decision = decide(items, &survey, policy);
        Ok((survey, decision))
    }

    pub(super) async fn plan(
        &self,
        items: Vec<(String, ConfigItem)>,
        policy: ConflictPolicy,
        is_undo: bool,
    ) -> Result<Vec<PlannedConfigItem>, ServerError> {
        let examined = async {
            if let Some(cause) = self.vault.missing_namespace(self.namespace()).await? {
                return Ok(Err(cause));
            }
            self.examine(&Vec::from_iter(items.iter().map(|it| &it.1)), policy).await.map(Ok)
        };
        let examined: Result<Result<_, String>, ServerError> = examined.await;
        let plan = |(at, (path, item)): (usize, (String, ConfigItem))| {
            let line = match &examined {
                Ok(Ok(facts)) => {
                    let mut one = planned((&path, &item), &facts.1.verdicts[at], facts, policy);
                    // Only an undo saves or deletes an item that it does not overwrite.
                    one.live.take_if(|_| !is_undo && !one.line.action.writes());
                    return Some(one);
                }
                Ok(Err(cause)) => {
                    ServerPlanEntry::new(&path, item.kind.as_str(), RestoreAction::Refused, cause)
                }
                Err(error) => unreadable((&path, &item), error)?,
            };
            Some(PlannedConfigItem { line, failure: None, item, live: None })
        };
        match items.into_iter().enumerate().map(plan).collect::<Option<Vec<_>>>() {
            Some(all) => Ok(all),
            None => examined.map(|_| Vec::new()),
        }
    }

    /// Runs one write. `ids` has the new ID of each item that was recreated.
    async fn write(
        &self,
        (item, is_missing): (&ConfigItem, bool),
        write: &IdentityWrite,
        ids: &mut BTreeMap<String, String>,
    ) -> Result<(), ServerError> {
        let Some(own) = backed_up(item) else { return Ok(()) };
        let live_id = |id: &String| ids.get(id).unwrap_or(id).clone();
        let (id, folder) = (live_id(&item.id), format!("{}{}", self.mount, own.kind()));
        let path = self.path(own.is_group, &id);
        match write {
            IdentityWrite::Fields => {
                let mut body = json!({"policies": own.policies, "metadata": own.metadata});
                match own.is_group {
                    true => {
                        body["type"] = json!(if own.is_external { "external" } else { "internal" })
                    }
                    false => body["disabled"] = json!(own.is_disabled),
                }
                if !is_missing {
                    return self.vault.post(&path, &body).await;
                }
                body["name"] = json!(own.name);
                let created = self.post(&folder, &body).await?.unwrap_or_default();
                ids.extend(created["id"].as_str().map(|new| (id, new.to_owned())));
                Ok(())
            }
            IdentityWrite::Alias { key, is_added: true } => {
                let (accessor, name) = key.split_once('/').unwrap_or_default();
                let body = json!({"name": name, "mount_accessor": accessor, "canonical_id": id,
                    "custom_metadata": own.aliases.get(key)});
                self.vault.post(&format!("{folder}-alias"), &body).await
            }
            IdentityWrite::Alias { key, is_added: false } => {
                let data = self.vault.data(&path).await?.unwrap_or_default();
                let Some((_, alias)) = aliases(&data).find(|it| it.0 == *key) else {
                    return Ok(());
                };
                self.vault.delete_path(&format!("{folder}-alias/id/{}", text(&alias["id"]))).await
            }
            IdentityWrite::Members { memberships, is_added } => {
                let field = member_field(memberships[0].is_nested);
                let path = self.path(true, &live_id(&memberships[0].group));
                let answer = self.vault.server.get(&path, Some(&self.vault.token)).await?;
                let now =
                    BTreeSet::from_iter(strings(&answer.json::<Answer<Value>>()?.data[field]));
                let changed = BTreeSet::from_iter(memberships.iter().map(|it| live_id(&it.member)));
                let members = if *is_added { &now | &changed } else { &now - &changed };
                self.vault.post(&path, &json!({field: members})).await
            }
        }
    }

    /// Writes the items. The decision holds only for all of them together, so the first failure ends
    /// the writes.
    pub(super) async fn apply(&self, mut all: Vec<&mut PlannedConfigItem>, log: &WriteLog) {
        if all.is_empty() {
            return;
        }
        let written = async {
            // These endpoints have no check-and-set. Deciding again narrows the race window.
            let items = Vec::from_iter(all.iter().map(|one| &one.item));
            let (survey, decision) = self.examine(&items, ConflictPolicy::Overwrite).await?;
            let is_as_planned = all.iter().zip(&decision.verdicts).all(|(one, verdict)| {
                let planned = one.live.as_ref().and_then(backed_up);
                verdict.writes() && survey.graph.identities.get(&one.item.id) == planned
            });
            if !is_as_planned {
                return Err(WriteFailure::from(KvWriteError::Modified));
            }
            let mut ids = BTreeMap::new();
            for (at, write) in &decision.writes {
                let one = &*all[*at];
                let write = self.write((&one.item, one.live.is_none()), write, &mut ids);
                one.logged(log, write).await.map_err(|failure| {
                    failure.during(&format!(
                        "undo this restore before you repeat it, because it stopped at {}",
                        one.line.path
                    ))
                })?;
            }
            Ok(())
        };
        let written: Result<(), WriteFailure> = written.await;
        if let Err(WriteFailure { reason, note }) = written {
            for one in &mut all {
                one.failure = Some(WriteFailure { reason, note: note.clone() });
            }
        }
    }

    /// Reads the items back. They are equal if another restore would change nothing.
    pub(super) async fn verify(&self, all: &[&PlannedConfigItem]) -> Vec<(ItemReport, bool)> {
        let (items, policy) =
            (Vec::from_iter(all.iter().map(|one| &one.item)), ConflictPolicy::Overwrite);
        let examined = self.examine(&items, policy).await;
        let report = |(at, one): (usize, &&PlannedConfigItem)| {
            one.report(examined.as_ref().map(|facts| {
                let verdict = &facts.1.verdicts[at];
                let again = planned((&one.line.path, &one.item), verdict, facts, policy).line;
                match verdict {
                    Verdict::Unchanged => None,
                    Verdict::Create => Some(MISSING.to_owned()),
                    _ => difference(&again.changes).or(Some(again.reason)),
                }
            }))
        };
        all.iter().enumerate().map(report).collect()
    }

    /// Deletes an item, and returns whether it was still as `planned`. Its memberships do not count,
    /// because undoing the other items changes them.
    pub(super) async fn delete(&self, planned: &ConfigItem) -> Result<bool, ServerError> {
        let Some(own) = backed_up(planned) else { return Ok(false) };
        let (path, accessors) = (self.path(own.is_group, &planned.id), self.accessors().await?);
        let now = self.vault.data(&path).await?.map(|data| decode(own.is_group, &data, &accessors));
        if now != Some(VaultIdentity { memberships: BTreeSet::new(), ..own.clone() }) {
            return Ok(false);
        }
        self.vault.delete_path(&path).await.map(|()| true)
    }
}
