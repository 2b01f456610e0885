//! Notifications: the leader posts changes of findings and verdicts to webhook receivers, and
//! requests a heartbeat URL.
//!
//! Events and each receiver's progress are in the replicated state, so a new leader continues where
//! the previous one stopped. Every receiver has its own loop, and delays no other work.

mod batch;
pub(crate) mod causes;
mod changes;
mod delivery;
mod json;
mod pagerduty;
mod schedule;
mod slack;
mod summary;
mod teams;
#[cfg(test)]
mod tests;
mod webhook;

use std::time::Duration;

use coordinator_config::Config;
use coordinator_config::notifications::HEARTBEAT_NAME;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use proto::env::Env;
use proto::v1;

use self::batch::NotificationMessage;
use self::webhook::{Webhook, WebhookFailure};
use crate::bundle_manager::BundleManager;
use crate::raft::RaftNode;

/// The time limit of a test message. Clients wait ten seconds for the result.
const TEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The components that the notification loops use.
#[derive(Clone, Copy)]
pub(crate) struct Notifier<'a> {
    pub(crate) config: &'a Config,
    pub(crate) env: &'a Env,
    pub(crate) raft: &'a RaftNode,
    pub(crate) bundle_manager: &'a BundleManager,
}

/// Sends notifications whenever this node is the leader, until the future is dropped.
pub(crate) async fn run(notifier: Notifier<'_>) {
    let config = &notifier.config.notifications;
    let mut loops = vec![changes::record(notifier).boxed()];
    for receiver in &config.receivers {
        loops.push(delivery::deliver(notifier, receiver).boxed());
    }
    if let Some(heartbeat) = &config.heartbeat {
        loops.push(delivery::send_heartbeats(notifier, heartbeat).boxed());
    }
    join_all(loops).await;
}

/// Sends a test message to every receiver of this node, and requests its heartbeat URL.
pub(crate) async fn send_test(config: &Config, env: &Env) -> Vec<v1::NotificationTestResult> {
    let (fleet, config) = (&config.fleet, &config.notifications);
    let mut tests = Vec::new();
    for receiver in &config.receivers {
        let message = NotificationMessage::test(fleet, receiver, env.clock.now());
        let send =
            async move { Webhook::new(env, &receiver.endpoint).post(receiver, message).await };
        tests.push(test_result(&receiver.name, send.boxed()));
    }
    if let Some(heartbeat) = &config.heartbeat {
        let send = async move { Webhook::new(env, &heartbeat.endpoint).get().await };
        tests.push(test_result(HEARTBEAT_NAME, send.boxed()));
    }
    join_all(tests).await
}

async fn test_result(
    receiver: &str,
    send: BoxFuture<'_, Result<(), WebhookFailure>>,
) -> v1::NotificationTestResult {
    let error = match tokio::time::timeout(TEST_TIMEOUT, send).await {
        Ok(Ok(())) => String::new(),
        Ok(Err(failure)) => failure.reason,
        Err(_) => format!("no response within {} seconds", TEST_TIMEOUT.as_secs()),
    };
    v1::NotificationTestResult { receiver: receiver.to_owned(), error }
}
