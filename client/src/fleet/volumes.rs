//! Lists, erases and keeps the volumes of deleted PVCs. It needs a kubeconfig, and no coordinator.

use jiff::Timestamp;
use proto_types::Code;
pub use source_kubernetes::volume_bin::{VolumeAction, VolumePlan, VolumeState, VolumeView};
use source_kubernetes::{KubeApi, KubeConnection};

use crate::{Error, Result};

/// Plans an action on the named volumes, or else on all. [`VolumePlan::apply`] performs it.
#[proto::boxed]
pub async fn plan_volumes(
    connection: &KubeConnection,
    action: VolumeAction,
    names: Option<&[String]>,
    now: Timestamp,
) -> Result<VolumePlan> {
    let plan = VolumePlan::read(KubeApi::connect(connection).await?, action, names, now).await?;
    let is_missing = |name: &&String| plan.volumes.iter().all(|it| it.name != **name);
    if let Some(name) = names.unwrap_or_default().iter().find(is_missing) {
        let message = format!("cluster {} has no volume {name:?}", plan.cluster);
        return Err(Error::new(Code::NothingMatches, message)
            .with_remedy("pass the name of a PV, as `strongroom volumes list` shows it"));
    }
    Ok(plan)
}
