//! Integration tests with intact and corrupted snapshots from real servers. The extracted contents
//! are tested through the CLI, in `tests/it/vault/files.rs`.

mod archives;
mod chunker;
mod keys;

use std::io::{Read, Write};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use vault_format::{ArchiveError, Snapshot};

const VAULT: &str = "vault/one-term.snap";
const CONSUL: &str = "consul/consul-1.7.3.snap";

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn check(bytes: &[u8]) -> Result<Snapshot, ArchiveError> {
    Snapshot::check(Arc::new(bytes.to_vec()))
}

fn gunzip(bytes: &[u8]) -> Vec<u8> {
    let mut tar = Vec::new();
    flate2::read::GzDecoder::new(bytes).read_to_end(&mut tar).unwrap();
    tar
}

fn gzip(tar: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(tar).unwrap();
    gzip.finish().unwrap()
}

type Members = Vec<(String, Vec<u8>)>;

fn members(archive: &[u8]) -> Members {
    let member = |entry: std::io::Result<tar::Entry<'_, &[u8]>>| {
        let (mut entry, mut bytes) = (entry.unwrap(), Vec::new());
        entry.read_to_end(&mut bytes).unwrap();
        (entry.path().unwrap().display().to_string(), bytes)
    };
    tar::Archive::new(&gunzip(archive)[..]).entries().unwrap().map(member).collect()
}

fn pack(members: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, bytes) in members {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes.len() as u64);
        tar.append_data(&mut header, name, &bytes[..]).unwrap();
    }
    gzip(&tar.into_inner().unwrap())
}

/// Returns the archive with a modified state, and with the size and plaintext checksums updated to
/// match.
fn with_state(archive: &[u8], change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut members = members(archive);
    change(&mut members[1].1);
    let mut meta: serde_json::Value = serde_json::from_slice(&members[0].1).unwrap();
    meta["Size"] = members[1].1.len().into();
    members[0].1 = meta.to_string().into_bytes();
    let sum = |(name, bytes): &(String, Vec<u8>)| {
        format!("{}  {name}\n", hex::encode(Sha256::digest(bytes)))
    };
    members[2].1 = members[..2].iter().map(sum).collect::<String>().into_bytes();
    pack(&members)
}
