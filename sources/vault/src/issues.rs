//! Defines the problems that a Vault backup can record, such as wrong unseal keys or an unsupported
//! storage backend, with the message and finding kind of each.

use backup::source::{IssueDetails, SourceIssue};

use super::finding_kinds as finding;

const NOT_DECRYPTED: Option<&str> = Some("the unseal keys do not decrypt the snapshot");

pub(super) const KEYS_WRONG: SourceIssue = SourceIssue::failure(&IssueDetails::of_source(
    &finding::KEYS_WRONG,
    "the unseal keys do not decrypt the latest snapshot",
    NOT_DECRYPTED,
));
pub(super) const REPLACED: SourceIssue = SourceIssue::failure(&IssueDetails::of_source(
    &finding::REPLACED,
    "Vault has another cluster ID than the one that the agent's token or unseal keys belong to",
    NOT_DECRYPTED,
));
pub(super) const DAMAGED: SourceIssue = SourceIssue::failure(&IssueDetails::of_source(
    &finding::DAMAGED,
    "the unseal keys are correct, but part of the latest snapshot cannot be decrypted",
    Some("part of the snapshot cannot be decrypted"),
));
pub(super) const CANNOT_RESTART: SourceIssue = SourceIssue::failure(&IssueDetails::of_source(
    &finding::CANNOT_RESTART,
    "an entry that Vault needs to start is damaged, so Vault will stay sealed after its next \
     restart or leader change",
    Some("an entry that Vault needs to start is damaged"),
));
pub(super) const NAMESPACE_KEYS_WRONG: SourceIssue =
    SourceIssue::of_source(&IssueDetails::of_source(
        &finding::NAMESPACE_KEYS_WRONG,
        "the unseal keys no longer decrypt a namespace that has its own seal",
        Some("the unseal keys no longer decrypt a namespace"),
    ));
pub(super) const ROOT_TOKEN_REVOKED: SourceIssue =
    SourceIssue::of_source(&IssueDetails::of_source(
        &finding::ROOT_TOKEN_REVOKED,
        "the backed-up root token was revoked, so it gives no access to a restored Vault",
        None,
    ));
pub(super) const ROOT_TOKEN_LOST: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::ROOT_TOKEN_LOST,
    "earlier backups have a root token, but the latest one does not",
    None,
));
pub(super) const NO_TOKEN: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::NO_TOKEN,
    "the backup has no token that gives access to a restored Vault",
    None,
));
pub(super) const BACKEND: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::BACKEND,
    "Vault is not backed up, because its storage is neither Raft nor a Consul that the agent \
     can locate",
    None,
));
pub(super) const RELAY: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::RELAY,
    "this agent does not back up Vault, because the AppBinding points to another cluster",
    None,
));
pub(super) const SEAL_UNREADABLE: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SEAL_UNREADABLE,
    "the snapshot is intact; its decryption was not checked, because Vault uses auto-unseal or a \
     namespace has its own seal",
    None,
));
pub(super) const KEYS_UNAVAILABLE: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::KEYS_OUT_OF_REACH,
    "the snapshot is intact, but the agent cannot read the unseal keys to decrypt it",
    Some("intact, but not decrypted: the unseal keys are unavailable"),
));
pub(super) const SEAL_FAILED: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SEAL_FAILED,
    "the snapshot is intact, but the agent's seal setting does not decrypt it",
    Some("intact, but not decrypted: the seal key is unavailable or wrong"),
));
pub(super) const KEYS_AT_RISK: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::KEYS_AT_RISK,
    "terminationPolicy is WipeOut, and the unsealer has the only copy of the unseal keys",
    None,
));
pub(super) const CANNOT_RESTORE: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::CANNOT_RESTORE,
    "the token can take snapshots but cannot restore them",
    None,
));
pub(super) const TOKEN_EXPIRING: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::TOKEN_EXPIRING,
    "the token that takes snapshots expires in less than seven days",
    None,
));
pub(super) const WIPE_OUT: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::WIPE_OUT,
    "terminationPolicy is WipeOut: deleting the VaultServer deletes its unseal keys, leaving \
     only the copies in backups",
    None,
));

pub(super) const ALL: [SourceIssue; 17] = [
    NAMESPACE_KEYS_WRONG,
    CANNOT_RESTART,
    KEYS_WRONG,
    REPLACED,
    DAMAGED,
    ROOT_TOKEN_REVOKED,
    ROOT_TOKEN_LOST,
    NO_TOKEN,
    BACKEND,
    RELAY,
    SEAL_UNREADABLE,
    KEYS_UNAVAILABLE,
    SEAL_FAILED,
    KEYS_AT_RISK,
    CANNOT_RESTORE,
    TOKEN_EXPIRING,
    WIPE_OUT,
];
