//! Measures the response time of web UI pages, beside the CLI command that shows the same data.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::runtime::Runtime;

use crate::process::{self, ServerProcess};
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::BenchFleet;

const RUNS: usize = 5;
const LIMIT_SECONDS: f64 = 0.3;

/// Reports the time for each page, given as its name, its path and the equivalent command. In the
/// command, `KEY` is replaced by the key flags. A page without a command is compared with the limit.
pub(crate) fn measure(
    runtime: &Runtime,
    fleet: &BenchFleet,
    directory: &Path,
    size: &str,
    pages: &[(&str, &str, &str)],
    report: &mut BenchmarkReport,
) -> Result<()> {
    let key = fleet.shares().map(|share| format!("--share={}", share.display()));
    let client = reqwest::Client::builder().no_proxy().build()?;
    let send = |request: reqwest::RequestBuilder| {
        runtime.block_on(async { request.send().await?.error_for_status()?.text().await })
    };
    for (name, path, command) in pages {
        let mut samples = RunSamples::default();
        for run in 0..RUNS {
            // Each sample is the first request to a new process, which has nothing cached.
            let (log, mut ui) =
                (directory.join(format!("ui-{size}-{name}-{run}.log")), fleet.user());
            let server = ServerProcess::start(
                "ui",
                ui.args(["ui", "--no-browser", "--listen=127.0.0.1:0"]).args(&key),
                &log,
            )?;
            let (origin, token) = process::until("the UI", Duration::from_secs(30), || {
                let output = std::fs::read_to_string(&log)?;
                let link = output.split_whitespace().find_map(|word| word.split_once("/#token="));
                Ok(link.map(|(origin, token)| (origin.to_owned(), token.to_owned())))
            })?;
            let session = send(
                client.post(format!("{origin}/session")).header("origin", &origin).body(token),
            )?;
            let began = Instant::now();
            send(client.get(format!("{origin}{path}")).header("strongroom-session", session))?;
            samples.ours.push(began.elapsed().as_secs_f64());
            server.stop()?;
            let (words, key) =
                command.strip_suffix(" KEY").map_or((*command, &[][..]), |words| (words, &key));
            samples.peer.push(match words {
                "" => LIMIT_SECONDS,
                _ => {
                    process::run(fleet.user().args(words.split(' ')).args(key))?.wall.as_secs_f64()
                }
            });
        }
        let figure = Figure {
            name: format!("ui_{size}_{name}").leak(),
            unit: "s",
            better: BetterDirection::Less,
            target: command.is_empty().then_some(1.0),
            peer_name: if command.is_empty() { "limit" } else { "the CLI" },
            how: "",
            note: "until the last byte of the page; the aim is 0.3 s",
        };
        report.add(figure, &samples)?;
    }
    Ok(())
}
