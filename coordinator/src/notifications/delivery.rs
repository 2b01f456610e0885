//! The leader's loops that deliver each receiver's events and send the heartbeat.

use std::time::Duration;

use coordinator_config::notifications::{HEARTBEAT_NAME, HeartbeatConfig, ReceiverConfig};
use coordinator_core::finding_kinds::NOTIFICATION_FAILING;
use coordinator_core::{Command, FindingHandle, FindingScope, ReceiverProgress, RecordDelivery};
use proto::ApiError;

use super::Notifier;
use super::batch::{self, NotificationMessage};
use super::schedule::{DeliverySchedule, ReceiverHealth};
use super::webhook::{Webhook, WebhookFailure};
use crate::raft::core_request;
use crate::telemetry;

/// Interval between checks for due work.
const TICK: Duration = Duration::from_secs(1);
/// The longest interval after a failed heartbeat. A single failure must not look like an outage.
const HEARTBEAT_RETRY_MS: u64 = 60_000;

fn is_leading(notifier: Notifier<'_>) -> bool {
    notifier.raft.status().is_leader && notifier.raft.local().state.fleet().is_some()
}

/// Delivers a receiver's events whenever this node is the leader.
pub(super) async fn deliver(notifier: Notifier<'_>, receiver: &ReceiverConfig) {
    let name = receiver.name.as_str();
    let mut delivery = ReceiverDelivery {
        notifier,
        receiver,
        webhook: Webhook::new(notifier.env, &receiver.endpoint),
        schedule: DeliverySchedule::default(),
        health: ReceiverHealth::Unknown,
        events_max: usize::MAX,
    };
    telemetry::notification_receiver_configured(name);
    loop {
        tokio::time::sleep(TICK).await;
        let mut backlog = 0;
        if is_leading(notifier) {
            if let Err(error) = delivery.step().await {
                tracing::debug!(%error, receiver = name, "cannot record a notification; will retry");
            }
            update_finding(notifier, name, &delivery.health).await;
            let state = notifier.raft.local().state;
            let queue = state.notifications();
            backlog =
                queue.progress(name).map_or(0, |it| queue.last().saturating_sub(it.delivered));
        } else {
            (delivery.schedule, delivery.health) = Default::default();
        }
        telemetry::notification_backlog(name, backlog);
    }
}

struct ReceiverDelivery<'a> {
    notifier: Notifier<'a>,
    receiver: &'a ReceiverConfig,
    webhook: Webhook<'a>,
    schedule: DeliverySchedule,
    health: ReceiverHealth,
    /// Halved whenever the receiver rejects a message as too large, until the backlog is delivered.
    events_max: usize,
}

impl ReceiverDelivery<'_> {
    /// Sends the next message if it is due.
    async fn step(&mut self) -> Result<(), ApiError> {
        let (notifier, receiver) = (self.notifier, self.receiver);
        let (state, now) = (notifier.raft.local().state, notifier.env.clock.elapsed_millis());

        let queue = state.notifications();
        let Some(progress) = queue.progress(&receiver.name) else { return Ok(()) };
        if !batch::has_news(receiver, &state, progress.delivered) {
            self.schedule.idle();
            self.events_max = usize::MAX;
            self.health = ReceiverHealth::Working;
            if progress.delivered < queue.last() {
                self.record(queue.last(), queue.last()).await?;
            }
            return Ok(());
        }
        if !self.schedule.is_due(now) {
            return Ok(());
        }
        if progress.sending == progress.delivered {
            let end = batch::message_end(receiver, &state, progress.delivered);
            self.record(progress.delivered, end).await?;
        }
        let last = queue.last();
        drop(state);
        self.send(last).await
    }

    /// Sends the recorded message. `last` is the newest event that was queued when it became due.
    async fn send(&mut self, last: u64) -> Result<(), ApiError> {
        let (notifier, receiver) = (self.notifier, self.receiver);
        // A deposed or lagging leader would repeat a message that was already delivered.
        let state = notifier.raft.confirm_leadership().await?.1.state;
        let queue = state.notifications();
        let is_sending = |it: &ReceiverProgress| it.sending > it.delivered;
        let Some(progress) = queue.progress(&receiver.name).filter(is_sending) else {
            return Ok(());
        };
        let progress = batch::first_part(receiver, &state, progress, self.events_max);
        let message =
            NotificationMessage::sending(&notifier.config.fleet, receiver, &state, progress);
        // An outdated state would keep its memory for as long as the receiver takes.
        drop(state);
        let (dropped, events) = (message.dropped, message.events.len());
        // The filters may have changed since the message was recorded.
        if dropped > 0 || events > 0 {
            let sent = self.webhook.post(receiver, message).await;
            let now = observe(notifier, &receiver.name, &mut self.health, &sent);
            if let Err(failure) = sent {
                if failure.is_too_large {
                    self.events_max = (events / 2).max(1);
                }
                self.schedule.failed(now, failure.retry_after_ms, notifier.env.random.next_u64());
                return Ok(());
            }
            self.schedule.succeeded(now, progress.sending < last);
            telemetry::notification_events_dropped(&receiver.name, dropped);
        }
        self.record(progress.sending, progress.sending).await
    }

    async fn record(&self, delivered: u64, sending: u64) -> Result<(), ApiError> {
        let receiver = self.receiver.name.clone();
        let command = Command::RecordDelivery(RecordDelivery { receiver, delivered, sending });
        self.notifier.raft.propose_here(core_request(None, command)).await.map(drop)
    }
}

