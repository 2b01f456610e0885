//! Text output for schedules, RPOs and drills: where they are set, and whether they are met.

use backup::text::escape::plain;
use client::datetime;
use client::fleet::policies::setting_changes::SettingChangeView;
use client::fleet::protection::{
    AgentPolicyStatus, LastDrillView, PolicyRolloutView, PolicySettingView, ProtectionView,
};
use client::name_list::first_names;
use jiff::tz::TimeZone;
use proto_types::{LogTime, count};

use super::local;
use crate::output::TextTable;

/// Maximum number of clusters named for each status.
const NAMED_MAX: usize = 20;

fn setting_text(setting: &PolicySettingView) -> String {
    match setting.name.as_str() {
        "schedule" => format!("schedule: \"{}\"", setting.value),
        name => format!("{name}: {}", setting.value),
    }
}

/// Renders the settings in a policy file, or nothing if there are none.
pub(crate) fn setting_rows<'a>(
    settings: impl Iterator<Item = &'a PolicySettingView>,
    file: &str,
) -> String {
    let mut rows = TextTable::new(&["POLICY", "SETTING", "DEFINED IN"]);
    for setting in settings {
        let origin = format!("{file} line {}", setting.line);
        rows.push([setting.policy.clone(), setting_text(setting), origin]);
    }
    if rows.is_empty() { String::new() } else { rows.render() }
}

/// Renders one line for each change, such as `rpo: 2h -> 1h for 2 clusters: harbour, quay`.
pub(crate) fn describe_setting_changes(changes: &[SettingChangeView]) -> String {
    let values =
        |all: &[String]| if all.is_empty() { "none".to_owned() } else { all.join(" and ") };
    let lines = changes.iter().map(|SettingChangeView { name, from, to, clusters }| {
        let (number, names) = (count(clusters.len() as u64, "cluster"), first_names(clusters));
        plain(&format!("{name}: {} -> {} for {number}: {names}", values(from), values(to))) + "\n"
    });
    lines.collect()
}

/// Renders the overridden settings, and the agents that have or have not applied the policies.
pub(crate) fn describe_rollout(view: &PolicyRolloutView) -> String {
    let mut lines = Vec::new();
    for row in &view.overridden {
        lines.push(format!(
            "{} in {} (line {}) is overridden for {}",
            setting_text(&row.setting),
            row.setting.policy,
            row.setting.line,
            count(row.clusters, "cluster")
        ));
    }
    let others = [
        ("pending", &view.pending),
        ("unsupported", &view.unsupported),
        ("offline", &view.offline),
    ];
    let others = others.iter().filter(|(_, names)| !names.is_empty());
    let counts = others.clone().map(|(status, names)| format!(", {} {status}", names.len()));
    let counts: String = counts.collect();
    if view.applied > 0 || !counts.is_empty() {
        lines.push(format!("agents       {} applied{counts}", view.applied));
    }
    for (status, names) in others {
        let more = match names.len().saturating_sub(NAMED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more; run `strongroom cluster list` to see all"),
        };
        let named = names[..names.len().min(NAMED_MAX)].join(", ");
        lines.push(format!("{status:<12} {named}{more}"));
    }
    lines.iter().map(|line| plain(line) + "\n").collect()
}

