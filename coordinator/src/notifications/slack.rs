//! The format for Slack's incoming webhooks. Pure.
//!
//! Names and messages are escaped and appear as plain text, in which Slack interprets no mentions,
//! links or formatting.

use serde_json::{Value, json};

use super::batch::NotificationMessage;
use super::summary::ChatMessage;

/// Slack rejects a block with more than 3,000 characters.
const BLOCK_BYTES_MAX: usize = 2900;
/// The text of all blocks together.
const MESSAGE_BYTES_MAX: usize = 12_000;

pub(super) fn render(message: &NotificationMessage) -> Value {
    let ChatMessage { headline, groups, footer } = ChatMessage::of(message);
    let bytes_max = (MESSAGE_BYTES_MAX / groups.len().max(1)).min(BLOCK_BYTES_MAX);
    let headline = escape(&headline, BLOCK_BYTES_MAX);
    let mut blocks = vec![section(&headline)];
    blocks.extend(groups.iter().map(|group| section(&escape(group, bytes_max))));
    blocks.push(json!({"type": "context", "elements": [plain_text(&footer)]}));
    // Push notifications show only `text`.
    json!({"text": headline, "mrkdwn": false, "unfurl_links": false, "blocks": blocks})
}

fn plain_text(text: &str) -> Value {
    json!({"type": "plain_text", "text": text, "emoji": false})
}

fn section(text: &str) -> Value {
    json!({"type": "section", "text": plain_text(text)})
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
