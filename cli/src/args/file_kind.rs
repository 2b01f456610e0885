//! Detects a file's kind from its first bytes, to explain errors when the user passes the wrong
//! file. The file's content is never printed.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use client::backup::formats::server_file::ServerFile;
use client::files::age_file::is_age_file;
use proto_types::{LEAD_MAGIC, file_text};
use zeroize::Zeroizing;

/// Number of leading bytes to inspect.
const HEAD_BYTES: usize = bundle::MAX_KEY_FILE_BYTES;
/// Name of the first entry in an export.
const EXPORT_START: &[u8] = b"point.json\0";
/// Name of the first entry in a coordinator snapshot.
const META: &[u8] = b"meta.json\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Kek,
    SigningKey,
    RecoveryKey,
    RecoveryPublic,
    Share,
    Identity,
    Age,
    Token,
    Export,
    Bundle,
    Snapshot,
    ServerSnapshot,
    NeuVectorExport,
    Audit,
    AgentConfig,
    CoordinatorConfig,
    UserConfig,
    Policy,
    ClusterList,
    ResourceModifiers,
    OperatorRules,
    Kubeconfig,
    Pem,
    /// Any other text that does not look like a fragment of a strongroom key.
    Text,
}

impl FileKind {
    /// Returns a description of the kind and a hint where to find such a file.
    pub(crate) const fn description(self) -> (&'static str, &'static str) {
        match self {
            Self::Kek => ("a cluster key", "kek.key from the state_dir of the cluster's agent"),
            Self::SigningKey => {
                ("a signing key", "the signing key that `strongroom agent keys` prints")
            }
            Self::RecoveryKey => ("a private recovery key", "the fleet's recovery.key"),
            Self::RecoveryPublic => ("a public recovery key", "the fleet's recovery.pub"),
            Self::Share => ("a recovery key share", "a share created by `strongroom key init`"),
            Self::Identity => (
                "an age or SSH identity",
                "a private key from age-keygen, ssh-keygen or an age plugin",
            ),
            Self::Age => ("an encrypted age file", "a file written by `age`"),
            Self::Token => ("a token", "a file that contains the token from your admin"),
            Self::Export => ("an exported backup", "a file written by `strongroom backup export`"),
            Self::Bundle => ("a bundle", "a bundle file from a coordinator's data directory"),
            Self::Snapshot => {
                ("a coordinator snapshot", "a file written by `strongroom snapshot save`")
            }
            Self::ServerSnapshot => {
                ("a Vault or Consul snapshot", "a snapshot file saved by the server")
            }
            Self::NeuVectorExport => ("a NeuVector export", "a file exported from NeuVector"),
            Self::Audit => ("an exported audit log", "a file written by `strongroom audit export`"),
            Self::AgentConfig => ("an agent config", "agent.toml"),
            Self::CoordinatorConfig => ("a coordinator config", "coordinator.toml"),
            Self::UserConfig => ("a user config", "operator.toml"),
            Self::Policy => {
                ("a policy file", "a policy file; `strongroom policy default` prints an example")
            }
            Self::ClusterList => (
                "a list of clusters",
                "a YAML file with a `clusters:` list in which each entry has a `name:`",
            ),
            Self::ResourceModifiers => {
                ("a file of resource modifiers", "a YAML file with `resourceModifierRules:`")
            }
            Self::OperatorRules => ("a file of operator rules", "a YAML file with `rules:`"),
            Self::Kubeconfig => {
                ("a kubeconfig", "the kubeconfig that kubectl uses for the cluster")
            }
            Self::Pem => ("a TLS certificate or key", "a PEM file"),
            Self::Text => ("an unrecognized text file", "a text file"),
        }
    }

    /// Returns `true` for keys and key shares.
    pub(crate) const fn is_key(self) -> bool {
        matches!(
            self,
            Self::Kek | Self::SigningKey | Self::RecoveryKey | Self::RecoveryPublic | Self::Share
        )
    }
}

