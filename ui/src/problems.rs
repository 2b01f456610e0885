//! Turns findings and other problems into rows with links and actions. The actions depend only on a
//! problem's kind and fields, never on its message.

use client::backup::DeletedNamespace;
use client::datetime;
use client::fleet::findings::FindingView;
use client::fleet::status::health_summary::{HealthProblem, ProblemCause};
use client::fleet::status::problem_ranking::{ProblemRank, grouped};
use client::fleet::verdict::kind;
use client::name_list::{NAMED_MAX, first_names};
use proto_types::{BackupId, Code, LogTime};

use crate::deletions::Deletions;
use crate::params::Params;
use crate::prose::{ProseSpan, spans};
use crate::request::PageRequest;
use crate::{restore_form, text};

/// Maximum number of namespaces of one finding that get their own button.
const RESTORE_BUTTONS_MAX: usize = 6;
const TITLE_BYTES_MAX: usize = 140;
/// The changes that explain a loss are listed from this long before its finding.
const CHANGES_LEAD_MS: u64 = 3_600_000;

/// A problem as it is displayed.
pub(crate) struct ProblemRow {
    pub(crate) severity: &'static str,
    pub(crate) title: Vec<ProseSpan>,
    pub(crate) cluster: Option<String>,
    /// The other clusters that have the same problem.
    pub(crate) others: Vec<String>,
    /// Number of clusters or coordinators that have it.
    pub(crate) affected: usize,
    /// The address of the list of those clusters.
    pub(crate) list_url: String,
    pub(crate) rank: ProblemRank,
    /// The finding's kind, subject and time. Empty for other problems.
    pub(crate) context: String,
    pub(crate) details: Vec<Vec<ProseSpan>>,
    pub(crate) fix: Vec<ProseSpan>,
    pub(crate) links: Vec<ProblemLink>,
    /// The kind of the task that fixes the problem, and the label of its button.
    pub(crate) task: Option<(&'static str, &'static str)>,
}

/// A link that looks like a button.
pub(crate) struct ProblemLink {
    pub(crate) label: String,
    /// The label for screen readers, which tells the links of different rows apart.
    pub(crate) description: String,
    pub(crate) url: String,
    pub(crate) is_primary: bool,
}

impl ProblemLink {
    fn new(label: &str, object: &str, url: String, is_primary: bool) -> Self {
        Self { label: label.to_owned(), description: format!("{label} {object}"), url, is_primary }
    }
}

/// Builds the rows for the problems of the fleet or of a cluster. Findings about the same deleted
/// namespaces share one, and so do the clusters that have a problem of the same kind.
pub(crate) fn rows(
    request: &PageRequest,
    problems: &[HealthProblem],
    deletions: &Deletions,
) -> Vec<ProblemRow> {
    let mut rows: Vec<ProblemRow> = Vec::new();
    for group in grouped(problems) {
        let problem = group[0];
        let mut row =
            ProblemRow::new(problem.severity, problem.cluster(), &problem.what, &problem.help);
        match &problem.cause {
            ProblemCause::Finding(finding) => {
                row = ProblemRow::of_finding(request, finding, deletions);
                let is_same =
                    |it: &&mut ProblemRow| it.cluster == row.cluster && it.title == row.title;
                let is_deletion = !deletions.of(finding).is_empty();
                if let Some(same) = rows.iter_mut().find(is_same).filter(|_| is_deletion) {
                    same.details.extend(row.details);
                    continue;
                }
            }
            ProblemCause::Verdict { kind, .. } => {
                row.task = task(kind).filter(|_| request.is_operator())
            }
            _ => {}
        }
        let others = group[1..].iter().filter_map(|it| it.cluster().map(str::to_owned)).collect();
        let list_url = Params::default().with("reason", &problem.label).url("/");
        rows.push(ProblemRow {
            others,
            affected: group.len(),
            list_url,
            rank: problem.rank,
            ..row
        });
    }
    rows
}

/// Splits a long message into a title and its cause, unless the colon may be in a command, a
/// quotation or a parenthesis.
fn split_title(message: &str) -> (&str, Option<&str>) {
    let parts = message
        .split_once(": ")
        .filter(|it| message.len() > TITLE_BYTES_MAX && !it.0.contains(['`', '(', '[', '"']));
    parts.map_or((message, None), |(title, cause)| (title, Some(cause)))
}

