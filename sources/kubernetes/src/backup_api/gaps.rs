//! Explains why a backup may lack objects that the cluster had, so that an empty answer is never
//! mistaken for a fact.

use super::BackupApi;
use crate::objects::generated;
use crate::{KindName, KubeSelectionPolicy, ObjectName};

/// A placeholder for a namespace or an object that no pattern names.
const UNNAMED: &str = "\u{1}";

impl BackupApi {
    /// Returns why the named object, or a part of a list, may be missing.
    pub(super) fn gap(
        &self,
        kind: &KindName,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Option<String> {
        let (backup, recorded) = (&self.backup, self.catalog.selection());
        if recorded.is_some_and(|it| it.is_unlisted(kind)) {
            return Some(format!(
                "the agent could not list {kind} for {backup}, so objects may be missing or outdated"
            ));
        }
        let policy = recorded.and_then(|it| it.policy()).unwrap_or_default().0;
        let is_namespaced = !self.resources.is_cluster_scoped(kind);
        let labels = recorded.map_or("", |it| it.labels.trim());
        let excludes = self.catalog.configured_excludes();
        let reason = if !policy.lists(kind) {
            format!("the agent does not back up {kind}")
        } else if leaves_out((&policy, excludes), (kind, is_namespaced), namespace, name) {
            "the agent's include and exclude patterns leave out such objects".to_owned()
        } else if !labels.is_empty() {
            format!("the agent backs up only objects with the labels {labels}")
        } else if policy.everything || !generated::may_omit(kind, namespace, name) {
            return None;
        } else if kind.is("apps", "ReplicaSet") || kind.is("apps", "ControllerRevision") {
            "backups omit generated revisions. For a workload's history, run `strongroom history`"
                .to_owned()
        } else {
            format!("backups omit the {} objects that the cluster generates", kind.kind)
        };
        Some(format!("{backup} may lack objects that the cluster had: {reason}"))
    }
}

/// Returns whether the patterns reject an object that the request could have returned.
fn leaves_out<'a>(
    (policy, mut excludes): (&KubeSelectionPolicy, impl Iterator<Item = &'a str>),
    (kind, is_namespaced): (&KindName, bool),
    namespace: Option<&str>,
    name: Option<&str>,
) -> bool {
    let is_rejected = |any_namespace: &str, any_name: &str| {
        let namespace = is_namespaced.then(|| namespace.unwrap_or(any_namespace).to_owned());
        let name = name.unwrap_or(any_name).to_owned();
        !policy.selection.chooses(&ObjectName { kind: kind.clone(), namespace, name }.path())
    };
    // The components of an exclude pattern are examples of what it matches.
    is_rejected(UNNAMED, UNNAMED)
        || excludes.any(|glob| {
            let parts: Vec<&str> = glob.trim_matches('/').split('/').collect();
            // A single word nearly always means a namespace.
            let may_be_name = parts.len() > 1 || kind.is("", "Namespace") || glob.contains('*');
            let name = parts.last().filter(|_| may_be_name).unwrap_or(&UNNAMED);
            parts.iter().any(|part| is_rejected(part, name))
        })
}
