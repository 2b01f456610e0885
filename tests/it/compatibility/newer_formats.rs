//! Tests handling of files written by a newer version, as after a downgrade. They must be reported
//! as newer, and never treated as damaged and repaired.

use proto_types::{BundleId, Code, Sha256};
use tests::{Agent, SharedFleet, text};

async fn agent(fleet: &SharedFleet) -> Agent {
    let source = fleet.scratch("source");
    std::fs::write(source.join("conf"), "first\n").expect("a file");
    let agent = Agent::enroll(fleet, fleet.cluster(), &source, &[]).await;
    agent.backup().await;
    agent
}

#[tests::second_tier]
async fn newer_agent_files_are_left_unchanged() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = agent(&fleet).await;
    agent.kill();
    // The agent fails to start if a required file has a newer format.
    let kek = "strongroom-store-secret-v2\nkey 0123\n";
    let signing = "strongroom-signing-key-v2\nseed 0123\n";
    let notes = r#"{"version":2,"more":[]}"#;
    for (name, newer) in [("kek.key", kek), ("signing.key", signing), ("head.json", notes)] {
        let path = agent.directory().join(name);
        let before = std::fs::read(&path).expect("it is there");
        std::fs::write(&path, newer).expect("written");
        let done = agent.cli.run(&["agent", "run", "--config", text(&agent.config())]).await;
        done.assert_refused(name, Code::UnsupportedVersion, &[name]);
        assert_eq!(std::fs::read_to_string(&path).expect("it is there"), newer);
        std::fs::write(&path, before).expect("written");
    }
    // For optional state files, the agent starts a new file next to the newer one.
    let names = ["controllers", "losses", "tables"];
    let paths = names.map(|name| agent.directory().join(name).with_extension("json"));
    paths.iter().for_each(|path| std::fs::write(path, notes).expect("written"));
    agent.start().await;
    agent.backup().await;
    for path in paths {
        let beside = path.with_extension("v1.json");
        tests::wait::until_true("it takes notes of its own", async || beside.exists()).await;
        assert_eq!(std::fs::read_to_string(&path).expect("it is there"), notes);
    }
}

/// Replaces every occurrence of `from` with `to`, which must have the same length.
fn replace(bytes: &mut [u8], from: &[u8], to: &[u8]) {
    while let Some(at) = bytes.windows(from.len()).position(|window| window == from) {
        bytes[at..at + from.len()].copy_from_slice(to);
    }
}

/// Returns the tar entries of an export, except `SHA256SUMS`.
fn entries(file: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut archive = tar::Archive::new(file);
    let entries = archive.entries().expect("a tar").map(|entry| {
        let (mut entry, mut bytes) = (entry.expect("an entry"), Vec::new());
        std::io::Read::read_to_end(&mut entry, &mut bytes).expect("its bytes");
        (String::from_utf8_lossy(&entry.path_bytes()).into_owned(), bytes)
    });
    entries.filter(|(name, _)| name != "SHA256SUMS").collect()
}

/// Builds an export from `entries`, with the checksums of `summed`.
fn export(entries: &[(String, Vec<u8>)], summed: &[(String, Vec<u8>)]) -> Vec<u8> {
    let line = |(name, bytes): &(String, Vec<u8>)| {
        format!("{}  {name}\n", BundleId::from_bytes(Sha256::digest(bytes)))
    };
    let sums = ("SHA256SUMS".to_owned(), summed.iter().map(line).collect::<String>().into_bytes());
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in entries.iter().chain([&sums]) {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, name, &bytes[..]).expect("an entry");
    }
    archive.into_inner().expect("a tar")
}

#[tests::second_tier]
async fn newer_exports_are_distinguished_from_damaged_ones() {
    let fleet = SharedFleet::fleet().await;
    let agent = agent(&fleet).await;
    let (file, backup) = (fleet.scratch("out").join("point.srx"), format!("{}@1", agent.cluster));
    agent.cli.json(&["backup", "export", "--backup", &backup, "--out", text(&file)]).await;
    let good = entries(&std::fs::read(&file).expect("an export"));

    let mut version = good.clone();
    replace(&mut version[0].1, b"\"version\": 1", b"\"version\": 3");
    let mut more = version.clone();
    more.insert(1, ("index".to_owned(), b"of something new".to_vec()));
    // Change the format version at the start of a bundle.
    let mut lead = good.clone();
    lead[1].1[8] = 99;
    let mut format = lead.clone();
    let [old, new] = [&good, &lead].map(|entries| BundleId::of(&entries[1].1).to_string());
    format[1].0 = format!("bundles/{new}");
    replace(&mut format[0].1, old.as_bytes(), new.as_bytes());

    let (to, kek) = (fleet.scratch("out").join("to"), agent.kek());
    let restore = ["restore", "--from", text(&file), "--to", text(&to), "--kek", text(&kek)];
    for (what, entries) in [("another entry", &more), ("a bundle", &format)] {
        std::fs::write(&file, export(entries, entries)).expect("written");
        for partial in [&[][..], &["--partial"]] {
            let done = agent.cli.run(&[&restore[..], partial].concat()).await;
            done.assert_refused(what, Code::UnsupportedVersion, &[]);
        }
    }
    // The same changes count as damage if the checksums do not match them.
    for (what, entries) in [("a digit", &version), ("a lead", &lead)] {
        std::fs::write(&file, export(entries, &good)).expect("written");
        agent.cli.run(&restore).await.assert_refused(what, Code::Damaged, &["damaged"]);
    }
}
