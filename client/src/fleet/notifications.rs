//! Tests the coordinators' notification receivers.

use proto::v1;
use proto::v1::fleet_client::FleetClient;
use serde::Serialize;

use crate::{Client, Result};

/// The results of a test message.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct NotificationTestView {
    /// The name of the coordinator that sent the message, with its own configuration.
    pub coordinator: String,
    pub receivers: Vec<ReceiverTestView>,
}

/// The result for one receiver, or for the heartbeat URL.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct ReceiverTestView {
    pub name: String,
    /// The reason for the failure, or `None` if the receiver accepted the message.
    pub error: Option<String>,
}

impl Client {
    /// Has one coordinator send a test message to each of its receivers, and request its heartbeat
    /// URL. A receiver that fails is part of the result, not an error.
    #[proto::boxed]
    pub async fn test_notifications(&self) -> Result<NotificationTestView> {
        let request = v1::TestNotificationsRequest {};
        let answer =
            rpc!(self, "testing notifications", FleetClient::test_notifications, request).await?;
        let receivers = answer.results.into_iter().map(|result| ReceiverTestView {
            name: result.receiver,
            error: Some(result.error).filter(|error| !error.is_empty()),
        });
        Ok(NotificationTestView { coordinator: answer.node_name, receivers: receivers.collect() })
    }
}
