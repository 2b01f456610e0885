//! Tests that a Vault snapshot counts as complete only if it is intact, comes from the leader, and
//! can be decrypted with the keys stored next to it, whatever faults occur during the download.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{Either, join, select};
use proto_types::Code;
use rustix::process::Signal;
use serde_json::{Value, json};
use tests::servers::http_helpers;
use tests::servers::vault::stub::{StubSnapshotWriter, VaultStub, fixed_snapshot};
use tests::servers::vault::{Vault, VaultClusterOptions, synthetic};
use tests::{Agent, Cli, Fleet, TestFleetSettings, text};

use crate::vault::backup::{
    assert_findings, back_up_complete, enroll_agent, failing_backup, item, restore, show, table,
};

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// Writes continuously to each node in turn, and records the acknowledged paths.
async fn write_continuously(
    addresses: Vec<String>,
    root: String,
    acknowledged: &Mutex<Vec<String>>,
) {
    let client = http_helpers::client(None);
    for number in 0_usize.. {
        let url = format!("{}/v1/legacy/load/{number}", addresses[number % addresses.len()]);
        let request = client.post(url).header("x-vault-token", &root).body(r#"{"is":"load"}"#);
        if http_helpers::request_json(request, 1).await.is_some_and(|(status, _)| status == 204) {
            acknowledged.lock().expect("whole").push(format!("legacy/load/{number}"));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// `STRONGROOM_VAULT_ROUNDS` sets the number of rounds.
#[tests::second_tier]
async fn vault_backups_contain_every_write_despite_leader_faults() {
    let plan = VaultClusterOptions { nodes: 3, ..VaultClusterOptions::default() };
    let Some(mut vault) =
        Vault::start("vault_backups_contain_every_write_despite_leader_faults", plan).await
    else {
        return;
    };
    // Store more data than the socket buffers can hold.
    for number in 0..16 {
        vault.put(&format!("legacy/large/{number}"), json!({"text": "x".repeat(700_000)})).await;
    }
    vault.wait_for_all_voters().await;
    let (_fleet, agent) = enroll_agent(&(table(&vault).await + "stall_seconds = 80\n")).await;
    let acknowledged = Mutex::new(Vec::new());
    let writing =
        Box::pin(write_continuously(vault.addresses(), vault.root.clone(), &acknowledged));
    let (rounds, mut again) = (env_number("STRONGROOM_VAULT_ROUNDS", 3), [0; 3]);
    let all = Box::pin(async {
        for round in 0..rounds {
            let (canary, fault) =
                (format!("secret/canary/{round}"), usize::try_from(round % 3).expect("small"));
            vault.put(&canary, json!({"round": round})).await;
            let before = [acknowledged.lock().expect("whole").clone(), vec![canary]].concat();
            let (flowing, _) = (vault.tap.intercept_snapshot(), vault.tap.calls());
            let (backup, leader) =
                join(back_up_complete(&agent), disrupt_leader(&mut vault, flowing, fault)).await;
            let shown = show(&agent, backup).await;
            let has: std::collections::HashSet<&str> = shown["contents"]
                .as_array()
                .expect("contents")
                .iter()
                .filter_map(|item| item["path"].as_str())
                .collect();
            let lacking: Vec<&String> =
                before.iter().filter(|path| !has.contains(path.as_str())).collect();
            assert!(lacking.is_empty(), "round {round}: point {backup} lacks {lacking:?}");
            again[fault] += u64::from(vault.tap.calls().len() > 1);
            // A node that was paused may still claim to be the leader, and the next round would
            // then pause the wrong node.
            if fault == 1 || fault == 0 && vault.is_active(leader).await {
                vault.kill(leader);
                vault.start_node(leader).await;
            }
            for node in 0..3 {
                vault.unseal(node).await;
            }
        }
    });
    assert!(matches!(select(all, writing).await, Either::Left(_)));
    let writes = acknowledged.lock().expect("whole").len();
    tests::skip::print_uncaptured(&format!(
        "{rounds} rounds under {writes} writes; taken again after pause, kill, step-down: {again:?}"
    ));
    assert!(
        writes > 20 && again[..2] == [rounds.div_ceil(3), (rounds + 1) / 3],
        "{writes} {again:?}"
    );
}

/// Pauses, kills or deposes the leader once the first bytes of its snapshot have been sent. Returns
/// that node's index.
async fn disrupt_leader(
    vault: &mut Vault,
    flowing: tokio::sync::oneshot::Receiver<tests::servers::vault::proxy::InterceptedResponse>,
    fault: usize,
) -> usize {
    let mut flowing = flowing.await.expect("a snapshot is asked for");
    flowing.forward_chunk().await;
    let leader = vault.leader().await;
    match fault {
        0 => {
            vault.signal(leader, Signal::STOP);
            vault.leader_except(Some(leader)).await;
            vault.signal(leader, Signal::CONT);
        }
        1 => vault.kill(leader),
        _ => drop(vault.request(leader, "POST", "sys/step-down", &vault.root, &Value::Null).await),
    }
    flowing.forward_all().await;
    leader
}

fn gzip(tar: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(tar).expect("into memory");
    gzip.finish().expect("into memory")
}

/// Truncates the archive in the way that `number` selects: before a member or the tar trailer,
/// inside a valid gzip stream; before a member, with a valid tar trailer too; before the gzip
/// trailer; or at a random position.
fn cut(archive: &[u8], number: usize, random: &mut fastrand::Rng) -> Vec<u8> {
    let mut tar = Vec::new();
    flate2::read::GzDecoder::new(archive).read_to_end(&mut tar).expect("gzip");
    let mut members = tar::Archive::new(&tar[..]);
    let begins =
        members.entries().expect("tar").map(|entry| entry.expect("a member").raw_header_position());
    let begins: Vec<usize> =
        begins.map(|at| usize::try_from(at).expect("small")).chain([tar.len() - 1024]).collect();
    match number {
        0..5 => gzip(&tar[..begins[number]]),
        5..9 => gzip(&[&tar[..begins[number - 5]], &[0; 1024]].concat()),
        9 => archive[..archive.len() - 8].to_vec(),
        _ => archive[..random.usize(..archive.len())].to_vec(),
    }
}

#[tests::second_tier]
async fn vault_snapshots_are_retried_after_truncation_stall_or_rekey() {
    let Some(mut vault) = Vault::start(
        "vault_snapshots_are_retried_after_truncation_stall_or_rekey",
        VaultClusterOptions::default(),
    )
    .await
    else {
        return;
    };
    let (_fleet, agent) = enroll_agent(&(table(&vault).await + "stall_seconds = 12\n")).await;
    let mut random = fastrand::Rng::with_seed(28);
    // Each backup makes four attempts.
    for first in (0..16).step_by(4) {
        let waiting = [(); 4].map(|()| vault.tap.intercept_snapshot());
        let cutting = async {
            for (number, flowing) in (first..).zip(waiting) {
                let flowing = flowing.await.expect("a snapshot is asked for");
                let archive = flowing.from.bytes().await.expect("all of it");
                flowing
                    .to
                    .send(Ok(cut(&archive, number, &mut random).into()))
                    .await
                    .expect("the agent listens");
            }
        };
        let done = match select(Box::pin(failing_backup(&agent)), Box::pin(cutting)).await {
            Either::Left((done, _)) => panic!("cuts from {first}: {}{}", done.stdout, done.stderr),
            Either::Right(((), backup)) => backup.await,
        };
        done.assert_refused("cut", Code::Unavailable, &["discarded"]);
    }
    assert_findings(&agent, &["out-of-reach", "snapshot-spoilt"]).await;

    let flowing = vault.tap.intercept_snapshot();
    let stalling = async {
        let mut flowing = flowing.await.expect("a snapshot is asked for");
        flowing.forward_chunk().await;
        flowing.to.closed().await;
    };
    assert_eq!(join(back_up_complete(&agent), stalling).await.0, 1);
    assert!(agent.log().text().contains("stalled for 12 s"));
    assert_findings(&agent, &[]).await;

    let (flowing, old) =
        (vault.tap.intercept_snapshot(), item(&show(&agent, 1).await, "")["about"].clone());
    let rekeying = async {
        let flowing = flowing.await.expect("a snapshot is asked for");
        let archive = flowing.from.bytes().await.expect("all of it");
        vault.rekey().await;
        vault.keys_file();
        // The send fails if the rekey took so long that the agent timed out and retried.
        let _ = flowing.to.send(Ok(archive)).await;
    };
    let (backup, ()) = join(back_up_complete(&agent), rekeying).await;
    assert_ne!(item(&show(&agent, backup).await, "")["about"], old);
    let out = agent.directory().join("out");
    restore(&agent, backup, &["--to", text(&out)]).await.success();
    let [file, keys] = [out.join("vault.snap"), vault.path("init.json")];
    assert_eq!(
        Cli::without_user().json(&["vault", "verify", text(&file), "--keys", text(&keys)]).await["proof"],
        "proved"
    );
}

/// Starts a stub Vault server and an agent for it. The agent's config lists the addresses of
/// `others` first.
pub(crate) async fn start_stub_with_agent(
    snapshot: StubSnapshotWriter,
    others: &[&VaultStub],
) -> (VaultStub, Fleet, Agent) {
    // Use the coordinator's default bundle size limit.
    let settings = TestFleetSettings { bundle_bytes_max: 64 << 30, ..TestFleetSettings::single() };
    let (stub, fleet) = (VaultStub::start(snapshot).await, Fleet::start_with(settings).await);
    let files = fleet.scratch("source");
    std::fs::write(files.join("token"), "any").expect("written");
    std::fs::write(files.join("keys"), hex::encode(synthetic::UNSEAL_KEY)).expect("written");
    let table = format!(
        "[[sources]]\nkind = \"vault\"\naddress = {:?}\ntoken_file = {:?}\nkeys_file = {:?}\nstall_seconds = 60\n",
        others.iter().chain([&&stub]).map(|stub| stub.address()).collect::<Vec<_>>(),
        files.join("token"),
        files.join("keys")
    );
    let agent = Agent::enroll_with(&fleet, "harbour", &files, &table).await;
    (stub, fleet, agent)
}

fn mounts() -> Vec<u8> {
    synthetic::barrier_record(
        "core/mounts",
        json!({"entries": [synthetic::mount("secret/", "m", "root")]}).to_string(),
    )
}

#[tests::second_tier]
async fn vault_leader_is_found_despite_a_stale_leader() {
    let deposed = VaultStub::start(fixed_snapshot(Vec::new())).await;
    deposed.behavior().is_deposed = true;
    let (_stub, _fleet, agent) =
        start_stub_with_agent(fixed_snapshot(synthetic::archive(vec![mounts()])), &[&deposed])
            .await;
    back_up_complete(&agent).await;
    assert!(agent.log().text().contains("node is not the leader"));
}

#[tests::second_tier]
async fn vault_intact_snapshots_fail_on_reelection_or_missing_canary() {
    let (stub, _fleet, agent) =
        start_stub_with_agent(fixed_snapshot(synthetic::archive(vec![mounts()])), &[]).await;
    stub.behavior().is_reelected = true;
    failing_backup(&agent).await.assert_refused(
        "another term of office",
        Code::Unavailable,
        &["leadership"],
    );
    stub.behavior().is_reelected = false;
    stub.behavior().takes_canaries = true;
    failing_backup(&agent).await.assert_refused(
        "a stale state",
        Code::Unavailable,
        &["acknowledged"],
    );
    stub.behavior().takes_canaries = false;
    assert_eq!((back_up_complete(&agent).await, stub.behavior().asked), (1, 9));

    let damaged =
        synthetic::plaintext_record("logical/m/db", [&[0, 0, 0, 1, 2][..], &[7; 40]].concat());
    stub.behavior().snapshot = fixed_snapshot(synthetic::archive(vec![mounts(), damaged]));
    assert_eq!(
        crate::vault::backup::back_up(&agent).await.1,
        "failed part of the snapshot cannot be decrypted"
    );
    assert_findings(&agent, &["vault-damaged"]).await;
}

/// `STRONGROOM_VAULT_MIB` sets the size of the state, and `STRONGROOM_VAULT_SECRETS` the number of
/// secrets.
#[tests::second_tier]
async fn vault_memory_is_bounded_and_increments_are_small() {
    let (mebibytes, edition) =
        (env_number("STRONGROOM_VAULT_MIB", 320), Arc::new(AtomicU64::new(0)));
    let (secrets, changed) =
        (env_number("STRONGROOM_VAULT_SECRETS", mebibytes * 16), edition.clone());
    let value = "x".repeat(usize::try_from((mebibytes << 20) / secrets).expect("small"));
    let (_stub, _fleet, agent) = start_stub_with_agent(
        Arc::new(move |to| {
            let edition = changed.load(Ordering::Relaxed);
            let secret = |number: u64| {
                let edition = if number == secrets / 2 { edition } else { 0 };
                synthetic::barrier_record(
                    &format!("logical/m/{number:09}"),
                    format!("{{\"e{edition}\":\"{value}\"}}"),
                )
            };
            let head = [synthetic::core(), vec![mounts()]].concat();
            let bytes = head.concat().len() as u64 + secrets * secret(0).len() as u64;
            synthetic::write(to, bytes, head.into_iter().chain((0..secrets).map(secret)))
        }),
        &[],
    )
    .await;
    let began = std::time::Instant::now();
    back_up_complete(&agent).await;
    let seconds = began.elapsed().as_secs_f32();
    edition.store(1, Ordering::Relaxed);
    let backup = back_up_complete(&agent).await;
    let added = show(&agent, backup).await["added_bytes"].as_u64().expect("bytes");
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", agent.process_id())).expect("it runs");
    let peak = status.lines().find_map(|line| {
        line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok()
    });
    let peak = peak.expect("a number") >> 10;
    tests::skip::print_uncaptured(&format!(
        "{mebibytes} MiB of {secrets} secrets in {seconds:.0} s: at most {peak} MiB resident; one secret changed adds {added} bytes"
    ));
    assert!(peak < 190 + secrets / 500 && added < 3 << 20, "{peak} MiB, {added} bytes");
}
