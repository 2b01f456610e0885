//! Who of the coordinators answers, each asked alone: a fleet without a majority is told from one between two
//! leaders, for which it is worth waiting.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto_types::count;

use crate::error::CliError;
use crate::listing;

/// Before each question. Most answers of the whole fleet have come before the first.
const PAUSE: Duration = Duration::from_millis(200);
/// A coordinator gives its peers 800 ms before it calls them unreachable.
const LASTS: Duration = Duration::from_millis(1500);

/// What one coordinator knows by itself.
pub(super) struct Alone {
    pub(super) address: Arc<str>,
    pub(super) client: FleetClient,
    pub(super) status: v1::GetStatusResponse,
}

pub(super) enum Verdict {
    /// This one reaches a majority, or has a refusal to tell.
    Ask { address: Arc<str> },
    /// Nobody has answered, and some may yet.
    Slow { who: String },
    /// `alone` is the one that reaches most others, if any answers.
    NoMajority { who: String, alone: Option<Box<Alone>> },
}

enum Heard {
    /// Its host took no connection, and why.
    Away(String),
    /// Its host took one, and no answer came.
    Slow,
    Refused(CliError),
    Answered(Box<v1::GetStatusResponse>),
}

/// Voters that the one who answers reaches, itself included, and how many there are.
fn reached(status: &v1::GetStatusResponse) -> (usize, usize) {
    let voters = status.nodes.iter().filter(|node| node.voter);
    (voters.clone().filter(|node| node.reachable).count(), voters.count())
}

impl Heard {
    fn is_worth_asking(&self) -> bool {
        match self {
            Self::Answered(status) => {
                let (reached, voters) = reached(status);
                voters == 0 || reached > voters / 2
            }
            Self::Refused(error) => !error.code().is_retryable(),
            Self::Away(_) | Self::Slow => false,
        }
    }

    fn why(&self) -> &str {
        match self {
            Self::Away(why) => why,
            Self::Slow => "accepts connections but does not respond",
            Self::Refused(error) => error.message(),
            Self::Answered(_) => "reachable from this machine, but not from that coordinator",
        }
    }
}

/// Asks again and again, for one that starts this moment; gives what was heard last.
async fn ask(address: &str, client: &FleetClient) -> Heard {
    let mut heard = Heard::Away("connection timed out".to_owned());
    let asking = async {
        while !heard.is_worth_asking() {
            tokio::time::sleep(PAUSE).await;
            if !matches!(heard, Heard::Answered(_)) {
                // The kernel takes a connection however busy the program is.
                heard = match client.env().net.connect(address).await {
                    Ok(_) => Heard::Slow,
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                        Heard::Away("connection refused".to_owned())
                    }
                    Err(error) => Heard::Away(error.to_string()),
                };
            }
            if !matches!(heard, Heard::Away(_)) {
                let answer = listing::brief(client, true).await;
                heard = answer.map_or_else(Heard::Refused, |status| Heard::Answered(status.into()));
            }
        }
    };
    // What was heard by then is the answer.
    let _ = tokio::time::timeout(LASTS, asking).await;
    heard
}

pub(super) async fn hold(client: &FleetClient) -> Verdict {
    let asked = client.each_alone().into_iter().map(|(address, client)| async move {
        let heard = ask(&address, &client).await;
        (address, client, heard)
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut all = Vec::new();
    while let Some((address, client, heard)) = asked.next().await {
        if heard.is_worth_asking() {
            return Verdict::Ask { address };
        }
        all.push((address, client, heard));
    }
    all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let answers = all.iter().enumerate().filter_map(|(at, (_, _, heard))| match heard {
        Heard::Answered(status) => Some((at, status)),
        _ => None,
    });
    let best = answers.min_by_key(|(_, status)| std::cmp::Reverse(reached(status).0));
    let Some((at, status)) = best else {
        let each: Vec<String> =
            all.iter().map(|(address, _, heard)| format!("{address}: {}", heard.why())).collect();
        let who = format!("no coordinator is reachable ({})", each.join("; "));
        return match all.iter().any(|(_, _, heard)| matches!(heard, Heard::Slow)) {
            true => Verdict::Slow { who },
            false => Verdict::NoMajority { who, alone: None },
        };
    };
    let absent = status.nodes.iter().filter(|node| node.voter && !node.reachable).map(|node| {
        let heard = all.iter().find(|(address, _, _)| **address == *node.address);
        let why = heard.map_or("unreachable from that coordinator", |(_, _, heard)| heard.why());
        format!("{} at {}: {why}", node.name, node.address)
    });
    let (reached, voters) = reached(status);
    let who = format!(
        "no quorum: the coordinator at {} reaches {reached} of {}, including itself, and {} are needed ({})",
        all[at].0,
        count(voters as u64, "voter"),
        voters / 2 + 1,
        absent.collect::<Vec<_>>().join("; ")
    );
    let status = (**status).clone();
    let (address, client, _) = all.swap_remove(at);
    Verdict::NoMajority { who, alone: Some(Box::new(Alone { address, client, status })) }
}
