//! Restores individual ACL policies, auth method roles, and identity entities and groups through
//! Vault's API, and reads each one back.

mod client;
mod identities;
mod identity_rules;
#[cfg(test)]
mod identity_rules_tests;

use std::collections::BTreeSet;

use backup::restore::{
    ConflictPolicy, FailureReason, ItemOutcome, ItemReport, OmissionReason, RestoreAction,
    WriteLog, WriteResult,
};
use futures::stream::{self, StreamExt, TryStreamExt};
use source_http::{BackedUpSource, ServerError, ServerPlanEntry, WriteFailure};
use vault_format::vault::{ConfigItem, ConfigItemKind, config_changes};

use self::client::ConfigItemClient;
use self::identities::IdentityClient;
use super::kv::{self, KvClient, MODIFIED};
use crate::api::closed_namespace;

const CALLS_AT_ONCE: usize = 8;

pub(super) struct PlannedConfigItem {
    pub(super) line: ServerPlanEntry,
    failure: Option<WriteFailure>,
    pub(super) item: ConfigItem,
    /// The item as Vault had it during planning.
    live: Option<ConfigItem>,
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

const fn is_identity(item: &ConfigItem) -> bool {
    matches!(item.kind, ConfigItemKind::Entity | ConfigItemKind::Group)
}

/// Refuses an item whose live state cannot be read. Other errors end the restore.
fn unreadable((path, item): (&str, &ConfigItem), error: &ServerError) -> Option<ServerPlanEntry> {
    let line =
        |cause: &str| ServerPlanEntry::new(path, item.kind.as_str(), RestoreAction::Refused, cause);
    if error.is_forbidden() {
        let cause = "the token lacks read permission on this item, sys/auth or identity/, update permission on identity/lookup/, or list permission on identity/mfa/login-enforcement";
        return Some(line(cause).because(FailureReason::Forbidden));
    }
    match kv::is_damaged(error) {
        true => Some(line(kv::DAMAGED)),
        false => closed_namespace(error, &item.namespace).map(|cause| line(&cause)),
    }
}

/// Returns the identity mounts of the items. The entities and groups of each are restored together.
fn identity_mounts<'a>(items: impl Iterator<Item = &'a ConfigItem>) -> BTreeSet<String> {
    items.filter(|item| is_identity(item)).map(|item| item.mount.clone()).collect()
}

/// Plans the items, of which those from newer backups come first. `globs` are the selecting patterns.
pub(super) async fn plan(
    vault: &KvClient,
    items: Vec<(String, ConfigItem)>,
    policy: ConflictPolicy,
    (now, globs, is_undo): (u64, &[String], bool),
) -> Result<Vec<PlannedConfigItem>, ServerError> {
    let (mut identities, others): (Vec<_>, Vec<_>) =
        items.into_iter().partition(|it| is_identity(&it.1));
    let others = stream::iter(others).map(|item| {
        let is_exact = globs.contains(&item.0);
        PlannedConfigItem::plan(vault, item, policy, (now, is_exact))
    });
    let mut all: Vec<_> = others.buffered(CALLS_AT_ONCE).try_collect().await?;
    for mount in identity_mounts(identities.iter().map(|it| &it.1)) {
        let own: Vec<_> = identities.extract_if(.., |it| it.1.mount == mount).collect();
        all.extend(IdentityClient { vault, mount: &mount }.plan(own, policy, is_undo).await?);
    }
    Ok(all)
}

