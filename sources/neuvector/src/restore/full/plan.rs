//! Planning and precondition checks for a full NeuVector restore.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{ConflictPolicy, RestoreAction, RestoreError, TargetReport};
use neuvector_format::{
    ApiKeyStatus, EncryptedField, Export, ExportPair, FieldDecryptError, ImportSideEffect,
    KeyComparison, endpoint, has_password,
};
use proto_types::Code;
use source_http::{ServerPlanEntry, refusal};
use source_kubernetes::auto_restore::internal_state::RestoreAttempt;

use super::super::super::cluster::INIT;
use super::super::super::export::ExportGaps;
use super::super::backup_contents::NeuVectorRestoreInput;
use super::super::connection::{
    BOOTSTRAP_PASSWORD_SUFFIX, ControllerLoginState, NeuVectorConnection, RequiredAccess,
    key_conflict,
};
use super::super::resources::{CustomResources, ResourcePhase, first_names, live_resources};
use super::super::startup::started_before_secret;
use super::super::{RestoreInitiator, lines, notices};
use super::{FullNeuVectorRestore, LiveControllerState};

/// Defaults created at first start. Controllers that find an empty volume treat it as restored and
/// never create them.
const FIRST_START_DEFAULTS: [&str; 5] =
    ["pwd_profile", "dlp_rule", "waf_rule", "compliance", "vulnerability"];

pub(in super::super) async fn plan<'p>(
    mut input: NeuVectorRestoreInput<'p>,
    connection: NeuVectorConnection<'p>,
) -> Result<FullNeuVectorRestore<'p>, RestoreError> {
    let cleared = require_complete_backup(&input).await?;
    let mut warnings = connection.warnings();
    for field in &cleared {
        input.backup.export.clear(&field.key, &field.pointer);
        warnings.push(format!(
            "field {} of {} is damaged in the backup, and will be empty after the restore",
            field.pointer, field.key
        ));
    }
    warnings.extend(check_access_after_import(&input.backup.export, &input, &connection)?);
    let (pods, live_secret) = (connection.pods().await?, connection.secret().await?);
    input.add_live_keys(live_secret.as_ref().map(|live| &live.secret));
    let found = match connection.try_login(RequiredAccess::Write).await? {
        ControllerLoginState::Unavailable
            if connection.target.restorer == RestoreInitiator::Person =>
        {
            LiveControllerState::Unavailable
        }
        ControllerLoginState::New(_) => LiveControllerState::Unseen,
        login_state => {
            let (live, export_gaps) =
                connection.login_and_export(login_state, &input.backup.export).await?;
            warnings.extend(
                export_gaps
                    .describe()
                    .map(|reason| format!("the safety export may be incomplete: {reason}")),
            );
            classify_controllers(&input, &connection, live, &export_gaps)?
        }
    };
    let mut lines = Vec::new();
    if let Some(keys) = &input.backup.secret {
        let live = live_secret.as_ref().map(|live| &live.secret);
        lines.push(match (live.map(|live| live.union(keys).map(|both| both == *live)), &found) {
            (None, _) => lines::secret_line(RestoreAction::Create, "missing"),
            (Some(Ok(true)), _) => {
                lines::secret_line(RestoreAction::Unchanged, "already has the backup's keys")
            }
            (Some(Ok(false)), _) => lines::secret_line(
                RestoreAction::Create,
                "the backup's keys are added to the existing keys",
            ),
            (Some(Err(number)), LiveControllerState::State(_)) => return Err(key_conflict(number)),
            (Some(Err(_)), _) => lines::secret_line(
                RestoreAction::Overwrite,
                "only if the controllers have no configuration",
            ),
        });
        if matches!(found, LiveControllerState::Unseen | LiveControllerState::Empty(_))
            && started_before_secret(&pods, live_secret.as_ref(), keys)
        {
            warnings.push(
                "the controllers started before the backup's store Secret was in place, so all \
             controller pods will be replaced at once"
                    .to_owned(),
            );
        }
    }
    let is_manual = connection.target.restorer == RestoreInitiator::Person;
    // Custom resources that survived the loss of the controllers' state are newer than the backup.
    let resource_policy = match input.request.on_conflict {
        _ if !is_manual => ConflictPolicy::Skip,
        ConflictPolicy::Fail if !matches!(found, LiveControllerState::State(_)) => {
            ConflictPolicy::Skip
        }
        policy => policy,
    };
    let mut keys = key_lines(&input, &found, resource_policy);
    let imports = keys.iter().any(needs_import)
        || undoes_learning(&input, &found)
        || matches!(found, LiveControllerState::State(_))
            && connection.is_import_interrupted().await?;
    if imports {
        add_side_effects(&mut keys, &input, &found);
    }
    warnings.extend(comparison_warnings(&input.backup.export, &found));
    if keys
        .iter()
        .any(|line| line.action == RestoreAction::Skip && line.reason != lines::SET_BY_RESOURCE)
    {
        let message = "a full import cannot skip existing keys: --on-conflict skip applies only to a partial \
         restore or to empty controllers";
        return Err(refusal(
            Code::InvalidArgument,
            message,
            "pass --include '**' to restore all missing keys without removing any",
        )
        .with_flags());
    }
    if imports {
        warnings.extend(import_warnings(&input.backup.export, &found));
        warnings.extend(effect_warnings(&input.backup.export, &found));
    } else if let LiveControllerState::State(live) = &found {
        let side = ExportPair { wanted: &input.backup.export, found: live };
        warnings.extend(notices::kept_learning(side, &mut input.opener.borrow_mut(), |_| true));
    }
    lines.extend(keys);
    if matches!(found, LiveControllerState::State(_)) && !connection.have_webhooks(&pods).await {
        warnings.push(
            "controller ports 20443 and 30443 are unreachable from here. If they are also \
         unreachable inside the cluster, admission control is down, and this restore will not \
         fix it"
                .to_owned(),
        );
    }
    let existing = live_resources(&connection).await?;
    let (objects, report) = (Vec::new(), TargetReport::default());
    let mut whole = FullNeuVectorRestore {
        input,
        connection,
        found,
        lines,
        objects,
        warnings,
        cleared,
        lacks_resources: is_manual && existing.is_empty(),
        expected: CustomResources::new(),
        resource_policy,
        reversals: RefCell::default(),
        report,
    };
    for turn in [ResourcePhase::Namespace, ResourcePhase::Before, ResourcePhase::After] {
        let mut lines = whole.resources(turn).lines().await?;
        // The namespace is also a dependency of the objects in it.
        lines.retain(|line| whole.objects.iter().all(|known| known.path != line.path));
        whole.objects.extend(lines);
    }
    whole.expect_resources(if imports { existing } else { CustomResources::new() }).await?;
    let is_init = |line: &ServerPlanEntry| line.path.rsplit('/').next() == Some(INIT);
    if imports && (whole.objects.iter().any(is_init) || whole.connection.cluster.has_init().await) {
        whole.warnings.push(format!(
            "the settings in {INIT} can override the restored ones when the controllers next start"
        ));
    }
    Ok(whole)
}

