//! Reads Vault's token store, to tell which tokens a snapshot accepts, and which of them were
//! revoked later.

use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use prost::Message;
use serde::Deserialize;

use super::mounts::split_namespace;
use crate::core_entries::{LEASES, TOKENS, is_canary};
use crate::{ContentFingerprint, fingerprint_parts};

/// The form in which clients get a token: its ID, signed and with a Raft index.
#[derive(Message)]
struct SignedToken {
    #[prost(message, optional, tag = "3")]
    token: Option<IndexedToken>,
}

#[derive(Message)]
struct IndexedToken {
    #[prost(string, tag = "1")]
    id: String,
}

#[derive(Deserialize)]
struct TokenEntry<'e> {
    id: &'e str,
    #[serde(default)]
    parent: &'e str,
    #[serde(default)]
    accessor: String,
    #[serde(default)]
    display_name: String,
    #[serde(default)]
    path: String,
    #[serde(default)]
    cubbyhole_id: String,
    /// Negative while the token is being revoked.
    #[serde(default)]
    num_uses: i64,
}

#[derive(Deserialize)]
struct LeaseEntry<'e> {
    expire_time: &'e str,
}

struct StoredToken {
    /// The hashed ID, which also ends the name of the token's lease.
    name: String,
    parent: ContentFingerprint,
    description: String,
    /// The cubbyhole of a token that a login created.
    login_cubbyhole: Option<String>,
}

/// The tokens in a snapshot, by the fingerprint of their ID.
#[derive(Default)]
pub struct VaultTokens {
    tokens: HashMap<ContentFingerprint, StoredToken>,
    /// Unix times at which leases expire.
    expiries: HashMap<String, u64>,
    /// The cubbyholes with a canary, which belong to the token that took the snapshot.
    agent_cubbyholes: HashSet<String>,
    /// If set, all other tokens are ignored, to save memory.
    only: Option<ContentFingerprint>,
}

/// Returns the fingerprint of a token's ID.
fn fingerprint(token: &str) -> ContentFingerprint {
    let signed = token.split('.').nth(1).and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it).ok());
    let signed = signed.and_then(|bytes| SignedToken::decode(&bytes[..]).ok()?.token);
    let id = signed.as_ref().map(|it| it.id.as_str()).filter(|id| id.contains('.'));
    fingerprint_parts(&[id.unwrap_or(token).as_bytes()])
}

/// Parses an RFC 3339 time as Unix seconds. Vault writes the year 1 for "never", which is `None`.
pub(super) fn expiry(time: &str) -> Option<u64> {
    u64::try_from(time.parse::<prost_types::Timestamp>().ok()?.seconds).ok()
}

impl VaultTokens {
    /// Creates a set that records only `token`.
    pub(super) fn only(token: &str) -> Self {
        Self { only: Some(fingerprint(token)), ..Self::default() }
    }

    /// Records a storage entry if it concerns a token.
    pub(super) fn add(&mut self, key: &str, plain: &[u8]) -> Option<()> {
        let key = split_namespace(key).1;
        let mut parts = key.rsplit('/');
        let name = parts.next()?.split('.').next()?;
        if key.starts_with(TOKENS) {
            let entry: TokenEntry<'_> = serde_json::from_slice(plain).ok()?;
            let id = fingerprint(entry.id);
            if entry.num_uses >= 0 && self.only.is_none_or(|only| only == id) {
                let is_login = !entry.path.starts_with("auth/token/");
                let token = StoredToken {
                    name: name.to_owned(),
                    parent: fingerprint(entry.parent),
                    description: format!("accessor {} ({})", entry.accessor, entry.display_name),
                    login_cubbyhole: is_login.then_some(entry.cubbyhole_id),
                };
                self.tokens.insert(id, token);
            }
        } else if key.starts_with(LEASES) && self.only.is_none() {
            let lease: LeaseEntry<'_> = serde_json::from_slice(plain).ok()?;
            self.expiries.insert(name.to_owned(), expiry(lease.expire_time)?);
        } else if is_canary(key) {
            self.agent_cubbyholes.insert(parts.next()?.to_owned());
        }
        Some(())
    }

    /// Returns whether neither a token nor one of its parents has expired at the Unix time `now`.
    fn is_unexpired(&self, token: &StoredToken, now: u64) -> bool {
        std::iter::successors(Some(token), |token| self.tokens.get(&token.parent))
            .take(self.tokens.len())
            .all(|token| self.expiries.get(&token.name).is_none_or(|end| *end > now))
    }

    /// Returns whether a Vault with this snapshot accepts `token` at the Unix time `now`.
    pub fn accepts(&self, token: &str, now: u64) -> bool {
        self.tokens.get(&fingerprint(token)).is_some_and(|token| self.is_unexpired(token, now))
    }

    /// Describes the unexpired tokens that `live` no longer has. The agent's own login token is left
    /// out, because the agent discards it after each snapshot.
    pub(super) fn revoked_in<'t>(&'t self, live: &Self, now: u64) -> Vec<&'t str> {
        let is_agents = |token: &StoredToken| {
            token.login_cubbyhole.as_ref().is_some_and(|it| self.agent_cubbyholes.contains(it))
        };
        let gone = self.tokens.iter().filter(|(id, _)| !live.tokens.contains_key(*id));
        let gone = gone.filter(|(_, token)| self.is_unexpired(token, now) && !is_agents(token));
        gone.map(|(_, token)| token.description.as_str()).collect()
    }
}
