//! What a whole restore will do, and all that keeps it from beginning.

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

/// Controllers that find a volume with nothing on it take that for restored, and never make these.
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
                doubt.words().map(|why| format!("the safety export may not have all: {why}")),
            );
            judge(&past, &reach, live, &doubt)?
        }
    };
    let mut lines = Vec::new();
    if let Some(keys) = &past.backup.secret {
        let live = live_secret.as_ref().map(|live| &live.secret);
        lines.push(match (live.map(|live| live.union(keys).map(|both| both == *live)), &found) {
            (None, _) => lines::of_secret(Action::Create, "not there"),
            (Some(Ok(true)), _) => lines::of_secret(Action::Unchanged, "it has the point's keys"),
            (Some(Ok(false)), _) => {
                lines::of_secret(Action::Create, "the point's keys beside its own")
            }
            (Some(Err(number)), Found::State(_)) => return Err(clash(number)),
            (Some(Err(_)), _) => {
                lines::of_secret(Action::Overwrite, "if its controllers are empty")
            }
        });
        if matches!(found, Found::Unseen | Found::Empty(_))
            && were_faster(&pods, live_secret.as_ref(), keys)
        {
            warnings.push("the controllers started before the point's Secret was there: all their pods are replaced at once".to_owned());
        }
    }
    let keys = of_keys(&past, &found);
    if keys.iter().any(|line| line.action == Action::Skip) {
        let words = "a whole import leaves nothing as it is: --on-conflict skip is for a part, or for empty controllers";
        return Err(refusal(
            Code::InvalidArgument,
            words,
            "--include '**' restores all that is missing, and removes nothing",
        ));
    }
    if keys.iter().any(|line| line.action != Action::Unchanged) {
        warnings.extend(of_import(&past.backup.export, &found));
    }
    lines.extend(keys);
    if matches!(found, Found::State(_)) && !reach.have_webhooks(&pods).await {
        warnings.push("the controllers' ports 20443 and 30443 do not answer from here: if that is so within the cluster, admission control is down, and stays so".to_owned());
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

/// An import purges what its file lacks, and keeps a field that does not open as if it were the password.
async fn require_whole(past: &Past<'_>) -> Result<(), RestoreError> {
    let verdict = past.verdict(&past.backup.export).await;
    let remedy = "`strongroom backup list` shows which points are proved; --include restores a part of this one";
    if !verdict.lacking.is_empty() {
        let words = format!(
            "the point lacks all of {}: an import would purge that",
            verdict.lacking.join(", ")
        );
        return Err(refusal(Code::Partial, words, remedy));
    }
    match verdict.shut().find(|(_, shut)| *shut != Shut::OtherBuild) {
        Some((field, shut)) => {
            let words = format!(
                "the field {} of {} in the point is of no use: {shut}",
                field.pointer, field.key
            );
            Err(refusal(Code::Damaged, words, remedy))
        }
        None => Ok(()),
    }
}

/// Refuses an import after which nobody here could look at what it did, and warns of one that could not be repeated.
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
        true => Ok(Some("no admin's API key of the point is at hand: an import that fails half way may shut this restore out".to_owned())),
        false => Err(refusal(
            Code::KeyMissing,
            "the import replaces all users and API keys, and none that is at hand is in the point and still valid: nobody could judge it",
            "give a key that the point has by --neuvector-key-file, or the password that `admin` had then by \
             --neuvector-password-file; or restore through the controllers' volume (docs/operations/neuvector-lost.md)",
        )),
    }
}

/// Whether controllers are empty; and refuses what may not be imported into them.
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
            "the controllers are {}, and the point is of {}: NeuVector does not import that",
            role(is),
            role(was)
        );
        return Err(refusal(
            Code::Conflict,
            words,
            "leave the federation first, or restore a part with --include",
        ));
    }
    // Whoever made a key to restore by has made nothing that they would miss.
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
        "master" => "the primary of a federation",
        "joint" => "a managed cluster",
        _ => "a cluster that stands alone",
    }
}

/// Controllers that were taken for empty are not. `was_new`: a first login may have been made to see that.
pub(super) fn not_empty(was_new: bool) -> RestoreError {
    let mut words = "the controllers have a configuration, or could not be seen to have none: nothing was imported".to_owned();
    if was_new {
        words += &format!(
            ". If `admin` had the bootstrap password, that has `{AFTER_BOOTSTRAP}` at its end now"
        );
    }
    refusal(
        Code::Conflict,
        words,
        "give the command again to see what differs; --on-conflict overwrite replaces it",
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
        Line::new(&endpoint::path_of(key), "key", in_the_way, "the point lacks it: it is removed")
    };
    let mut lines: Vec<Line> =
        wanted.pairs.keys().map(line).chain(side.surplus().map(purged)).collect();
    if lines.iter().any(|line| line.action != Action::Unchanged) {
        let reason = "learned since: it is removed, and its groups stay in their mode";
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
    let by_volume =
        "a restore through the controllers' volume keeps that (docs/operations/neuvector-lost.md)";
    let federation = match &*wanted.header.exported_from_role {
        "master" if stands_alone => {
            Some(format!("it becomes a primary without managed clusters; {by_volume}"))
        }
        "joint" if stands_alone => {
            Some(format!("it comes back outside of its federation; {by_volume}"))
        }
        _ => None,
    };
    let users = match (wanted.header.has("user"), found) {
        (true, _) => Some("users, passwords and API keys become those of the point".to_owned()),
        (false, Found::Unseen | Found::Away) => Some(format!(
            "the point has no users: `admin` gets the bootstrap password with `{AFTER_BOOTSTRAP}` at its end"
        )),
        (false, _) => None,
    };
    let logged_out = matches!(found, Found::State(_))
        .then(|| "the import logs everybody out of NeuVector's console".to_owned());
    [logged_out, users, federation].into_iter().flatten().collect()
}