/// Refuses a backup that is incomplete or has the wrong keys, because an import purges the keys that
/// its file lacks. Returns the damaged fields, which an import would store as if they were passwords.
async fn require_complete_backup(
    input: &NeuVectorRestoreInput<'_>,
) -> Result<Vec<EncryptedField>, RestoreError> {
    if input.has_lost_items() {
        let message =
            "items of the backup are damaged, so an import would delete their live copies";
        let remedy = "pass --include '**' to restore the intact items without removing any";
        return Err(refusal(Code::Partial, message, remedy).with_flags());
    }
    let verdict = input.verdict(&input.backup.export).await;
    let remedy = match input.opened.info().is_server_file() {
        true => "use another export, or restore part of this one with --include",
        false => {
            "choose a complete backup from `strongroom backup list`, or restore part of this one with \
             --include"
        }
    };
    if !verdict.lacking.is_empty() {
        let message = format!(
            "the backup has no keys for {}, so an import would delete the live ones",
            verdict.lacking.join(", ")
        );
        return Err(refusal(Code::Partial, message, remedy));
    }
    let (by_key, mut damaged) = (verdict.by_key(), Vec::new());
    for (field, failure) in verdict.undecryptable_fields() {
        let is_damaged = match failure {
            FieldDecryptError::OtherBuild => continue,
            FieldDecryptError::Wrapped | FieldDecryptError::Malformed => true,
            // If most of a key's fields fail, another Secret may still decrypt them.
            FieldDecryptError::WrongKey(key) | FieldDecryptError::KeyMissing(key) => {
                by_key.get(&key).is_some_and(|(all, opened)| opened * 2 >= *all)
            }
        };
        // An undo has no other backup to choose.
        if !is_damaged && !input.opened.is_safety_file() {
            let message = format!(
                "field {} of {} in the backup is unusable: {failure}",
                field.pointer, field.key
            );
            return Err(refusal(Code::Damaged, message, remedy));
        }
        damaged.push(field.clone());
    }
    Ok(damaged)
}

