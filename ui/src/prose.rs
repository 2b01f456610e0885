//! Prepares messages that were written for the CLI: backups and runbooks become links, and so do
//! commands for which the UI has a page or a button.

use proto_types::BackupId;

use crate::runbooks;

/// A part of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProseSpan {
    pub(crate) text: String,
    pub(crate) url: Option<String>,
    pub(crate) is_code: bool,
}

/// Splits a message about `cluster`. Its commands are in backticks.
pub(crate) fn spans(message: &str, cluster: Option<&str>) -> Vec<ProseSpan> {
    let mut spans = Vec::new();
    for (index, part) in message.split('`').enumerate() {
        if index % 2 == 0 {
            part.split_inclusive(' ').for_each(|word| push_word(&mut spans, word, cluster));
        } else if let Some((mut label, url)) = equivalent(part, cluster) {
            if let Some(last) = spans.last_mut() {
                if let Some(start) = last.text.strip_suffix("run ") {
                    let is_clear = label == "Clear";
                    label = if is_clear { "clear the finding" } else { label };
                    last.text = format!("{start}{}", if is_clear { "" } else { "use " });
                } else if let Some(start) = last.text.strip_suffix("Run ") {
                    last.text = format!("{start}Use ");
                }
            }
            spans.push(ProseSpan { text: label.to_owned(), url: Some(url), is_code: false });
        } else {
            let text = match cluster {
                Some(name) if part == "strongroom cluster revoke NAME" => {
                    part.replace("NAME", name)
                }
                _ => part.to_owned(),
            };
            spans.push(ProseSpan { text, url: None, is_code: true });
        }
    }
    spans
}

fn push_word(spans: &mut Vec<ProseSpan>, word: &str, cluster: Option<&str>) {
    let name = word.trim_end_matches([' ', '.', ',', ';', ':', ')']);
    let is_backup = name.parse::<BackupId>().is_ok_and(|id| Some(id.cluster.as_str()) == cluster);
    let link = match name.strip_prefix("docs/").and_then(runbooks::link) {
        None if is_backup => Some((name.to_owned(), format!("/backups/{name}"))),
        link => link.map(|(title, url)| (title.to_owned(), url)),
    };
    let rest = if link.is_some() { &word[name.len()..] } else { word };
    spans.extend(link.map(|(text, url)| ProseSpan { text, url: Some(url), is_code: false }));
    match spans.last_mut() {
        Some(last) if last.url.is_none() && !last.is_code => last.text.push_str(rest),
        _ => spans.push(ProseSpan { text: rest.to_owned(), url: None, is_code: false }),
    }
}

/// Returns the label and the page of the control that does the same as a command.
fn equivalent(command: &str, cluster: Option<&str>) -> Option<(&'static str, String)> {
    let words: Vec<&str> = command.strip_prefix("strongroom ")?.split(' ').collect();
    let cluster_page = || cluster.map(|name| format!("/clusters/{name}"));
    Some(match words[..] {
        ["finding", "clear", ..] => ("Clear", "/findings".to_owned()),
        ["finding", "list"] => ("Findings", "/findings".to_owned()),
        ["pending", "list"] => ("Pending changes", "/pending".to_owned()),
        ["cluster", "list"] if cluster.is_none() => ("Fleet", "/".to_owned()),
        ["cluster", "show", _] | ["cluster", "list"] => ("the cluster page", cluster_page()?),
        ["backup", "now", "--cluster", _] => ("Back up now", cluster_page()?),
        ["drill", "--cluster", _] => ("Run drill", cluster_page()?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_backups_and_runbooks_become_links() {
        let message = "held: a@3, b@4; run `strongroom drill --cluster a` or `df -i`; see \
                       docs/troubleshooting.md#a-disk-is-full.";
        let describe = |span: ProseSpan| match span.url {
            Some(url) => format!("[{}]({url})", span.text),
            None if span.is_code => format!("`{}`", span.text),
            None => span.text,
        };
        assert_eq!(
            spans(message, Some("a")).into_iter().map(describe).collect::<String>(),
            "held: [a@3](/backups/a@3), b@4; use [Run drill](/clusters/a) or `df -i`; see \
             [A disk is full](/runbooks/troubleshooting#a-disk-is-full)."
        );
    }
}
