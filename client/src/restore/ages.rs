//! Says how old the data of each restored source is, and whether it is from the requested time.

use backup::OpenedBackup;
use backup::history::HistoryReader;
use backup::history::items::of_source;
use backup::restore::{RestorePlan, assign_sources, incomplete_sources};
use backup::store::RecencyClaim;
use backup::text::escape::plain;
use backup::timeline::{Basis, GAP_MILLIS_DEFAULT, ItemHistories, LostItems, Reason};
use bundle::{Item, ItemKind};
use proto_types::{LogTime, count};

use super::selection::history;
use super::stops::Stop;
use super::{ChoiceReason, RestoreContext, When};
use crate::Result;
use crate::backup::deletions::titles;
use crate::backup::items::targets::target_of;
use crate::backup::readings::{GapView, SourceAge, metadata};

/// Returns the age of each selected source, and the stop for a gap in which an item may have changed.
pub(super) async fn find(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &RestorePlan<'_>,
) -> Result<(Vec<SourceAge>, Option<Stop>)> {
    let (manifest, choice, targets) =
        (opened.manifest(), &context.options.choice, &context.request.targets);
    let mut ages = match &context.versions {
        // These files have the time of their data as their own.
        _ if opened.info().is_server_file() || opened.is_safety_file() => Vec::new(),
        Some(versions) => {
            let (servers, mut ages) = (versions.server_backups(), Vec::new());
            for age in versions.ages.iter().cloned() {
                let own = servers
                    .iter()
                    .find(|it| it.1.choice.sources.iter().flatten().any(|it| *it == age.source));
                ages.push(match own {
                    Some((oldest, _)) => age.refined(oldest).await,
                    None => age,
                });
            }
            ages
        }
        None => {
            let mut ages = SourceAge::of_backup(opened).await;
            ages.retain(|it| plan.sources().contains(&it.source));
            let is_selected = |age: &SourceAge| {
                of_source(&manifest.items, &age.source)
                    .iter()
                    .any(|it| choice.matches_path(it, manifest))
            };
            let has_selected = ages.iter().any(is_selected);
            ages.retain(|it| !has_selected || is_selected(it));
            ages
        }
    };
    let assigned = assign_sources(manifest, None, targets);
    for age in &mut ages {
        age.target =
            targets[assigned.iter().position(|it| it.contains(&age.source)).unwrap_or(0)].kind();
    }
    let (requested, mut stop) = match opened.store().offered_as() {
        _ if context.versions.is_some() || context.backup.is_file() => return Ok((ages, None)),
        RecencyClaim::Exactly => {
            let is_chosen = context.request.when == When::BeforeDeletion;
            ages.iter_mut().filter(|_| is_chosen).for_each(|it| it.basis = Basis::NoOtherVersion);
            return Ok((ages, None));
        }
        RecencyClaim::Newest => (None, None),
        RecencyClaim::At(time) => (Some(time), None),
    };
    ages.iter_mut().for_each(|it| (it.basis, it.requested) = (Basis::LastKnown, requested));
    if let Some(time) = requested {
        stop = compare_with_next_readings(context, opened, time, &mut ages).await?;
    }
    let time = requested.unwrap_or_else(|| context.session.env().clock.now());
    for age in ages.iter().filter(|it| it.basis == Basis::LastKnown) {
        let is_old = time.millis_since(age.reading.time) > GAP_MILLIS_DEFAULT;
        let cause = match context.facts.silent_since {
            Some(since) if since < time => "the agent is not running",
            _ if is_old && !age.reading.is_watched => "it is not watched for changes",
            _ if is_old && !context.facts.is_agent_known => "the state of the agent is unknown",
            _ => continue,
        };
        context.session.observer().warn(&format!(
            "{}, and may have changed since: {cause}",
            age.summary(context.session)
        ));
    }
    Ok((ages, stop))
}

