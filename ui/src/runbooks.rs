//! The runbooks of the manual. They are embedded, because an outage may leave no other copy in reach.

use askama::filters::Escaper;
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};

use crate::text::TextEscaper;

macro_rules! runbooks {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../docs/", $path, ".md")))),*]
    };
}

/// The path and the Markdown text of each page that has runbooks.
const RUNBOOKS: &[(&str, &str)] = runbooks![
    "consul",
    "coordinators",
    "keys",
    "lost-coordinators",
    "neuvector",
    "start-machines",
    "troubleshooting",
    "users",
    "vault",
    "operations/alerts",
    "operations/cluster-lost",
    "operations/upgrade",
];

/// Returns the path, the title and the remaining text of a page.
pub(crate) fn find(name: &str) -> Option<(&'static str, &'static str, &'static str)> {
    let (path, markdown) = RUNBOOKS.iter().find(|it| it.0.rsplit('/').next() == Some(name))?;
    let (title, text) = markdown.strip_prefix("# ")?.split_once('\n')?;
    Some((path, title, text))
}

/// Returns the title and the URL of a page, or of the section that the path names.
pub(crate) fn link(path: &str) -> Option<(&'static str, String)> {
    let (file, section) = path.split_at(path.find('#').unwrap_or(path.len()));
    let name = file.rsplit('/').next()?.strip_suffix(".md")?;
    let (_, title, text) = find(name)?;
    let mut headings = text.lines().filter(|it| it.starts_with("##"));
    let heading = headings.find(|it| section.strip_prefix('#') == Some(&anchor(it)));
    let title = heading.map_or(title, |it| it.trim_start_matches(['#', ' ']));
    Some((title, format!("/runbooks/{name}{}", escaped(section))))
}

fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.replace(|it: char| !it.is_alphanumeric() && !"-_".contains(it), "")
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
    for (event, range) in Parser::new_ext(markdown, Options::ENABLE_TABLES).into_offset_iter() {
        match event {
            Event::Start(tag) => {
                let (element, attributes) = element(&tag, &markdown[range], open.last().copied());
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
fn element(tag: &Tag<'_>, source: &str, parent: Option<&str>) -> (&'static str, String) {
    let name = match tag {
        Tag::Link { dest_url, .. } if dest_url.starts_with('#') => {
            return ("a", format!(" href=\"{}\"", escaped(dest_url)));
        }
        Tag::Link { dest_url, .. } => match link(dest_url) {
            Some((_, url)) => return ("a", format!(" href=\"{url}\"")),
            None => "span",
        },
        Tag::CodeBlock(_) => return ("pre", " class=\"code\"".to_owned()),
        Tag::List(Some(first)) => return ("ol", format!(" start=\"{first}\"")),
        Tag::List(None) => "ul",
        Tag::Item => "li",
        Tag::Paragraph => "p",
        Tag::Heading { level, .. } => {
            let name = if *level <= HeadingLevel::H2 { "h2" } else { "h3" };
            return (name, format!(" id=\"{}\"", anchor(source)));
        }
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

    #[test]
    fn links_lead_to_sections() {
        let html =
            render("[a](#b) [c](../keys.md#rotate-the-ca) [d](sdk.md)\n\n## An agent's `key`\n");
        let expected = "<p><a href=\"#b\">a</a> <a href=\"/runbooks/keys#rotate-the-ca\">c</a> <span>d</span></p>\
                        <h2 id=\"an-agents-key\">";
        assert!(html.starts_with(expected), "{html}");
    }
}
