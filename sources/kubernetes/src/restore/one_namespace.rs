//! Plans a restore that has the permissions of one namespace's ServiceAccount.

use backup::opened::OpenedBackup;
use backup::restore::{RestoreError, RestoreOptions};

use super::{
    KubeOptions, KubernetesRestore, KubernetesTarget, PlannedObject, RestoreCaller, quoted,
};

use crate::{ApiFailure, KindName, KubeApi, KubeConnection, ObjectName};

/// Returns the command that restores objects in one namespace, given by their paths.
pub(crate) fn admin_command(backup: &str, paths: &[String]) -> String {
    let objects: Vec<ObjectName> =
        paths.iter().filter_map(|it| ObjectName::parse(it.as_bytes())).collect();
    let namespace = objects.first().and_then(|it| it.namespace.as_deref()).unwrap_or_default();
    // The name of a Role can have any character.
    let names: String = objects.iter().map(|it| format!("{} ", quoted(&it.reference()))).collect();
    format!("strongroom restore {names}-n {namespace} --backup {backup}")
}

/// Plans to restore `backup`, which has only objects in the account's namespace. `agent` is a client
/// for `connection`, and may impersonate the account.
pub(crate) async fn plan_in_namespace<'p>(
    agent: &KubeApi,
    connection: &KubeConnection,
    [namespace, account]: [&str; 2],
    backup: &'p OpenedBackup,
    request: RestoreOptions,
) -> Result<KubernetesRestore<'p>, RestoreError> {
    let target = KubernetesTarget { connection: connection.clone(), ..KubernetesTarget::default() };
    let account = format!("system:serviceaccount:{namespace}:{account}");
    let options =
        KubeOptions { caller: RestoreCaller::Team { account }, ..target.options(request) };
    let mut restore = target.plan_with(backup, options).await?;
    let plan = &mut restore.plan;
    // Operator rules can involve other objects, and the account may have cluster-wide permissions.
    let deleted = plan.deletions.iter().map(|it| &it.name);
    let paused = plan.status_pauses.iter().map(|it| &it.name);
    let mut changed = plan.objects.iter().map(|it| &it.name).chain(deleted).chain(paused);
    if changed.any(|name| name.namespace.as_deref() != Some(namespace)) {
        let problem = "the restore would change an object outside its namespace";
        return Err(ApiFailure::Invalid(problem.to_owned()).into());
    }
    let Some(volumes) = plan.kinds.get(&KindName::new("", "PersistentVolume")) else {
        return Ok(restore);
    };
    let mut pending = Vec::new();
    let is_unbound = |claim: &&PlannedObject| {
        claim.action.writes()
            && claim
                .target
                .live
                .as_ref()
                .is_none_or(|it| it.value()["spec"]["volumeName"].is_null())
    };
    for claim in plan.objects.iter().filter(is_unbound) {
        let Some(volume) = claim.volume() else { continue };
        let volume = volumes.read(agent, &volumes.object(None, &volume)).await;
        if !volume.is_ok_and(|it| it["spec"]["claimRef"]["uid"].is_null()) {
            plan.pending_claims.insert(claim.name.clone());
            pending.push(claim.path.clone());
        }
    }
    if !pending.is_empty() {
        let command = admin_command(&backup.info().id().to_string(), &pending);
        let claims = pending.join(", ");
        plan.warnings.insert(0, format!("{claims} stays Pending until a cluster admin reattaches its volume with `{command} --reattach-volumes`"));
    }
    Ok(restore)
}

impl KubernetesRestore<'_> {
    /// Returns the paths of the written objects, if only a cluster admin can make that safe.
    pub(crate) fn paths_for_admin(&self) -> Option<Vec<String>> {
        let written = self.plan.objects.iter().filter(|it| it.is_written_or_resumed());
        self.plan.volumes.safety.needs_admin.then(|| written.map(|it| it.path.clone()).collect())
    }

    /// Adds a warning to the plan.
    pub(crate) fn warn(&mut self, warning: &str) {
        self.plan.warnings.push(warning.to_owned());
    }
}
