//! Decides the findings about settings that a recovery has lost, and ends those about a retired
//! recovery key or CA.

use coordinator_config::Config;
use coordinator_core::finding_kinds::{CA_ROTATION_UNDONE, SETTING_LOST};
use coordinator_core::{ClearFinding, Command, FindingHandle, FindingScope, State};
use proto_types::LogTime;
use proto_types::shared_finding_kinds::RECOVERY_KEY_RETIRED;

/// A setting that enables a protection.
struct Setting {
    name: &'static str,
    /// The effect of its absence.
    gap: &'static str,
    is_set: fn(&Config) -> bool,
    /// Returns whether a fleet's state shows that it used the setting.
    was_used: fn(&State) -> bool,
}

const SETTINGS: [Setting; 4] = [
    Setting {
        name: "bucket.lock_days",
        gap: "the bucket's locks are not extended",
        is_set: |config| config.bucket.as_ref().is_some_and(|it| it.lock_days.is_some()),
        was_used: |state| state.location().locked_until > LogTime::ZERO,
    },
    Setting {
        name: "notify",
        gap: "no notifications are sent",
        is_set: |config| !config.notifications.receivers.is_empty(),
        was_used: |state| state.notifications().is_enabled(),
    },
    Setting {
        name: "sso",
        gap: "nobody can log in through SSO",
        is_set: |config| config.sso.is_some(),
        was_used: |state| state.principals().any(|(party, _)| state.is_sso_principal(party)),
    },
    Setting {
        name: "snapshots",
        gap: "its snapshot schedule has ended",
        is_set: |config| config.snapshots.is_some() || config.never_snapshots,
        // The default schedule needs no setting.
        was_used: |state| {
            state.last_snapshot().is_some_and(|it| !it.target.ends_with("/snapshots"))
        },
    },
];

fn is_set(config: &Config, name: &str) -> bool {
    SETTINGS.iter().any(|setting| setting.name == name && (setting.is_set)(config))
}

/// Returns the findings for the settings that a lost fleet used, and that `config` lacks.
pub(crate) fn lost_settings(config: &Config, lost: &State) -> Vec<Command> {
    let missing = SETTINGS.iter().filter(|it| (it.was_used)(lost) && !(it.is_set)(config));
    let raise = |Setting { name, gap, .. }: &Setting| {
        let message = format!("the lost fleet set {name}, but this one does not, so {gap}");
        FindingHandle::new(&SETTING_LOST, FindingScope::Fleet, name).raise(message).into()
    };
    missing.map(raise).collect()
}

/// Returns the commands that clear these findings.
pub(crate) fn due_commands(config: &Config, state: &State) -> Vec<Command> {
    let key = state.fleet().map(|fleet| fleet.recovery.fingerprint().short());
    let ended = state.findings().filter(|(it, finding)| match it.scope {
        // An older release stored this while the feature level was too low.
        _ if it.kind == "setting-inactive" => true,
        _ if it.kind == SETTING_LOST.name => is_set(config, &it.subject),
        _ if it.kind == CA_ROTATION_UNDONE.name => {
            it.subject.parse::<u32>().is_ok_and(|number| number < state.least_authority())
        }
        _ if it.kind != RECOVERY_KEY_RETIRED.name => false,
        _ if key.as_ref() != Some(&it.subject) => true,
        // The agent was given the fleet's key instead.
        FindingScope::Cluster(id) => {
            state.newest_backup(&id).is_some_and(|backup| backup.committed > finding.last_seen)
        }
        _ => false,
    });
    ended.map(|(key, _)| Command::ClearFinding(ClearFinding { key: key.clone() })).collect()
}
