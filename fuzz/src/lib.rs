//! The functions behind the fuzz targets, apart from those in `bundle::fuzz`.
//!
//! No parser may panic or use unbounded memory, and accepted input must match the writer's output.
//! `pki` and `raw_codec` are symbolic links into the test harness, which is too large to depend on.
//!
//! The tests run a short fuzzing pass over each parser, with a fixed seed.

use std::io::Write;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use backup::export::ExportBackupStore;
use client::access::tokens::enroll::EnrollToken;
use client::access::tokens::join::JoinToken;
use client::access::tokens::profile::SsoProfile;
use client::files::age_file::is_age_file;
use client::files::identities::Identities;
use client::files::keys::decrypt_share;
use coordinator::snapshot_file;
use coordinator_core::codec;
use proto::env::Env;
use proto_types::access::{Acknowledgement, ClusterSet, MembershipProof, SignedEntry};
use proto_types::{ClusterId, FleetId, SigningPublicKey};

mod grpc;
pub mod pki;
pub mod raw_codec;

/// Parses enrollment tokens, join tokens and SSO profiles as users paste them, alone or within a
/// command.
pub fn token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let assert_is_word = |token: &str| assert!(text.split_whitespace().any(|word| word == token));
    if let Ok(token) = EnrollToken::from_text(text) {
        assert_is_word(&token.to_text());
    }
    if let Ok(token) = JoinToken::from_text(text) {
        assert_is_word(&token.to_text());
    }
    if let Ok(profile) = SsoProfile::from_text(text) {
        assert_is_word(&profile.to_text());
    }
}

/// Reads a share file. An age file that the test key decrypts must contain the fixtures' share.
pub fn share_file(bytes: &[u8]) {
    const SHARE: &str = include_str!("../../bundle/tests/fixtures/shares-v1/share-1-of-5.txt");
    if let Some(share) = read_share(bytes).filter(|_| is_age_file(bytes)) {
        let expected = bundle::RecoveryShare::from_text(SHARE).expect("a share");
        assert_eq!(share.digest(), expected.digest());
    }
}

fn read_share(bytes: &[u8]) -> Option<bundle::RecoveryShare> {
    static IDENTITIES: LazyLock<Identities> = LazyLock::new(|| {
        let key = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/age/identity.txt");
        Identities::from_files(vec![key], Arc::new(()))
    });
    let mut file = tempfile::NamedTempFile::new_in(grpc::scratch_dir()).expect("a file");
    file.write_all(bytes).expect("a file in memory");
    decrypt_share(file.path(), &IDENTITIES).ok()
}

/// Parses a file in the format of `snapshot save`.
pub fn snapshot_file(bytes: &[u8]) {
    let _ = snapshot_file::inspect(bytes);
}

/// Parses a file in the format of `backup export` and verifies it as a restore would.
pub fn export_file(bytes: &[u8]) {
    static RUNTIME: LazyLock<tokio::runtime::Runtime> =
        LazyLock::new(|| tokio::runtime::Builder::new_current_thread().build().expect("a runtime"));
    let mut file = tempfile::NamedTempFile::new_in(grpc::scratch_dir()).expect("a file");
    file.write_all(bytes).expect("a file in memory");
    let _ = RUNTIME.block_on(ExportBackupStore::open(file.path(), &Env::system()));
}

/// Parses a Vault or Consul snapshot. An accepted snapshot's chunks must reassemble into an
/// equivalent one.
pub fn archive_file(bytes: &[u8]) {
    let check = |bytes: Vec<u8>| vault_format::Snapshot::check(Arc::new(bytes));
    let Ok(snapshot) = check(bytes.to_vec()) else { return };
    let _ = (snapshot.consul(&mut drop), snapshot.vault(None));
    let mut pieces = snapshot.chunks().expect("it was read once");
    let again = std::iter::from_fn(|| pieces.next_chunk().expect("it was read once"));
    let again = check(again.flat_map(|piece| piece.to_vec()).collect());
    assert_eq!(again.expect("whole").records, snapshot.records);
}

/// Parses a file of Vault unseal keys.
pub fn unseal_keys(bytes: &[u8]) {
    let _ = vault_format::vault::UnsealKeySet::default().add_file("keys", bytes);
}

/// Parses a NeuVector export in any format, or its store Secret. An accepted export must
/// round-trip.
pub fn neuvector_file(bytes: &[u8]) {
    use neuvector_format::{
        Export, ExportValidation, FieldDecryptor, PartialRestore, StoreSecret, ordered_keys,
        summarize_key,
    };
    let _ = StoreSecret::read(bytes);
    let Ok(export) = Export::read(bytes) else { return };
    assert_eq!(Export::read(&export.gzip()).expect("a valid export").pairs, export.pairs);
    let mut opener = FieldDecryptor::default();
    let _ = ExportValidation::of(&export, &mut opener).state();
    ordered_keys(&export)
        .into_iter()
        .for_each(|(key, place)| drop(summarize_key(&export, key, place)));
    let mut live = export.clone();
    live.pairs.retain(|key, value| (key.len() + value.len()) % 3 != 0);
    let part = PartialRestore::of(&export, &live, [&|_| true, &|_| false], &mut opener);
    let _ = part.reduced(&part.pieces.iter().collect::<Vec<_>>(), &live);
}