/// Requests the heartbeat URL whenever this node is the leader and a quorum confirms that.
pub(super) async fn send_heartbeats(notifier: Notifier<'_>, heartbeat: &HeartbeatConfig) {
    let webhook = Webhook::new(notifier.env, &heartbeat.endpoint);
    let (mut due, mut health) = (0, ReceiverHealth::Unknown);
    telemetry::notification_receiver_configured(HEARTBEAT_NAME);
    loop {
        tokio::time::sleep(TICK).await;
        if !is_leading(notifier) {
            health = ReceiverHealth::Unknown;
            continue;
        }
        let started = notifier.env.clock.elapsed_millis();
        // A superseded fleet would hide an outage of the one that replaced it.
        let is_due = started >= due && notifier.bundle_manager.require_not_superseded().is_ok();
        if is_due && notifier.raft.confirm_leadership().await.is_ok() {
            let sent = webhook.get().await;
            let now = observe(notifier, HEARTBEAT_NAME, &mut health, &sent);
            let limit_ms = if sent.is_ok() { u64::MAX } else { HEARTBEAT_RETRY_MS };
            let interval_ms = (heartbeat.interval_seconds * 1000).min(limit_ms);
            let retry_after_ms = sent.err().map_or(0, |failure| failure.retry_after_ms);
            due = (started + interval_ms).max(now + retry_after_ms);
        }
        update_finding(notifier, HEARTBEAT_NAME, &health).await;
    }
}

/// Records the result of a request in the log, the metrics and `health`. Returns the monotonic time.
fn observe(
    notifier: Notifier<'_>,
    name: &str,
    health: &mut ReceiverHealth,
    sent: &Result<(), WebhookFailure>,
) -> u64 {
    let now = notifier.env.clock.elapsed_millis();
    telemetry::notification_sent(name, sent.as_ref().err().map(|it| it.reason.as_str()));
    match sent {
        Ok(()) => *health = ReceiverHealth::Working,
        Err(failure) => health.failed(now, failure.reason.clone()),
    }
    now
}

/// Raises or clears a receiver's finding. A new leader leaves it as it is until it knows better.
async fn update_finding(notifier: Notifier<'_>, name: &str, health: &ReceiverHealth) {
    let finding = FindingHandle::new(&NOTIFICATION_FAILING, FindingScope::Fleet, name);
    let due = match health.lasting_failure(notifier.env.clock.elapsed_millis()) {
        Some(reason) => Some(finding.raise(format!("cannot notify {name}: {reason:.300}"))),
        None if matches!(health, ReceiverHealth::Working) => None,
        None => return,
    };
    let command = finding.reconcile(&notifier.raft.local().state, due);
    if let Some(command) = command
        && let Err(error) = notifier.raft.propose_here(core_request(None, command)).await
    {
        tracing::debug!(%error, receiver = name, "cannot update a finding; will retry");
    }
}