/// Refuses an import that no available credential could verify, and warns about one that could not
/// be retried. `export` has the users and API keys after the import.
pub(in super::super) fn check_access_after_import(
    export: &Export,
    input: &NeuVectorRestoreInput<'_>,
    connection: &NeuVectorConnection<'_>,
) -> Result<Option<String>, RestoreError> {
    let now = input.opened.env().clock.now().as_millis() / 1000;
    let has_login = connection
        .target
        .login
        .as_ref()
        .is_some_and(|(user, password)| has_password(export, user, password));
    let all: Vec<ApiKeyStatus> =
        connection.keys.iter().map(|key| key.status_in(export, now)).collect();
    if !export.header.has("user")
        || has_login
        || all.iter().any(|of| matches!(of, ApiKeyStatus::Admin(_)))
    {
        return Ok(None);
    }
    match all.contains(&ApiKeyStatus::Lesser) {
        true => Ok(Some(
            "no admin API key from the backup is available, so an import that fails partway may \
         lock this restore out"
                .to_owned(),
        )),
        false => Err(refusal(
            Code::KeyMissing,
            "this restore would lock strongroom out of NeuVector before it can verify the \
             result. The import replaces NeuVector users and API keys with those in the \
             backup, and no available credential would be valid afterwards",
            "pass an API key that is in the backup with --neuvector-key-file, or the `admin` \
             password from the time of the backup with --neuvector-password-file. If that password \
             has changed since, create a new API key with the admin role in the NeuVector console, \
             and pass it with --neuvector-key-file, together with the old password. \
             Alternatively, restore through the controllers' persistent volume (see \
             docs/neuvector.md#restore-through-the-volume)",
        )),
    }
}

