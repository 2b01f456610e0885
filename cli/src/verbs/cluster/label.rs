//! `strongroom cluster label`: labels decide which policies name a cluster.

use std::collections::BTreeMap;

use agent::shown::plain;
use clap::Args;
use proto::v1;
use proto::v1::judge_points_request::Change;
use proto::v1::policies_client::PoliciesClient;
use serde::Serialize;

use crate::context::Context;
use crate::error::{CliError, Result};
use crate::operator;
use crate::output::Screen;
use crate::verbs::policy::{Detail, judge};
use crate::views::policy::{ChangeView, VerdictsView, labels_text};

/// Arguments of `cluster label`.
#[derive(Debug, Args)]
pub struct LabelArgs {
    /// The cluster
    pub name: String,
    /// KEY=VALUE sets a label, KEY- removes it; all others stay
    #[arg(value_name = "KEY=VALUE|KEY-", required = true)]
    pub labels: Vec<String>,
}

#[derive(Serialize)]
struct View {
    cluster: String,
    /// Once the change counts.
    labels: BTreeMap<String, String>,
    #[serde(flatten)]
    change: ChangeView,
    /// Of a change that waits.
    diff: Option<VerdictsView>,
}

/// What is to be set. A selector's spelling would make one label that no policy names.
fn label(text: &str) -> Result<(String, String)> {
    let (key, value) = super::label(text).map_err(|why| CliError::usage(why + ", or KEY-"))?;
    match mistaken(&key, &value) {
        Some(Mistake::Doubled) => Err(refused(text, &key, &value, "write KEY=VALUE with one `=`")),
        Some(Mistake::Several) => {
            Err(refused(text, &key, &value, "put spaces between labels, not commas"))
        }
        None => Ok((key, value)),
    }
}

fn refused(text: &str, key: &str, value: &str, remedy: &str) -> CliError {
    CliError::usage(format!("{text:?} would give {} the value {value:?}", plain(key)))
        .with_remedy(remedy)
}

/// How a label is spelt as a selector.
enum Mistake {
    /// `a==b`.
    Doubled,
    /// `a=b,c=d`.
    Several,
}

fn mistaken(key: &str, value: &str) -> Option<Mistake> {
    let is_one = |part: &str| part.matches('=').count() == 1 || part.trim().ends_with('-');
    if value.starts_with('=') {
        return Some(Mistake::Doubled);
    }
    (value.contains(',') && format!("{key}={value}").split(',').all(is_one))
        .then_some(Mistake::Several)
}

/// Tells of such labels of `--label`, which has always taken them.
pub(super) fn warn(labels: &[(String, String)], screen: &Screen) {
    for (key, value) in labels {
        let how = match mistaken(key, value) {
            Some(Mistake::Doubled) => "write KEY=VALUE with one `=`",
            Some(Mistake::Several) => "give --label once for each",
            None => continue,
        };
        screen.note(&format!(
            "warning: --label makes one label, {key} with the value {value:?}, and policies go by \
             that; {how}, or mend it afterwards with `strongroom cluster label`"
        ));
    }
}

pub(super) async fn run(arguments: LabelArgs, context: &Context) -> Result<()> {
    let (mut set, mut remove) = (Vec::new(), Vec::new());
    for text in &arguments.labels {
        match text.trim().strip_suffix('-').filter(|key| !key.is_empty() && !key.contains('=')) {
            Some(key) => remove.push(key.to_owned()),
            None => set.push(label(text)?),
        }
    }
    let set = super::labels(set)?.into_iter().collect();
    let (_, client) = operator::connect(context)?;
    let (write_id, cluster_name) = (Some(client.next_write_id()), arguments.name.clone());
    let request = v1::LabelClusterRequest { write_id, cluster_name, set, remove };
    let answer = client
        .call("changing the labels", |channel| {
            let request = request.clone();
            async move { PoliciesClient::new(channel).label_cluster(request).await }
        })
        .await?;
    for key in &answer.not_there {
        context.screen.note(&format!("{} has no label {}", plain(&arguments.name), plain(key)));
    }
    let change = ChangeView::from(answer.change.unwrap_or_default());
    let diff = match change.act {
        Some(act) => Some(judge(&client, Some(Change::Act(act)), &Detail::default(), false).await?),
        None => None,
    };
    let labels = answer.labels.into_iter().collect();
    context.screen.show(&View { cluster: arguments.name, labels, change, diff }, |view| {
        let zone = context.now.time_zone();
        let diff = view.diff.as_ref().map(|diff| diff.describe(zone) + "\n").unwrap_or_default();
        let what = format!("{} with {}", plain(&view.cluster), labels_text(&view.labels));
        diff + &view.change.describe(&what, zone)
    })
}

#[cfg(test)]
mod tests {
    use super::label;

    #[test]
    fn labels_spelt_as_a_selector_are_refused_and_other_values_stay_text() {
        for text in ["env=prod,tier=gold", "env=prod, tier=gold", "env=prod,tier-", "env==prod"] {
            assert!(label(text).is_err(), "{text}");
        }
        for value in ["Berlin, Mitte", "cn=ops,ou=it", "YQ==", ""] {
            assert_eq!(label(&format!("of={value}")).unwrap().1, value);
        }
    }
}
