//! Triggers a backup through a local agent's Unix socket.

use std::path::Path;

use backup::text::escape::plain;
use proto::v1::local_agent_client::LocalAgentClient;
use proto::{ApiError, v1};
use proto_types::Code;
use serde::Serialize;

use super::BackupView;
use crate::{Error, ProgressUnit, Result, Session};

/// Options for [`request_backup`].
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupOptions {
    /// Maximum upload rate in bytes per second. The default is the agent's setting.
    pub limit_rate: Option<u64>,
    /// Encrypts and uploads all data again.
    pub full: bool,
}

/// A backup that an agent has just committed.
#[derive(Debug, Serialize)]
pub struct BackupReport {
    pub backup: BackupView,
    /// The reason why the backup is incomplete, or empty if it is complete.
    pub incomplete: String,
    /// Whether only one coordinator acknowledged it, although a second could have confirmed it.
    pub unconfirmed: bool,
}

/// Asks the agent at `socket` to take a backup, and waits until it is committed.
#[proto::boxed]
pub async fn request_backup(
    session: &Session,
    socket: &Path,
    options: BackupOptions,
) -> Result<BackupReport> {
    let request = v1::BackupNowRequest {
        limit_bytes_per_second: options.limit_rate.unwrap_or(0),
        full: options.full,
    };
    // The local agent is unreachable, so the default remedy about coordinators does not apply.
    let net = session.env().net.clone();
    let channel = proto::fleet_client::channel::local_channel(net, socket).await.map_err(|error| {
        Error::from(error).with_remedy(
            "check that the agent is running and that --config is its agent.toml. The agent listens on the \
             path in `socket`, by default `agent.sock` in its `state_dir`",
        )
    })?;
    let answer = LocalAgentClient::new(channel).backup_now(request).await;
    let mut stream = answer.map_err(agent_error)?.into_inner();
    let bar = session.observer().start_progress(ProgressUnit::Bytes);
    let (mut backup, mut incomplete) = (None, String::new());
    let (mut waits, mut unconfirmed) = (false, false);
    while let Some(progress) = stream.message().await.map_err(agent_error)? {
        bar.update(&plain(&progress.phase), progress.bytes_done, progress.bytes_total);
        if waits == progress.waits_for.is_empty() {
            waits = !waits;
            let line = match waits {
                true => format!(
                    "the agent is waiting and will resume automatically: {}",
                    progress.waits_for
                ),
                false => "the agent has resumed".to_owned(),
            };
            bar.note(&line);
        }
        unconfirmed = progress.unconfirmed;
        backup = progress.point.or(backup);
        incomplete = progress.incomplete;
    }
    bar.finish();
    let backup = BackupView::from(&backup.ok_or_else(agent_exited)?);
    Ok(BackupReport { backup, incomplete, unconfirmed })
}

fn agent_exited() -> Error {
    Error::new(Code::Unavailable, "the agent exited before the backup was committed")
        .with_remedy("check the agent's log, restart it, and run the backup again")
}

/// Converts an agent error. An agent exit or an unavailable source gets a remedy that does not
/// mention coordinators.
fn agent_error(status: tonic::Status) -> Error {
    // Only a transport error has a local cause. An error that the agent returned has none.
    if std::error::Error::source(&status).is_some() {
        return agent_exited();
    }
    let error = Error::from(ApiError::from(status));
    let is_of_server =
        matches!(error.code(), Code::Unavailable | Code::PermissionDenied | Code::InvalidConfig);
    match is_of_server && error.detail(proto::detail::UNREADABLE_SOURCE).is_some() {
        true => error
            .with_remedy("fix the problem at the source; `strongroom finding list` suggests how"),
        false => error,
    }
}
