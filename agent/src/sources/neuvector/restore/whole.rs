//! Full NeuVector restore, which replaces the entire configuration. It restores the store Secret
//! and custom resources, runs the import, verifies it with a second export, and then restores newer
//! custom resources.

mod plan;

use std::sync::Arc;

use agent_neuvector::{Export, Likeness, Side, endpoint};
use proto_types::{Code, count};

use super::super::import::{Ending, import};
use super::past::Past;
use super::reach::{Door, Need, Reach, missed};
use super::resources::{self, Resources, Turn};
use super::{KIND, lines};
use crate::archives::{Line, refusal};
use crate::history::Wanted;
use crate::opened::OpenedPoint;
use crate::restore::{
    Action, Difference, ItemReport, Kept, Outcome, Part, Planned, Report, RestoreError, Run, Step,
};
pub(super) use plan::plan;

/// Maximum number of import attempts. An import that fails to get a lock still reports `done`, and
/// a failed import stays partially applied.
const IMPORTS_MAX: u32 = 3;

/// State of the target controllers.
enum Found {
    /// No controller is ready.
    Away,
    /// The controllers cannot be inspected until the first login.
    Unseen,
    /// The controllers have no user-created configuration.
    Empty(Export),
    State(Export),
}

pub(in super::super) struct Whole<'p> {
    past: Past<'p>,
    reach: Reach<'p>,
    found: Found,
    /// Plan lines for the Secret and the keys.
    lines: Vec<Line>,
    objects: Vec<Line>,
    warnings: Vec<String>,
    /// Whether the cluster has no NeuVector custom resources.
    lacks_resources: bool,
    later: Option<Arc<OpenedPoint>>,
    report: Report,
}

