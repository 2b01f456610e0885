//! The format for version 2 of PagerDuty's Events API. Each problem is one alert, which is resolved
//! when the problem ends. Pure.

use coordinator_core::{FindingKey, NotificationEvent, NotificationType};
use proto_types::Severity;
use ring::digest;
use serde_json::{Value, json};

use super::batch::{
    NotificationMessage, is_bucket_outage, is_bucket_symptom, is_notice, is_verdict,
};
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
    let alert = |key: &str, event: &NotificationEvent, severity: Severity| {
        let source = if event.cluster_name.is_empty() { fleet } else { &event.cluster_name };
        let mut body = trigger(key, &sentence(event, fleet), severity, source);
        let payload = &mut body["payload"];
        payload["timestamp"] = json!(timestamp(event.time));
        payload["class"] = json!(event.key.kind);
        payload["custom_details"] = json!({
            "message": event.message,
            "fix": event.remedy,
            "subject": event.key.subject,
            "labels": event.labels,
        });
        body
    };
    // A notice stays in PagerDuty's history, and ends the alerts that no longer need action.
    for (number, event) in message.events.iter().filter(|(_, event)| is_notice(event)) {
        let key = message.event_id(*number, event);
        bodies.extend([alert(&key, event, Severity::Warning), resolve(&key)]);
        bodies.push(resolve(&alert_key(message, &event.key.scope.to_string())));
    }
    bodies.extend(message.muted.iter().map(|key| resolve(&finding_key(message, key))));
    for (event, _) in latest(message).into_iter().filter(|(event, _)| !is_notice(event)) {
        let is_open = match event.change {
            NotificationType::FindingOpened | NotificationType::ClusterUnprotected => true,
            NotificationType::FindingChanged => {
                event.severity >= min_severity.max(Severity::Warning)
            }
            NotificationType::FindingCleared
            | NotificationType::ClusterProtected
            | NotificationType::ClusterDeleted => false,
        };
        let own = match is_verdict(event.change) {
            true => alert_key(message, &event.key.scope.to_string()),
            false => finding_key(message, &event.key),
        };
        // All coordinators share one alert for the bucket. It covers the symptoms of the outage too,
        // and the last of all these findings resolves it.
        let is_symptom = is_bucket_symptom(&event.key);
        let shared =
            (is_bucket_outage(&event.key) || is_symptom).then(|| alert_key(message, "bucket"));
        if is_open && is_symptom {
            let is_covered = message.bucket_severity == Some(Severity::Critical);
            bodies.extend((!is_covered).then(|| alert(&own, event, event.severity)));
        } else if is_open {
            bodies.push(alert(&shared.unwrap_or(own), event, event.severity));
        } else {
            let shared = shared.filter(|_| message.bucket_severity < Some(min_severity));
            bodies.extend(shared.iter().chain([&own]).map(|key| resolve(key)));
        }
    }
    bodies
}

/// Returns the key that all events of one finding share.
fn finding_key(message: &NotificationMessage, key: &FindingKey) -> String {
    alert_key(message, &format!("{} {} {} {}", key.scope, key.kind, key.loss, key.subject))
}

/// Returns the key of one problem of this fleet.
fn alert_key(message: &NotificationMessage, problem: &str) -> String {
    let name = format!("{} {problem}", message.fleet_id);
    hex::encode(digest::digest(&digest::SHA256, name.as_bytes()))
}