/// Returns every kind that the file matches, since one file can hold several keys. The result is
/// empty if it could be a damaged file of any kind, and for pipes, which have already been
/// consumed.
pub(crate) fn detect(path: &Path) -> Vec<FileKind> {
    let open = || path.is_file().then(|| File::open(path).ok()).flatten();
    let Some(head) = open().map(read_head) else { return Vec::new() };
    let holds =
        |unpacked: Option<Zeroizing<Vec<u8>>>| unpacked.is_some_and(|h| h.starts_with(META));
    let kind = if head.starts_with(EXPORT_START) {
        Some(FileKind::Export)
    } else if head.starts_with(&LEAD_MAGIC[..]) {
        Some(FileKind::Bundle)
    } else if is_age_file(&head) {
        Some(FileKind::Age)
    } else if holds(open().and_then(|file| zstd::Decoder::new(file).ok()).map(read_head)) {
        Some(FileKind::Snapshot)
    } else if let Some(file) = ServerFile::detect(path) {
        Some(if file == ServerFile::Snapshot {
            FileKind::ServerSnapshot
        } else {
            FileKind::NeuVectorExport
        })
    } else if EXPORT_START.starts_with(&head) {
        None
    } else {
        return file_text(&head).map(|text| detect_text(&Zeroizing::new(text))).unwrap_or_default();
    };
    kind.into_iter().collect()
}

fn read_head(from: impl Read) -> Zeroizing<Vec<u8>> {
    // Preallocate, so that no reallocation leaves a copy of a key in memory.
    let mut head = Zeroizing::new(Vec::with_capacity(HEAD_BYTES + 1));
    // The bytes read before an error are enough.
    let _ = from.take(HEAD_BYTES as u64).read_to_end(&mut head);
    head
}

/// Line prefixes that identify each kind of text file. All prefixes of an entry must be present.
const SIGNATURES: [(FileKind, &[&str]); 21] = [
    (FileKind::Kek, &["strongroom-store-secret-v"]),
    (FileKind::SigningKey, &["strongroom-signing-key-v"]),
    (FileKind::RecoveryKey, &["strongroom-recovery-key-v"]),
    (FileKind::RecoveryPublic, &["strongroom-recovery-public-v"]),
    (FileKind::Share, &["srshare1"]),
    (FileKind::Token, &["strongroom-enroll-"]),
    (FileKind::Token, &["strongroom-join-"]),
    (FileKind::Audit, &["{\"format\":\"strongroom audit export\""]),
    (FileKind::AgentConfig, &["cluster ="]),
    (FileKind::AgentConfig, &["state_dir ="]),
    (FileKind::AgentConfig, &["[[sources]]"]),
    (FileKind::CoordinatorConfig, &["node_id ="]),
    (FileKind::CoordinatorConfig, &["[[members]]"]),
    (FileKind::UserConfig, &["coordinators =", "[tls]"]),
    (FileKind::Policy, &["version:", "policies:"]),
    (FileKind::Kubeconfig, &["clusters:", "contexts:"]),
    (FileKind::Identity, &["AGE-SECRET-KEY-"]),
    (FileKind::Identity, &["AGE-PLUGIN-"]),
    (FileKind::Identity, &["-----BEGIN OPENSSH PRIVATE KEY"]),
    (FileKind::Pem, &["-----BEGIN "]),
    (FileKind::Identity, &["-----BEGIN RSA PRIVATE KEY"]),
];

fn detect_text(text: &str) -> Vec<FileKind> {
    if text.chars().any(|c| c.is_control() && !c.is_whitespace()) {
        return Vec::new();
    }
    let has = |sign: &&str| {
        let mut lines = text.lines().map(|line| line.trim_start_matches(['>', ' ']));
        lines.any(|line| line.get(..sign.len()).is_some_and(|s| s.eq_ignore_ascii_case(sign)))
    };
    let found = SIGNATURES.iter().filter(|(_, signs)| signs.iter().all(has));
    let found: Vec<FileKind> = found.map(|(kind, _)| *kind).collect();
    let is_left_of_a_key = ["# strongroom ", "strongroom-", "checksum "].iter().any(has);
    if found.is_empty() && !is_left_of_a_key { vec![FileKind::Text] } else { found }
}