impl Whole<'_> {
    fn resources<'a>(&'a self, point: &'a OpenedPoint, turn: Turn) -> Resources<'a> {
        Resources { point, reach: &self.reach, installation: &self.past.installation, turn }
    }

    /// Inspects controllers that the plan could not inspect and assumed to be empty.
    async fn look_into(&mut self) -> Result<(), RestoreError> {
        let door = self.reach.door(Need::Write).await?;
        let was_new = matches!(door, Door::New(_));
        let (live, doubt) = self.reach.export_by(door, &self.past.backup.export).await?;
        self.found = plan::judge(&self.past, &self.reach, live, &doubt)?;
        match &self.found {
            Found::State(live) if !self.unlike(live).await?.is_empty() => {
                Err(plan::not_empty(was_new))
            }
            _ => Ok(()),
        }
    }

    /// Returns the keys in which an export differs from the backup.
    async fn unlike(&self, found: &Export) -> Result<Vec<ItemReport>, RestoreError> {
        Ok(self.judged(found).await?.items)
    }

    async fn judged(&self, found: &Export) -> Result<Report, RestoreError> {
        self.past.open_also(self.reach.secret().await?.map(|live| live.secret).as_ref());
        let side = Side { wanted: &self.past.backup.export, found };
        let line = |key: &str| Line::new(&endpoint::path_of(key), "key", Action::Create, "");
        let (mut report, mut own) = (Report::default(), 0);
        for key in side.wanted.pairs.keys() {
            let likeness = side.likeness(key, &mut self.past.opener.borrow_mut());
            own += u64::from(matches!(likeness, Likeness::Own(_)));
            report.compared +=
                u64::from(!matches!(likeness, Likeness::Own(_) | Likeness::Unopened(_)));
            report.items.extend(lines::unlike(&line(key), &likeness));
        }
        let surplus = |key: &String| {
            line(key).ended(Outcome::NotEqual, "not in the backup, but still present")
        };
        report.items.extend(side.surplus().map(surplus));
        report.notes.extend((own > 0).then(|| {
            format!(
                "not compared: {} that NeuVector derives from custom resources, namespaces, \
                 Services, federation or learned behavior",
                count(own, "key")
            )
        }));
        Ok(report)
    }

    /// Imports, with retries, until a verification export matches the backup.
    async fn import(&self, run: &Run<'_>) -> Result<Report, RestoreError> {
        let (export, mut notes) = (&self.past.backup.export, Vec::new());
        let (was_empty, live) = match &self.found {
            Found::State(live) => (false, live),
            Found::Empty(live) => (true, live),
            Found::Away | Found::Unseen => return Err(self.reach.closed(&Door::Away)),
        };
        let as_standalone = export.header.exported_from_role == "joint"
            && live.header.exported_from_role.is_empty();
        let mut attempt = 1;
        loop {
            let mut door = self.reach.door(Need::Write).await?;
            if attempt > 1 && !matches!(door, Door::Open(_)) {
                // The import purged the users and API keys, and failed before writing the new ones.
                if !was_empty {
                    return Err(shut_out(&notes));
                }
                self.reach.replace(run).await?;
                door = self.reach.door(Need::Write).await?;
            }
            let entrance = self.reach.enter(door).await?;
            run.may_go_on().await?;
            let ending =
                import(&entrance.controller, &entrance.by, export, &self.reach.keys, as_standalone)
                    .await;
            entrance.leave().await;
            let why = match (ending.map_err(missed)?, attempt == IMPORTS_MAX) {
                (Ending::Failed(why), false) => why,
                (ending, is_last) => match self.reach.door(Need::Read).await? {
                    door @ Door::Open(_) => {
                        let mut report =
                            self.judged(&self.reach.export_by(door, export).await?.0).await?;
                        let unequal = report.count(Outcome::NotEqual);
                        if let Ending::Failed(why) = ending {
                            report.items.push(
                                Line::new("", "key", Action::Create, "")
                                    .ended(Outcome::Failed, why),
                            );
                        }
                        if unequal == 0 || is_last {
                            report.notes.extend(notes);
                            report.details.insert("imports".to_owned(), attempt.into());
                            return Ok(report);
                        }
                        format!(
                            "the verification export differed in {}",
                            count(unequal as u64, "key")
                        )
                    }
                    _ if is_last => return Err(shut_out(&notes)),
                    _ => "no API key from the backup was accepted afterward".to_owned(),
                },
            };
            notes.push(format!("import {attempt} was retried: {why}"));
            attempt += 1;
        }
    }

    /// Makes NeuVector reload its custom resources by running an empty import. NeuVector normally
    /// learns of them through its webhook, which restarts after an import, but it also reads all of
    /// them at the end of every import.
    async fn have_resources_read(&self) -> Result<(), RestoreError> {
        let entrance = self.reach.enter(self.reach.door(Need::Write).await?).await?;
        let ending = async {
            let (mut nothing, _) = self.reach.export(&entrance, &self.past.backup.export).await?;
            nothing.pairs.clear();
            nothing.header.sections.clear();
            import(&entrance.controller, &entrance.by, &nothing, &self.reach.keys, false)
                .await
                .map_err(missed)
        };
        let ending = ending.await;
        entrance.leave().await;
        match ending? {
            Ending::Failed(why) => {
                Err(refusal(Code::Partial, why, "restart the controllers one at a time"))
            }
            Ending::Done | Ending::Unknown => Ok(()),
        }
    }

    async fn carry_out(&mut self, run: &Run<'_>) -> Result<(), RestoreError> {
        run.may_go_on().await?;
        let mut objects = self.resources(self.past.point, Turn::Before).restore(run).await?;
        let keys = self.past.backup.secret.clone();
        if matches!(self.found, Found::Away) {
            self.reach.await_start(keys.as_ref(), run).await?;
            self.look_into().await?;
            if let Found::Empty(live) = &self.found {
                self.report.kept = self.past.keep(live.clone(), &self.reach, run).await?;
            }
        }
        let mut notes = Vec::new();
        match (&self.found, &keys) {
            (Found::State(_), Some(keys)) => self.reach.add_keys(keys).await?,
            (Found::State(_), None) => {}
            _ if self.reach.settle(keys.as_ref(), run).await? => {
                notes.push(
                    "all controller pods were replaced before the import, and their webhooks are \
                 reachable"
                        .to_owned(),
                );
            }
            _ => {}
        }
        let equal = match &self.found {
            Found::State(live) => {
                Some(self.judged(live).await?).filter(|report| report.items.is_empty())
            }
            _ => None,
        };
        let mut report = match equal {
            Some(report) => report,
            None => {
                let bytes_written =
                    self.past.backup.export.pairs.values().map(|value| value.len() as u64).sum();
                Report { bytes_written, ..self.import(run).await? }
            }
        };
        objects.extend(self.resources(self.past.point, Turn::After).restore(run).await?);
        if let Some(later) = &self.later {
            let newer = self.resources(later, Turn::Later).restore(run).await?;
            if !newer.is_empty()
                && let Err(error) = self.have_resources_read().await
            {
                notes.push(format!(
                    "NeuVector may not load the newer custom resources until it restarts: {error}"
                ));
            }
            objects.extend(newer);
        }
        report.items.extend(objects);
        report.notes.splice(0..0, notes);
        self.report = Report { kept: self.report.kept.take(), ..report };
        Ok(())
    }
}