/// Sets the basis of each source that was read again after the requested time.
async fn compare_with_next_readings(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    time: LogTime,
    ages: &mut [SourceAge],
) -> Result<Option<Stop>> {
    let (session, request, info) = (context.session, &context.request, opened.info());
    let repository = session.repository()?;
    let mut later = repository.backup_infos(&info.cluster_name, Some(info.committed_ms)).await?;
    later.retain(|it| it.sequence > info.sequence);
    later.push(info.clone());
    let heads = repository.heads()?;
    let reader = HistoryReader::with(opened, vec![context.key.opener()], &heads);
    let selection = history::selection(request, &reader, &[]).await?;
    let is_written = |item: &Item| target_of(&request.targets, item).is_some();
    let selected = |source: &str| {
        let own = of_source(&opened.manifest().items, source).iter();
        Vec::from_iter(own.filter(|it| selection.matches_name(it) && is_written(it)))
    };
    // The next backup usually has the next reading.
    let mut size = 2;
    let timeline = loop {
        let backups = &later[later.len().saturating_sub(size)..];
        let (timeline, _) = history::read(session, &reader, backups, &selection).await?;
        let is_settled = |age: &SourceAge| {
            let (items, place) = (selected(&age.source), timeline.backups.len().saturating_sub(1));
            let gap = timeline.gap_after(place, &age.source, &items, time);
            gap.filter(|it| it.until >= time).is_some_and(|gap| {
                items
                    .iter()
                    .all(|it| timeline.backups[gap.after].unknown(it) != Some(Reason::Unlisted))
            })
        };
        if size >= later.len() || ages.iter().all(is_settled) {
            break timeline;
        }
        size *= 8;
    };
    if let Some(sequence) = timeline.unreadable.last() {
        session.observer().warn(&format!("backup {sequence} cannot be read, and may have a version that is closer to the requested time"));
    }
    let Some(place) = timeline.place_of(info.sequence) else { return Ok(None) };
    let lost = LostItems::find(&reader, ItemHistories::new(&timeline), &selection).await?;
    let (mut problems, mut choices) = (Vec::new(), Vec::new());
    for age in ages {
        let source = age.source.clone();
        let Some(mut gap) = timeline.gap_after(place, &source, &selected(&source), time) else {
            continue;
        };
        if !age.reading.is_watched {
            gap.from = gap.from.min(age.reading.time);
        }
        let mut others = lost.other_versions(&gap, &|it| it.key.source == source).await?;
        others.retain(|it| is_written(it));
        let is_hidden =
            [gap.before, gap.after].iter().any(|at| timeline.backups[*at].is_undecrypted(&source));
        let allowed = request.allowed_gap_millis.unwrap_or(GAP_MILLIS_DEFAULT);
        age.basis = gap.basis(time, is_hidden || !others.is_empty(), allowed);
        age.gap = (age.basis != Basis::Exact).then(|| GapView::of(&timeline, &gap));
        let next = &timeline.backups[gap.after].info;
        let problem = match others.is_empty() {
            true => format!("it is unknown whether {} has other versions", next.id()),
            false => format!(
                "{} has another version of {}: {}",
                next.id(),
                count(others.len() as u64, "item"),
                titles(others)
            ),
        };
        let problem = plain(&format!("{}. {problem}", age.describe(session)));
        if age.basis == Basis::Near {
            session.observer().warn(&problem);
        } else if age.basis == Basis::Gap {
            problems.push(problem);
            choices.push(context.backup_choice(
                ChoiceReason::Gap,
                next,
                "from after the requested time",
            ));
        }
    }
    choices.insert(
        0,
        context.backup_choice(ChoiceReason::Gap, info, "from before the requested time"),
    );
    choices[1..].sort_by(|a, b| a.description.cmp(&b.description));
    choices.dedup_by(|a, b| a.point == b.point);
    Ok((!problems.is_empty()).then(|| Stop { problem: problems.join(". "), choices }))
}

/// Returns the selected items that the backup has from an earlier reading, and warns about them in a preview.
pub(super) async fn carried_over(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &RestorePlan<'_>,
) -> Result<Vec<Item>> {
    let mut sources = incomplete_sources(opened);
    sources.retain(|it| {
        plan.sources().contains(&it.source) && !plan.parts().any(|part| part.disproves(&it.reason))
    });
    let carried = match &context.versions {
        Some(versions) => versions.carried.clone(),
        None if sources.is_empty() || opened.is_safety_file() => Vec::new(),
        None => {
            let (backup, items) = (metadata(opened), &opened.manifest().items);
            let selected = context.options.choice.matching_indexes(opened).await?;
            let selected = selected.into_iter().map(|index| &items[index]).filter(|item| {
                sources.iter().any(|it| it.source == item.key.source)
                    && item.kind != ItemKind::Directory
                    && !item.key.path.is_empty()
                    && target_of(&context.request.targets, item).is_some()
            });
            selected.filter(|it| backup.is_unread(it)).cloned().collect()
        }
    };
    if !carried.is_empty() && context.request.mode != super::RestoreMode::Apply {
        let (number, names) = (count(carried.len() as u64, "item"), titles(&carried));
        context.session.observer().warn(&format!(
            "{number} may be outdated, because the agent could not read them: {names}"
        ));
    }
    Ok(carried)
}
