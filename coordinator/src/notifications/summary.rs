//! Summarizes a message for people. The formats for Slack, Teams and PagerDuty share this text. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use coordinator_core::{FindingScope, NotificationEvent, NotificationType};
use proto_types::{Severity, count};

use super::batch::{NotificationMessage, is_notice, is_verdict};
use super::causes::SYMPTOMS;
use super::changes::FINDING_REASONS;

/// The number of clusters that a group lists by name.
const NAMES_MAX: usize = 10;
/// The number of losses that a group describes. Each has a command of its own.
const LOSSES_MAX: usize = 5;

/// The text of a chat message.
pub(super) struct ChatMessage {
    /// One sentence about the most urgent event. A push notification shows only this.
    pub(super) headline: String,
    /// The events by kind. Open problems come first, and the worst of them at the top.
    pub(super) groups: Vec<String>,
    pub(super) footer: String,
}

impl ChatMessage {
    pub(super) fn of(message: &NotificationMessage) -> Self {
        let (fleet, latest) = (&message.fleet_name, latest(message));
        let mut groups: BTreeMap<_, Vec<&NotificationEvent>> = BTreeMap::new();
        for &(event, has_begun) in &latest {
            let (is_over, title) = title(event, has_begun);
            let order = (is_over, Reverse(event.severity), event.key.loss == 0, title);
            groups.entry(order).or_default().push(event);
        }
        let mut headline = match groups.values().next() {
            Some(worst) => sentence(worst[0], fleet),
            None if message.is_test => {
                format!("strongroom fleet {fleet}: test message for {}", message.receiver)
            }
            None => format!("strongroom fleet {fleet}"),
        };
        if latest.len() > 1 {
            headline += &format!(" (and {})", count(latest.len() as u64 - 1, "more event"));
        }
        if message.dropped > 0 {
            headline += &format!(". {}", dropped_sentence(message));
        }
        let groups = groups.into_iter().map(|((.., title), events)| describe(&title, events));
        let footer = format!("strongroom fleet {fleet}, {}", message.id);
        Self { headline, groups: groups.collect(), footer }
    }
}

pub(super) fn dropped_sentence(message: &NotificationMessage) -> String {
    let events = count(message.dropped, "earlier event");
    format!("The queue was full and dropped {events}; run strongroom status for the current state")
}

/// Returns one sentence that names the event's cluster, or its coordinator or fleet.
pub(super) fn sentence(event: &NotificationEvent, fleet: &str) -> String {
    let name = match event.key.scope {
        FindingScope::Fleet => format!("fleet {fleet}"),
        FindingScope::Node(node) => format!("coordinator {node} of fleet {fleet}"),
        FindingScope::Cluster(_) => event.cluster_name.clone(),
    };
    let problem = one_line(event.message.split("; ").next().unwrap_or_default());
    match event.change {
        NotificationType::FindingOpened | NotificationType::FindingChanged => {
            format!("{name}: {problem}")
        }
        NotificationType::FindingCleared if event.key.loss != 0 => {
            format!("{name}: loss {} was cleared or has expired ({problem})", event.key.loss)
        }
        NotificationType::FindingCleared => {
            format!("{name}: the finding {} has ended", event.key.kind)
        }
        NotificationType::ClusterUnprotected if is_notice(event) => format!("{name}: {problem}"),
        NotificationType::ClusterUnprotected => format!("{name} is not protected: {problem}"),
        NotificationType::ClusterProtected => format!("{name} is protected again"),
        NotificationType::ClusterDeleted => format!("{name} was deleted with all its backups"),
    }
}

/// Returns the latest event of each finding and verdict, with whether the message also has the
/// problem's beginning. It omits a verdict that only repeats a critical event of the same cluster.
pub(super) fn latest(message: &NotificationMessage) -> Vec<(&NotificationEvent, bool)> {
    let mut latest = BTreeMap::new();
    for (_, event) in &message.events {
        // A notice replaces an earlier verdict, but no later verdict hides it.
        if is_notice(event) {
            latest.remove(&(event.key.scope, None));
        }
        let finding = (!is_verdict(event.change) || is_notice(event)).then_some(&event.key);
        let entry = latest.entry((event.key.scope, finding)).or_insert((event, false));
        let has_begun = matches!(
            event.change,
            NotificationType::FindingOpened | NotificationType::ClusterUnprotected
        );
        *entry = (event, entry.1 || has_begun);
    }
    let all: Vec<(&NotificationEvent, bool)> = latest.into_values().collect();
    let is_urgent = |(event, _): &(&NotificationEvent, bool)| {
        event.severity == Severity::Critical
            && matches!(
                event.change,
                NotificationType::FindingOpened | NotificationType::FindingChanged
            )
    };
    let is_consequence = |(event, _): &(&NotificationEvent, bool)| {
        event.change == NotificationType::ClusterUnprotected
            && FINDING_REASONS.contains(&event.key.kind.as_str())
            // No other event reports a symptom.
            && !SYMPTOMS.iter().any(|kind| event.message.contains(&format!("({kind})")))
    };
    // A cluster's verdict sorts before its findings.
    let scopes = all.chunk_by(|a, b| a.0.key.scope == b.0.key.scope);
    let scopes =
        scopes.map(|of| &of[usize::from(is_consequence(&of[0]) && of.iter().any(is_urgent))..]);
    scopes.flatten().copied().collect()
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
        (NotificationType::ClusterDeleted, _) => (false, "Cluster deleted".to_owned()),
        _ if is_notice(event) => (false, "Cluster revoked".to_owned()),
        (NotificationType::ClusterUnprotected, _) => (false, format!("Not protected: {kind}")),
        (NotificationType::ClusterProtected, true) => {
            (true, "Temporarily unprotected, now protected".to_owned())
        }
        (NotificationType::ClusterProtected, false) => (true, "Now protected".to_owned()),
    }
}

fn describe(title: &str, mut events: Vec<&NotificationEvent>) -> String {
    events.sort_by(|a, b| a.cluster_name.cmp(&b.cluster_name));
    let mut names: Vec<String> = events.iter().take(NAMES_MAX).copied().map(name).collect();
    names.dedup();
    let mut text = format!("{title}\n{}", names.join(", "));
    if events.len() > NAMES_MAX {
        text.push_str(&format!(" and {} more", events.len() - NAMES_MAX));
    }
    let described = events.iter().take(match events[0] {
        event if is_notice(event) => NAMES_MAX,
        event if event.key.loss != 0 => LOSSES_MAX,
        _ => 1,
    });
    for event in described.filter(|event| !event.message.is_empty()) {
        let whose = if events.len() > 1 { format!("{}: ", name(event)) } else { String::new() };
        let tense = if event.change == NotificationType::FindingCleared { "It was: " } else { "" };
        text.push_str(&format!("\n{tense}{whose}{}", one_line(&event.message)));
        if !event.remedy.is_empty() {
            text.push_str(&format!("\nFix: {}", one_line(&event.remedy)));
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
