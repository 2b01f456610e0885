//! Measures reading one secret from a Vault snapshot file. The baseline is the usual alternative:
//! start a scratch Vault, restore the snapshot into it, unseal it and read the secret.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tests::host::ports::Port;

use crate::process::{self, ServerProcess};
use crate::progress::print_progress;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};
use crate::strongroom::StrongroomBinary;

const SECRET_BYTES: usize = 500_000;
const RUNS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(600);

/// The output of `vault operator init`.
#[derive(Deserialize)]
pub(crate) struct VaultInitOutput {
    unseal_keys_hex: [String; 1],
    pub(crate) root_token: String,
}

/// A single-node Vault with Raft storage and default settings.
pub(crate) struct ScratchVault {
    pub(crate) server: ServerProcess,
    program: PathBuf,
    pub(crate) address: String,
    /// The file with the output of `vault operator init`.
    pub(crate) keys_file: PathBuf,
    _ports: [Port; 2],
}

impl ScratchVault {
    /// Starts and initializes a Vault in a new directory, and waits until it is active.
    pub(crate) fn start(program: &Path, directory: &Path) -> Result<(Self, VaultInitOutput)> {
        std::fs::create_dir(directory)?;
        let ports = [Port::reserve(), Port::reserve()];
        let [api, cluster] = ports.each_ref().map(Port::number);
        let address = format!("http://127.0.0.1:{api}");
        let config = serde_json::json!({
            "disable_mlock": true,
            "api_addr": address,
            "cluster_addr": format!("https://127.0.0.1:{cluster}"),
            "storage": {"raft": {"path": directory, "node_id": "scratch"}},
            "listener": {"tcp": {
                "address": format!("127.0.0.1:{api}"),
                "cluster_address": format!("127.0.0.1:{cluster}"),
                "tls_disable": true,
            }},
        });
        let file = directory.join("vault.json");
        std::fs::write(&file, config.to_string())?;
        let mut command = Command::new(program);
        command.env_clear().args(["server", "-config"]).arg(file);
        let server = ServerProcess::start("vault", &mut command, &directory.join("log"))?;
        let keys_file = directory.join("init.json");
        let mut vault =
            Self { server, program: program.to_owned(), address, keys_file, _ports: ports };
        let init = ["operator", "init", "-key-shares=1", "-key-threshold=1", "-format=json"];
        let output = vault.retry("", &init)?;
        std::fs::write(&vault.keys_file, &output)?;
        let keys: VaultInitOutput = serde_json::from_slice(&output)?;
        vault.run("", &["operator", "unseal", &keys.unseal_keys_hex[0]])?;
        vault.retry(&keys.root_token, &["secrets", "list"])?;
        Ok((vault, keys))
    }

    pub(crate) fn run(&self, token: &str, arguments: &[&str]) -> Result<Vec<u8>> {
        let mut command = Command::new(&self.program);
        command.env_clear().env("HOME", self.keys_file.with_file_name(""));
        command.env("VAULT_ADDR", &self.address).env("VAULT_TOKEN", token);
        command.env("VAULT_CLIENT_TIMEOUT", "600s").env("VAULT_MAX_RETRIES", "0");
        Ok(process::run(command.args(arguments))?.stdout)
    }

    /// Repeats a command until it succeeds.
    pub(crate) fn retry(&mut self, token: &str, arguments: &[&str]) -> Result<Vec<u8>> {
        process::until(&format!("vault {} succeeds", arguments[0]), DEADLINE, || {
            self.server.require_alive()?;
            Ok(self.run(token, arguments).ok())
        })
    }
}

/// Measures a snapshot of 100 MB, and with `tenfold` also one of 1 GB.
pub(crate) fn measure(
    strongroom: &StrongroomBinary,
    work: &Path,
    tenfold: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let Some(program) = process::find("vault") else {
        print_progress("skipping the Vault group: `vault` is not on the PATH");
        return Ok(());
    };
    let sizes = [("vault_get_100_mb", 200), ("vault_get_1_gb", 2000)];
    for (name, secrets) in sizes.into_iter().take(1 + usize::from(tenfold)) {
        let directory = tempfile::tempdir_in(work)?;
        let figure = Figure {
            name,
            unit: "s",
            better: BetterDirection::Less,
            target: None,
            peer_name: "a scratch Vault",
            how: "install Vault",
            note: "one secret from a snapshot file of 500 kB secrets",
        };
        report.add(figure, &sample(strongroom, &program, directory.path(), secrets)?)?;
    }
    Ok(())
}

fn sample(
    strongroom: &StrongroomBinary,
    program: &Path,
    work: &Path,
    secrets: usize,
) -> Result<RunSamples> {
    print_progress(&format!("writing {secrets} secrets to Vault"));
    let (mut source, keys) = ScratchVault::start(program, &work.join("source"))?;
    let token = keys.root_token.as_str();
    source.run(token, &["secrets", "enable", "-path=secret", "kv-v2"])?;
    // Vault encrypts each entry, so the snapshot does not compress even though the value would.
    let (value, value_file) = ("x".repeat(SECRET_BYTES), work.join("value"));
    std::fs::write(&value_file, &value)?;
    let field = format!("value=@{}", value_file.display());
    for number in 0..secrets {
        source.retry(token, &["kv", "put", &format!("secret/{number}"), &field])?;
    }
    let snapshot = work.join("vault.snap");
    let snapshot = snapshot.to_str().context("the working directory is not UTF-8")?;
    source.run(token, &["operator", "raft", "snapshot", "save", snapshot])?;
    source.server.kill();

    let mut samples = RunSamples::default();
    for run in 0..RUNS {
        let mut get = strongroom.command();
        get.args(["vault", "get", snapshot, "secret/7", "--field", "value", "--keys"]);
        let ours = process::run(get.arg(&source.keys_file))?;
        ensure!(ours.stdout.trim_ascii() == value.as_bytes(), "strongroom read a wrong value");
        samples.ours.push(ours.wall.as_secs_f64());

        let (directory, start) = (work.join(format!("scratch-{run}")), Instant::now());
        let (mut scratch, own) = ScratchVault::start(program, &directory)?;
        let restore = ["operator", "raft", "snapshot", "restore", "-force", snapshot];
        scratch.run(&own.root_token, &restore)?;
        // Vault seals itself some time after it has accepted the snapshot.
        let read = process::until("the scratch Vault serves the secret", DEADLINE, || {
            scratch.server.require_alive()?;
            let unsealed = scratch.run("", &["operator", "unseal", &keys.unseal_keys_hex[0]]);
            let get = ["kv", "get", "-field=value", "secret/7"];
            Ok(unsealed.and_then(|_| scratch.run(token, &get)).ok())
        })?;
        samples.peer.push(start.elapsed().as_secs_f64());
        ensure!(read.trim_ascii() == value.as_bytes(), "Vault read a wrong value");
        scratch.server.kill();
        std::fs::remove_dir_all(directory)?;
    }
    Ok(samples)
}