/// Returns the task for the kind of a finding, or of a reason in a verdict.
fn task(kind: &str) -> Option<(&'static str, &'static str)> {
    match kind {
        kind::RPO_MISSED
        | kind::SOURCE_FAILING
        | kind::BACKUP_DAMAGED
        | kind::BACKUP_EMPTY
        | "backup-failing" => Some(("backup", "Back up now")),
        kind::DRILL_FAILED | kind::DRILL_OVERDUE => Some(("drill", "Run drill")),
        _ => None,
    }
}

impl ProblemRow {
    /// Returns how many of [`Self::others`] are named.
    pub(crate) fn named_max(&self) -> usize {
        self.others.len().min(NAMED_MAX)
    }

    fn new(severity: &'static str, cluster: Option<&str>, title: &str, fix: &str) -> Self {
        Self {
            severity,
            title: spans(&text::capitalized(title), cluster),
            cluster: cluster.map(str::to_owned),
            others: Vec::new(),
            affected: 1,
            list_url: String::new(),
            rank: ProblemRank::Other,
            context: String::new(),
            details: Vec::new(),
            fix: spans(fix, cluster),
            links: Vec::new(),
            task: None,
        }
    }

    pub(crate) fn of_finding(
        request: &PageRequest,
        finding: &FindingView,
        deletions: &Deletions,
    ) -> Self {
        let FindingView { kind, subject, .. } = finding;
        let cluster = finding.cluster.as_deref();
        let (title, cause) = split_title(&finding.message);
        let mut row = Self::new(finding.severity, cluster, title, &finding.remedy);
        row.details.extend(cause.map(|cause| spans(&text::capitalized(cause), cluster)));
        let name = match cluster {
            None => finding.name(),
            Some(_) if subject.is_empty() => kind.clone(),
            Some(_) => format!("{kind} ({subject})"),
        };
        row.context = format!("{name} · since {}", request.local(&finding.since));
        // A restore into a scratch cluster is not a task for the agent.
        let is_manual = kind == kind::DRILL_FAILED && subject == "restore";
        row.task = task(kind).filter(|_| request.is_operator() && cluster.is_some() && !is_manual);
        if kind == "act-waits" {
            row.fix = spans("review the change. An admin can approve or cancel it", None);
            let object = format!("pending change {subject}");
            row.links.push(ProblemLink::new("Review", &object, "/pending".to_owned(), false));
        }
        if let Some(cluster) = cluster.filter(|_| finding.is_data_loss()) {
            row.add_loss(request, cluster, finding, deletions);
        }
        row
    }