/// Determines whether the controllers are empty, and refuses an import that is not allowed.
pub(super) fn classify_controllers(
    input: &NeuVectorRestoreInput<'_>,
    connection: &NeuVectorConnection<'_>,
    live: Export,
    export_gaps: &ExportGaps,
) -> Result<LiveControllerState, RestoreError> {
    let wanted = &input.backup.export;
    let [is, was] = [&live, wanted].map(|export| export.header.exported_from_role.as_str());
    if is != was && !is.is_empty() {
        let message = format!(
            "the target is {}, but the backup is from {}: NeuVector rejects this import",
            role(is),
            role(was)
        );
        return Err(refusal(
            Code::Conflict,
            message,
            "leave the federation first, or run a partial restore with --include",
        ));
    }
    // An API key created for this restore does not count as user configuration.
    let own = connection.target.key.as_ref().map(neuvector_format::ApiKey::key);
    let made = live.user_created_keys(connection.did_first_login());
    let mut made = made.filter(|key| Some(*key) != own.as_ref()).peekable();
    let is_seen = export_gaps.took.is_none()
        && export_gaps.lost.is_empty()
        && export_gaps.lacking.iter().all(|name| FIRST_START_DEFAULTS.contains(name));
    let is_empty = is_seen && made.peek().is_none() && is.is_empty();
    let side = ExportPair { wanted, found: &live };
    let is_from_backup = |key: &String| {
        wanted.pairs.contains_key(key)
            && side.compare_key(key, &mut input.opener.borrow_mut()) == KeyComparison::Equal
    };
    let may = match connection.target.restorer {
        RestoreInitiator::Person => true,
        RestoreInitiator::Agent(RestoreAttempt::AfterWriting) => made.all(is_from_backup),
        RestoreInitiator::Agent(RestoreAttempt::First | RestoreAttempt::Again) => is_empty,
    };
    drop(made);
    match (may, is_empty) {
        (false, _) => Err(not_empty(true)),
        (true, true) => Ok(LiveControllerState::Empty(live)),
        (true, false) => Ok(LiveControllerState::State(live)),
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
    let mut message =
        "the controllers have a configuration, or could not be confirmed to be empty; nothing was \
     imported"
            .to_owned();
    if was_new {
        message += &format!(
            ". If `admin` had the bootstrap password, the password now ends in `{BOOTSTRAP_PASSWORD_SUFFIX}`"
        );
    }
    refusal(
        Code::Conflict,
        message,
        "run the command again to see the differences, or pass --on-conflict overwrite to \
         replace the configuration",
    )
    .unchanged()
}

/// Returns whether a safety file must be imported to remove learned data, which its restore may have
/// written.
pub(super) fn undoes_learning(
    input: &NeuVectorRestoreInput<'_>,
    found: &LiveControllerState,
) -> bool {
    let LiveControllerState::State(live) = found else { return false };
    let side = ExportPair { wanted: &input.backup.export, found: live };
    input.opened.is_safety_file()
        && input.request.on_conflict == ConflictPolicy::Overwrite
        && !side.learned_differences(&mut input.opener.borrow_mut()).is_empty()
}

fn needs_import(line: &ServerPlanEntry) -> bool {
    !matches!(line.action, RestoreAction::Unchanged | RestoreAction::Skip)
}

/// Warns about controllers that could not be compared, and about newer custom resources.
fn comparison_warnings(wanted: &Export, found: &LiveControllerState) -> Vec<String> {
    let (LiveControllerState::Empty(found) | LiveControllerState::State(found)) = found else {
        return vec![
            "nothing was compared, because no controller is ready or has had a first login; the \
             plan assumes that they are empty, and the restore stops if they are not. If they are \
             still starting or loading their volume, wait and run this command again"
                .to_owned(),
        ];
    };
    let (side, mut warnings) = (ExportPair { wanted, found }, Vec::new());
    let names: Vec<&str> = side.newer_resources().collect();
    if !names.is_empty() {
        warnings.push(format!(
            "custom resources that are not in the backup stay in effect: {}",
            first_names(&names)
        ));
    }
    let weakened = side.resource_differences().into_iter().filter(|of| of.is_newer && of.is_weaker);
    let weakened: Vec<String> = weakened.map(|of| of.key).collect();
    if !weakened.is_empty() {
        warnings.push(format!(
            "a newer custom resource sets a weaker mode than the backup for {}. An import cannot \
             override it, so the restore fails unless that resource is corrected or deleted",
            first_names(&weakened)
        ));
    }
    warnings
}

fn key_lines(
    input: &NeuVectorRestoreInput<'_>,
    found: &LiveControllerState,
    resource_policy: ConflictPolicy,
) -> Vec<ServerPlanEntry> {
    let wanted = &input.backup.export;
    let (live, in_the_way) = match found {
        LiveControllerState::State(live) => {
            (live, ServerPlanEntry::by_policy(input.request.on_conflict))
        }
        LiveControllerState::Empty(live) => (live, RestoreAction::Overwrite),
        LiveControllerState::Unavailable | LiveControllerState::Unseen => {
            let line = |key: &String| {
                lines::key_line(key, wanted, &KeyComparison::Missing, RestoreAction::Create)
            };
            return wanted.pairs.keys().map(line).collect();
        }
    };
    let (side, mut opener) = (ExportPair { wanted, found: live }, input.opener.borrow_mut());
    let of_resources: BTreeMap<_, _> =
        side.resource_differences().into_iter().map(|of| (of.key.clone(), of)).collect();
    let resource_action = match found {
        LiveControllerState::State(_) => ServerPlanEntry::by_policy(resource_policy),
        _ => in_the_way,
    };
    let line = |key: &String| match (of_resources.get(key), side.compare_key(key, &mut opener)) {
        (Some(difference), KeyComparison::Equal | KeyComparison::Own(_)) => {
            let differs = KeyComparison::Differs(difference.fields.clone());
            let action = match resource_action {
                // The newer resource would override the imported value.
                RestoreAction::Overwrite if difference.is_newer => RestoreAction::Skip,
                action => action,
            };
            let line = lines::key_line(key, wanted, &differs, action);
            ServerPlanEntry { reason: lines::SET_BY_RESOURCE.to_owned(), ..line }
        }
        (_, comparison) => lines::key_line(key, wanted, &comparison, in_the_way),
    };
    let purged = |key: &String| {
        ServerPlanEntry::new(
            &endpoint::path_of(key),
            "key",
            in_the_way,
            "not in the backup; will be removed",
        )
    };
    wanted.pairs.keys().map(line).chain(side.surplus().map(purged)).collect()
}

/// Adds the changes that an import makes to keys that are no reason to import.
fn add_side_effects(
    lines: &mut Vec<ServerPlanEntry>,
    input: &NeuVectorRestoreInput<'_>,
    found: &LiveControllerState,
) {
    let (live, action) = match found {
        LiveControllerState::State(live) => {
            (live, ServerPlanEntry::by_policy(input.request.on_conflict))
        }
        LiveControllerState::Empty(live) => (live, RestoreAction::Overwrite),
        LiveControllerState::Unavailable | LiveControllerState::Unseen => return,
    };
    let side = ExportPair { wanted: &input.backup.export, found: live };
    let effects = side.import_side_effects(&mut input.opener.borrow_mut());
    let line = |(key, effect): (&String, ImportSideEffect)| {
        let (reason, changes) = match effect {
            ImportSideEffect::Reverted(fields) => {
                ("learned or set after the backup; will be reverted", fields)
            }
            ImportSideEffect::LearnedRuleRemoved => (
                "learned after the backup; will be removed, and its groups keep their mode",
                Vec::new(),
            ),
            ImportSideEffect::SettingsRemoved => ("not in the backup; will be removed", Vec::new()),
            ImportSideEffect::Unknown => ("not in the backup; may be removed", Vec::new()),
        };
        let line = ServerPlanEntry::new(&endpoint::path_of(key), "key", action, reason);
        (line.path.clone(), ServerPlanEntry { changes, ..line })
    };
    let mut effects: BTreeMap<String, ServerPlanEntry> = effects.into_iter().map(line).collect();
    for line in lines.iter_mut() {
        if let Some(effect) = effects.remove(&line.path)
            && !needs_import(line)
        {
            *line = ServerPlanEntry { bytes: line.bytes, ..effect };
        }
    }
    lines.extend(effects.into_values());
}

/// Warns about the credentials that an import revives, and about the items that it leaves missing.
fn effect_warnings(wanted: &Export, found: &LiveControllerState) -> Vec<String> {
    let (LiveControllerState::Empty(live) | LiveControllerState::State(live)) = found else {
        return Vec::new();
    };
    let (side, mut after) = (ExportPair { wanted, found: live }, live.clone());
    after
        .pairs
        .retain(|key, _| endpoint::of_key(key).is_some_and(|of| !wanted.header.has(of.section)));
    after.pairs.extend(wanted.pairs.clone());
    let mut warnings = notices::missing_dependencies([wanted, live, &after], &BTreeSet::new());
    if matches!(found, LiveControllerState::State(_)) {
        warnings.extend(notices::revived_credentials(side, wanted.pairs.keys()));
    }
    warnings
}

fn import_warnings(wanted: &Export, found: &LiveControllerState) -> Vec<String> {
    let stands_alone = match found {
        LiveControllerState::State(live) => live.header.exported_from_role.is_empty(),
        LiveControllerState::Unavailable
        | LiveControllerState::Unseen
        | LiveControllerState::Empty(_) => true,
    };
    let by_volume = "to keep the federation, restore through the controllers' persistent volume (see \
         docs/neuvector.md#restore-through-the-volume)";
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
        (true, LiveControllerState::State(_)) => {
            Some("users, passwords and API keys are replaced with those in the backup".to_owned())
        }
        (true, _) => Some(
            "users, passwords and API keys are replaced with those in the backup. Any that were deleted \
             after it become valid again, and newer rules are lost. If there are later backups, even failed \
             ones, list their changes with `strongroom changes`, and restore newer items with --include"
                .to_owned(),
        ),
        (false, LiveControllerState::Unseen | LiveControllerState::Unavailable) => Some(format!(
            "the backup has no users, so the `admin` password becomes the bootstrap password \
             followed by `{BOOTSTRAP_PASSWORD_SUFFIX}`"
        )),
        (false, _) => None,
    };
    let logged_out = matches!(found, LiveControllerState::State(_))
        .then(|| "the import logs all users out of the NeuVector console".to_owned());
    let admission = wanted.has_admission_control().then(|| {
        "the import restarts the admission webhook, so pods may be admitted unchecked for several \
         seconds after the restore"
            .to_owned()
    });
    [logged_out, users, federation, admission].into_iter().flatten().collect()
}
