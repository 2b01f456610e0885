//! Partial restore of selected keys and their dependencies into running controllers. A reduced
//! import writes them byte for byte and purges nothing.

use std::collections::BTreeMap;

use agent_neuvector::{Export, Field, Likeness, Piece, Reason, Seal, Shut, endpoint};
use proto_types::Code;

use super::super::import::{Ending, import};
use super::by_rest::ByRest;
use super::past::Past;
use super::reach::{Door, Entrance, Need, Reach, clash, missed};
use super::{KIND, lines};
use crate::archives::{Line, refusal};
use crate::restore::{
    Action, Difference, ItemReport, Kept, Outcome, Part, Planned, Report, RestoreError, Run, Step,
};

const IMPORTS_MAX: u32 = 3;

pub(super) struct Keys<'p> {
    past: Past<'p>,
    reach: Reach<'p>,
    /// The live export at planning time.
    live: Export,
    part: agent_neuvector::Part,
    /// One line per piece.
    lines: Vec<Line>,
    /// Lines for merged lists, and for the Secret if keys are added to it.
    others: Vec<Line>,
    warnings: Vec<String>,
    /// Whether keys from the backup must be added to the live Secret.
    adds_keys: bool,
    report: Report,
}

async fn enter(reach: &Reach<'_>, need: Need) -> Result<Entrance, RestoreError> {
    match reach.door(need).await? {
        Door::Open(entrance) => Ok(entrance),
        door => Err(reach.closed(&door)),
    }
}

/// Takes an export, and fails unless it is reliable. Lists are merged with it, so a rule that is
/// wrongly missing from it would stop being enforced.
pub(super) async fn whole_export(
    reach: &Reach<'_>,
    entrance: &Entrance,
    known: &Export,
) -> Result<Export, RestoreError> {
    let (export, doubt) = reach.export(entrance, known).await?;
    match doubt.words() {
        None => Ok(export),
        Some(why) => Err(refusal(
            Code::Unavailable,
            format!("the controllers' export is unreliable: {why}"),
            "retry when the controllers are less busy. After a failed import, run a full restore",
        )),
    }
}

async fn look(reach: &Reach<'_>, need: Need, known: &Export) -> Result<Export, RestoreError> {
    let entrance = enter(reach, need).await?;
    let export = whole_export(reach, &entrance, known).await;
    entrance.leave().await;
    export
}

pub(super) async fn plan<'p>(past: Past<'p>, reach: Reach<'p>) -> Result<Keys<'p>, RestoreError> {
    let live = look(&reach, Need::Write, &past.backup.export).await?;
    let live_secret = reach.secret().await?.map(|live| live.secret).unwrap_or_default();
    past.open_also(Some(&live_secret));
    let choice: [&dyn Fn(&str) -> bool; 2] =
        [&|key| past.is_included(key), &|key| past.is_excluded(key)];
    let part = agent_neuvector::Part::of(
        &past.backup.export,
        &live,
        choice,
        &mut past.opener.borrow_mut(),
    );
    if part.pieces.is_empty() {
        return Err(RestoreError::NothingMatches);
    }
    let lines = part.pieces.iter().map(|piece| line(piece, &part.wanted, &past)).collect();
    let (others, warnings, report) = (Vec::new(), reach.warnings(), Report::default());
    let mut keys =
        Keys { past, reach, live, part, lines, others, warnings, adds_keys: false, report };
    if keys.reach.target.keeps_sessions {
        let by_rest = ByRest { past: &keys.past, part: &keys.part };
        keys.warnings.extend(by_rest.plan(&keys.live, &mut keys.lines));
        return Ok(keys);
    }
    let reduced = keys.part.reduced(&keys.written(), &keys.live);
    let is_sealed = Field::all(&reduced).iter().any(|field| matches!(field.seal, Seal::Key(_)));
    if let Some(secret) = keys.past.backup.secret.as_ref().filter(|_| is_sealed) {
        keys.adds_keys = live_secret.union(secret).map_err(clash)? != live_secret;
        keys.others.extend(keys.adds_keys.then(|| {
            lines::of_secret(Action::Create, "the backup's keys are added to the existing keys")
        }));
    }
    let targets: std::collections::BTreeSet<&String> =
        keys.part.pieces.iter().map(|piece| &piece.target).collect();
    for key in reduced.pairs.keys().filter(|key| !targets.contains(key)) {
        let line = Line::new(&endpoint::path_of(key), "key", Action::Adjust, "merged");
        keys.others.push(Line {
            changes: vec!["merged with the live value".to_owned()],
            is_companion: true,
            ..line
        });
    }
    if keys.lines.iter().any(|line| line.action.writes() || line.action == Action::Conflict) {
        keys.warnings
            .push(format!("{}. Pass --keep-sessions to keep users logged in", lines::LOGGED_OUT));
    }
    Ok(keys)
}

fn line(piece: &Piece, wanted: &Export, past: &Past<'_>) -> Line {
    let in_the_way = Line::by_policy(past.request.on_conflict);
    let mut line = lines::of_key(&piece.target, wanted, &piece.likeness, in_the_way);
    line.is_companion = piece.reason == Reason::Needed;
    let value = wanted.pairs.get(&piece.target).map_or("", String::as_str);
    let (_, shut) = past.opener.borrow_mut().opened(&piece.target, value);
    let shut = shut.into_iter().find(|(_, shut)| *shut != Shut::OtherBuild);
    match (piece.obstacle, shut) {
        _ if piece.likeness == Likeness::Equal => {}
        (Some(why), _) => (line.action, line.reason) = (Action::Refused, why.to_owned()),
        (None, Some((field, shut))) => {
            (line.action, line.reason) =
                (Action::Refused, format!("field {} is unusable: {shut}", field.pointer));
        }
        _ if piece.target != piece.key => {
            line.reason = format!("was {}, but another rule now has that ID", piece.key);
        }
        _ if piece.reason == Reason::Needed => {
            line.reason = "missing, and required by a selected key".to_owned()
        }
        _ => {}
    }
    line
}

