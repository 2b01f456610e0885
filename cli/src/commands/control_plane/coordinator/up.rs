//! `strongroom coordinator up`: the entry point of the Helm chart's coordinator pods.

use std::path::PathBuf;

use clap::Args;
use client::server::coordinator_pod::{self, PodConfig};
use client::{Error, Result};
use proto_types::Code;

use super::{RunArgs, serve};
use crate::context::Context;

/// Arguments of `coordinator up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// The pod.json that the Helm chart renders
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Directory for the coordinator's files, on the pod's persistent volume
    #[arg(long, value_name = "DIR", required_unless_present_any = ["check", "check_upgrade"])]
    pub dir: Option<PathBuf>,
    /// Name of this pod
    #[arg(long, value_name = "NAME", env = "POD_NAME", required_unless_present_any = ["check", "check_upgrade"])]
    pub pod_name: Option<String>,
    /// Only check that all replicas are ready, as `helm test` does
    #[arg(long, conflicts_with = "dir")]
    pub check: bool,
    /// Only check that a rolling update keeps the quorum, as `helm upgrade` does
    #[arg(long, conflicts_with_all = ["dir", "check"])]
    pub check_upgrade: bool,
}

#[derive(serde::Serialize)]
struct CheckView {
    ready: Vec<String>,
}

pub(super) async fn run(arguments: UpArgs, context: &Context) -> Result<()> {
    let config = PodConfig::load(&arguments.config)?;
    let (Some(directory), Some(name)) = (arguments.dir, arguments.pod_name) else {
        let ready = match arguments.check_upgrade {
            true => coordinator_pod::check_upgrade(&config).await?,
            false => coordinator_pod::check(&config).await?,
        };
        let names = if ready.is_empty() { "none".to_owned() } else { ready.join(", ") };
        return context.screen.show(&CheckView { ready }, |_| format!("Ready: {names}\n"));
    };
    let pod = config.pod(&name)?;
    let path = coordinator_pod::prepare(&pod, &directory, &context.env).await?;
    let arguments = RunArgs { config: Some(path), stop_with_stdin: false };
    let host_cluster = Some(coordinator_pod::host_cluster().await);
    let served = serve(&arguments, host_cluster, context, async |fleet, control| {
        match coordinator_pod::supervise(&pod, fleet, control, &context.env).await {}
    });
    served.await.map_err(|error| with_pod_remedy(error, &name))
}

/// Translates the advice for a coordinator that has to rejoin to the steps in Kubernetes.
fn with_pod_remedy(error: Error, pod: &str) -> Error {
    let replace =
        format!("delete the PVC data-{pod} and then this pod, which rejoins automatically");
    match error.code() {
        // A coordinator exits with this code only after its removal.
        Code::PermissionDenied => {
            Error::new(error.code(), format!("coordinator {pod} was removed from the fleet"))
                .with_remedy(format!("lower the Helm value `replicas`, or {replace}"))
        }
        Code::Damaged => error.with_remedy(format!(
            "to rejoin as a new coordinator, run `strongroom node remove {pod}`, {replace}"
        )),
        _ => error,
    }
}
