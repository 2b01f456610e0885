//! Decides whether a unary call continues on another coordinator. It does not depend on the call's
//! types, so that it is compiled once.

use std::sync::Arc;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use proto_types::Code;
use tonic::Status;

use crate::error::{ApiError, tls_error};
use crate::fleet_client::generation::Generation;
use crate::fleet_client::{FleetClient, convert_status};

/// The result of calling one coordinator.
pub(super) enum AttemptOutcome {
    Response(Option<Generation>),
    Error(Status),
    Timeout,
}

/// The retry state of one call.
pub(super) struct Failover<'a> {
    client: &'a FleetClient,
    what: &'a str,
    started_ms: u64,
    delays: ExponentialBackoff,
    /// Addresses that belong to another fleet, or to a superseded one.
    strangers: Vec<Arc<str>>,
    stranger_error: Option<ApiError>,
    unreachable_error: Option<ApiError>,
}

impl<'a> Failover<'a> {
    pub(super) fn new(client: &'a FleetClient, what: &'a str) -> Self {
        let delays = ExponentialBuilder::default()
            .with_min_delay(client.policy.delay_min)
            .with_max_delay(client.policy.delay_max)
            .with_factor(1.5)
            .without_max_times()
            .build();
        Self {
            client,
            what,
            started_ms: client.env.clock.elapsed_millis(),
            delays,
            strangers: Vec::new(),
            stranger_error: None,
            unreachable_error: None,
        }
    }

    /// Returns whether the attempt succeeded. If not, waits until the next one is due, or fails if
    /// there will be none.
    #[proto::boxed]
    pub(super) async fn accepts(
        &mut self,
        outcome: AttemptOutcome,
        address: &Arc<str>,
    ) -> Result<bool, ApiError> {
        let Self { client, what, .. } = *self;
        let (error, is_stranger) = match outcome {
            AttemptOutcome::Response(reported) => {
                match client.require_newest(reported, address).await {
                    Ok(()) => {
                        client.set_current_error(what, None);
                        return Ok(true);
                    }
                    Err(error) => (error, true),
                }
            }
            AttemptOutcome::Error(status) => {
                let reported = Generation::of(status.metadata());
                let is_of_tls = tls_error(&status).is_some();
                let error = convert_status(status);
                match client.require_newest(reported, address).await {
                    Ok(()) if is_of_tls || error.code() == Code::WrongFleet => (error, true),
                    Ok(()) => (error, false),
                    Err(error) => (error, true),
                }
            }
            AttemptOutcome::Timeout => {
                let timeout = client.policy.call_timeout;
                let message = format!("{address} did not respond within {timeout:?}");
                (ApiError::new(Code::DeadlineExceeded, message), false)
            }
        };
        let is_new = is_stranger && !self.strangers.contains(address);
        if is_new {
            self.strangers.push(address.clone());
        }
        let others = client.count().saturating_sub(self.strangers.len());
        let elapsed = client.env.clock.elapsed_millis().saturating_sub(self.started_ms);
        let should_continue = if is_stranger { others > 0 } else { error.is_retryable() };
        match is_stranger {
            true => self.stranger_error = Some(error.clone()),
            false => self.unreachable_error = Some(error.clone()),
        }
        let error = match (&self.unreachable_error, &self.stranger_error) {
            (Some(other), Some(stranger)) if should_continue => combine_errors(other, stranger),
            _ => error,
        };
        if !should_continue || u128::from(elapsed) >= client.policy.total_timeout.as_millis() {
            client.set_current_error(what, None);
            return Err(error.during(what));
        }
        tracing::debug!(what, %address, code = %error.code(), %error, "retrying");
        client.set_current_error(what, Some(error));
        client.move_on_from(address);
        // Skip the backoff after first finding a misconfigured address, because the next one may
        // work.
        if let Some(delay) = self.delays.next().filter(|_| !is_new) {
            tokio::time::sleep(delay).await;
        }
        Ok(false)
    }
}

/// Combines two errors. The unreachable coordinator's error sets the code, because the call is
/// waiting for it, and the other error is appended.
fn combine_errors(unreachable_error: &ApiError, stranger: &ApiError) -> ApiError {
    let message = format!("{unreachable_error}; in addition, {stranger}");
    unreachable_error.wrapped(unreachable_error.code(), message)
}
