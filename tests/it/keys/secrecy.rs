//! Tests that no secret reaches a coordinator (invariant K1). Runs every operation that uses
//! encryption keys, then searches the coordinators' files, logs and metrics for secrets.

use std::path::{Path, PathBuf};

use tests::fleet::metrics::scrape;
use tests::host::ports::Port;
use tests::wait::until_true;
use tests::{BootstrappedFleet, text};

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback};
use crate::keys::validation::{contains, files_below, keys_in};

/// A description and a byte string that must not appear anywhere.
type Needle = (String, Vec<u8>);

fn key_needles(file: &Path) -> Vec<Needle> {
    let found = keys_in(file);
    assert!(!found.is_empty(), "{} was understood", file.display());
    let both = |(name, key): Needle| {
        [(format!("{name} in hexadecimal"), hex::encode(&key).into_bytes()), (name, key)]
    };
    found.into_iter().flat_map(both).collect()
}

/// Returns the end of a share's value, in its human-readable grouping.
fn share_needle(file: &Path) -> Needle {
    let written = std::fs::read_to_string(file).expect("a share is text");
    let end = written.lines().last().and_then(|text| text.splitn(7, ' ').last()).expect("its text");
    (format!("the end of {}", file.display()), end.as_bytes().to_vec())
}

/// Returns one line from the secret part of a PEM key.
fn pem_needle(file: &Path) -> Needle {
    let written = std::fs::read_to_string(file).expect("a key is text");
    let line = written.lines().nth(2).expect("a line of it").as_bytes().to_vec();
    (format!("the private key {}", file.display()), line)
}

fn shares(directory: &Path) -> Vec<PathBuf> {
    (1..=5).map(|n| directory.join(format!("share-{n}-of-5.txt"))).collect()
}

