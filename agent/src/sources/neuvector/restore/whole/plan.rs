//! Planning and precondition checks for a full NeuVector restore.

use agent_neuvector::{Export, Likeness, Shut, Side, Standing, endpoint, has_password};
use proto_types::Code;

use super::super::super::cluster::GROUP;
use super::super::super::take::Doubt;
use super::super::past::Past;
use super::super::reach::{AFTER_BOOTSTRAP, Door, Need, Reach, clash};
use super::super::resources::Turn;
use super::super::start::were_faster;
use super::super::{Restorer, lines};
use super::{Found, Whole};
use crate::archives::{Line, refusal};
use crate::kubernetes::controllers::own::Try;
use crate::restore::{Action, Report, RestoreError};

/// Defaults created at first start. Controllers that find an empty volume treat it as restored and
/// never create them.
const OF_FIRST_START: [&str; 5] =
    ["pwd_profile", "dlp_rule", "waf_rule", "compliance", "vulnerability"];

pub(in super::super) async fn plan<'p>(
    past: Past<'p>,
    reach: Reach<'p>,
) -> Result<Whole<'p>, RestoreError> {
    require_whole(&past).await?;
    let mut warnings = reach.warnings();
    warnings.extend(way_in(&past, &reach)?);
    let (pods, live_secret) = (reach.pods().await?, reach.secret().await?);
    past.open_also(live_secret.as_ref().map(|live| &live.secret));
    let found = match reach.door(Need::Write).await? {
        Door::Away if reach.target.restorer == Restorer::Person => Found::Away,
        Door::New(_) => Found::Unseen,
        door => {
            let (live, doubt) = reach.export_by(door, &past.backup.export).await?;
            warnings.extend(
                doubt.words().map(|why| format!("the safety export may be incomplete: {why}")),
            );
            judge(&past, &reach, live, &doubt)?
        }
    };
    let mut lines = Vec::new();
    if let Some(keys) = &past.backup.secret {
        let live = live_secret.as_ref().map(|live| &live.secret);
        lines.push(match (live.map(|live| live.union(keys).map(|both| both == *live)), &found) {
            (None, _) => lines::of_secret(Action::Create, "missing"),
            (Some(Ok(true)), _) => {
                lines::of_secret(Action::Unchanged, "already has the backup's keys")
            }
            (Some(Ok(false)), _) => {
                lines::of_secret(Action::Create, "the backup's keys are added to the existing keys")
            }
            (Some(Err(number)), Found::State(_)) => return Err(clash(number)),
            (Some(Err(_)), _) => {
                lines::of_secret(Action::Overwrite, "only if the controllers have no configuration")
            }
        });
        if matches!(found, Found::Unseen | Found::Empty(_))
            && were_faster(&pods, live_secret.as_ref(), keys)
        {
            warnings.push(
                "the controllers started before the backup's store Secret was in place, so all \
             controller pods will be replaced at once"
                    .to_owned(),
            );
        }
    }
    let keys = of_keys(&past, &found);
    if keys.iter().any(|line| line.action == Action::Skip) {
        let words = "a full import cannot skip existing keys: --on-conflict skip applies only to a partial \
         restore or to empty controllers";
        return Err(refusal(
            Code::InvalidArgument,
            words,
            "pass --include '**' to restore all missing keys without removing any",
        ));
    }
    if keys.iter().any(|line| line.action != Action::Unchanged) {
        warnings.extend(of_import(&past.backup.export, &found));
    }
    lines.extend(keys);
    if matches!(found, Found::State(_)) && !reach.have_webhooks(&pods).await {
        warnings.push(
            "controller ports 20443 and 30443 are unreachable from here. If they are also \
         unreachable inside the cluster, admission control is down, and this restore will not \
         fix it"
                .to_owned(),
        );
    }
    let lacks_resources = reach.target.restorer == Restorer::Person
        && !reach.cluster.api.has_objects_of(GROUP).await?;
    let (objects, report) = (Vec::new(), Report::default());
    let mut whole = Whole {
        past,
        reach,
        found,
        lines,
        objects,
        warnings,
        lacks_resources,
        later: None,
        report,
    };
    for turn in [Turn::Before, Turn::After] {
        let lines = whole.resources(whole.past.point, turn).lines().await?;
        whole.objects.extend(lines);
    }
    Ok(whole)
}

