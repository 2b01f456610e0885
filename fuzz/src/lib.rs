//! One function for each fuzz target. None may panic or take memory without end, and what is accepted
//! must be what a writer writes. Tokens belong to the command line, and certificates to the tests' harness: those
//! sources are linked here, as they are. The workspace compiles this file too, as tests (`tests/Cargo.toml`): what is
//! called here is there, and each parser gets a little of what the fuzz targets give it.

// Of the linked sources not everything is used here.
#![allow(dead_code, unreachable_pub, unused_imports)]

use std::io::Write;
use std::sync::LazyLock;

use agent::export::ExportPointStore;
use coordinator::snapshot_file;
use coordinator_core::codec;
use proto::env::Env;

mod enrol_token;
mod error;
mod grpc;
mod join_token;
mod pki;
mod raw_codec;

/// A bundle of whatever kind, with its clear header; opened with keys as far as that goes.
#[cfg(not(test))] // the tests of `bundle` do it
pub fn bundle_file(bytes: &[u8]) {
    bundle::fuzz::file(bytes);
}

/// What is behind the seals, which only who holds a key could forge: keyring and manifest.
#[cfg(not(test))] // the tests of `bundle` do it
pub fn plaintext(bytes: &[u8]) {
    bundle::fuzz::plaintext(bytes);
}

/// Key files, shares, `recovery.pub` and the sealed authority.
#[cfg(not(test))] // the tests of `bundle` do it
pub fn key_text(bytes: &[u8]) {
    bundle::fuzz::key_text(bytes);
}

/// Tokens as people paste them.
pub fn token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(token) = enrol_token::EnrolToken::from_text(text) {
        assert_eq!(token.to_text().as_str(), text.trim());
    }
    if let Ok(token) = join_token::JoinToken::from_text(text) {
        assert_eq!(token.to_text().as_str(), text.trim());
    }
}

/// A file that `snapshot save` could have written.
pub fn snapshot_file(bytes: &[u8]) {
    let _ = snapshot_file::inspect(bytes);
}

/// A file that `backup export` could have written, verified as before a restore.
pub fn export_file(bytes: &[u8]) {
    static RUNTIME: LazyLock<tokio::runtime::Runtime> =
        LazyLock::new(|| tokio::runtime::Builder::new_current_thread().build().expect("a runtime"));
    let mut file = tempfile::NamedTempFile::new_in(grpc::place()).expect("a file");
    file.write_all(bytes).expect("a file in memory");
    let _ = RUNTIME.block_on(ExportPointStore::open(file.path(), &Env::system()));
}

/// A snapshot of Vault or Consul. What is taken for one gives pieces that are one again.
pub fn archive_file(bytes: &[u8]) {
    let check = |bytes: Vec<u8>| agent_archive::Snapshot::check(std::sync::Arc::new(bytes));
    let Ok(snapshot) = check(bytes.to_vec()) else { return };
    let _ = (snapshot.consul(&mut drop), snapshot.vault(None));
    let mut pieces = snapshot.pieces().expect("it was read once");
    let again = std::iter::from_fn(|| pieces.piece().expect("it was read once"));
    let again = check(again.flat_map(|piece| piece.to_vec()).collect());
    assert_eq!(again.expect("whole").records, snapshot.records);
}

/// A file that somebody gives as Vault's unseal keys.
pub fn unseal_keys(bytes: &[u8]) {
    let _ = agent_archive::vault::Keys::default().add_file("keys", bytes);
}

/// An export of NeuVector in any form, or its store Secret. What is read is written so that it reads the same.
pub fn neuvector_file(bytes: &[u8]) {
    use agent_neuvector::{Export, Opener, Part, StoreSecret, Verdict, about, in_order};
    let _ = StoreSecret::read(bytes);
    let Ok(export) = Export::read(bytes) else { return };
    assert_eq!(Export::read(&export.gzip()).expect("a valid export").pairs, export.pairs);
    let mut opener = Opener::default();
    let _ = Verdict::of(&export, &mut opener).state();
    in_order(&export).into_iter().for_each(|(key, place)| drop(about(&export, key, place)));
    let mut live = export.clone();
    live.pairs.retain(|key, value| (key.len() + value.len()) % 3 != 0);
    let part = Part::of(&export, &live, [&|_| true, &|_| false], &mut opener);
    let _ = part.reduced(&part.pieces.iter().collect::<Vec<_>>(), &live);
}

