//! `strongroom policy show`: the policies that count, and what they mean for one cluster.

use clap::Args;
use proto::v1;
use proto::v1::policies_client::PoliciesClient;
use proto_types::LogTime;
use serde::Serialize;

use super::{Detail, judge, selectors};
use crate::context::Context;
use crate::error::Result;
use crate::views::policy::{ClusterVerdictView, SetView};
use crate::{operator, views, when};

/// Arguments of `policy show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    #[command(flatten)]
    detail: Detail,
    /// Take the answer of any single coordinator, not confirmed by a majority
    #[arg(long)]
    pub stale: bool,
}

#[derive(Serialize)]
struct View {
    in_force: Option<SetView>,
    applied_by: Option<String>,
    since: Option<String>,
    waiting: Option<SetView>,
    act: Option<u64>,
    frozen: bool,
    restored: bool,
    stale: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterVerdictView>,
}

pub(super) async fn run(arguments: &ShowArgs, context: &Context) -> Result<()> {
    let (_, client) = operator::connect(context)?;
    let stale = arguments.stale;
    let found = client
        .call("asking for the policies", |channel| async move {
            PoliciesClient::new(channel).get_policies(v1::GetPoliciesRequest { stale }).await
        })
        .await?;
    let policies = found.in_force.iter().flat_map(|set| &set.policies);
    for policy in policies.filter(|policy| policy.clusters == 0 && !policy.selector.is_empty()) {
        context.screen.warn(&selectors::unused_policy(&policy.name));
    }
    let cluster = match arguments.detail.cluster {
        Some(_) => judge(&client, None, &arguments.detail, stale).await?.clusters.pop(),
        None => None,
    };
    let view = View {
        since: found.in_force.as_ref().map(|_| views::time(found.since_ms)),
        in_force: found.in_force.map(SetView::from),
        applied_by: Some(found.applied_by).filter(|name| !name.is_empty()),
        waiting: found.waiting.map(SetView::from),
        act: Some(found.act).filter(|act| *act != 0),
        frozen: found.frozen,
        restored: found.restored,
        stale,
        cluster,
    };
    let zone = context.now.time_zone();
    let since = when::local(LogTime::from_millis(found.since_ms), zone);
    context.screen.show(&view, |view| {
        let mut text = match (&view.in_force, &view.cluster) {
            (set, Some(cluster)) => cluster.sources(set.as_ref().map_or("", |set| &set.file), zone),
            (Some(set), None) => {
                let by = view.applied_by.as_deref().unwrap_or("fleet init");
                format!("{}, by {by}, counts since {since}\n{}", set.file, set.describe())
            }
            (None, None) => "no policy: every point of every cluster is kept. `strongroom policy \
                             default` prints one to begin with\n"
                .to_owned(),
        };
        if let Some((set, act)) = view.waiting.as_ref().zip(view.act) {
            let file = &set.file;
            text += &format!("{file} waits as act {act}: `strongroom pending show {act}`\n");
        }
        if view.frozen {
            text += "time is frozen: nothing goes before `strongroom fleet confirm-time`\n";
        }
        if view.restored && view.in_force.is_some() {
            text +=
                "the fleet was restored: nothing goes before the finding `restored` is cleared\n";
        }
        if view.stale {
            text += "stale: one coordinator's answer, not confirmed by a majority\n";
        }
        text
    })
}
