//! Runs an agent in a Kubernetes pod that has no persistent volume.
//!
//! The agent's identity and its cluster key are in two Secrets. If there is no identity yet, the
//! agent enrolls with the mounted token. It keeps watching that file for a new token while it runs.

mod config;
mod enroller;
mod fingerprint;
mod record;

use std::path::Path;

use ::agent::keys::identity_secret::IdentitySecret;
use backup::text::escape;
use proto::env::Env;
use proto_types::Code;
use tokio_util::sync::CancellationToken;

pub use self::config::AgentPodConfig;
use self::enroller::Enroller;
pub use self::fingerprint::signing_key_fingerprint;
use crate::files::private;
use crate::server::agent_enrollment::{CONFIG, STATE};
use crate::{Error, Result};

/// An empty file that marks a directory whose content is only a copy of the Secrets.
const MARKER: &str = ".agent-up";

/// Enrolls the agent if necessary, and runs it in `directory` until `shutdown` is canceled.
///
/// # Errors
/// Fails if the configuration or the token is invalid, or the agent cannot continue. It waits for a
/// missing token, an unreachable server and approval.
#[proto::boxed]
pub async fn run(
    pod: &AgentPodConfig,
    directory: &Path,
    env: &Env,
    shutdown: CancellationToken,
) -> Result<()> {
    prepare_directory(directory)?;
    let identity =
        IdentitySecret::connect(directory, &pod.identity_secret(), &pod.key_secret()).await?;
    let mut enroller = Enroller::new(pod, identity.clone(), env);
    let Some(record) = shutdown.run_until_cancelled(enroller.load_or_enroll()).await else {
        return Ok(());
    };
    let record = record?;
    let path = directory.join(CONFIG);
    let text = pod.agent_toml(&record.cluster, &record.coordinators)?;
    backup::files::replace(&path, text.as_bytes())?;
    let config = ::agent::config::Config::load(&path)?;

    let stop = shutdown.child_token();
    let (agent, watcher) = tokio::join!(
        async {
            let _stop_watcher = stop.clone().drop_guard();
            ::agent::run_in_pod(config, identity, env.clone(), stop.clone()).await
        },
        async {
            let _stop_agent = stop.clone().drop_guard();
            stop.run_until_cancelled(enroller.watch_token()).await
        },
    );
    agent?;
    watcher.map_or(Ok(()), Err)
}

/// Creates the directory. Rejects one with other content, which may be the only copy of an agent's
/// keys and would be overwritten.
fn prepare_directory(directory: &Path) -> Result<()> {
    private::make_directory(directory)?;
    let marker = directory.join(MARKER);
    if !marker.exists() {
        let entries = std::fs::read_dir(directory);
        let mut entries = entries.map_err(|error| Error::io("read", directory, &error))?.flatten();
        if entries.any(|entry| entry.file_name() != "lost+found") {
            return Err(Error::new(
                Code::AlreadyExists,
                format!(
                    "{} contains files that `agent up` did not create",
                    escape::path(directory)
                ),
            )
            .with_remedy(
                "pass an empty directory with --dir, or start an existing agent with `strongroom \
                 agent run`",
            ));
        }
        private::create(&marker, b"")?;
    }
    for name in ["tls", STATE] {
        backup::files::git_ignore::ignore(&directory.join(name))?;
        private::make_directory(&directory.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_pod_refuses_the_directory_of_another_agent() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        prepare_directory(own.path()).unwrap();
        prepare_directory(own.path()).unwrap();
        std::fs::create_dir(other.path().join(STATE)).unwrap();
        assert_eq!(prepare_directory(other.path()).unwrap_err().code(), Code::AlreadyExists);
    }
}
