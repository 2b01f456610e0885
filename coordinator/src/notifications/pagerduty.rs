//! The format for version 2 of PagerDuty's Events API. Each problem is one alert, which is resolved
//! when the problem ends. Pure.

use coordinator_core::{NotificationEvent, NotificationType};
use proto_types::Severity;
use ring::digest;
use serde_json::{Value, json};

use super::batch::{NotificationMessage, is_verdict};
use super::json::timestamp;
use super::summary::{ChatMessage, dropped_sentence, latest, sentence};

/// PagerDuty rejects a longer summary.
const SUMMARY_BYTES_MAX: usize = 1024;

/// Returns the body of each request. An alert is also resolved when it falls below `min_severity`.
pub(super) fn render(
    message: &NotificationMessage,
    routing_key: &str,
    min_severity: Severity,
) -> Vec<Value> {
    let fleet = &message.fleet_name;
    let resolve = |key: &str| json!({"routing_key": routing_key, "event_action": "resolve", "dedup_key": key});
    let trigger = |key: &str, summary: &str, severity: Severity, source: &str| {
        let summary = &summary[..summary.floor_char_boundary(SUMMARY_BYTES_MAX)];
        json!({
            "routing_key": routing_key,
            "event_action": "trigger",
            "dedup_key": key,
            "client": "strongroom",
            "payload": {"summary": summary, "severity": severity.as_str(), "source": source, "group": fleet},
        })
    };
    let mut bodies = Vec::new();
    if message.is_test {
        let headline = ChatMessage::of(message).headline;
        bodies
            .extend([trigger(&message.id, &headline, Severity::Info, fleet), resolve(&message.id)]);
    }
    if message.dropped > 0 {
        bodies.push(trigger(&message.id, &dropped_sentence(message), Severity::Warning, fleet));
    }
    for (event, _) in latest(message) {
        let is_open = match event.change {
            NotificationType::FindingOpened | NotificationType::ClusterUnprotected => true,
            NotificationType::FindingChanged => {
                event.severity >= min_severity.max(Severity::Warning)
            }
            NotificationType::FindingCleared
            | NotificationType::ClusterProtected
            | NotificationType::ClusterDeleted => false,
        };
        let key = alert_key(message, event);
        if !is_open {
            bodies.push(resolve(&key));
            continue;
        }
        let source = if event.cluster_name.is_empty() { fleet } else { &event.cluster_name };
        let mut body = trigger(&key, &sentence(event, fleet), event.severity, source);
        let payload = &mut body["payload"];
        payload["timestamp"] = json!(timestamp(event.time));
        payload["class"] = json!(event.key.kind);
        payload["custom_details"] = json!({
            "message": event.message,
            "fix": event.remedy,
            "subject": event.key.subject,
            "labels": event.labels,
        });
        bodies.push(body);
    }
    bodies
}

/// Returns the key that all events of one finding, or of one cluster's verdict, share.
fn alert_key(message: &NotificationMessage, event: &NotificationEvent) -> String {
    let key = &event.key;
    let mut name = format!("{} {}", message.fleet_id, key.scope);
    if !is_verdict(event.change) {
        name += &format!(" {} {} {}", key.kind, key.loss, key.subject);
    }
    hex::encode(digest::digest(&digest::SHA256, name.as_bytes()))
}
