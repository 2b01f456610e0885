//! Restores selected KV entries to a running Consul, with their flags, using check-and-set.

use agent_archive::consul::Key;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::stream::{self, StreamExt, TryStreamExt};
use http::Method;
use proto_types::Code;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::super::keys::{FOLDER, KeyFile, path_of, record_of};
use super::{KIND, Reached};
use crate::archives::{self, KEYS, Line, Origin, ServerError, Share, Taken, blocking, refusal};
use crate::restore::{
    Action, Difference, ItemReport, Kept, Outcome, Part, Planned, Report, RestoreError, Run,
    SafetyFile, Step,
};

/// The file that a safety file contains instead of a snapshot: KV entries in the format of Consul's
/// API.
pub(super) const FILE: &str = "kv.json";
const CALLS_AT_ONCE: usize = 8;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    /// Base64-encoded.
    value: Option<String>,
    flags: u64,
    modify_index: u64,
}

impl Entry {
    fn of(key: &Key) -> Self {
        let (name, value) =
            (String::from_utf8_lossy(&key.name), BASE64_STANDARD.encode(&key.value));
        Self {
            key: name.into_owned(),
            value: Some(value),
            flags: key.flags,
            modify_index: key.modify_index,
        }
    }

    fn into_key(self) -> Option<Key> {
        let value = Zeroizing::new(BASE64_STANDARD.decode(self.value.unwrap_or_default()).ok()?);
        Some(Key {
            name: self.key.into_bytes(),
            value,
            flags: self.flags,
            modify_index: self.modify_index,
        })
    }
}

struct One {
    key: Key,
    live: Option<Key>,
    line: Line,
    failure: Option<String>,
}

pub(super) struct Keys<'p> {
    share: Share<'p>,
    consul: Reached,
    keys: Vec<One>,
}

/// Returns whether the key's name can be used in a URL path without being normalized.
fn can_be_named(key: &Key) -> bool {
    let name = std::str::from_utf8(&key.name).unwrap_or_default();
    name.strip_suffix('/').unwrap_or(name).split('/').all(|part| !["", ".", ".."].contains(&part))
}

async fn read(consul: &Reached, path: &str) -> Result<Option<Key>, ServerError> {
    let request = consul.server.request(Method::GET, path, consul.token.as_ref());
    let answer = request.query("consistent", "").send().await?;
    if answer.is_not_found() {
        return Ok(None);
    }
    Ok(answer.json::<Vec<Entry>>()?.into_iter().find_map(Entry::into_key))
}

/// Plans the restore of the selected keys. `kept` holds the entries from a safety file, if one is
/// being restored.
pub(super) async fn plan<'p>(
    share: Share<'p>,
    consul: Reached,
    kept: Option<Zeroizing<Vec<u8>>>,
) -> Result<Keys<'p>, RestoreError> {
    let chooser = share.chooser();
    let is_chosen = move |key: &Key| chooser(&path_of(key));
    let chosen: Vec<Key> = match kept {
        Some(bytes) => {
            let entries: Vec<Entry> = serde_json::from_slice(&bytes).map_err(|_| {
                refusal(
                    Code::UnsupportedVersion,
                    "the saved Consul keys have an unsupported format",
                    "upgrade strongroom",
                )
            })?;
            entries.into_iter().filter_map(Entry::into_key).filter(is_chosen).collect()
        }
        None => {
            let snapshot = share.snapshot().await?;
            blocking(move || {
                let mut chosen = Vec::new();
                snapshot
                    .consul(&mut |key| chosen.extend(Some(key).filter(&is_chosen)))
                    .map(|_| chosen)
            })
            .await?
        }
    };
    if chosen.is_empty() {
        return Err(RestoreError::NothingMatches);
    }
    let look = async |key: Key| {
        let path = format!("{FOLDER}{}", String::from_utf8_lossy(&key.name));
        let line = |action, reason| Line {
            bytes: key.value.len() as u64,
            ..Line::new(&path, "key", action, reason)
        };
        let live = if can_be_named(&key) { read(&consul, &path).await } else { Ok(None) };
        let line = match &live {
            _ if !can_be_named(&key) => line(
                Action::Refused,
                "the key name cannot be used in a URL; only a full snapshot restore can restore it",
            ),
            Ok(None) => line(Action::Create, "missing"),
            Ok(Some(live)) if live.mark() == key.mark() => {
                line(Action::Unchanged, "matches the backup")
            }
            Ok(Some(live)) => {
                let parts =
                    [("value", live.value != key.value), ("flags", live.flags != key.flags)];
                let changes = parts
                    .iter()
                    .filter(|(_, differs)| *differs)
                    .map(|(part, _)| (*part).to_owned());
                Line {
                    changes: changes.collect(),
                    ..line(Line::by_policy(share.request.on_conflict), "differs")
                }
            }
            Err(error) if error.is_forbidden() => {
                line(Action::Refused, "the token lacks read permission")
            }
            Err(_) => return live.map(|_| None),
        };
        Ok(Some(One { key, live: live.ok().flatten(), line, failure: None }))
    };
    let keys: Vec<Option<One>> =
        stream::iter(chosen).map(look).buffered(CALLS_AT_ONCE).try_collect().await?;
    Ok(Keys { share, consul, keys: keys.into_iter().flatten().collect() })
}

