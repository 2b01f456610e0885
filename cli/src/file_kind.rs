//! What a file is, told by its beginning: for whoever gave one in the place of another. Nothing of what it
//! holds is repeated.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use proto_types::{LEAD_MAGIC, file_text};
use zeroize::Zeroizing;

/// What is looked at.
const HEAD_BYTES: usize = bundle::MAX_KEY_FILE_BYTES;
/// The first entry of an export.
const POINT: &[u8] = b"point.json\0";
/// That of a snapshot: ours, Vault's or Consul's.
const META: &[u8] = b"meta.json\0";

/// A kind of file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Kek,
    SigningKey,
    RecoveryKey,
    RecoveryPublic,
    Share,
    Token,
    Export,
    Bundle,
    Snapshot,
    ServerSnapshot,
    Audit,
    AgentConfig,
    CoordinatorConfig,
    OperatorConfig,
    Policy,
    ClusterList,
    Kubeconfig,
    Pem,
    /// None of the others, and nothing that is left of one of our keys.
    Text,
}

impl FileKind {
    /// What people call it, and where they find one.
    pub(crate) const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Kek => ("a KEK", "kek.key from the state_dir of the cluster's agent"),
            Self::SigningKey => ("a signing key", "what `strongroom agent keys` prints"),
            Self::RecoveryKey => ("a whole recovery key", "the fleet's recovery.key"),
            Self::RecoveryPublic => ("a public recovery key", "the fleet's recovery.pub"),
            Self::Share => {
                ("a share of a recovery key", "a share as `strongroom key init` made it")
            }
            Self::Token => ("a token", "a file with the token that an admin made"),
            Self::Export => ("an exported point", "what `strongroom backup export` wrote"),
            Self::Bundle => ("a bundle", "a file of a coordinator's bundles"),
            Self::Snapshot => {
                ("a snapshot of the coordinators", "what `strongroom snapshot save` wrote")
            }
            Self::ServerSnapshot => ("a snapshot of Vault or Consul", "what the server saved"),
            Self::Audit => ("an exported audit log", "what `strongroom audit export` wrote"),
            Self::AgentConfig => ("an agent's config", "agent.toml"),
            Self::CoordinatorConfig => ("a coordinator's config", "coordinator.toml"),
            Self::OperatorConfig => ("an operator's config", "operator.toml"),
            Self::Policy => ("a policy file", "one like that of `strongroom policy default`"),
            Self::ClusterList => {
                ("a list of clusters", "YAML with `clusters:`, each with its `name:`")
            }
            Self::Kubeconfig => ("a kubeconfig", "the file by which kubectl reaches the cluster"),
            Self::Pem => ("a certificate or key for TLS", "a PEM file"),
            Self::Text => ("some other text", "a text"),
        }
    }

    /// Whether it is a key, or a part of one.
    pub(crate) const fn is_key(self) -> bool {
        matches!(
            self,
            Self::Kek | Self::SigningKey | Self::RecoveryKey | Self::RecoveryPublic | Self::Share
        )
    }
}

/// All that a file looks like: people keep several keys in one. Nothing where it may be any that is damaged, and
/// of a pipe, which has been read.
pub(crate) fn of(path: &Path) -> Vec<FileKind> {
    let open = || path.is_file().then(|| File::open(path).ok()).flatten();
    let Some(head) = open().map(head_of) else { return Vec::new() };
    let holds =
        |unpacked: Option<Zeroizing<Vec<u8>>>| unpacked.is_some_and(|h| h.starts_with(META));
    let kind = if head.starts_with(POINT) {
        Some(FileKind::Export)
    } else if head.starts_with(&LEAD_MAGIC[..]) {
        Some(FileKind::Bundle)
    } else if holds(open().and_then(|file| zstd::Decoder::new(file).ok()).map(head_of)) {
        Some(FileKind::Snapshot)
    } else if holds(open().map(flate2::read::GzDecoder::new).map(head_of)) {
        Some(FileKind::ServerSnapshot)
    } else if POINT.starts_with(&head) {
        None
    } else {
        return file_text(&head).map(|text| of_text(&Zeroizing::new(text))).unwrap_or_default();
    };
    kind.into_iter().collect()
}

fn head_of(from: impl Read) -> Zeroizing<Vec<u8>> {
    // Reserved at once, so that no reallocation leaves a copy of a key behind.
    let mut head = Zeroizing::new(Vec::with_capacity(HEAD_BYTES + 1));
    // What came before an error tells enough.
    let _ = from.take(HEAD_BYTES as u64).read_to_end(&mut head);
    head
}

/// How lines begin that a kind of text has, all of them.
const SIGNS: [(FileKind, &[&str]); 17] = [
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
    (FileKind::OperatorConfig, &["coordinators =", "[tls]"]),
    (FileKind::Policy, &["version:", "policies:"]),
    (FileKind::Kubeconfig, &["clusters:", "contexts:"]),
    (FileKind::Pem, &["-----BEGIN "]),
];

fn of_text(text: &str) -> Vec<FileKind> {
    if text.chars().any(|c| c.is_control() && !c.is_whitespace()) {
        return Vec::new();
    }
    let has = |sign: &&str| {
        let mut lines = text.lines().map(|line| line.trim_start_matches(['>', ' ']));
        lines.any(|line| line.get(..sign.len()).is_some_and(|s| s.eq_ignore_ascii_case(sign)))
    };
    let found = SIGNS.iter().filter(|(_, signs)| signs.iter().all(has));
    let found: Vec<FileKind> = found.map(|(kind, _)| *kind).collect();
    let is_left_of_a_key = ["# strongroom ", "strongroom-", "checksum "].iter().any(has);
    if found.is_empty() && !is_left_of_a_key { vec![FileKind::Text] } else { found }
}