impl Keys<'_> {
    fn written(&self) -> Vec<&Piece> {
        let all = self.part.pieces.iter().zip(&self.lines);
        all.filter(|(_, line)| line.action.writes()).map(|(piece, _)| piece).collect()
    }

    /// Returns the outcome of each piece, verified against a second export.
    fn judged(&self, found: &Export) -> Vec<ItemReport> {
        let all = self.part.likeness(found, &mut self.past.opener.borrow_mut());
        let ended = |(line, likeness): (&Line, Likeness)| {
            let is_judged = line.action.writes() || line.action == Action::Unchanged;
            lines::unlike(line, &likeness)
                .filter(|_| is_judged)
                .unwrap_or_else(|| line.as_planned())
        };
        self.lines.iter().zip(all).map(ended).collect()
    }

    async fn by_import(&self, mut live: Export, run: &Run<'_>) -> Result<Report, RestoreError> {
        if let Some(secret) = self.past.backup.secret.as_ref().filter(|_| self.adds_keys) {
            self.reach.add_keys(secret).await?;
        }
        let mut report = Report::default();
        for attempt in 1..=IMPORTS_MAX {
            let reduced = self.part.reduced(&self.written(), &live);
            let entrance = enter(&self.reach, Need::Write).await?;
            run.may_go_on().await?;
            let ending =
                import(&entrance.controller, &entrance.by, &reduced, &self.reach.keys, false).await;
            entrance.leave().await;
            let ending = ending.map_err(missed)?;
            live = look(&self.reach, Need::Read, &live).await?;
            report.items = self.judged(&live);
            report.details.insert("imports".to_owned(), attempt.into());
            match ending {
                // The data may have been written even though the controllers cannot decrypt it.
                Ending::Failed(why) if attempt == IMPORTS_MAX => {
                    let written = report
                        .items
                        .iter_mut()
                        .zip(&self.lines)
                        .filter(|(_, line)| line.action.writes());
                    written.for_each(|(item, line)| *item = line.ended(Outcome::Failed, &why));
                }
                Ending::Failed(_) => {}
                Ending::Done | Ending::Unknown if report.count(Outcome::NotEqual) == 0 => break,
                Ending::Done | Ending::Unknown => {}
            }
        }
        report.notes.push("all users were logged out of the NeuVector console".to_owned());
        Ok(report)
    }

    async fn carry_out(&self, run: &Run<'_>) -> Result<Report, RestoreError> {
        let written = self.written();
        if written.is_empty() {
            return Ok(Report {
                items: self.lines.iter().map(Line::as_planned).collect(),
                ..Report::default()
            });
        }
        let live = look(&self.reach, Need::Write, &self.live).await?;
        let values = |of: &'_ Export| -> BTreeMap<String, String> {
            let pair =
                |piece: &&Piece| Some((piece.target.clone(), of.pairs.get(&piece.target)?.clone()));
            written.iter().filter_map(pair).collect()
        };
        let (before, now) = (values(&self.live), values(&live));
        let is_changed = |(key, value): &(&String, &String)| {
            let old = before.get(*key).map_or("", String::as_str);
            !agent_neuvector::changes(key, old, value, &mut self.past.opener.borrow_mut())
                .is_empty()
        };
        if let Some((key, _)) = now.iter().find(is_changed) {
            let words =
                format!("{key} was modified after the restore was planned; nothing was changed");
            return Err(refusal(Code::Conflict, words, "run the command again"));
        }
        if !self.reach.target.keeps_sessions {
            return self.by_import(live, run).await;
        }
        let entrance = enter(&self.reach, Need::Write).await?;
        let report = ByRest { past: &self.past, part: &self.part }
            .send(&self.reach, &entrance, &live, &self.lines)
            .await;
        entrance.leave().await;
        report
    }
}

impl Part for Keys<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn to(&self) -> String {
        self.reach.name()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.lines.iter().chain(&self.others).map(Line::planned))
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        let mut opener = self.past.opener.borrow_mut();
        let all = self.lines.iter().chain(&self.others);
        let all = all
            .filter_map(|line| {
                lines::difference(line, [&self.live, &self.part.wanted], &mut opener)
            })
            .collect();
        Box::pin(async { Ok(all) })
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            match self.written().is_empty() {
                true => Ok(None),
                false => self.past.keep(self.live.clone(), &self.reach, run).await,
            }
        })
    }

    fn apply<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(async move {
            self.report = self.carry_out(run).await?;
            let all = self.part.pieces.iter().zip(&self.lines).zip(&mut self.report.items);
            for ((piece, line), item) in
                all.filter(|((_, line), _)| line.action == Action::Unchanged)
            {
                if let Likeness::Own(why) = piece.likeness {
                    *item = line.ended(Outcome::Skipped, format!("differs from the backup: {why}"));
                }
            }
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        let report = std::mem::take(&mut self.report);
        let is_compared = |item: &&ItemReport| {
            !matches!(item.outcome, Outcome::Skipped | Outcome::Failed | Outcome::NotCompared)
        };
        let compared = report.items.iter().filter(is_compared).count() as u64;
        let bytes_written =
            self.lines.iter().filter(|line| line.action.writes()).map(|line| line.bytes).sum();
        Box::pin(async move { Ok(Report { compared, bytes_written, ..report }) })
    }
}
