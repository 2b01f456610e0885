//! The generic JSON format, and its signature according to Standard Webhooks. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use coordinator_core::{FindingScope, NotificationEvent, NotificationType};
use proto_types::{LogTime, Severity};
use ring::{digest, hmac};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::batch::NotificationMessage;
use super::summary::sentence;

/// Once a message has this many bytes of `details`, the remaining events have none.
const DETAILS_BYTES_MAX: usize = 64 << 10;

pub(super) fn render(message: &NotificationMessage) -> Value {
    let (mut events, mut details_bytes) = (Vec::new(), 0);
    for (number, event) in &message.events {
        let details = (details_bytes < DETAILS_BYTES_MAX).then(|| {
            json!({
                "summary": sentence(event, &message.fleet_name),
                "message": event.message,
                "remedy": text(&event.remedy),
                "labels": event.labels,
            })
        });
        details_bytes += details.as_ref().map_or(0, |details| details.to_string().len());
        events.push(json!({
            "id": message.event_id(*number, event),
            "type": type_name(event.change),
            "timestamp": timestamp(event.time),
            "severity": event.severity.as_str(),
            "previous_severity": event.previous_severity.map(Severity::as_str),
            "cluster": text(&event.cluster_name),
            "node_id": node_id(event),
            "kind": text(&event.key.kind),
            "subject": text(&event.key.subject),
            "loss": Some(event.key.loss).filter(|id| *id != 0),
            "details": details,
        }));
    }
    let message_type = if message.is_test { "strongroom.test" } else { "strongroom.events" };
    json!({
        "type": message_type,
        "timestamp": timestamp(message.time),
        "data": {
            "fleet": message.fleet_name,
            "fleet_id": message.fleet_id.to_string(),
            "receiver": message.receiver,
            "dropped_events": message.dropped,
            "events": events,
        },
    })
}

const fn type_name(change: NotificationType) -> &'static str {
    match change {
        NotificationType::FindingOpened => "finding.opened",
        NotificationType::FindingChanged => "finding.changed",
        NotificationType::FindingCleared => "finding.cleared",
        NotificationType::ClusterUnprotected => "cluster.unprotected",
        NotificationType::ClusterProtected => "cluster.protected",
        NotificationType::ClusterDeleted => "cluster.deleted",
    }
}

fn node_id(event: &NotificationEvent) -> Option<u64> {
    match event.key.scope {
        FindingScope::Node(node) => Some(node.get()),
        FindingScope::Fleet | FindingScope::Cluster(_) => None,
    }
}

/// Turns empty text into `null`.
fn text(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

pub(super) fn timestamp(time: LogTime) -> String {
    let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX).to_string()
}

/// Returns the signing key of a receiver without a secret. The URL is the only secret that the
/// receiver already shares with all coordinators.
pub(super) fn default_key(url: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(digest::digest(&digest::SHA256, url.as_bytes()).as_ref().to_vec())
}

/// Returns the `webhook-signature` header, with one signature for each key.
pub(super) fn signature(keys: &[Zeroizing<Vec<u8>>], id: &str, seconds: u64, body: &str) -> String {
    let content = format!("{id}.{seconds}.{body}");
    let signatures = keys.iter().map(|key| {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), content.as_bytes());
        format!("v1,{}", STANDARD.encode(tag))
    });
    signatures.collect::<Vec<_>>().join(" ")
}
