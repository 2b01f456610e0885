//! The commands that a restore offers when the user has to choose, or when it finds nothing.

use backup::items::records::needs_full_restore;
use backup::store::BackupInfo;
use backup::timeline::{Event, Timeline};

use super::{DeletionWindow, RestoreContext, When};
use crate::backup::deletions::{describe_event, item_flags};
use crate::backup::items::targets::{has_cluster, has_server, pattern, target_args};
use crate::command_line::{Choice, ChoiceReason, CommandLine};
use crate::{datetime, shell};

impl RestoreContext<'_> {
    /// Returns the user's command without its choice of versions, and without the consent given for those.
    fn bare_command(&self) -> CommandLine {
        let words = shell::without_deletions(self.observer.command().into_words());
        let flags = ["--at", "--backup", "--allow-gap"];
        DeletionWindow::remove_from(
            flags.into_iter().fold(CommandLine::new(words), CommandLine::without),
        )
    }

    /// Returns the command that repeats this restore with the backup `id`.
    pub(super) fn backup_command(&self, id: &str) -> CommandLine {
        self.bare_command().with(&["--backup", id])
    }

    /// Returns the command that repeats this restore with the arguments of a [`DeletionWindow`].
    pub(super) fn window_command(&self, args: Vec<String>) -> CommandLine {
        let line = match self.request.when {
            When::Deleted(_) | When::Loss(_) => {
                DeletionWindow::remove_from(self.observer.command())
                    .without("--backup")
                    .without("--at")
            }
            When::Location | When::BeforeDeletion => {
                self.bare_command().without_switch("--partial")
            }
        };
        line.with_first(args)
    }

    /// Offers to repeat this restore with a backup. `what` follows its ID and time.
    pub(super) fn backup_choice(
        &self,
        reason: ChoiceReason,
        backup: &BackupInfo,
        what: &str,
    ) -> Choice {
        let (id, time) =
            (backup.id(), datetime::local(backup.committed_ms, self.session.time_zone()));
        Choice::new(
            reason,
            backup,
            &format!("{id} of {time}, {what}"),
            self.backup_command(&id.to_string()),
        )
    }

    /// Offers an earlier backup. If it could give access back, the command selects it by its time, because a
    /// named backup needs no consent.
    pub(super) fn earlier_choice(&self, backup: &BackupInfo) -> Choice {
        let (named, request) =
            (self.backup_choice(ChoiceReason::Loss, backup, "from before that"), &self.request);
        let writes_items = has_cluster(&request.targets)
            || has_server(&request.targets) && request.has_selection();
        if !writes_items || request.is_other_cluster {
            return named;
        }
        let command = self.bare_command().with(&["--at", &datetime::rfc3339(backup.committed_ms)]);
        Choice::new(
            named.reason,
            backup,
            &named.description,
            command.with_first(vec![backup.cluster_name.clone()]),
        )
    }

    /// Offers to reverse each event, within the user's selection. Items that need a full restore
    /// are left out. With `names_items`, the command names a single item, which is consent to restore it.
    pub(super) fn event_choices(
        &self,
        timeline: &Timeline,
        events: &[Event<'_>],
        names_items: bool,
    ) -> Vec<Choice> {
        let choice = |event: &Event<'_>| {
            let (whole, mut event) = (event, event.clone());
            event.versions.retain(|it| !needs_full_restore(it.item));
            let event = Some(&event).filter(|it| !it.versions.is_empty())?;
            let before = &timeline.backups[event.before(timeline)?].info;
            let (item, request) = (event.versions[0].item, &self.request);
            let mut args = DeletionWindow::of(event).to_args(&before.cluster_name);
            let is_namespace = event.namespace.is_some() && request.objects.names.is_empty();
            let is_narrowed = is_namespace || names_items && !request.has_selection();
            let flags = if is_narrowed { item_flags(timeline, event) } else { Vec::new() };
            // The window may also have the deletion of a namespace, which is an event of its own.
            let others =
                events.iter().filter(|it| it.since <= event.until && event.since <= it.until);
            let others = others.filter(|_| flags.is_empty() && event.namespace.is_none());
            for name in others.filter_map(|it| backup::timeline::namespace_name(it.namespace?)) {
                let patterns = [format!("/*/*/{name}/*"), format!("core/Namespace/{name}")];
                args.extend(patterns.into_iter().flat_map(|it| ["--exclude".to_owned(), it]));
            }
            let unrestorable =
                whole.items().into_iter().filter(|it| flags.is_empty() && needs_full_restore(it));
            args.extend(unrestorable.flat_map(|it| ["--exclude".to_owned(), pattern(it, before)]));
            args.extend(flags);
            if request.is_target_implied {
                let target = target_args(item, before, false);
                let skipped =
                    if request.source.is_some() && target[0] == "--source" { 2 } else { 0 };
                args.extend(target.into_iter().skip(skipped));
            }
            let description = describe_event(timeline, event, self.session.time_zone());
            let mut command = self.window_command(Vec::new());
            if is_namespace {
                command = command.without("-n").without("--namespace");
            }
            command = command.with_first(args);
            if request.is_target_implied && item.kind != bundle::ItemKind::Object {
                command =
                    command.without("--kubeconfig").without("--context").without_switch("--wait");
            }
            Some(Choice::new(ChoiceReason::Deletion, before, &description, command))
        };
        events.iter().filter_map(choice).collect()
    }
}