/// Parses a policy file. Accepted policies must also be valid for the state machine.
pub fn policy_file(bytes: &[u8]) {
    let Some(text) = proto_types::file_text(bytes) else { return };
    if let Ok(file) = coordinator::policy_file::PolicyFile::parse("fleet.yaml", &text) {
        assert!(file.policies.are_valid());
    }
}

/// Parses an access log entry, a cluster set, a membership proof, an acknowledgement and a key
/// package. Each has only one encoding.
pub fn access_data(bytes: &[u8]) {
    static READER: LazyLock<bundle::PersonalKey> =
        LazyLock::new(|| bundle::PersonalKey::generate(&proto_types::env::SystemRandom));
    if let Ok(signed) = SignedEntry::decode(bytes) {
        let signature = *bytes.last_chunk().expect("an entry ends with its signature");
        assert_eq!(signed.entry().sign(|_| signature).expect("a valid entry").to_vec(), bytes);
        let _ = signed.is_signed();
    }
    if let Ok(set) = ClusterSet::decode(bytes) {
        assert_eq!(set.to_vec(), bytes);
        if let Some(leaf) = set.leaves().last() {
            assert!(set.proofs(leaf.id).all(|proof| proof.root() == set.root()));
        }
    }
    if let Ok(proof) = MembershipProof::decode(bytes) {
        assert_eq!(proof.to_vec(), bytes);
    }
    let owner = (FleetId::ZERO, ClusterId::ZERO);
    assert_eq!(Acknowledgement::verify(bytes, owner, &SigningPublicKey::ZERO), None);
    let envelopes = vec![(READER.public().fingerprint(), bytes.to_vec())];
    assert!(bundle::KeyPackage { keys: bytes.to_vec(), envelopes }.open(&READER, owner).is_none());
}

/// Sends a gRPC call to a running coordinator.
pub fn grpc_message(bytes: &[u8]) {
    grpc::call(bytes);
}

/// Decodes log entries, outcomes, states and audit entries.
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
        // Compare only lengths, because the input may order its rows differently from the writer.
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

    /// Decodes the `name: hex` lines of files.
    fn hex_lines(files: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let lines = files.iter().flat_map(|file| file.split(|byte| *byte == b'\n'));
        lines
            .filter_map(|line| std::str::from_utf8(line).ok()?.split_once(": "))
            .map(|(_, digits)| hex::decode(digits).expect("hexadecimal"))
            .collect()
    }

    /// Runs `parser` on each input and on seeded mutations that change, truncate or duplicate
    /// bytes.
    fn fuzz_with_mutations(parser: fn(&[u8]), inputs: &[Vec<u8>]) {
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
    fn fuzz_access_data_and_its_mutations() {
        let path = "../bundle/tests/fixtures/v4/access.hex";
        let file = std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("a file");
        let rows = hex_lines(&[file]);
        assert_eq!(rows.len(), 7);
        fuzz_with_mutations(super::access_data, &rows);
    }

    #[test]
    fn fuzz_encrypted_shares_and_their_mutations() {
        let shares = files("tests/fixtures/age/shares");
        assert_eq!(shares.iter().filter_map(|file| super::read_share(file)).count(), 2);
        fuzz_with_mutations(super::share_file, &shares);
    }

    #[test]
    fn fuzz_fixtures_and_their_mutations() {
        fuzz_with_mutations(super::snapshot_file, &files("coordinator/snapshot/tests/fixtures"));
        fuzz_with_mutations(super::export_file, &files("tests/fixtures/export"));
        fuzz_with_mutations(
            super::archive_file,
            &files("sources/vault/format/tests/fixtures/consul"),
        );
        fuzz_with_mutations(
            super::neuvector_file,
            &files("sources/neuvector/format/tests/fixtures"),
        );
        fuzz_with_mutations(
            super::policy_file,
            &[include_bytes!("../../deploy/fleet.yaml").to_vec()],
        );
        fuzz_with_mutations(
            super::unseal_keys,
            &[format!("Unseal Key 1: {}\n", "ab".repeat(33)).into_bytes()],
        );
        let rows = hex_lines(&files("coordinator/core/tests/fixtures/v1"));
        assert!(rows.len() > 50, "{} rows", rows.len());
        fuzz_with_mutations(super::state_codec, &rows);
        fuzz_with_mutations(
            super::token,
            &[b"strongroom-join-AAAA".to_vec(), b"strongroom-enroll-AAAA".to_vec()],
        );
    }
}
