//! What can be wrong with a Vault.

use super::finding_kinds as finding;
use crate::sources::{Details, Trouble};

pub(super) const KEYS_WRONG: Trouble = Trouble::failure(&Details::of_source(
    &finding::KEYS_WRONG,
    "the unseal keys do not open the newest snapshot",
    Some("the unseal keys do not open the snapshot"),
));
pub(super) const DAMAGED: Trouble = Trouble::failure(&Details::of_source(
    &finding::DAMAGED,
    "the unseal keys are right, and not all of the newest snapshot opens",
    Some("not all of the snapshot opens"),
));
pub(super) const BACKEND: Trouble = Trouble::of_source(&Details::of_source(
    &finding::BACKEND,
    "this Vault's storage is neither Raft nor a Consul that the agent knows: it is not backed up",
    None,
));
pub(super) const RELAY: Trouble = Trouble::of_source(&Details::of_source(
    &finding::RELAY,
    "the AppBinding leads to the Vault of another cluster: it is not backed up from here",
    None,
));
pub(super) const SEAL_UNREADABLE: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SEAL_UNREADABLE,
    "the snapshot is whole, and sealed by a key that nobody here can read",
    Some("auto-unseal, or a namespace's own seal: whole, not opened"),
));
pub(super) const KEYS_OUT_OF_REACH: Trouble = Trouble::of_source(&Details::of_source(
    &finding::KEYS_OUT_OF_REACH,
    "the snapshot is whole, and the agent cannot read the unseal keys that would open it",
    Some("unseal keys out of reach: whole, not opened"),
));
pub(super) const KEYS_AT_RISK: Trouble = Trouble::of_source(&Details::of_source(
    &finding::KEYS_AT_RISK,
    "terminationPolicy is WipeOut, and the unsealer has the only copy of the unseal keys",
    None,
));
pub(super) const CANNOT_RESTORE: Trouble = Trouble::of_source(&Details::of_source(
    &finding::CANNOT_RESTORE,
    "the token may take snapshots, and not restore them",
    None,
));
pub(super) const WIPE_OUT: Trouble = Trouble::of_source(&Details::of_source(
    &finding::WIPE_OUT,
    "terminationPolicy is WipeOut: with the VaultServer its unseal keys go, but for those in the points",
    None,
));

pub(super) const ALL: [Trouble; 9] = [
    KEYS_WRONG,
    DAMAGED,
    BACKEND,
    RELAY,
    SEAL_UNREADABLE,
    KEYS_OUT_OF_REACH,
    KEYS_AT_RISK,
    CANNOT_RESTORE,
    WIPE_OUT,
];
