//! Partial restore through NeuVector's REST API. Users stay logged in, but some values cannot be
//! restored exactly. The plan lists the differences.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use agent_neuvector::rest::{self, Object, Way};
use agent_neuvector::{Export, Likeness, Part, Piece};
use http::Method;
use serde_json::Value;

use super::part::whole_export;
use super::past::Past;
use super::reach::{Entrance, Reach};
use crate::archives::{Answer, Line};
use crate::restore::{Action, Outcome, Report, RestoreError};

/// Retry limit for 404 responses. A controller registers a new group and creates its profiles
/// shortly after it responds.
const LAG_MAX: Duration = Duration::from_secs(5);

pub(super) struct ByRest<'a> {
    pub(super) past: &'a Past<'a>,
    pub(super) part: &'a Part,
}

fn id_of(key: &str) -> Option<u64> {
    key.rsplit('/').next()?.parse().ok()
}

impl ByRest<'_> {
    /// Returns a value with its fields decrypted, or `None` if it is missing or a field cannot be
    /// decrypted.
    fn opened(&self, export: &Export, key: &str) -> Option<Value> {
        let (value, shut) = self.past.opener.borrow_mut().opened(key, export.pairs.get(key)?);
        shut.is_empty().then_some(value)
    }

    fn way(&self, piece: &Piece, live: &Export, after: Option<u64>) -> Result<Way, &'static str> {
        let key = &piece.target;
        let wanted =
            self.opened(&self.part.wanted, key).ok_or("one of its fields cannot be decrypted")?;
        let now =
            live.pairs.get(key).map(|value| self.past.opener.borrow_mut().opened(key, value).0);
        let file_rule = key
            .strip_prefix("file_monitor/")
            .map(|group| self.part.wanted.value(&format!("file_rule/{group}")));
        let file_rule = file_rule.as_ref().filter(|rule| !rule.is_null());
        rest::way(&Object { key, wanted: &wanted, live: now.as_ref(), after, file_rule })
    }

    /// Checks that `found` has the piece under `key`, as far as the REST API can restore it.
    /// Returns the differing fields as the error.
    fn is_back(&self, piece: &Piece, found: &Export, key: &str) -> Result<(), Vec<String>> {
        match [(&self.part.wanted, &*piece.target), (found, key)]
            .map(|(export, key)| self.opened(export, key))
        {
            [Some(wanted), Some(found)] => rest::is_back(&piece.target, &wanted, &found),
            _ => Err(vec!["the entire value".to_owned()]),
        }
    }

    /// Updates the plan: refuses keys that the REST API cannot restore and skips keys that are
    /// already restored. Returns warnings about values that will differ.
    pub(super) fn plan(&self, live: &Export, lines: &mut [Line]) -> Vec<String> {
        let mut differs = BTreeSet::new();
        let due = |line: &Line| line.action.writes() || line.action == Action::Conflict;
        for (piece, line) in self.part.pieces.iter().zip(&mut *lines).filter(|(_, line)| due(line))
        {
            let way = match self.way(piece, live, None) {
                Ok(way) => way,
                Err(why) => {
                    (line.action, line.reason) =
                        (Action::Refused, format!("{why} (restore it without --keep-sessions)"));
                    continue;
                }
            };
            let mut keys = vec![&piece.target];
            if way.has_new_id {
                keys.extend(Part::new_beside(piece, &self.part.wanted, live));
            }
            let is_placed = !line.changes.iter().any(|change| change == "place");
            match keys.into_iter().find(|key| is_placed && self.is_back(piece, live, key).is_ok()) {
                Some(key) => {
                    (line.action, line.reason) =
                        (Action::Unchanged, format!("already restored as {key}"))
                }
                None => differs.extend(
                    way.differs
                        .iter()
                        .map(|what| (agent_neuvector::endpoint::split(&piece.key).0, *what)),
                ),
            }
        }
        self.join_files(lines);
        differs
            .into_iter()
            .map(|(of, what)| format!("with --keep-sessions, for {of}: {what}"))
            .collect()
    }

    /// The API writes a group's `file_rule` with its `file_monitor`.
    fn join_files(&self, lines: &mut [Line]) {
        let places: HashMap<&str, usize> =
            self.part.pieces.iter().map(|piece| &*piece.key).zip(0..).collect();
        for (key, place) in &places {
            let Some(group) =
                key.strip_prefix("file_rule/").filter(|_| lines[*place].action.writes())
            else {
                continue;
            };
            let (place, action, reason) = match places.get(&*format!("file_monitor/{group}")) {
                Some(monitor) if lines[*monitor].action != Action::Unchanged => continue,
                Some(monitor) => {
                    (*monitor, Action::Overwrite, "written together with its file_rule")
                }
                None => (
                    *place,
                    Action::Refused,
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
        reach: &Reach<'_>,
        entrance: &Entrance,
        before: &Export,
        lines: &[Line],
    ) -> Result<Report, RestoreError> {
        let all = || self.part.pieces.iter().zip(lines);
        let mut written: Vec<&Piece> =
            all().filter(|(_, line)| line.action.writes()).map(|(piece, _)| piece).collect();
        let places = self.part.places(&written, before);
        let mut live = before.clone();
        written.sort_by_key(|piece| {
            (rest::turn(&piece.target), places.get(&piece.target).map(|(place, _)| *place))
        });
        let (mut failures, mut renamed) = (HashMap::new(), HashMap::<String, String>::new());
        for piece in written {
            let after = places.get(&piece.target).and_then(|(_, after)| *after);
            let folder = piece.target.rsplit_once('/').unwrap_or_default().0;
            let after = after.map(|id| {
                renamed.get(&format!("{folder}/{id}")).and_then(|key| id_of(key)).unwrap_or(id)
            });
            // A newly assigned ID may equal the old ID of a rule that is not restored yet.
            match send(entrance, self.way(piece, before, after)).await {
                Err(why) => _ = failures.insert(&piece.target, why),
                Ok(false) => {}
                Ok(true) => {
                    let found = whole_export(reach, entrance, &live).await?;
                    let mut new = Part::new_beside(piece, &live, &found).into_iter();
                    let own = new.find(|key| self.is_back(piece, &found, key).is_ok());
                    renamed.extend(own.map(|key| (piece.target.clone(), key.clone())));
                    live = found;
                }
            }
        }
        let found = whole_export(reach, entrance, &live).await?;
        let likeness = self.part.likeness(&found, &mut self.past.opener.borrow_mut());
        let ended = |((piece, line), likeness): ((&Piece, &Line), Likeness)| {
            let new = renamed.get(&piece.target);
            let is_misplaced = matches!(&likeness, Likeness::Differs(fields) if fields.iter().any(|field| field == "place"));
            match (
                failures.get(&piece.target),
                self.is_back(piece, &found, new.unwrap_or(&piece.target)),
            ) {
                _ if !line.action.writes() => line.as_planned(),
                (Some(why), _) => line.ended(Outcome::Failed, why),
                (None, Err(fields)) => {
                    line.ended(Outcome::NotEqual, format!("differs: {}", fields.join(", ")))
                }
                (None, Ok(())) if is_misplaced && new.is_none() => {
                    line.ended(Outcome::NotEqual, "differs: place")
                }
                (None, Ok(())) => line.ended(
                    line.as_planned().outcome,
                    new.map(|key| format!("as {key}")).unwrap_or_default(),
                ),
            }
        };
        let notes = vec!["the restored keys match the backup, except as noted in the plan; no users were logged out".to_owned()];
        Ok(Report { items: all().zip(likeness).map(ended).collect(), notes, ..Report::default() })
    }
}

/// Sends the requests for one key, and returns whether it was assigned a new ID.
async fn send(entrance: &Entrance, way: Result<Way, &'static str>) -> Result<bool, String> {
    let way = way?;
    for call in &way.calls {
        let method =
            Method::from_bytes(call.method.as_bytes()).map_err(|error| error.to_string())?;
        let once = async || {
            entrance
                .controller
                .call(method.clone(), &call.path, &entrance.by)
                .json(&call.body)
                .send()
                .await
        };
        let (mut answer, began) = (once().await, Instant::now());
        while answer.as_ref().is_ok_and(Answer::is_not_found) && began.elapsed() < LAG_MAX {
            tokio::time::sleep(LAG_MAX / 25).await;
            answer = once().await;
        }
        answer.and_then(Answer::ok).map_err(|error| error.to_string())?;
    }
    Ok(way.has_new_id)
}