/// Refuses an incomplete or damaged backup. An import purges keys that its file lacks, and stores
/// an undecryptable field as if it were the password.
async fn require_whole(past: &Past<'_>) -> Result<(), RestoreError> {
    let verdict = past.verdict(&past.backup.export).await;
    let remedy = "choose a complete backup from `strongroom backup list`, or restore part of this one with \
     --include";
    if !verdict.lacking.is_empty() {
        let words = format!(
            "the backup has no keys for {}, so an import would delete the live ones",
            verdict.lacking.join(", ")
        );
        return Err(refusal(Code::Partial, words, remedy));
    }
    match verdict.shut().find(|(_, shut)| *shut != Shut::OtherBuild) {
        Some((field, shut)) => {
            let words = format!(
                "field {} of {} in the backup is unusable: {shut}",
                field.pointer, field.key
            );
            Err(refusal(Code::Damaged, words, remedy))
        }
        None => Ok(()),
    }
}

/// Refuses an import that no available credential could verify, and warns about one that could not
/// be retried.
fn way_in(past: &Past<'_>, reach: &Reach<'_>) -> Result<Option<String>, RestoreError> {
    let export = &past.backup.export;
    let now = past.point.env().clock.now().as_millis() / 1000;
    let has_login = reach
        .target
        .login
        .as_ref()
        .is_some_and(|(user, password)| has_password(export, user, password));
    let all: Vec<Standing> = reach.keys.iter().map(|key| key.standing(export, now)).collect();
    if !export.header.has("user")
        || has_login
        || all.iter().any(|of| matches!(of, Standing::Admin(_)))
    {
        return Ok(None);
    }
    match all.contains(&Standing::Lesser) {
        true => Ok(Some(
            "no admin API key from the backup is available, so an import that fails partway may \
         lock this restore out"
                .to_owned(),
        )),
        false => Err(refusal(
            Code::KeyMissing,
            "the import replaces all users and API keys, and no available credential is both in \
             the backup and still valid, so the result could not be verified",
            "pass an API key that is in the backup with --neuvector-key-file, or the `admin` \
             password from the time of the backup with --neuvector-password-file. \
             Alternatively, restore through the controllers' persistent volume (see \
             docs/operations/neuvector-lost.md)",
        )),
    }
}

/// Determines whether the controllers are empty, and refuses an import that is not allowed.
pub(super) fn judge(
    past: &Past<'_>,
    reach: &Reach<'_>,
    live: Export,
    doubt: &Doubt,
) -> Result<Found, RestoreError> {
    let wanted = &past.backup.export;
    let [is, was] = [&live, wanted].map(|export| export.header.exported_from_role.as_str());
    if is != was && !is.is_empty() {
        let words = format!(
            "the target is {}, but the backup is from {}: NeuVector rejects this import",
            role(is),
            role(was)
        );
        return Err(refusal(
            Code::Conflict,
            words,
            "leave the federation first, or run a partial restore with --include",
        ));
    }
    // An API key created for this restore does not count as user configuration.
    let own = reach.target.key.as_ref().map(agent_neuvector::ApiKey::key);
    let made = live.made_by_people(reach.has_entered());
    let mut made = made.filter(|key| Some(*key) != own.as_ref()).peekable();
    let is_seen = doubt.took.is_none()
        && doubt.lost.is_empty()
        && doubt.lacking.iter().all(|name| OF_FIRST_START.contains(name));
    let is_empty = is_seen && made.peek().is_none() && is.is_empty();
    let side = Side { wanted, found: &live };
    let is_the_points = |key: &String| {
        wanted.pairs.contains_key(key)
            && side.likeness(key, &mut past.opener.borrow_mut()) == Likeness::Equal
    };
    let may = match reach.target.restorer {
        Restorer::Person => true,
        Restorer::Agent(Try::AfterWriting) => made.all(is_the_points),
        Restorer::Agent(Try::First | Try::Again) => is_empty,
    };
    drop(made);
    match (may, is_empty) {
        (false, _) => Err(not_empty(true)),
        (true, true) => Ok(Found::Empty(live)),
        (true, false) => Ok(Found::State(live)),
    }
}

