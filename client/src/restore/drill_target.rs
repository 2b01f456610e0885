//! Refuses an enrolled cluster as the target of a drill.

use backup::store::BackupSelector;
use backup::text::escape::plain;
use proto::v1::tasks_client::TasksClient;
use proto::v1::{self, ReadPurpose};
use proto_types::Code;
use source_kubernetes::restore::ScratchCluster;

use super::drill::RestoreDrillRequest;
use crate::backup::BackupKey;
use crate::name_list::first_names;
use crate::{Client, Error, Result};

const USE_SCRATCH_CLUSTER: &str = "pass the kubeconfig or --context of a scratch cluster";

impl Client {
    /// Fails if the target is an enrolled cluster, or could be one and the user has not named it.
    pub(super) async fn require_scratch_cluster(
        &self,
        request: &RestoreDrillRequest,
        key: &BackupKey,
        scratch: &ScratchCluster,
    ) -> Result<()> {
        let (backup, clusters) = (&request.backup, self.clusters(false).await?);
        let message = v1::CheckDrillTargetRequest { kube_system_uid: scratch.uid.clone() };
        let checked = rpc!(self, "checking the target", TasksClient::check_drill_target, message);
        let mut check = checked.await?;
        if check.enrolled {
            return Err(protected_error(&scratch.name, &check.cluster));
        }
        // The coordinators learn of a rebuilt cluster only from current agents. The target itself
        // and the newest backup can reveal it too.
        self.require_no_agent(scratch).await?;
        let drilled = clusters.iter().find(|cluster| cluster.name == backup.cluster);
        let newest = drilled.map(|cluster| cluster.head_sequence);
        if backup.sequence.is_none_or(|sequence| Some(sequence.get()) == newest) {
            // The UID in the drilled backup is checked when it is opened.
            check.clusters_without_uid.retain(|name| *name != backup.cluster);
        } else {
            match self.is_in_newest_backup(&backup.cluster, key, scratch).await {
                Ok(true) => return Err(protected_error(&scratch.name, &backup.cluster)),
                Ok(false) => {}
                Err(error) => self.observer().warn(&format!(
                    "cannot compare the target with the cluster in the newest backup: {}",
                    error.cli_message()
                )),
            }
        }
        require_confirmation(&check, request.into_cluster.as_deref(), &scratch.name)
    }

    async fn require_no_agent(&self, scratch: &ScratchCluster) -> Result<()> {
        let target = plain(&scratch.name);
        let secret = match scratch.find_agent_identity().await {
            Ok(None) => return Ok(()),
            Ok(Some(secret)) => plain(&secret),
            Err(failure) if failure.code() == Code::PermissionDenied => {
                self.observer().warn(&format!(
                    "cannot check whether an agent is enrolled in {target:?}: you may not list \
                     its Secrets"
                ));
                return Ok(());
            }
            Err(failure) => return Err(failure.into()),
        };
        let message = format!(
            "cannot run the drill in {target:?}: the Secret {secret} holds the identity of an \
             enrolled strongroom agent; nothing was changed"
        );
        Err(Error::new(Code::WrongCluster, message).with_remedy(USE_SCRATCH_CLUSTER))
    }

    async fn is_in_newest_backup(
        &self,
        cluster: &str,
        key: &BackupKey,
        scratch: &ScratchCluster,
    ) -> Result<bool> {
        let found = self.locate(cluster, BackupSelector::Newest, ReadPurpose::Read).await?;
        let opened = found.open(key, &self.session).await?;
        Ok(scratch.is_origin_of(&opened).await?)
    }
}

/// Returns the error for an enrolled target. `cluster` is empty if the user may not see it.
pub(super) fn protected_error(target: &str, cluster: &str) -> Error {
    let cluster = match cluster {
        "" => "a cluster outside your cluster limit".to_owned(),
        name => format!("cluster {}", plain(name)),
    };
    let message = format!(
        "cannot run the drill in {:?}: the fleet protects it as {cluster}; nothing was changed",
        plain(target)
    );
    Error::new(Code::WrongCluster, message).with_remedy(USE_SCRATCH_CLUSTER)
}

/// Fails if the user has named another target, or none although a cluster without a UID could be it.
fn require_confirmation(
    check: &v1::CheckDrillTargetResponse,
    into_cluster: Option<&str>,
    target: &str,
) -> Result<()> {
    let visible = &check.clusters_without_uid;
    let mut unknown = Vec::from_iter((!visible.is_empty()).then(|| plain(&first_names(visible))));
    if check.hidden_clusters_without_uid {
        unknown.push("clusters outside your cluster limit".to_owned());
    }
    let target_name = plain(target);
    let (message, remedy) = match into_cluster {
        Some(name) if name != target => (
            format!("--into-cluster is {name:?}, but the kubeconfig points to {target_name:?}"),
            "correct --into-cluster, or use another kubeconfig context".to_owned(),
        ),
        None if !unknown.is_empty() => (
            format!(
                "cannot verify that {target_name:?} is a scratch cluster: the fleet has no \
                 kube-system UID for {}; nothing was changed",
                unknown.join(", or for ")
            ),
            format!("if it is none of these clusters, pass --into-cluster {target_name}"),
        ),
        _ => return Ok(()),
    };
    Err(Error::new(Code::WrongCluster, message).with_flags().with_remedy(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_cluster_without_uid_requires_confirmation() {
        let check = v1::CheckDrillTargetResponse {
            hidden_clusters_without_uid: true,
            ..Default::default()
        };
        for (named, is_allowed) in [(None, false), (Some("other"), false), (Some("test"), true)] {
            assert_eq!(require_confirmation(&check, named, "test").is_ok(), is_allowed);
        }
    }
}
