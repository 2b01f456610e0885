//! Checks during a backup that the controllers' admission webhooks listen. A controller that cannot
//! decrypt their certificates is ready and serves its API, but leaves their ports closed.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use backup::source::SourceIssue;
use futures::future::join_all;
use source_http::ServerEndpoint;
use tokio::net::TcpStream;

use super::api::Controller;
use super::issues;

const ADMISSION_PORT: u16 = 20443;
/// The port of the readiness probe. If it is reachable, no firewall is rejecting the connections.
const READINESS_PORT: u16 = 18500;
/// Time for which a webhook may be down. It starts after the API, and restarts after an import.
const GRACE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(1);
/// Delay that a NetworkPolicy that drops packets adds to each backup.
const CONNECT_MAX: Duration = Duration::from_secs(3);

/// Returns whether a port of the controller accepts connections, or `None` if it does not answer.
async fn is_open(controller: &Controller, port: u16) -> Option<bool> {
    let url = ServerEndpoint::default().at(controller.address()).url().ok()?;
    let connect = TcpStream::connect(format!("{}:{port}", url.host_str()?));
    match tokio::time::timeout(CONNECT_MAX, connect).await.ok()? {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some(false),
    }
}

/// Returns whether the webhook listens, or `None` if the path to it may be blocked.
async fn is_up(controller: &Controller) -> Option<bool> {
    let is_up = is_open(controller, ADMISSION_PORT).await?;
    (is_up || is_open(controller, READINESS_PORT).await? && controller.check_health().await.is_ok())
        .then_some(is_up)
}

/// Returns the issue to report, if any. Only a conclusive check ends an earlier outage.
pub(super) async fn check(
    controllers: &[Controller],
    was_down: bool,
) -> Option<(SourceIssue, String)> {
    let began = Instant::now();
    loop {
        let states = join_all(controllers.iter().map(is_up)).await;
        let down = controllers.iter().zip(&states).filter(|(_, state)| **state == Some(false));
        let down = Vec::from_iter(down.map(|(controller, _)| controller.address()));
        if down.is_empty() {
            let issue = if was_down { issues::WEBHOOKS_DOWN } else { issues::WEBHOOKS_UNCHECKED };
            return states
                .contains(&None)
                .then(|| (issue, "not checked in this backup".to_owned()));
        }
        if began.elapsed() > GRACE {
            return Some((issues::WEBHOOKS_DOWN, down.join(", ")));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