fn role(word: &str) -> &'static str {
    match word {
        "master" => "a primary cluster",
        "joint" => "a managed cluster",
        _ => "a standalone cluster",
    }
}

/// Returns the error for controllers that were assumed to be empty but are not. `was_new` is
/// whether a first login may have been made to inspect them.
pub(super) fn not_empty(was_new: bool) -> RestoreError {
    let mut words =
        "the controllers have a configuration, or could not be confirmed to be empty; nothing was \
     imported"
            .to_owned();
    if was_new {
        words += &format!(
            ". If `admin` had the bootstrap password, the password now ends in `{AFTER_BOOTSTRAP}`"
        );
    }
    refusal(
        Code::Conflict,
        words,
        "run the command again to see the differences, or pass --on-conflict overwrite to \
         replace the configuration",
    )
}

fn of_keys(past: &Past<'_>, found: &Found) -> Vec<Line> {
    let wanted = &past.backup.export;
    let (live, in_the_way) = match found {
        Found::State(live) => (live, Line::by_policy(past.request.on_conflict)),
        Found::Empty(live) => (live, Action::Overwrite),
        Found::Away | Found::Unseen => {
            let line =
                |key: &String| lines::of_key(key, wanted, &Likeness::Missing, Action::Create);
            return wanted.pairs.keys().map(line).collect();
        }
    };
    let (side, mut opener) = (Side { wanted, found: live }, past.opener.borrow_mut());
    let line =
        |key: &String| lines::of_key(key, wanted, &side.likeness(key, &mut opener), in_the_way);
    let purged = |key: &String| {
        Line::new(&endpoint::path_of(key), "key", in_the_way, "not in the backup; will be removed")
    };
    let mut lines: Vec<Line> =
        wanted.pairs.keys().map(line).chain(side.surplus().map(purged)).collect();
    if lines.iter().any(|line| line.action != Action::Unchanged) {
        let reason = "learned after the backup; will be removed, and its groups keep their mode";
        lines.extend(
            side.learned_since()
                .map(|key| Line::new(&endpoint::path_of(key), "key", in_the_way, reason)),
        );
    }
    lines
}

fn of_import(wanted: &Export, found: &Found) -> Vec<String> {
    let stands_alone = match found {
        Found::State(live) => live.header.exported_from_role.is_empty(),
        Found::Away | Found::Unseen | Found::Empty(_) => true,
    };
    let by_volume = "to keep the federation, restore through the controllers' persistent volume (see \
         docs/operations/neuvector-lost.md)";
    let federation = match &*wanted.header.exported_from_role {
        "master" if stands_alone => {
            Some(format!("the cluster becomes a primary without managed clusters; {by_volume}"))
        }
        "joint" if stands_alone => {
            Some(format!("the cluster is restored outside its federation; {by_volume}"))
        }
        _ => None,
    };
    let users = match (wanted.header.has("user"), found) {
        (true, _) => {
            Some("users, passwords and API keys are replaced with those in the backup".to_owned())
        }
        (false, Found::Unseen | Found::Away) => Some(format!(
            "the backup has no users, so the `admin` password becomes the bootstrap password \
             followed by `{AFTER_BOOTSTRAP}`"
        )),
        (false, _) => None,
    };
    let logged_out = matches!(found, Found::State(_))
        .then(|| "the import logs all users out of the NeuVector console".to_owned());
    [logged_out, users, federation].into_iter().flatten().collect()
}