/// Renders a cluster's settings, the state of its agent and drills, and its sources. `active` is the
/// name and time zone of the active policy file.
pub(crate) fn describe_protection(
    view: &ProtectionView,
    active: (&str, &str),
    zone: &TimeZone,
) -> String {
    let status = view.status.map(|status| match status {
        AgentPolicyStatus::Applied => "applied",
        AgentPolicyStatus::Pending => "pending: the agent has not confirmed the schedules yet",
        AgentPolicyStatus::Unsupported => {
            "unsupported: upgrade the agent to use policy schedules, tasks and drills"
        }
        AgentPolicyStatus::Offline => "offline: the agent is not sending heartbeats",
    });
    let own = match &view.agent_schedule {
        Some(own) => format!("\"{}\" ({})", own.pattern, own.time_zone),
        None if view.is_agent_schedule_known => "none".to_owned(),
        None => "unknown".to_owned(),
    };
    let mut facts = Vec::from_iter(status.map(|status| ("policy status", status.to_owned())));
    facts.extend([("agent schedule", own), ("last drill", last_drill(view, zone))]);
    let supplementary = view.last_supplementary_drill.as_ref();
    facts.extend(supplementary.map(|drill| ("other drill", describe_drill(drill, zone))));
    facts.extend(view.locked_until.iter().map(|it| ("locked until", super::local(it, zone))));
    let facts: String =
        facts.iter().map(|(name, value)| format!("{name:<14} {}\n", plain(value))).collect();
    origin_rows(&view.settings, active) + &facts + &source_rows(view, zone)
}

fn origin_rows(settings: &[PolicySettingView], (file, file_zone): (&str, &str)) -> String {
    if settings.is_empty() {
        return "no policy sets a schedule, an RPO or a drill\n".to_owned();
    }
    let mut rows = TextTable::new(&["SETTING", "POLICY", "DEFINED IN", "OVERRIDES"]);
    for name in ["schedule", "rpo", "drill"] {
        let all = || settings.iter().filter(|setting| setting.name == name);
        let overridden = all().filter(|setting| setting.overridden);
        let overridden: Vec<String> = overridden
            .map(|it| format!("{} in {} (line {})", it.value, it.policy, it.line))
            .collect();
        for setting in all().filter(|setting| !setting.overridden) {
            let has_zone = name == "schedule" && !setting.pending;
            rows.push([
                setting_text(setting)
                    + &if has_zone { format!(" ({file_zone})") } else { String::new() },
                setting.policy.clone(),
                match setting.pending {
                    true => format!("line {}, through a pending change", setting.line),
                    false => format!("{file} line {}", setting.line),
                },
                if overridden.is_empty() { "-".to_owned() } else { overridden.join(", ") },
            ]);
        }
    }
    rows.render()
}

fn last_drill(view: &ProtectionView, zone: &TimeZone) -> String {
    let overdue = if view.drill_overdue { "; a drill is overdue" } else { "" };
    let drill = view.last_drill.as_ref().map(|drill| describe_drill(drill, zone));
    format!("{}{overdue}", drill.as_deref().unwrap_or("none"))
}

fn describe_drill(drill: &LastDrillView, zone: &TimeZone) -> String {
    let (backup, time) = (&drill.point, local(&drill.recorded, zone));
    let by = drill.user.as_deref().unwrap_or("the agent");
    let result = match &drill.error {
        None => {
            let took = datetime::duration(drill.duration_ms);
            format!("passed at {time}, {} in {took}", count(drill.items, "item"))
        }
        Some(error) => format!("failed at {time}: {error}"),
    };
    format!("{backup} {result} (depth {}, run by {by})", drill.depth)
}

fn source_rows(view: &ProtectionView, zone: &TimeZone) -> String {
    let mut rows = TextTable::new(&["SOURCE", "LAST COMPLETE", "AGE", "RPO"]);
    for source in &view.sources {
        let age = || datetime::age(LogTime::ZERO, LogTime::from_millis(source.age_ms));
        let last = source.last_complete.as_ref();
        let rpo = match (view.rpo_ms, source.rpo_missed, last) {
            (None, ..) => "-",
            (_, true, _) => "missed",
            (_, _, Some(_)) => "met",
            (_, _, None) => "not due yet",
        };
        rows.push([
            source.source.clone(),
            last.map_or("never".to_owned(), |time| local(time, zone)),
            last.map_or("-".to_owned(), |_| age()),
            rpo.to_owned(),
        ]);
    }
    if rows.is_empty() { String::new() } else { rows.render() }
}
