//! `strongroom status`: the fleet at a glance.

mod roll_call;

use std::time::Duration;

use clap::Args;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto_types::{Code, LogTime};
use serde::Serialize;

use crate::context::Context;
use crate::error::{CliError, Result};
use crate::verbs::policy::protection;
use crate::views::{Standing, StatusView};
use crate::{listing, operator, when};
use roll_call::Verdict;

/// What is left of two seconds for the lists of a coordinator that is alone.
const LISTS_IN: Duration = Duration::from_millis(300);

/// A larger difference between this machine and the coordinators is reported.
const CLOCK_SKEW_MAX_MS: u64 = 5 * 60_000;

/// Arguments of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Take the answer of any single coordinator, not confirmed by a majority
    #[arg(long)]
    pub stale: bool,
    /// Where no majority answers, try on for 15 seconds: for coordinators that were just started
    #[arg(long)]
    pub wait: bool,
    /// Show every cluster and all that needs somebody, however many they are
    #[arg(long)]
    pub all: bool,
}

#[derive(Serialize)]
struct View {
    #[serde(flatten)]
    standing: Standing,
    #[serde(flatten)]
    status: StatusView,
}

pub(crate) async fn run(arguments: StatusArgs, context: &Context) -> Result<()> {
    let (_, client) = operator::connect(context)?;
    let brief = match arguments.wait {
        true => listing::brief(&client, arguments.stale).await,
        false => soon(&client, &arguments, context).await?,
    };
    let brief = brief.map_err(|error| match error.code() {
        Code::Unavailable | Code::DeadlineExceeded if !arguments.stale => error.with_remedy(
            "`strongroom status --stale` shows what any single coordinator knows; if that fails too, \
             none of those in operator.toml runs or can be reached",
        ),
        _ => error,
    })?;
    operator::hear(&client, &brief).await;
    show(&listing::filled(&client, brief).await?, &arguments, context)
}

fn show(status: &v1::GetStatusResponse, arguments: &StatusArgs, context: &Context) -> Result<()> {
    let (zone, now) = (context.now.time_zone(), reference_time(status, context));
    if status.has_policies {
        let clusters = status.clusters.iter().filter_map(|row| row.cluster.as_ref());
        protection::warn(status.level, clusters, context);
    }
    let status = StatusView::from(status);
    let view = View { standing: Standing::of(&status, zone, now), status };
    context.screen.show(&view, |View { standing, status }| {
        standing.describe(arguments.all) + "\n" + &status.describe(zone, now, arguments.all)
    })
}

/// The time that ages are measured from: the coordinators' clock, which also dates the backups.
fn reference_time(status: &v1::GetStatusResponse, context: &Context) -> LogTime {
    let (local, fleet) = (context.log_now(), LogTime::from_millis(status.clock_ms));
    if status.clock_ms == 0 {
        return local;
    }
    let (earlier, later) = (local.min(fleet), local.max(fleet));
    if later.millis_since(earlier) > CLOCK_SKEW_MAX_MS {
        context.screen.note(&format!(
            "warning: this machine's clock is {} {} the coordinators' clocks; ages are measured by theirs. \
             Correct the clock that is wrong",
            when::age(earlier, later),
            if local > fleet { "ahead of" } else { "behind" }
        ));
    }
    fleet
}

/// The fleet's answer; or, as the outer error, who does not answer where that makes waiting useless.
async fn soon(
    client: &FleetClient,
    arguments: &StatusArgs,
    context: &Context,
) -> Result<Result<v1::GetStatusResponse>> {
    let mut asked = std::pin::pin!(listing::brief(client, arguments.stale));
    let verdict = tokio::select! {
        biased;
        answer = &mut asked => return Ok(answer),
        verdict = roll_call::hold(client) => verdict,
    };
    let (who, alone) = match verdict {
        Verdict::Ask { address } => {
            // The call under way may hang on one that is silent.
            client.turn_to(&address);
            return Ok(tokio::select! {
                answer = asked => answer,
                answer = listing::brief(client, arguments.stale) => answer,
            });
        }
        Verdict::Slow { who } => {
            context.screen.note(&format!("{who}; still waiting"));
            return Ok(asked.await);
        }
        Verdict::NoMajority { who, alone } => (who, alone),
    };
    let mut remedy =
        "start them (`systemctl start strongroom-coordinator` on their hosts) and see that \
                      they are reached, then `strongroom status --wait`; where they are lost: \
                      docs/operations/"
            .to_owned();
    remedy.push_str(if alone.is_some() { "majority-lost.md" } else { "all-lost.md" });
    if let Some(alone) = alone {
        if arguments.stale {
            client.turn_to(&alone.address);
            return Ok(Ok(alone.status));
        }
        // Programs get no answer that they did not ask for.
        let lists = tokio::time::timeout(LISTS_IN, listing::filled(&alone.client, alone.status));
        match context.screen.is_json() {
            false if let Ok(Ok(status)) = lists.await => show(&status, arguments, context)?,
            _ => remedy.push_str("; `strongroom status --stale` shows what one of them knows"),
        }
    }
    Err(CliError::new(Code::Unavailable, who).with_remedy(remedy))
}