    fn add_loss(
        &mut self,
        request: &PageRequest,
        cluster: &str,
        finding: &FindingView,
        deletions: &Deletions,
    ) {
        let held = BackupId::new(cluster, finding.last_good_backup().unwrap_or(0)).to_string();
        let (namespaces, lookup) = (deletions.of(finding), deletions.lookup(finding));
        let (mut can_decrypt, mut note) = (request.keys().is_ok(), String::new());
        match lookup {
            Some(None) => "Looking up the deleted namespaces…".clone_into(&mut note),
            Some(Some(Err(error))) => {
                can_decrypt = error.code() != Code::WrongKey;
                note = format!("Cannot name the deleted items: {}", error.cli_message());
            }
            _ => {}
        }
        self.details.extend((!note.is_empty()).then(|| spans(&note, Some(cluster))));
        let first_step = match finding.kind.as_str() {
            _ if !namespaces.is_empty() => Some(""),
            "source-mass-deletion" | "source-mass-overwrite" | "cluster-mass-deletion" => Some(""),
            "source-emptied" | "source-part-emptied" => Some("check for an unmounted volume, or "),
            "source-files-emptied" => Some("recreate the file that the agent's log names, or "),
            "source-keys-gone" => Some("check the source's `keys` in agent.toml, or "),
            _ => None,
        };
        if let Some(first_step) = first_step {
            let object = match namespaces[..] {
                [] => format!("from {held}"),
                [only] => format!(
                    "the namespace, which is in {}",
                    BackupId::new(cluster, only.last_backup)
                ),
                _ => "the namespaces".to_owned(),
            };
            let loss = finding
                .loss
                .as_ref()
                .map(|it| format!(" {cluster} --loss {}", it.id))
                .unwrap_or_default();
            let fix = format!(
                "if this was not intended, {first_step}restore {object}. When you no longer need the \
                 held backup, run `strongroom finding clear{loss}`"
            );
            self.fix = spans(&fix, Some(cluster));
        }
        if !can_decrypt {
            // That page explains how to get a key.
            let (object, url) = (format!("to {held}"), format!("/backups/{held}"));
            self.links.push(ProblemLink::new("Get access", &object, url, false));
            return;
        }

        let form = Params::default().with("cluster", cluster);
        for namespace in namespaces.iter().take(RESTORE_BUTTONS_MAX) {
            let url = restore_form::url(cluster, &namespace.restore_args);
            let object = format!("namespace {}", namespace.name);
            self.links.push(match namespaces.len() {
                1 => ProblemLink::new("Restore", &object, url, true),
                _ => ProblemLink::new(
                    &format!("Restore {object}"),
                    &format!("of {cluster}"),
                    url,
                    true,
                ),
            });
        }
        if !namespaces.is_empty() {
            let title = spans(&deletion_title(request, &namespaces), None);
            self.details.push(std::mem::replace(&mut self.title, title));
        }
        // The button must not change its meaning while the user reaches for it.
        let is_loading = matches!(lookup, Some(None));
        if !is_loading && (namespaces.is_empty() || namespaces.len() > RESTORE_BUTTONS_MAX) {
            let url = match &finding.loss {
                Some(loss) => form.clone().with("loss", loss.id),
                None => form.clone().with("at", &held),
            };
            let url = url.with("source", &finding.subject);
            let label = format!("Restore from {held}");
            self.links.push(ProblemLink::new(
                &label,
                "before the loss",
                url.url("/restores"),
                true,
            ));
        }
        let since = datetime::format_millis(finding.since_ms.saturating_sub(CHANGES_LEAD_MS));
        let url = form.with("since", since).url("/changes");
        self.links.push(ProblemLink::new("View changes", &format!("of {cluster}"), url, false));
    }
}

/// Describes the deletion of namespaces, of which there is at least one.
pub(crate) fn deletion_title(request: &PageRequest, namespaces: &[&DeletedNamespace]) -> String {
    let times = || namespaces.iter().map(|it| it.deleted);
    let [first, last] =
        [times().min(), times().max()].map(|it| short_time(request, it.unwrap_or(LogTime::ZERO)));
    let time = match namespaces.iter().all(|it| it.is_time_exact) {
        true if first == last => format!("at {last}"),
        true => format!("between {first} and {last}"),
        false => format!("by {last}"),
    };
    let is_recreated = namespaces.iter().all(|it| it.is_recreated);
    let end = if is_recreated { " and later recreated" } else { "" };
    let names: Vec<String> = namespaces.iter().map(|it| it.name.clone()).collect();
    match &names[..] {
        [name] => format!("Namespace {name} was deleted {time}{end}"),
        _ => format!("Namespaces {} were deleted {time}{end}", first_names(&names)),
    }
}

/// Formats a time to the minute, with its date unless that is today.
fn short_time(request: &PageRequest, time: LogTime) -> String {
    let [time, now] =
        [time, request.client.env().clock.now()].map(|it| datetime::local(it, request.zone()));
    let (date, clock) = time.split_once(' ').unwrap_or_default();
    let minute = clock.rsplit_once(':').unwrap_or_default().0;
    if now.starts_with(date) { minute.to_owned() } else { format!("{minute} on {date}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_message_is_split_at_a_plain_colon() {
        let cause = "x".repeat(TITLE_BYTES_MAX);
        assert_eq!(split_title(&format!("no bucket: {cause}")), ("no bucket", Some(&*cause)));
        assert_eq!(split_title("no bucket: refused").1, None);
        assert_eq!(split_title(&format!("run `echo a: b` {cause}")).1, None);
        assert_eq!(split_title(&format!("8 items were deleted (rule: {cause})")).1, None);
    }
}
