//! The format for Slack's incoming webhooks. Pure.
//!
//! Names and messages appear only in `plain_text` blocks, in which Slack interprets no mentions,
//! links or formatting.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use coordinator_core::{FindingScope, NotificationEvent, NotificationType};
use proto_types::count;
use serde_json::{Value, json};

use super::batch::{NotificationMessage, is_verdict};

/// Slack rejects a block with more than 3,000 characters.
const BLOCK_BYTES_MAX: usize = 2900;
/// The text of all blocks together.
const MESSAGE_BYTES_MAX: usize = 12_000;
/// The number of clusters that a group lists by name.
const NAMES_MAX: usize = 10;

pub(super) fn render(message: &NotificationMessage) -> Value {
    let fleet = &message.fleet_name;
    let mut headline = match message.is_test {
        true => format!("strongroom fleet {fleet}: test message for {}", message.receiver),
        false => {
            format!("strongroom fleet {fleet}: {}", count(message.events.len() as u64, "event"))
        }
    };
    if message.dropped > 0 {
        headline.push_str(&format!(
            ". The queue was full and dropped {}; run strongroom status for the current state",
            count(message.dropped, "earlier event")
        ));
    }
    let groups = groups(message);
    let bytes_max = (MESSAGE_BYTES_MAX / groups.len().max(1)).min(BLOCK_BYTES_MAX);
    let mut blocks = vec![section(&escape(&headline, BLOCK_BYTES_MAX))];
    blocks.extend(groups.iter().map(|group| section(&escape(group, bytes_max))));
    let footer = json!({"type": "context", "elements": [plain_text(&message.id)]});
    blocks.push(footer);
    // Push notifications show only `text`. A title contains no free text.
    if let Some(title) = groups.first().and_then(|group| group.lines().next()) {
        headline.push_str(&format!(". {title}"));
    }
    json!({"text": escape(&headline, BLOCK_BYTES_MAX), "mrkdwn": false, "blocks": blocks})
}

fn plain_text(text: &str) -> Value {
    json!({"type": "plain_text", "text": text, "emoji": false})
}

fn section(text: &str) -> Value {
    json!({"type": "section", "text": plain_text(text)})
}

/// Describes the latest state of each finding and verdict, grouped by kind. Open problems come
/// first, and the worst of them at the top.
fn groups(message: &NotificationMessage) -> Vec<String> {
    let mut latest = BTreeMap::new();
    for (_, event) in &message.events {
        let key = &event.key;
        let finding = (!is_verdict(event.change)).then_some((&key.kind, &key.subject));
        let entry = latest.entry((key.scope, finding)).or_insert((event, false));
        let has_begun = matches!(
            event.change,
            NotificationType::FindingOpened | NotificationType::ClusterUnprotected
        );
        *entry = (event, entry.1 || has_begun);
    }
    let mut groups: BTreeMap<_, Vec<&NotificationEvent>> = BTreeMap::new();
    for (event, has_begun) in latest.into_values() {
        let (is_over, title) = title(event, has_begun);
        groups.entry((is_over, Reverse(event.severity), title)).or_default().push(event);
    }
    groups.into_iter().map(|((_, _, title), events)| describe(&title, events)).collect()
}

/// Returns whether the problem is over, and the title of its group. `has_begun` is whether the same
/// message has the problem's beginning.
fn title(event: &NotificationEvent, has_begun: bool) -> (bool, String) {
    let (kind, severity) = (&event.key.kind, event.severity.as_str());
    match (event.change, has_begun) {
        (NotificationType::FindingOpened, _) | (NotificationType::FindingChanged, true) => {
            (false, format!("Finding opened: {kind} ({severity})"))
        }
        (NotificationType::FindingChanged, false) => {
            (false, format!("Finding changed: {kind} (now {severity})"))
        }
        (NotificationType::FindingCleared, true) => {
            (true, format!("Finding opened and cleared: {kind} ({severity})"))
        }
        (NotificationType::FindingCleared, false) => {
            (true, format!("Finding cleared: {kind} ({severity})"))
        }
        (NotificationType::ClusterUnprotected, _) => (false, format!("Not protected: {kind}")),
        (NotificationType::ClusterProtected, true) => {
            (true, "Temporarily unprotected, now protected".to_owned())
        }
        (NotificationType::ClusterProtected, false) => (true, "Now protected".to_owned()),
        (NotificationType::ClusterDeleted, _) => (true, "Deleted while unprotected".to_owned()),
    }
}

fn describe(title: &str, mut events: Vec<&NotificationEvent>) -> String {
    events.sort_by(|a, b| a.cluster_name.cmp(&b.cluster_name));
    let names: Vec<String> = events.iter().take(NAMES_MAX).copied().map(name).collect();
    let mut text = format!("{title}\n{}", names.join(", "));
    if events.len() > NAMES_MAX {
        text.push_str(&format!(" and {} more", events.len() - NAMES_MAX));
    }
    if let Some(first) = events.first().filter(|first| !first.message.is_empty()) {
        let whose = if events.len() > 1 { format!("{}: ", name(first)) } else { String::new() };
        text.push_str(&format!("\n{whose}{}", one_line(&first.message)));
        if !first.remedy.is_empty() {
            text.push_str(&format!("\nFix: {}", one_line(&first.remedy)));
        }
    }
    text
}

fn name(event: &NotificationEvent) -> String {
    let scope = match event.key.scope {
        FindingScope::Fleet => "the fleet".to_owned(),
        FindingScope::Node(node) => format!("coordinator {node}"),
        FindingScope::Cluster(_) => event.cluster_name.clone(),
    };
    match event.key.subject.as_str() {
        "" => scope,
        subject => format!("{scope} ({})", one_line(subject)),
    }
}

/// Keeps an agent's text from imitating further lines of the message.
fn one_line(text: &str) -> String {
    text.replace(|c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}'), " ")
}

/// Escapes Slack's three control characters, and truncates the text to about `bytes_max`.
fn escape(text: &str, bytes_max: usize) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if escaped.len() >= bytes_max {
            escaped.push('…');
            break;
        }
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            other => escaped.push(other),
        }
    }
    escaped
}
