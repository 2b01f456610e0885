//! `strongroom cluster label`: sets and removes the labels by which retention policies select
//! clusters.

use std::collections::BTreeMap;

use agent::escape::plain;
use clap::Args;
use client::{Error, Result};
use proto::v1;
use proto::v1::judge_points_request::Change;
use proto::v1::policies_client::PoliciesClient;
use serde::Serialize;

use crate::commands::policy::{RetentionDetailArgs, evaluate_retention};
use crate::context::Context;
use crate::output::Screen;
use crate::views::policy::{RetentionChangeView, VerdictsView, labels_text};

/// Arguments of `cluster label`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Set two labels
  strongroom cluster label harbour env=prod region=eu
  # Remove a label
  strongroom cluster label harbour region-")]
pub struct LabelArgs {
    /// The cluster's name
    pub name: String,
    /// KEY=VALUE sets a label, KEY- removes it; separate several with spaces or commas. Other labels are kept
    #[arg(value_name = "KEY=VALUE|KEY-", required = true)]
    pub labels: Vec<String>,
}

#[derive(Serialize)]
struct ClusterLabelView {
    cluster: String,
    /// The labels after the change takes effect.
    labels: BTreeMap<String, String>,
    #[serde(flatten)]
    change: RetentionChangeView,
    /// The effect on retention, if the change is pending.
    diff: Option<VerdictsView>,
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
        let (key, value) = super::label(&text).map_err(|why| Error::usage(why + ", or KEY-"))?;
        if value.starts_with('=') {
            let message = format!("{text:?} would set {} to the value {value:?}", plain(&key));
            return Err(Error::usage(message).with_remedy("use KEY=VALUE with one `=`"));
        }
        set.push(parse(&text, &context.screen)?);
    }
    let set = super::labels(set)?.into_iter().collect();
    let client = context.connect()?;
    let (write_id, cluster_name) = (Some(client.next_write_id()), arguments.name.clone());
    let request = v1::LabelClusterRequest { write_id, cluster_name, set, remove };
    let answer = client
        .call("changing the labels", |channel| {
            let request = request.clone();
            async move { PoliciesClient::new(channel).label_cluster(request).await }
        })
        .await?;
    for key in &answer.not_there {
        context.screen.warn(&format!("{} has no label {}", plain(&arguments.name), plain(key)));
    }
    let change = RetentionChangeView::from(answer.change.unwrap_or_default());
    let diff = match change.act {
        Some(act) => Some(
            evaluate_retention(
                &client,
                Some(Change::Act(act)),
                &RetentionDetailArgs::default(),
                false,
            )
            .await?,
        ),
        None => None,
    };
    let labels = answer.labels.into_iter().collect();
    context.screen.show(
        &ClusterLabelView { cluster: arguments.name, labels, change, diff },
        |view| {
            let zone = context.now.time_zone();
            let diff =
                view.diff.as_ref().map(|diff| diff.describe(zone) + "\n").unwrap_or_default();
            let what = format!("{} with {}", plain(&view.cluster), labels_text(&view.labels));
            diff + &view.change.describe(&what, zone)
        },
    )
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
