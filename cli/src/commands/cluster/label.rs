//! `strongroom cluster label`: sets and removes the labels by which retention policies select
//! clusters.

use std::collections::BTreeMap;

use backup::text::escape::plain;
use clap::Args;
use client::{Error, Result};

use crate::context::Context;
use crate::output::Screen;
use crate::views::policy::{RetentionChangeText, VerdictsText, labels_text};

/// Arguments of `cluster label`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Set two labels
  strongroom cluster label harbour env=prod region=eu
  # Remove a label
  strongroom cluster label harbour region-")]
pub struct LabelArgs {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    pub name: String,
    /// KEY=VALUE sets a label, KEY- removes it; separate several with spaces or commas. Other labels are kept
    #[arg(value_name = "KEY=VALUE|KEY-", required = true)]
    pub labels: Vec<String>,
}

/// Splits an argument such as `a=1,b=2` at each comma that starts another label. Any other comma is part of a value:
/// `site=Berlin, Mitte` and `owner=cn=ops,ou=it` are one label each.
fn split(text: &str) -> Vec<String> {
    let mut labels: Vec<String> = Vec::new();
    for part in text.trim_end_matches([',', ' ']).split(',') {
        let starts_label = part.contains('=') || removed_key(part).is_some();
        let is_nested = |label: &str| {
            let value = label.split_once('=').map_or("", |(_, value)| value);
            value.trim_matches('=').contains('=')
        };
        match labels.last_mut() {
            Some(last) if !starts_label || is_nested(last) => last.extend([",", part]),
            _ => labels.push(part.to_owned()),
        }
    }
    labels
}

/// The key of a `KEY-` argument.
fn removed_key(text: &str) -> Option<&str> {
    text.trim().strip_suffix('-').filter(|key| !key.is_empty() && !key.contains('='))
}

/// Parses one `KEY=VALUE`, and warns if the value is probably a mistyped selector.
fn parse(text: &str, screen: &Screen) -> Result<(String, String)> {
    let (key, value) = super::label(text).map_err(Error::usage)?;
    if key.contains(',') {
        return Err(Error::usage(format!("{text:?} is not a label: expected KEY=VALUE")));
    }
    if value.starts_with('=') || key.ends_with('!') || value.replace(", ", "").contains(',') {
        screen.warn(&format!(
            "{text:?} sets one label, {key:?}, to the value {value:?}, and policies match that exact text. \
             If you meant something else, correct it with `strongroom cluster label`"
        ));
    }
    Ok((key, value))
}

/// Parses all values of a `--label` flag.
pub(super) fn from_flags(texts: &[String], screen: &Screen) -> Result<BTreeMap<String, String>> {
    let parsed = texts.iter().flat_map(|text| split(text)).map(|text| parse(&text, screen));
    super::labels(parsed.collect::<Result<_>>()?)
}

pub(super) async fn run(arguments: LabelArgs, context: &Context) -> Result<()> {
    let (mut set, mut remove) = (Vec::new(), Vec::new());
    for text in arguments.labels.iter().flat_map(|text| split(text)) {
        if let Some(key) = removed_key(&text) {
            remove.push(key.to_owned());
            continue;
        }
        let (key, value) =
            super::label(&text).map_err(|reason| Error::usage(reason + ", or KEY-"))?;
        if value.starts_with('=') {
            let message = format!("{text:?} would set {} to the value {value:?}", plain(&key));
            return Err(Error::usage(message).with_remedy("use KEY=VALUE with one `=`"));
        }
        set.push(parse(&text, &context.screen)?);
    }
    let set = super::labels(set)?;
    let client = context.connect()?;
    let view = client.label_cluster(&arguments.name, set, remove).await?;
    context.screen.show(&view, |view| {
        let zone = context.now.time_zone();
        let diff = view.diff.as_ref().map(|diff| diff.describe(zone) + "\n").unwrap_or_default();
        let what = format!("{} with {}", plain(&view.cluster), labels_text(&view.labels));
        diff + &view.change.describe(&what, zone)
    })
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn commas_separate_labels_but_not_values() {
        for (text, expected) in [
            ("a=1,b=2", &["a=1", "b=2"][..]),
            ("a=1, b=2,", &["a=1", " b=2"]),
            ("a=YQ==,b=x=y", &["a=YQ==", "b=x=y"]),
            ("a-,b=,c-", &["a-", "b=", "c-"]),
            ("site=Berlin, Mitte,b=2", &["site=Berlin, Mitte", "b=2"]),
            ("owner=cn=ops,ou=it", &["owner=cn=ops,ou=it"]),
        ] {
            assert_eq!(split(text), expected, "{text}");
        }
    }
}