impl Keys<'_> {
    async fn write(&self, One { key, live, line, .. }: &One) -> Result<(), String> {
        let request =
            self.consul.server.request(Method::PUT, &line.path, self.consul.token.as_ref());
        let seen = live.as_ref().map_or(0, |live| live.modify_index);
        let answer = request
            .query("flags", key.flags)
            .query("cas", seen)
            .bytes(key.value.to_vec())
            .send()
            .await;
        match answer.and_then(archives::Answer::json) {
            Ok(true) => Ok(()),
            Ok(false) => Err("modified after the restore was planned; not overwritten".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Compares one key with the backup. Also returns whether the comparison took place.
    async fn compared(&self, One { key, line, failure, .. }: &One) -> (ItemReport, bool) {
        if let Some(failure) = failure {
            return (line.ended(Outcome::Failed, failure), false);
        }
        if !line.action.writes() && line.action != Action::Unchanged {
            return (line.as_planned(), false);
        }
        match read(&self.consul, &line.path).await {
            Ok(Some(now)) if now.mark() == key.mark() => (line.as_planned(), true),
            Ok(_) => (line.ended(Outcome::NotEqual, "the live key differs from the backup"), true),
            Err(error) => (line.ended(Outcome::NotCompared, error), false),
        }
    }
}

impl Part for Keys<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn to(&self) -> String {
        self.consul.server.address().to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.keys.iter().map(|one| one.line.planned()))
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        Box::pin(
            async move { Ok(self.keys.iter().filter_map(|one| one.line.difference()).collect()) },
        )
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            let overwritten = self.keys.iter().filter(|one| one.line.action == Action::Overwrite);
            let lost: Vec<&Key> = overwritten.filter_map(|one| one.live.as_ref()).collect();
            if lost.is_empty() {
                return Ok(None);
            }
            let origin =
                Origin { consul: vec![self.consul.server.endpoint.clone()], ..Origin::default() };
            let mut taken = Taken::new(
                SafetyFile::SOURCE,
                &origin,
                "Consul's keys that a restore overwrote".to_owned(),
            );
            lost.iter().for_each(|key| taken.add_record(path_of(key), record_of(key)));
            let entries: Vec<Entry> = lost.into_iter().map(Entry::of).collect();
            taken.add_key(FILE, serde_json::to_vec(&entries).unwrap_or_default().into());
            let acl_bootstrap_token = self.consul.past.first().map(|token| token.to_string());
            taken.add_key(KEYS, KeyFile { acl_bootstrap_token, gossip_keys: Vec::new() }.bytes());
            let directory = self.share.safety_directory();
            archives::keep(self.share.point, &directory, KIND.name, taken, &run.progress).await
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(async move {
            let write = async |one: &One| match one.line.action.writes() {
                true => self.write(one).await.err(),
                false => None,
            };
            let failures: Vec<_> =
                stream::iter(&self.keys).map(write).buffered(CALLS_AT_ONCE).collect().await;
            self.keys.iter_mut().zip(failures).for_each(|(one, failure)| one.failure = failure);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move {
            let compared = stream::iter(&self.keys).map(|one| self.compared(one));
            let compared: Vec<_> = compared.buffered(CALLS_AT_ONCE).collect().await;
            let written =
                self.keys.iter().filter(|one| one.failure.is_none() && one.line.action.writes());
            Ok(Report {
                compared: compared.iter().filter(|(_, is_compared)| *is_compared).count() as u64,
                bytes_written: written.map(|one| one.line.bytes).sum(),
                items: compared.into_iter().map(|(item, _)| item).collect(),
                ..Report::default()
            })
        })
    }
}