/// A policy file. What is read is what the fleet takes.
pub fn policy_file(bytes: &[u8]) {
    let Some(text) = proto_types::file_text(bytes) else { return };
    if let Ok(file) = coordinator::policy_file::PolicyFile::parse("fleet.yaml", &text) {
        assert!(file.policies.are_valid());
    }
}

/// A call to a coordinator that runs.
pub fn grpc_message(bytes: &[u8]) {
    grpc::call(bytes);
}

/// Log entries, their outcomes, states, and entries of the audit log.
pub fn state_codec(bytes: &[u8]) {
    if let Ok(request) = codec::decode_request(bytes) {
        assert_eq!(codec::encode_request(&request), bytes);
    }
    if let Ok(outcome) = codec::decode_outcome(bytes) {
        assert_eq!(codec::encode_outcome(&outcome), bytes);
    }
    let _ = (codec::decode_audit_entry(bytes), codec::decode_sender(bytes));
    let mut rest = bytes;
    if let Ok(state) = codec::read_state(&mut rest) {
        let mut written = Vec::new();
        codec::write_state(&state, &mut written).expect("into memory");
        // Rows may stand in another order than they are written in.
        assert_eq!(written.len(), bytes.len() - rest.len());
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    fn files(directory: &str) -> Vec<Vec<u8>> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(directory);
        let mut paths: Vec<PathBuf> = std::fs::read_dir(path)
            .expect("fixtures")
            .map(|file| file.expect("one").path())
            .collect();
        paths.sort();
        paths.iter().map(|path| std::fs::read(path).expect("a file")).collect()
    }

    /// As they are, and with bytes changed, cut off and doubled by a seed.
    fn give(parser: fn(&[u8]), inputs: &[Vec<u8>]) {
        let mut random = fastrand::Rng::with_seed(20_261_224);
        for input in inputs {
            parser(input);
            for _ in 0..200 {
                let mut changed = input.clone();
                match random.u8(..4) {
                    0 => changed.truncate(random.usize(..=input.len())),
                    1 => changed.extend_from_slice(&input[random.usize(..=input.len())..]),
                    _ => {}
                }
                for _ in 0..random.usize(..4) {
                    if let Some(byte) = random.choice(&mut changed) {
                        *byte = random.u8(..);
                    }
                }
                parser(&changed);
            }
        }
    }

    #[test]
    fn fuzz_frozen_files_and_what_is_near_them() {
        give(super::snapshot_file, &files("coordinator/tests/fixtures"));
        give(super::export_file, &files("agent/tests/fixtures"));
        give(super::archive_file, &files("agent/archive/tests/fixtures/consul"));
        give(super::neuvector_file, &files("agent/neuvector/tests/fixtures"));
        give(super::policy_file, &[include_bytes!("../../deploy/fleet.yaml").to_vec()]);
        give(super::unseal_keys, &[format!("Unseal Key 1: {}\n", "ab".repeat(33)).into_bytes()]);
        let lines = files("coordinator/core/tests/fixtures/v1");
        let lines = lines.iter().flat_map(|file| file.split(|byte| *byte == b'\n'));
        let rows: Vec<Vec<u8>> = lines
            .filter_map(|line| std::str::from_utf8(line).ok()?.split_once(": "))
            .map(|(_, digits)| hex::decode(digits).expect("hexadecimal"))
            .collect();
        assert!(rows.len() > 50, "{} rows", rows.len());
        give(super::state_codec, &rows);
        give(super::token, &[b"strongroom-join-AAAA".to_vec(), b"strongroom-enroll-AAAA".to_vec()]);
    }
}
