//! Partial restore through NeuVector's REST API. Users stay logged in, but some values cannot be
//! restored exactly. The plan lists the differences.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use backup::restore::{ItemOutcome, RestoreAction, RestoreError, TargetReport};
use http::Method;
use neuvector_format::rest::{self, RestCallPlan, RestObject};
use neuvector_format::{Export, KeyComparison, PartialRestore, PartialRestoreEntry};
use serde_json::Value;
use source_http::{ServerPlanEntry, ServerResponse};

use super::backup_contents::NeuVectorRestoreInput;
use super::connection::{ControllerSession, NeuVectorConnection};
use super::partial::{WrittenKeys, reliable_export};

/// Retry limit for 404 responses. A controller registers a new group and creates its profiles
/// shortly after it responds.
pub(super) const LAG_MAX: Duration = Duration::from_secs(5);

pub(super) struct RestApiRestore<'a> {
    pub(super) input: &'a NeuVectorRestoreInput<'a>,
    pub(super) part: &'a PartialRestore,
}

fn id_of(key: &str) -> Option<u64> {
    key.rsplit('/').next()?.parse().ok()
}

impl RestApiRestore<'_> {
    /// Returns a value with its fields decrypted, or `None` if it is missing or a field cannot be
    /// decrypted.
    fn decrypted(&self, export: &Export, key: &str) -> Option<Value> {
        let (value, undecrypted) =
            self.input.opener.borrow_mut().decrypt_value(key, export.pairs.get(key)?);
        undecrypted.is_empty().then_some(value)
    }

    fn rest_requests(
        &self,
        piece: &PartialRestoreEntry,
        live: &Export,
        after: Option<u64>,
    ) -> Result<RestCallPlan, &'static str> {
        let key = &piece.target;
        let wanted = self
            .decrypted(&self.part.wanted, key)
            .ok_or("one of its fields cannot be decrypted")?;
        let now = live
            .pairs
            .get(key)
            .map(|value| self.input.opener.borrow_mut().decrypt_value(key, value).0);
        let file_rule = key
            .strip_prefix("file_monitor/")
            .map(|group| self.part.wanted.value(&format!("file_rule/{group}")));
        let file_rule = file_rule.as_ref().filter(|rule| !rule.is_null());
        rest::plan_calls(&RestObject { key, wanted: &wanted, live: now.as_ref(), after, file_rule })
    }

    /// Checks that `found` has the piece under `key`, as far as the REST API can restore it.
    /// Returns the differing fields as the error.
    fn check_restored(
        &self,
        piece: &PartialRestoreEntry,
        found: &Export,
        key: &str,
    ) -> Result<(), Vec<String>> {
        match [(&self.part.wanted, &*piece.target), (found, key)]
            .map(|(export, key)| self.decrypted(export, key))
        {
            [Some(wanted), Some(found)] => rest::verify_restored(&piece.target, &wanted, &found),
            _ => Err(vec!["the entire value".to_owned()]),
        }
    }

    /// Updates the plan: refuses keys that the REST API cannot restore and skips keys that are
    /// already restored. Returns warnings about values that will differ.
    pub(super) fn plan(&self, live: &Export, lines: &mut [ServerPlanEntry]) -> Vec<String> {
        let mut differs = BTreeSet::new();
        let due =
            |line: &ServerPlanEntry| line.action.writes() || line.action == RestoreAction::Conflict;
        for (piece, line) in self.part.pieces.iter().zip(&mut *lines).filter(|(_, line)| due(line))
        {
            let way = match self.rest_requests(piece, live, None) {
                Ok(way) => way,
                Err(reason) => {
                    (line.action, line.reason) = (
                        RestoreAction::Refused,
                        format!("{reason} (restore it without --keep-sessions)"),
                    );
                    continue;
                }
            };
            let mut keys = vec![&piece.target];
            if way.has_new_id {
                keys.extend(PartialRestore::new_keys_in_same_list(piece, &self.part.wanted, live));
            }
            let needs_write =
                line.changes.iter().any(|it| it == "place" || it == super::partial::ENCRYPTION_KEY);
            match keys
                .into_iter()
                .find(|key| !needs_write && self.check_restored(piece, live, key).is_ok())
            {
                Some(key) => {
                    (line.action, line.reason) =
                        (RestoreAction::Unchanged, format!("already restored as {key}"))
                }
                None => differs.extend(
                    way.differs
                        .iter()
                        .map(|what| (neuvector_format::endpoint::split(&piece.key).0, *what)),
                ),
            }
        }
        self.couple_file_rules(lines);
        differs
            .into_iter()
            .map(|(of, what)| format!("with --keep-sessions, for {of}: {what}"))
            .collect()
    }

    /// The API writes a group's `file_rule` with its `file_monitor`.
    fn couple_file_rules(&self, lines: &mut [ServerPlanEntry]) {
        let places: HashMap<&str, usize> =
            self.part.pieces.iter().map(|piece| &*piece.key).zip(0..).collect();
        for (key, place) in &places {
            let Some(group) =
                key.strip_prefix("file_rule/").filter(|_| lines[*place].action.writes())
            else {
                continue;
            };
            let (place, action, reason) = match places.get(&*format!("file_monitor/{group}")) {
                Some(monitor) if lines[*monitor].action != RestoreAction::Unchanged => continue,
                Some(monitor) => {
                    (*monitor, RestoreAction::Overwrite, "written together with its file_rule")
                }
                None => (
                    *place,
                    RestoreAction::Refused,
                    "the REST API writes it together with the group's file_monitor; include \
                     that key too",
                ),
            };
            (lines[place].action, lines[place].reason) = (action, reason.to_owned());
        }
    }

    /// Writes the keys one at a time and verifies them with a second export, because the API's own
    /// view lags behind.
    pub(super) async fn send(
        &self,
        connection: &NeuVectorConnection<'_>,
        controller_session: &ControllerSession,
        before: &Export,
        lines: &[ServerPlanEntry],
    ) -> Result<(TargetReport, WrittenKeys), RestoreError> {
        let all = || self.part.pieces.iter().zip(lines);
        let mut written: Vec<&PartialRestoreEntry> =
            all().filter(|(_, line)| line.action.writes()).map(|(piece, _)| piece).collect();
        let places = self.part.rule_positions(&written, before);
        let mut live = before.clone();
        written.sort_by_key(|piece| {
            (
                rest::restore_priority(&piece.target),
                places.get(&piece.target).map(|(place, _)| *place),
            )
        });
        let (mut failures, mut renamed) = (HashMap::new(), HashMap::<String, String>::new());
        let controller_session = &mut controller_session.clone();
        for piece in written {
            connection.replace_if_lost(&mut controller_session.controller).await?;
            let after = places.get(&piece.target).and_then(|(_, after)| *after);
            let folder = piece.target.rsplit_once('/').unwrap_or_default().0;
            let after = after.map(|id| {
                renamed.get(&format!("{folder}/{id}")).and_then(|key| id_of(key)).unwrap_or(id)
            });
            // A newly assigned ID may equal the old ID of a rule that is not restored yet.
            match send(controller_session, self.rest_requests(piece, before, after)).await {
                Err(reason) => _ = failures.insert(&piece.target, reason),
                Ok(false) => {}
                Ok(true) => {
                    let found = reliable_export(connection, controller_session, &live).await?;
                    let mut new =
                        PartialRestore::new_keys_in_same_list(piece, &live, &found).into_iter();
                    let own = new.find(|key| self.check_restored(piece, &found, key).is_ok());
                    renamed.extend(own.map(|key| (piece.target.clone(), key.clone())));
                    live = found;
                }
            }
        }
        let found = reliable_export(connection, controller_session, &live).await?;
        let comparison = self.part.compare_entries(&found, &mut self.input.opener.borrow_mut());
        let ended = |((piece, line), comparison): (
            (&PartialRestoreEntry, &ServerPlanEntry),
            KeyComparison,
        )| {
            let new = renamed.get(&piece.target);
            let is_misplaced = matches!(&comparison, KeyComparison::Differs(fields) if fields.iter().any(|field| field == "place"));
            match (
                failures.get(&piece.target),
                self.check_restored(piece, &found, new.unwrap_or(&piece.target)),
            ) {
                _ if !line.action.writes() => line.as_planned(),
                (Some(reason), _) => line.report_with(ItemOutcome::Failed, reason),
                (None, Err(fields)) => line
                    .report_with(ItemOutcome::NotEqual, format!("differs: {}", fields.join(", "))),
                (None, Ok(())) if is_misplaced && new.is_none() => {
                    line.report_with(ItemOutcome::NotEqual, "differs: place")
                }
                (None, Ok(())) => line.report_with(
                    line.as_planned().outcome,
                    new.map(|key| format!("as {key}")).unwrap_or_default(),
                ),
            }
        };
        let notes = vec!["the restored keys match the backup, except as noted in the plan; no users were logged out".to_owned()];
        let items = all().zip(comparison).map(ended).collect();
        Ok((
            TargetReport { items, notes, ..TargetReport::default() },
            WrittenKeys { found, renamed },
        ))
    }
}

/// Sends the requests for one key, and returns whether it was assigned a new ID.
async fn send(
    controller_session: &ControllerSession,
    way: Result<RestCallPlan, &'static str>,
) -> Result<bool, String> {
    let way = way?;
    for call in &way.calls {
        let method =
            Method::from_bytes(call.method.as_bytes()).map_err(|error| error.to_string())?;
        let once = async || {
            controller_session
                .controller
                .call(method.clone(), &call.path, &controller_session.by)
                .json(&call.body)
                .send()
                .await
        };
        let (mut answer, began) = (once().await, Instant::now());
        while answer.as_ref().is_ok_and(ServerResponse::is_not_found) && began.elapsed() < LAG_MAX {
            tokio::time::sleep(LAG_MAX / 25).await;
            answer = once().await;
        }
        answer.and_then(ServerResponse::ok).map_err(|error| error.to_string())?;
    }
    Ok(way.has_new_id)
}
