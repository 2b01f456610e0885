//! Probes each coordinator individually to distinguish a loss of quorum from a leader election,
//! which is worth waiting for.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::v1;
use proto_types::count;

use crate::{Client, Error};

/// Delay before each probe. A healthy fleet usually responds before the first one.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Total probe time. A coordinator waits 800 ms before it reports a peer as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Total probe time with port forwarding or a proxy, which need several more round trips to connect.
const FORWARDED_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The status as a single coordinator reports it.
pub(super) struct SingleNodeStatus {
    pub(super) address: Arc<str>,
    pub(super) client: Client,
    pub(super) status: v1::GetStatusResponse,
}

pub(super) enum QuorumVerdict {
    /// This coordinator reaches a quorum, or has a non-retryable error to report.
    Ask { address: Arc<str> },
    /// No coordinator has responded, but some still may.
    Slow { who: String },
    /// The Kubernetes API server refuses port forwarding, so nothing is known about the coordinators.
    Denied { reason: String },
    /// There is no quorum. `alone` is the responding coordinator that reaches the most voters, if
    /// any.
    NoMajority { who: String, alone: Option<Box<SingleNodeStatus>> },
}

enum CoordinatorProbeResult {
    /// The connection failed, with the reason.
    Unavailable(String),
    /// The kubeconfig does not allow port forwarding, with the reason.
    Denied(String),
    /// The connection succeeded, but there was no response.
    Slow,
    Refused(Error),
    Answered(Box<v1::GetStatusResponse>),
}

/// Returns the number of voters that the responding coordinator reaches, including itself, and the
/// total number of voters.
fn reachable_voters(status: &v1::GetStatusResponse) -> (usize, usize) {
    let voters = status.nodes.iter().filter(|node| node.voter);
    (voters.clone().filter(|node| node.reachable).count(), voters.count())
}

impl CoordinatorProbeResult {
    fn is_worth_asking(&self) -> bool {
        match self {
            Self::Answered(status) => {
                let (reachable, voters) = reachable_voters(status);
                voters == 0 || reachable > voters / 2
            }
            Self::Refused(error) => !error.code().is_retryable(),
            Self::Unavailable(_) | Self::Denied(_) | Self::Slow => false,
        }
    }

    fn reason(&self) -> &str {
        match self {
            Self::Unavailable(reason) | Self::Denied(reason) => reason,
            Self::Slow => "accepts connections but does not respond",
            Self::Refused(error) => error.cli_message(),
            Self::Answered(_) => "reachable from this machine, but not from that coordinator",
        }
    }
}

/// Probes a coordinator repeatedly, in case it is just starting, and returns the last result.
async fn probe(address: &str, client: &Client) -> CoordinatorProbeResult {
    // With a proxy, a direct connection shows nothing. The request reports a failure to connect.
    let is_proxied = client.connection().env().net.proxy_for(address).is_some();
    let mut outcome = match is_proxied {
        true => CoordinatorProbeResult::Slow,
        false => CoordinatorProbeResult::Unavailable("connection timed out".to_owned()),
    };
    let asking = async {
        while !outcome.is_worth_asking() {
            tokio::time::sleep(PROBE_INTERVAL).await;
            if !is_proxied && !matches!(outcome, CoordinatorProbeResult::Answered(_)) {
                // The kernel accepts a connection even if the process is busy.
                outcome = match client.connection().env().net.connect(address).await {
                    Ok(_) => CoordinatorProbeResult::Slow,
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                        CoordinatorProbeResult::Unavailable("connection refused".to_owned())
                    }
                    Err(error)
                        if error.kind() == std::io::ErrorKind::PermissionDenied
                            && client.config().port_forward.is_some() =>
                    {
                        CoordinatorProbeResult::Denied(error.to_string())
                    }
                    Err(error) => CoordinatorProbeResult::Unavailable(error.to_string()),
                };
            }
            if !matches!(
                outcome,
                CoordinatorProbeResult::Unavailable(_) | CoordinatorProbeResult::Denied(_)
            ) {
                let answer = client.brief_status(true).await;
                outcome = answer.map_or_else(CoordinatorProbeResult::Refused, |status| {
                    CoordinatorProbeResult::Answered(status.into())
                });
            }
        }
    };
    let is_forwarded = is_proxied || client.config().port_forward.is_some();
    let timeout = if is_forwarded { FORWARDED_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
    // On a timeout, return the last result.
    let _ = tokio::time::timeout(timeout, asking).await;
    outcome
}

pub(super) async fn probe_all(client: &Client) -> QuorumVerdict {
    let asked = client.per_coordinator_clients().into_iter().map(|(address, client)| async move {
        let outcome = probe(&address, &client).await;
        (address, client, outcome)
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut all = Vec::new();
    while let Some((address, client, outcome)) = asked.next().await {
        if outcome.is_worth_asking() {
            return QuorumVerdict::Ask { address };
        }
        all.push((address, client, outcome));
    }
    all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let answers = all.iter().enumerate().filter_map(|(at, (_, _, outcome))| match outcome {
        CoordinatorProbeResult::Answered(status) => Some((at, status)),
        _ => None,
    });
    let best = answers.min_by_key(|(_, status)| std::cmp::Reverse(reachable_voters(status).0));
    let Some((at, status)) = best else {
        if let Some((_, _, CoordinatorProbeResult::Denied(reason))) = all.first() {
            return QuorumVerdict::Denied { reason: reason.clone() };
        }
        let each: Vec<String> = all
            .iter()
            .map(|(address, _, outcome)| format!("{address}: {}", outcome.reason()))
            .collect();
        let who = format!("no coordinator is reachable ({})", each.join("; "));
        return match all
            .iter()
            .any(|(_, _, outcome)| matches!(outcome, CoordinatorProbeResult::Slow))
        {
            true => QuorumVerdict::Slow { who },
            false => QuorumVerdict::NoMajority { who, alone: None },
        };
    };
    let absent = status.nodes.iter().filter(|node| node.voter && !node.reachable).map(|node| {
        let probed = |wanted: &str| all.iter().find(|(address, _, _)| **address == *wanted);
        match probed(&node.external_address).or_else(|| probed(&node.address)) {
            Some((address, _, outcome)) => {
                format!("{} at {address}: {}", node.name, outcome.reason())
            }
            None => format!("{} at {}: unreachable from that coordinator", node.name, node.address),
        }
    });
    let (reachable, voters) = reachable_voters(status);
    let who = format!(
        "no quorum: the coordinator at {} reaches {reachable} of {}, including itself, and {} are needed ({})",
        all[at].0,
        count(voters as u64, "voter"),
        voters / 2 + 1,
        absent.collect::<Vec<_>>().join("; ")
    );
    let status = (**status).clone();
    let (address, client, _) = all.swap_remove(at);
    QuorumVerdict::NoMajority {
        who,
        alone: Some(Box::new(SingleNodeStatus { address, client, status })),
    }
}
