//! The runbooks of the manual. They are embedded, because an outage may leave no other copy in reach.

use askama::filters::Escaper;
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};

use crate::text::TextEscaper;

macro_rules! runbooks {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../docs/operations/", $name, ".md")))),*]
    };
}

/// The name and the Markdown text of each runbook.
const RUNBOOKS: &[(&str, &str)] = runbooks![
    "README",
    "admins-lost",
    "alerts",
    "all-lost",
    "authority",
    "bucket-damaged",
    "bucket-left",
    "certificates-ended",
    "cluster-lost",
    "consul-lost",
    "disk-full",
    "disks-rolled-back",
    "finish",
    "fleet-moves",
    "machine-lost",
    "majority-lost",
    "neuvector-lost",
    "node-moves",
    "one-directory-left",
    "one-disk-lost",
    "only-an-export",
    "recovery-key",
    "store-secret",
    "upgrade",
    "vault-lost",
];

/// Returns the title and the remaining text of a runbook.
pub(crate) fn find(name: &str) -> Option<(&'static str, &'static str)> {
    let (_, markdown) = RUNBOOKS.iter().find(|it| it.0 == name)?;
    markdown.strip_prefix("# ")?.split_once('\n')
}

/// Returns the title and the URL of the runbook in a file of `docs/operations`.
pub(crate) fn link(file: &str) -> Option<(&'static str, String)> {
    let name = file.split('#').next()?.strip_suffix(".md")?;
    Some((find(name)?.0, format!("/runbooks/{name}")))
}

fn escaped(text: &str) -> String {
    let mut html = String::new();
    // Writing to a string cannot fail.
    let _ = TextEscaper.write_escaped_str(&mut html, text);
    html
}

/// Converts Markdown to HTML. Raw HTML is dropped, and links to other pages of the manual become text.
pub(crate) fn render(markdown: &str) -> String {
    let (mut html, mut open) = (String::new(), Vec::<&str>::new());
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match event {
            Event::Start(tag) => {
                let (element, attributes) = element(&tag, open.last().copied());
                html += &format!("<{element}{attributes}>");
                open.push(element);
            }
            Event::End(_) => html += &format!("</{}>", open.pop().unwrap_or_default()),
            Event::Text(text) => html += &escaped(&text),
            Event::Code(text) => html += &format!("<code>{}</code>", escaped(&text)),
            Event::SoftBreak | Event::HardBreak => html.push('\n'),
            _ => {}
        }
    }
    html
}

/// Returns the name and the attributes of the element for a tag.
fn element(tag: &Tag<'_>, parent: Option<&str>) -> (&'static str, String) {
    let name = match tag {
        Tag::Link { dest_url, .. } => match link(dest_url) {
            Some((_, url)) => return ("a", format!(" href=\"{url}\"")),
            None => "span",
        },
        Tag::CodeBlock(_) => return ("pre", " class=\"code\"".to_owned()),
        Tag::List(Some(first)) => return ("ol", format!(" start=\"{first}\"")),
        Tag::List(None) => "ul",
        Tag::Item => "li",
        Tag::Paragraph => "p",
        Tag::Heading { level: HeadingLevel::H1 | HeadingLevel::H2, .. } => "h2",
        Tag::Heading { .. } => "h3",
        Tag::Strong => "strong",
        Tag::Emphasis => "em",
        Tag::Table(_) => "table",
        Tag::TableHead => "thead",
        Tag::TableRow => "tr",
        Tag::TableCell if parent == Some("thead") => "th",
        Tag::TableCell => "td",
        _ => "div",
    };
    (name, String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_runbook_is_embedded() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations");
        for entry in std::fs::read_dir(directory).unwrap() {
            let file = entry.unwrap().file_name().into_string().unwrap();
            assert!(link(&file).is_some(), "add {file} to RUNBOOKS");
        }
    }
}
