//! Lists, erases and keeps the volumes of deleted PVCs. It needs a kubeconfig, and no coordinator.

use jiff::Timestamp;
use proto_types::Code;
pub use source_kubernetes::volume_bin::{VolumeAction, VolumePlan, VolumeState, VolumeView};
use source_kubernetes::{KubeApi, KubeConnection};

use crate::{Error, Result};

/// Reads a cluster's volumes, and plans an action. [`VolumePlan::apply`] performs it.
#[proto::boxed]
pub async fn plan_volumes(
    connection: &KubeConnection,
    action: VolumeAction,
    now: Timestamp,
) -> Result<VolumePlan> {
    let api = KubeApi::connect(connection).await?;
    let plan = VolumePlan::read(api, action.clone(), now).await?;
    let found = plan.views(false);
    if let VolumeAction::Erase(names) | VolumeAction::Keep(names, _) = &action
        && let Some(name) = names.iter().find(|name| found.iter().all(|it| it.name != **name))
    {
        let message = format!("cluster {} has no volume {name:?}", plan.cluster().0);
        return Err(Error::new(Code::NothingMatches, message)
            .with_remedy("pass the name of a PV, as `strongroom volumes list` shows it"));
    }
    Ok(plan)
}
