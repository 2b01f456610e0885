//! Checks during a backup that the controllers' webhooks respond. A controller that cannot decrypt
//! their certificates is ready and serves its API, but leaves their ports closed.

use std::time::{Duration, Instant};

use futures::future::join_all;

use super::api::{Controller, has_webhooks};

/// Time for which a webhook may be down. It starts after the API, and restarts after an import.
const GRACE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(1);
/// Delay that ports blocked by a NetworkPolicy add to each backup.
const FIRST_CONTACT_MAX: Duration = Duration::from_secs(3);

/// Returns whether the webhooks of all controllers respond. Until they have, the agent cannot tell
/// closed ports from blocked ones.
pub(super) async fn are_reachable(controllers: &[Controller]) -> bool {
    let answers = join_all(controllers.iter().map(|it| has_webhooks(it.address())));
    let answers = tokio::time::timeout(FIRST_CONTACT_MAX, answers).await.unwrap_or_default();
    !answers.is_empty() && !answers.contains(&false)
}

/// Returns the addresses of the controllers whose API responds while their webhooks stay down.
pub(super) async fn find_down(mut suspects: Vec<Controller>) -> Vec<String> {
    let began = Instant::now();
    let probe = async |controller: Controller| {
        let is_down =
            !has_webhooks(controller.address()).await && controller.check_health().await.is_ok();
        is_down.then_some(controller)
    };
    loop {
        suspects = join_all(suspects.into_iter().map(probe)).await.into_iter().flatten().collect();
        if suspects.is_empty() || began.elapsed() > GRACE {
            return suspects.iter().map(|controller| controller.address().to_owned()).collect();
        }
        tokio::time::sleep(PAUSE).await;
    }
}