#[tests::second_tier]
async fn invariant_k1_coordinators_hold_no_secrets() {
    let mut fleet = BootstrappedFleet::bootstrap(loopback(3)).await;
    for host in [1, 2] {
        fleet.join_and_promote(host).await;
    }
    let ports = [0, 1, 2].map(|_| Port::reserve());
    for (host, port) in ports.iter().enumerate() {
        assert!(fleet.hosts[host].stop().await.success());
        let config = fleet.hosts[host].directory().join("coordinator.toml");
        let config_text = std::fs::read_to_string(&config).expect("coordinator.toml");
        let config_text = format!("metrics_listen = {:?}\n{config_text}", port.address());
        std::fs::write(&config, config_text).expect("coordinator.toml");
        fleet.hosts[host].start();
        fleet.wait_until_serving().await;
    }
    let mut needles: Vec<Needle> = Vec::new();
    let mut note = |word: &str| needles.push((word.to_owned(), word.as_bytes().to_vec()));

    // Tokens, both used and unused.
    let token = cluster_token(&fleet, &["harbour"]).await;
    let open = cluster_token(&fleet, &["never-comes"]).await;
    let joining = ["node", "token", "four", "--address", "10.9.9.9:7401"];
    let joining = fleet.json(0, &joining).await["token"].as_str().expect("a token").to_owned();
    // The 32-byte secret follows a prefix that all tokens of a fleet share.
    for (token, before) in
        [(&token, 2 + 16 + 32 + 32), (&open, 2 + 16 + 32 + 32), (&joining, 1 + 16 + 32)]
    {
        let begins = token.find("-A").expect("its version") + 1;
        let at = begins + usize::div_ceil(before, 3) * 4;
        note(&token[at..at + 36]);
    }
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let _ = agent.enroll(&token, &[]).await.success();
    let source = agent.directory.with_extension("source");
    std::fs::create_dir_all(source.join("keys")).expect("a directory");
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: zqsecretname}\n\
                  data: {password: enFzZWNyZXR2YWx1ZQ==}\n";
    std::fs::write(source.join("zqplainname.yaml"), "zqplaincontent").expect("a file");
    std::fs::write(source.join("keys/zqkeyfilename.yaml"), secret).expect("a file");
    for word in
        ["zqplainname", "zqplaincontent", "zqkeyfilename", "zqsecretname", "enFzZWNyZXR2YWx1ZQ=="]
    {
        note(word);
    }
    let config = agent.directory.join("agent.toml");
    let config_text = std::fs::read_to_string(&config).expect("agent.toml");
    let sources = format!(
        "{config_text}\n[[sources]]\nkind = \"directory\"\npath = {:?}\nkeys = [\"keys/**\"]\n",
        text(&source)
    );
    std::fs::write(&config, sources).expect("agent.toml");
    agent.start().await;
    let _ = agent.backup().await.success();

    // Rotate keys, and search for both the old and the new values.
    let state = agent.directory.join("state");
    needles.extend(key_needles(&state.join("kek.key")));
    needles.extend(key_needles(&state.join("signing.key")));
    for order in ["rotate-kek", "rotate-dek"] {
        let _ = fleet.json(0, &["cluster", order, "harbour"]).await;
        std::fs::write(source.join("zqplainname.yaml"), format!("zqplaincontent {order}"))
            .expect("a file");
        let _ = agent.backup().await.success();
    }
    needles.extend(key_needles(&state.join("kek.key")));
    let (old, new) = (fleet.directory().join("keys"), fleet.directory().join("new-keys"));
    let seed = new.with_extension("seed");
    let given: Vec<PathBuf> = shares(&old);
    let with_shares = |arguments: &[&str], given: &[PathBuf]| {
        let mut all: Vec<String> = arguments.iter().map(|word| (*word).to_owned()).collect();
        for share in &given[..3] {
            all.extend(["--share".to_owned(), text(share).to_owned()]);
        }
        all
    };
    let operate = async |arguments: Vec<String>| {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        fleet.json(0, &arguments).await
    };
    let rotate = ["key", "rotate", "--out", text(&new), "--new-seed-file", text(&seed)];
    let _ = operate(with_shares(&rotate, &given)).await;
    needles.extend(key_needles(&old.join("recovery.key")));
    needles.extend(key_needles(&seed));
    needles.extend(shares(&old).iter().chain(&shares(&new)).map(|share| share_needle(share)));
    let _ = agent.backup().await.success();
    until_true("the rotation is over", async || {
        fleet.json(0, &["key", "status"]).await["rotating"] == false
    })
    .await;
    let rotate = with_shares(&["fleet", "authority", "rotate"], &shares(&new));
    let _ = operate(rotate).await;
    let share = shares(&new)[0].clone();
    let recovery = new.join("recovery.pub");
    let attest = ["key", "attest", text(&share), "--recovery-pub", text(&recovery)];
    let _ = fleet.json(0, &attest).await;

    // Add a user, a refusal, a restore, a hold and exports.
    let ann = enroll_user(&fleet, "ann", "viewer", &["--recovery-pub", text(&recovery)]).await;
    needles.push(pem_needle(&ann.join("operator.key")));
    needles.push(pem_needle(&agent.tls().key));
    let refused = crate::access::enroll::operate(&ann, &["cluster", "revoke", "harbour"]).await;
    assert_ne!(refused.exit, 0);
    let to = fleet.directory().join("restored");
    let restore = ["restore", "--cluster", "harbour", "--to", text(&to)];
    let _ = operate(with_shares(&restore, &shares(&new))).await;
    assert!(to.join("keys/zqkeyfilename.yaml").exists());
    let _ = fleet.json(0, &["backup", "hold", "harbour@1", "--until", "1h"]).await;
    let written = fleet.directory().join("written");
    std::fs::create_dir_all(&written).expect("a directory");
    let (snapshot, events) = (written.join("all.srs"), written.join("acts.jsonl"));
    let _ = fleet.json(0, &["snapshot", "save", "--include-bundles", text(&snapshot)]).await;
    let _ = fleet.json(0, &["audit", "export", text(&events)]).await;
    let _ = fleet.json(0, &["audit", "verify"]).await;

    let mut places = files_below(&written);
    for (host, port) in fleet.hosts.iter().zip(&ports) {
        // Skip the first user's directory, which is stored next to the first coordinator's files.
        let own = files_below(host.directory());
        places.extend(own.into_iter().filter(|(path, _)| !path.starts_with(fleet.user_dir())));
        places.push((host.name().into(), host.log().text().into_bytes()));
        places.push(("/metrics".into(), scrape(&port.address()).await.into_bytes()));
    }
    places.push(("the agent's log".into(), agent.log().text().into_bytes()));
    let seen: usize = places.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(places.len() > 60 && seen > 300_000, "{} places, {seen} bytes", places.len());
    for (path, bytes) in &places {
        for (name, needle) in &needles {
            assert!(needle.len() >= 10, "{name} is too short to be found for sure");
            assert!(!contains(bytes, needle), "{name} is in {}", path.display());
        }
    }
    // Check that the search finds secrets where they do exist.
    let found = |file: &Path| {
        let bytes = std::fs::read(file).expect("read");
        needles.iter().any(|(_, needle)| contains(&bytes, needle))
    };
    for file in [&state.join("kek.key"), &seed, &share, &source.join("keys/zqkeyfilename.yaml")] {
        assert!(found(file), "{}", file.display());
    }
}