fn shut_out(notes: &[String]) -> RestoreError {
    let words = format!(
        "the import failed partway, and the controllers now reject all credentials ({})",
        notes.join("; ")
    );
    let remedy = "delete all controller pods at once so that they restart empty or from their volume, then \
     retry";
    refusal(Code::Partial, words, remedy)
}

impl Part for Whole<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn to(&self) -> String {
        self.reach.name()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.objects.iter().chain(&self.lines).map(Line::planned))
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        let difference = |line: &Line| match &self.found {
            Found::Empty(live) | Found::State(live) => lines::difference(
                line,
                [live, &self.past.backup.export],
                &mut self.past.opener.borrow_mut(),
            ),
            Found::Away | Found::Unseen => line.difference(),
        };
        let all = self.objects.iter().chain(&self.lines).filter_map(difference).collect();
        Box::pin(async { Ok(all) })
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }

    fn wants_later(&self) -> Option<Wanted> {
        (self.lacks_resources && !self.reach.target.leaves_newer).then(resources::wanted_later)
    }

    fn take_later(&mut self, later: Arc<OpenedPoint>) -> Step<'_, ()> {
        Box::pin(async move {
            let mut lines = self.resources(&later, Turn::Later).lines().await?;
            let [then, since] = [self.past.point, &later].map(|point| &point.manifest().items);
            let is_as_then = |line: &Line| {
                let content = |items: &'_ [bundle::Item]| {
                    items
                        .iter()
                        .find(|item| item.key.path == line.path.as_bytes())
                        .map(|item| item.content.clone())
                };
                content(then) == content(since)
            };
            lines.retain(|line| !is_as_then(line));
            self.objects.extend(lines);
            self.later = Some(later);
            Ok(())
        })
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            match &mut self.found {
                Found::Unseen => self.look_into().await?,
                // Export again, because the user may have spent a long time reviewing the plan.
                Found::State(live) if self.lines.iter().any(|line| line.action.writes()) => {
                    let door = self.reach.door(Need::Write).await?;
                    *live = self.reach.export_by(door, &self.past.backup.export).await?.0;
                }
                Found::State(_) | Found::Away => return Ok(None),
                Found::Empty(_) => {}
            }
            let (Found::Empty(live) | Found::State(live)) = &self.found else { return Ok(None) };
            self.past.keep(live.clone(), &self.reach, run).await
        })
    }

    fn apply<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(self.carry_out(run))
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move {
            let mut report = std::mem::take(&mut self.report);
            if let Some(keys) = &self.past.backup.secret {
                let live = self.reach.secret().await?.map(|live| live.secret).unwrap_or_default();
                report.compared += 1;
                if !live.union(keys).is_ok_and(|both| both == live) {
                    let line = lines::of_secret(Action::Create, "");
                    report
                        .items
                        .push(line.ended(Outcome::NotEqual, "missing keys from the backup"));
                }
            }
            Ok(report)
        })
    }
}