impl PlannedConfigItem {
    /// Plans a policy or role.
    async fn plan(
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
            let changes = live.as_ref().map(|live| config_changes(&live.fields, &item.fields));
            if changes.as_ref().is_some_and(Vec::is_empty) {
                return Ok((line(RestoreAction::Unchanged, "matches the backup"), live));
            }
            let action = ServerPlanEntry::by_policy(policy);
            let line = match (client.obstacle(live.as_ref()).await?, changes) {
                (Some(cause), changes) if changes.is_none() || action != RestoreAction::Skip => {
                    line(RestoreAction::Refused, &cause)
                }
                (_, Some(changes)) => ServerPlanEntry { changes, ..line(action, "differs") },
                (_, None) if item.engine == "approle" => {
                    line(RestoreAction::Create, "missing; its secret IDs are not restored")
                }
                (_, None) => line(RestoreAction::Create, "missing"),
            };
            Ok::<_, ServerError>((line, live))
        };
        let (line, live) = match decide.await {
            Err(error) => (unreadable((&path, &item), &error).ok_or(error)?, None),
            Ok(decided) => decided,
        };
        let live = live.map(|live| ConfigItem { fields: live.fields, ..item.clone() });
        Ok(Self { line, failure: None, item, live })
    }

    fn client<'a>(&'a self, vault: &'a KvClient) -> ConfigItemClient<'a> {
        ConfigItemClient { vault, path: &self.line.path, item: &self.item }
    }

    /// Returns the live item for the safety file, if the restore overwrites it or an undo may
    /// delete it despite a refusal.
    pub(super) fn overwritten(&self) -> Option<ConfigItem> {
        let is_refused = self.line.action == RestoreAction::Refused && is_identity(&self.item);
        let is_saved = is_refused || self.line.action == RestoreAction::Overwrite;
        self.live.clone().filter(|_| is_saved)
    }

    /// Deletes the item, unless it has changed since planning.
    pub(super) async fn delete(&self, vault: &KvClient) -> Result<(), String> {
        if is_identity(&self.item) && self.live.is_none() {
            return Err(self.line.reason.clone());
        }
        let deleted = async {
            if let Some(live) = self.live.as_ref().filter(|live| is_identity(live)) {
                return IdentityClient { vault, mount: &live.mount }.delete(live).await;
            }
            let now = self.client(vault).read().await?;
            if now.as_ref().map(|it| &it.fields) != self.live.as_ref().map(|it| &it.fields) {
                return Ok(false);
            }
            vault.delete_path(&self.line.path).await.map(|()| true)
        };
        let is_deleted = deleted.await.map_err(|error| error.to_string())?;
        is_deleted.then_some(()).ok_or_else(|| MODIFIED.to_owned())
    }

    /// Writes a policy or role.
    async fn write(&self, vault: &KvClient, log: &WriteLog) -> Result<(), WriteFailure> {
        // These endpoints have no check-and-set. Reading again narrows the race window.
        let client = self.client(vault);
        let now = client.read().await?;
        if now.as_ref().map(|it| &it.fields) != self.live.as_ref().map(|it| &it.fields) {
            return Err(kv::KvWriteError::Modified.into());
        }
        self.logged(log, client.write(now.as_ref())).await
    }

    /// Runs one write to the item, and logs it.
    async fn logged(
        &self,
        log: &WriteLog,
        write: impl Future<Output = Result<(), ServerError>>,
    ) -> Result<(), WriteFailure> {
        let path = self.line.path.as_bytes();
        log.begin(path);
        let result = write.await;
        match &result {
            Ok(()) => log.finish(path, WriteResult::Written),
            Err(error) if error.is_rejection() => log.finish(path, WriteResult::Unchanged),
            Err(_) => {}
        }
        Ok(result?)
    }

    /// Returns whether Vault should now have the item as the backup does.
    fn is_expected(&self) -> bool {
        let action = self.line.action;
        self.failure.is_none() && (action.writes() || action == RestoreAction::Unchanged)
    }

    /// Returns the report of an expected item, given how Vault differs from it, and whether it was
    /// compared.
    fn report(&self, difference: Result<Option<String>, &ServerError>) -> (ItemReport, bool) {
        let line = &self.line;
        match difference {
            Err(error) => (line.report_with(ItemOutcome::NotCompared, error), false),
            Ok(Some(note)) => (line.report_with(ItemOutcome::NotEqual, note), true),
            Ok(None) if line.action == RestoreAction::Create => {
                (line.report_with(ItemOutcome::Created, &line.reason), true)
            }
            Ok(None) => (line.as_planned(), true),
        }
    }

    /// Reads a policy or role back.
    async fn verify(&self, vault: &KvClient) -> (ItemReport, bool) {
        let live = self.client(vault).read().await;
        self.report(live.as_ref().map(|live| match live {
            Some(live) => difference(&config_changes(&live.fields, &self.item.fields)),
            None => Some(MISSING.to_owned()),
        }))
    }
}

const MISSING: &str = "missing after the restore";

fn difference(changes: &[String]) -> Option<String> {
    let changes = Some(changes.join("; ")).filter(|it| !it.is_empty())?;
    Some(format!("Vault (-) differs from the backup (+): {changes}"))
}

/// Writes the policies and roles, and then the entities and groups.
pub(super) async fn apply(vault: &KvClient, all: &mut [PlannedConfigItem], log: &WriteLog) {
    for one in all.iter_mut().filter(|one| one.line.action.writes() && !is_identity(&one.item)) {
        one.failure = one.write(vault, log).await.err();
    }
    for mount in identity_mounts(all.iter().map(|one| &one.item)) {
        let own = all.iter_mut().filter(|one| one.line.action.writes() && one.item.mount == mount);
        IdentityClient { vault, mount: &mount }.apply(own.collect(), log).await;
    }
}

/// Reads the items back. Returns the report of each, and whether it was compared.
pub(super) async fn verify(vault: &KvClient, all: &[PlannedConfigItem]) -> Vec<(ItemReport, bool)> {
    let expected = || all.iter().filter(|one| one.is_expected());
    let others = stream::iter(expected().filter(|one| !is_identity(&one.item)));
    let mut reports: Vec<_> =
        others.map(|one| one.verify(vault)).buffered(CALLS_AT_ONCE).collect().await;
    for mount in identity_mounts(expected().map(|one| &one.item)) {
        let own = Vec::from_iter(expected().filter(|one| one.item.mount == mount));
        reports.extend(IdentityClient { vault, mount: &mount }.verify(&own).await);
    }
    reports.extend(all.iter().filter(|one| !one.is_expected()).map(|one| match &one.failure {
        Some(failure) => (one.line.report_failure(failure), false),
        None => (one.line.as_planned(), false),
    }));
    reports
}
