//! The format for the webhooks of Microsoft Teams workflows, which need an Adaptive Card. Pure.
//!
//! Names and messages appear only in text runs, in which Teams interprets no Markdown.

use serde_json::{Value, json};

use super::batch::NotificationMessage;
use super::summary::ChatMessage;

/// The text of all groups together. Teams rejects a message of more than about 28 KB.
const MESSAGE_BYTES_MAX: usize = 8000;

pub(super) fn render(message: &NotificationMessage) -> Value {
    let ChatMessage { headline, groups, footer } = ChatMessage::of(message);
    let bytes_max = MESSAGE_BYTES_MAX / groups.len().max(1);
    let mut body = vec![paragraph(&headline, "Bolder", "None")];
    for group in &groups {
        let mut lines = group[..group.floor_char_boundary(bytes_max)].lines();
        body.extend(lines.next().map(|title| paragraph(title, "Bolder", "Medium")));
        body.extend(lines.map(|line| paragraph(line, "Default", "None")));
    }
    body.push(paragraph(&footer, "Lighter", "Medium"));
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "fallbackText": headline,
        "msteams": {"width": "Full"},
        "body": body,
    });
    let attachment = json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": card,
    });
    json!({"type": "message", "summary": headline, "attachments": [attachment]})
}

fn paragraph(text: &str, weight: &str, spacing: &str) -> Value {
    let run = json!({"type": "TextRun", "text": text, "weight": weight});
    json!({"type": "RichTextBlock", "spacing": spacing, "inlines": [run]})
}
