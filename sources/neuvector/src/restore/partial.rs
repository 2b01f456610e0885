//! Partial restore of selected keys and their dependencies into running controllers. A reduced
//! import writes them byte for byte and purges nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use backup::restore::{
    FailureReason, ItemDifference, ItemOutcome, ItemReport, JournalRecord, PlannedItemView,
    RestoreAction, RestoreError, RestoreRun, RestoreStep, ReviewedState, SafetyCopy, TargetReport,
    TargetRestore, UndoItem, WriteResult,
};
use neuvector_format::{
    EncryptedField, Export, ExportPair, FieldDecryptError, FieldDecryptor, FieldEncryption,
    InclusionReason, KeyComparison, PartialRestoreEntry, RuleOrder, endpoint, references,
};
use proto_types::Code;
use source_http::{ServerPlanEntry, refusal};
use source_kubernetes::ApiFailure;

use super::super::import::{ImportOutcome, import};
use super::backup_contents::NeuVectorRestoreInput;
use super::connection::{
    ControllerLoginState, ControllerSession, NeuVectorConnection, RequiredAccess, key_conflict,
    with_remedy,
};
use super::full::check_access_after_import;
use super::resources::{self, CustomResources, first_names, require_valid_resources};
use super::rest_api::RestApiRestore;
use super::{TARGET_NAME, lines, notices};

const IMPORTS_MAX: u32 = 3;
/// The pseudo-field that differs if the live store Secret cannot decrypt a live value.
pub(super) const ENCRYPTION_KEY: &str = "encryption key";

pub(super) struct PartialNeuVectorRestore<'p> {
    pub(super) input: NeuVectorRestoreInput<'p>,
    pub(super) connection: NeuVectorConnection<'p>,
    /// The live export at planning time.
    pub(super) live: Export,
    pub(super) part: neuvector_format::PartialRestore,
    /// One line per piece.
    lines: Vec<ServerPlanEntry>,
    /// Lines for merged lists, and for the Secret if keys are added to it.
    others: Vec<ServerPlanEntry>,
    warnings: Vec<String>,
    /// Whether keys from the backup must be added to the live Secret.
    adds_keys: bool,
    /// The order of the rules as the plan shows it.
    orders: Vec<RuleOrder>,
    /// Whether another part of the same plan writes first, so that the order may change.
    follows_other: bool,
    is_reversible: bool,
    /// The custom resources that must survive the import.
    expected: CustomResources,
    report: TargetReport,
    result: Option<WrittenKeys>,
}

/// The configuration after a partial restore.
pub(super) struct WrittenKeys {
    /// The verification export.
    pub(super) found: Export,
    /// The keys of the rules to which the REST API assigned new IDs, by their planned keys.
    pub(super) renamed: HashMap<String, String>,
}

pub(super) async fn authenticate(
    connection: &NeuVectorConnection<'_>,
    need: RequiredAccess,
) -> Result<ControllerSession, RestoreError> {
    match connection.try_login(need).await? {
        ControllerLoginState::Open(controller_session) => Ok(controller_session),
        login_state => Err(connection.access_error(&login_state)),
    }
}

/// Takes an export, and fails unless it is reliable. Lists are merged with it, so a rule that is
/// wrongly missing from it would stop being enforced.
pub(super) async fn reliable_export(
    connection: &NeuVectorConnection<'_>,
    controller_session: &ControllerSession,
    known: &Export,
) -> Result<Export, RestoreError> {
    let (export, export_gaps) = connection.export(controller_session, known).await?;
    match export_gaps.describe() {
        None => Ok(export),
        Some(reason) => Err(refusal(
            Code::Unavailable,
            format!("the export of NeuVector's current configuration is unreliable: {reason}"),
            "retry when the controllers are less busy. After a failed import, run a full restore",
        )),
    }
}

async fn fetch_live_export(
    connection: &NeuVectorConnection<'_>,
    need: RequiredAccess,
    known: &Export,
) -> Result<Export, RestoreError> {
    let controller_session = authenticate(connection, need).await?;
    let export = reliable_export(connection, &controller_session, known).await;
    controller_session.close().await;
    export
}

/// Plans the restore of `input`, with the selected items of the `earlier` backups, newest first.
pub(super) async fn plan<'p>(
    mut input: NeuVectorRestoreInput<'p>,
    earlier: Vec<NeuVectorRestoreInput<'p>>,
    connection: NeuVectorConnection<'p>,
) -> Result<PartialNeuVectorRestore<'p>, RestoreError> {
    let live = fetch_live_export(&connection, RequiredAccess::Write, &input.backup.export).await?;
    for other in earlier {
        input.add_earlier(&other, &live);
    }
    let live_secret = connection.secret().await?.map(|live| live.secret).unwrap_or_default();
    input.add_live_keys(Some(&live_secret));
    let mut part = input.select(&live);
    let idle = notices::idle_patterns(&input.idle_patterns(&part));
    if part.pieces.is_empty() {
        let remedy = "change these settings in the NeuVector console, or run a full restore";
        return Err(idle.map_or(RestoreError::NothingMatches, |message| {
            refusal(Code::InvalidArgument, message, remedy)
        }));
    }
    let mut live_keys = FieldDecryptor::of([&live_secret]);
    for piece in &mut part.pieces {
        let value = live.pairs.get(&piece.target).map_or("", String::as_str);
        let (_, failures) = live_keys.decrypt_value(&piece.target, value);
        if failures.iter().any(|(field, _)| matches!(field.encryption, FieldEncryption::Key(_))) {
            match &mut piece.comparison {
                KeyComparison::Differs(fields) => fields.push(ENCRYPTION_KEY.to_owned()),
                KeyComparison::Own(_) => {}
                other => *other = KeyComparison::Differs(vec![ENCRYPTION_KEY.to_owned()]),
            }
        }
    }
    let lines = part.pieces.iter().map(|piece| line(piece, &part.wanted, &input)).collect();
    let warnings = [connection.warnings(), input.warnings.clone(), Vec::from_iter(idle)].concat();
    let (others, report) = (Vec::new(), TargetReport::default());
    let mut keys = PartialNeuVectorRestore {
        input,
        connection,
        live,
        part,
        lines,
        others,
        warnings,
        adds_keys: false,
        orders: Vec::new(),
        follows_other: false,
        is_reversible: false,
        expected: CustomResources::new(),
        report,
        result: None,
    };
    if keys.connection.target.keeps_sessions {
        let by_rest = RestApiRestore { input: &keys.input, part: &keys.part };
        keys.warnings.extend(by_rest.plan(&keys.live, &mut keys.lines));
        return Ok(keys.with_effects());
    }
    let reduced = keys.part.reduced(&keys.written(), &keys.live);
    if !reduced.pairs.is_empty() {
        match resources::live_resources(&keys.connection).await {
            Err(failure @ ApiFailure::Forbidden { .. }) => keys.warnings.push(format!(
                "cannot check that NeuVector keeps its custom resources after the import: {failure}"
            )),
            live => keys.expected = live?,
        }
        let (none, lines) = (CustomResources::new(), Vec::from_iter(&keys.lines));
        require_valid_resources(
            &keys.input,
            [&keys.live, &reduced],
            [&keys.expected, &none],
            &lines,
        )?;
    }
    let is_credential = |key: &String| matches!(endpoint::split(key).0, "user" | "apikey");
    if reduced.pairs.keys().any(is_credential) && !keys.input.request.choice.include.is_exact() {
        let mut after = keys.live.clone();
        after.pairs.extend(reduced.pairs.clone());
        keys.warnings.extend(check_access_after_import(&after, &keys.input, &keys.connection)?);
    }
    let is_encrypted = EncryptedField::all(&reduced)
        .iter()
        .any(|field| matches!(field.encryption, FieldEncryption::Key(_)));
    if let Some(secret) = keys.input.backup.secret.as_ref().filter(|_| is_encrypted) {
        keys.adds_keys = live_secret.union(secret).map_err(key_conflict)? != live_secret;
        keys.others.extend(keys.adds_keys.then(|| {
            lines::secret_line(
                RestoreAction::Create,
                "the backup's keys are added to the existing keys",
            )
        }));
    }
    let targets = keys.targets();
    for key in Vec::from_iter(reduced.pairs.keys().filter(|key| !targets.contains(key))) {
        let line =
            ServerPlanEntry::new(&endpoint::path_of(key), "key", RestoreAction::Adjust, "merged");
        keys.others.push(ServerPlanEntry {
            changes: vec!["merged with the live value".to_owned()],
            is_companion: true,
            ..line
        });
    }
    if keys.lines.iter().any(|line| line.action.writes() || line.action == RestoreAction::Conflict)
    {
        keys.warnings
            .push(format!("{}. Pass --keep-sessions to keep users logged in", lines::LOGGED_OUT));
    }
    Ok(keys.with_effects())
}

fn line(
    piece: &PartialRestoreEntry,
    wanted: &Export,
    input: &NeuVectorRestoreInput<'_>,
) -> ServerPlanEntry {
    let in_the_way = ServerPlanEntry::by_policy(input.request.on_conflict);
    let mut line = lines::key_line(&piece.target, wanted, &piece.comparison, in_the_way);
    line.is_companion = piece.reason == InclusionReason::Needed;
    let value = wanted.pairs.get(&piece.target).map_or("", String::as_str);
    let (_, undecrypted) = input.opener.borrow_mut().decrypt_value(&piece.target, value);
    let undecrypted = undecrypted
        .into_iter()
        .find(|(_, undecrypted)| *undecrypted != FieldDecryptError::OtherBuild);
    match (piece.obstacle, undecrypted) {
        _ if piece.comparison == KeyComparison::Equal => {}
        (Some(reason), _) => {
            (line.action, line.reason) = (RestoreAction::Refused, reason.to_owned());
            line.refusal = FailureReason::Unrestorable;
        }
        (None, Some((field, undecrypted))) => {
            (line.action, line.reason) = (
                RestoreAction::Refused,
                format!("field {} is unusable: {undecrypted}", field.pointer),
            );
            line.refusal = FailureReason::Unrestorable;
        }
        _ if piece.target != piece.key => {
            line.reason = format!("was {}, but another rule now has that ID", piece.key);
        }
        _ if piece.key.starts_with("admission_control/")
            && line.changes.iter().any(|field| field.starts_with("criteria")) =>
        {
            line.reason = "differs, or was replaced by a new rule with its ID".to_owned();
        }
        _ if piece.reason == InclusionReason::Needed => {
            line.reason = "missing, and required by a selected key".to_owned()
        }
        _ => {}
    }
    line
}

impl PartialNeuVectorRestore<'_> {
    fn written(&self) -> Vec<&PartialRestoreEntry> {
        let all = self.part.pieces.iter().zip(&self.lines);
        all.filter(|(_, line)| line.action.writes()).map(|(piece, _)| piece).collect()
    }

    fn targets(&self) -> BTreeSet<&String> {
        self.part.pieces.iter().map(|piece| &piece.target).collect()
    }

    /// Returns the notice for a restore that is partial only because it excludes items.
    fn exclusion_notice(&self) -> Option<String> {
        self.input.request.choice.include.is_empty().then(|| {
            let newer = ExportPair { wanted: &self.part.wanted, found: &self.live }.surplus();
            let newer = newer.filter(|key| !self.input.is_excluded(key));
            notices::partial_by_exclusion(&Vec::from_iter(newer))
        })
    }

    /// Adds the effects that the plan lines do not show. Conflicts count as overwritten.
    fn with_effects(mut self) -> Self {
        let all = self.part.pieces.iter().zip(&self.lines);
        let due =
            all.filter(|(_, line)| line.action.writes() || line.action == RestoreAction::Conflict);
        let due: Vec<&PartialRestoreEntry> = due.map(|(piece, _)| piece).collect();
        let (wanted, live, mut after) = (&self.part.wanted, &self.live, self.live.clone());
        after.pairs.extend(self.part.reduced(&due, live).pairs);
        let orders = self.part.rule_orders(&due, live, self.connection.target.keeps_sessions);
        let mut warnings = Vec::from_iter(self.exclusion_notice());
        if !self.part.kept_modes.is_empty() {
            let names = first_names(&self.part.kept_modes);
            warnings.push(format!(
                "these profiles keep their mode, because their group is not restored: {names}"
            ));
        }
        warnings.extend(orders.iter().flat_map(|it| notices::competing_rules(it, &after)));
        warnings.extend(due.iter().filter_map(|piece| notices::renumbered_rule(piece, live)));
        warnings.extend(notices::missing_dependencies([wanted, live, &after], &self.targets()));
        let (targets, is_all) = (self.targets(), self.input.request.choice.include.is_empty());
        let is_selected = |key: &String| {
            is_all
                || targets.contains(key)
                || references(&after, key).iter().any(|it| targets.contains(it))
        };
        // The profiles in `wanted` already have the learned processes.
        let (mut backed_up, pairs) = (wanted.clone(), self.input.backup.export.pairs.clone());
        backed_up.pairs.extend(pairs.into_iter().filter(|it| it.0.starts_with("process_profile/")));
        let side = ExportPair { wanted: &backed_up, found: &after };
        warnings.extend(notices::kept_learning(
            side,
            &mut self.input.opener.borrow_mut(),
            is_selected,
        ));
        let keys = || due.iter().map(|piece| &piece.target);
        warnings.extend(notices::revived_credentials(ExportPair { wanted, found: live }, keys()));
        let (overwritten, created) = keys().cloned().partition(|key| live.pairs.contains_key(key));
        let kept =
            Vec::from_iter(self.deletion_plan(&after, created, &overwritten).kept.into_keys());
        if !kept.is_empty() {
            warnings
                .push(format!("an undo cannot delete these created items: {}", first_names(&kept)));
        }
        (self.is_reversible, self.orders) = (kept.len() < due.len(), orders);
        self.warnings.extend(warnings);
        self
    }

    /// Returns a key that has changed since planning, and that the restore would overwrite or compete with.
    fn changed_key(&self, live: &Export, orders: &[RuleOrder]) -> Option<String> {
        let (written, mut opener) = (self.written(), self.input.opener.borrow_mut());
        let is_changed = |key: &String| {
            let old = self.live.pairs.get(key).map_or("", String::as_str);
            live.pairs.get(key).is_some_and(|new| {
                !neuvector_format::changes(key, old, new, &mut opener).is_empty()
            })
        };
        let competitors = |orders: &[RuleOrder]| -> BTreeSet<String> {
            orders
                .iter()
                .flat_map(|it| it.before.keys.iter().chain(&it.after.keys))
                .cloned()
                .collect()
        };
        let unannounced = (&competitors(orders) - &competitors(&self.orders)).pop_first();
        let unannounced = unannounced.filter(|_| !self.follows_other);
        written.iter().map(|piece| piece.target.clone()).find(is_changed).or(unannounced)
    }

    /// Returns the journal's record of the keys as they are in `export`.
    fn journal_record(&self, export: Export) -> Result<JournalRecord, RestoreError> {
        let secret = self.input.backup.secret.clone();
        JournalRecord::of_server_items(
            self,
            self.input.safety_source(export, secret, &self.connection),
        )
    }

    /// Returns the outcome of each piece, verified against a second export.
    fn verify(&self, found: &Export) -> Vec<ItemReport> {
        let all = self.part.compare_entries(found, &mut self.input.opener.borrow_mut());
        let ended = |(line, comparison): (&ServerPlanEntry, KeyComparison)| {
            let should_verify = line.action.writes() || line.action == RestoreAction::Unchanged;
            lines::mismatch_report(line, &comparison)
                .filter(|_| should_verify)
                .unwrap_or_else(|| line.as_planned())
        };
        self.lines.iter().zip(all).map(ended).collect()
    }

    async fn by_import(
        &self,
        mut live: Export,
        run: &RestoreRun<'_>,
    ) -> Result<(TargetReport, WrittenKeys), RestoreError> {
        if let Some(secret) = self.input.backup.secret.as_ref().filter(|_| self.adds_keys) {
            self.connection.add_keys(secret).await?;
        }
        let mut report = TargetReport::default();
        for attempt in 1..=IMPORTS_MAX {
            let reduced = self.part.reduced(&self.written(), &live);
            let controller_session = authenticate(&self.connection, RequiredAccess::Write).await?;
            run.check_fence().await?;
            let ending = import(
                &controller_session.controller,
                &controller_session.by,
                &reduced,
                self.connection.keys_to_send(),
                false,
                self.connection.target.wait,
            )
            .await;
            controller_session.close().await;
            let ending = ending.map_err(with_remedy)?;
            live = fetch_live_export(&self.connection, RequiredAccess::Read, &live).await?;
            report.items = self.verify(&live);
            report.details.insert("imports".to_owned(), attempt.into());
            match ending {
                // The data may have been written even though the controllers cannot decrypt it.
                ImportOutcome::Failed(reason) if attempt == IMPORTS_MAX => {
                    let written = report
                        .items
                        .iter_mut()
                        .zip(&self.lines)
                        .filter(|(_, line)| line.action.writes());
                    written.for_each(|(item, line)| {
                        *item = line.report_with(ItemOutcome::Failed, &reason)
                    });
                }
                ImportOutcome::Failed(_) => {}
                ImportOutcome::Done | ImportOutcome::Unknown
                    if report.count(ItemOutcome::NotEqual) == 0 =>
                {
                    break;
                }
                ImportOutcome::Done | ImportOutcome::Unknown => {}
            }
        }
        report.remarks.push("all users were logged out of the NeuVector console".to_owned());
        Ok((report, WrittenKeys { found: live, renamed: HashMap::new() }))
    }

    async fn execute(&mut self, run: &RestoreRun<'_>) -> Result<TargetReport, RestoreError> {
        if self.written().is_empty() {
            return Ok(TargetReport {
                items: self.lines.iter().map(ServerPlanEntry::as_planned).collect(),
                ..TargetReport::default()
            });
        }
        let live = fetch_live_export(&self.connection, RequiredAccess::Write, &self.live).await?;
        let keeps_sessions = self.connection.target.keeps_sessions;
        let orders = self.part.rule_orders(&self.written(), &live, keeps_sessions);
        if let Some(key) = self.changed_key(&live, &orders) {
            let message = format!(
                "{key} was modified after the restore was planned; NeuVector was not changed"
            );
            return Err(refusal(Code::Conflict, message, "run the command again"));
        }
        let paths = || lines::written_paths(self.lines.iter().chain(&self.others));
        paths().for_each(|path| run.writes.begin(path));
        let (mut report, result) = if keeps_sessions {
            let controller_session = authenticate(&self.connection, RequiredAccess::Write).await?;
            let report = RestApiRestore { input: &self.input, part: &self.part }
                .send(&self.connection, &controller_session, &live, &self.lines)
                .await;
            controller_session.close().await;
            report?
        } else {
            self.by_import(live.clone(), run).await?
        };
        run.writes.finish_batch(paths(), &report);
        // An import replaces the order list, so it drops a rule that was added since the last export.
        for key in &result.found.unlisted_rules() - &live.unlisted_rules() {
            let note =
                "was added during the restore, and is now in no order list, so it has no effect";
            let failure =
                FailureReason::Unverified.with_step("create the rule again in NeuVector's console");
            report.items.push(
                ItemReport::new(endpoint::path_of(key), ItemOutcome::NotEqual, note.to_owned())
                    .because(failure),
            );
        }
        resources::report_lost_resources(
            &self.connection,
            &self.expected,
            &result.found,
            &mut report,
        )
        .await?;
        for path in result.renamed.values().map(|key| endpoint::path_of(key)) {
            run.writes.finish(path.as_bytes(), WriteResult::Written);
        }
        let exports = [&self.part.wanted, &live, &result.found];
        report.notes.extend(notices::missing_dependencies(exports, &self.targets()));
        for order in orders.iter().filter(|order| !self.orders.contains(order)) {
            report.notes.push(notices::resulting_order(order));
            report.notes.extend(notices::competing_rules(order, &result.found));
        }
        report.notes.retain(|note| !self.warnings.contains(note));
        self.result = Some(result);
        Ok(report)
    }
}

impl TargetRestore for PartialNeuVectorRestore<'_> {
    fn target(&self) -> &'static str {
        TARGET_NAME
    }

    fn destination(&self) -> String {
        self.connection.name()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(self.lines.iter().chain(&self.others).map(ServerPlanEntry::planned))
    }

    fn access_grants(&self) -> Vec<Vec<u8>> {
        let grants = self.lines.iter().filter(|line| lines::grants_access(line));
        grants.map(|line| line.path.clone().into_bytes()).collect()
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        let mut opener = self.input.opener.borrow_mut();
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

    fn applied_rules(&self) -> Vec<String> {
        self.orders.iter().map(notices::resulting_order).collect()
    }

    fn is_reversible(&self) -> bool {
        self.is_reversible
    }

    fn follow_earlier_part(&mut self) {
        self.follows_other = true;
    }

    fn logs_writes(&self) -> bool {
        true
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let state =
            lines::reviewed_state(&self.lines, &self.live, &mut self.input.opener.borrow_mut());
        Box::pin(async { Ok(state) })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            match self.written().is_empty() {
                true => Ok(None),
                false => {
                    self.input.write_safety_file(self.live.clone(), &self.connection, run).await
                }
            }
        })
    }

    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async { self.journal_record(self.part.wanted.clone()).map(Some) })
    }

    /// The REST API assigns its own IDs and timestamps, by which an undo must recognize the items.
    fn journal_result(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async {
            let result = self.result.as_ref().filter(|_| self.connection.target.keeps_sessions);
            let Some(WrittenKeys { found, renamed }) = result else { return Ok(None) };
            let mut export = self.part.wanted.clone();
            export.pairs.extend(found.pairs.clone());
            let existed = |piece: &PartialRestoreEntry| {
                let key = renamed.get(&piece.target).unwrap_or(&piece.target);
                (endpoint::path_of(key), self.live.pairs.contains_key(key))
            };
            let mut record = self.journal_record(export)?;
            record.set_index(&BTreeMap::from_iter(self.written().into_iter().map(existed)))?;
            Ok(Some(record))
        })
    }

    fn review_deletions(&self, created: Vec<&mut UndoItem>, reverted: &[String]) {
        self.review_created(created, reverted);
    }

    fn delete<'a>(&'a mut self, paths: &'a [&'a str]) -> RestoreStep<'a, Vec<ItemReport>> {
        Box::pin(self.delete_created(paths))
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            self.report = self.execute(run).await?;
            self.report.notes.extend(self.exclusion_notice());
            let all = self.part.pieces.iter().zip(&self.lines).zip(&mut self.report.items);
            for ((piece, line), item) in
                all.filter(|((_, line), _)| line.action == RestoreAction::Unchanged)
            {
                if let KeyComparison::Own(reason) = piece.comparison {
                    *item = line.report_with(
                        ItemOutcome::Skipped,
                        format!("differs from the backup: {reason}"),
                    );
                }
            }
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        let report = std::mem::take(&mut self.report);
        let is_compared = |item: &&ItemReport| {
            !matches!(
                item.outcome,
                ItemOutcome::Skipped | ItemOutcome::Failed | ItemOutcome::NotCompared
            )
        };
        let compared = report.items.iter().filter(is_compared).count() as u64;
        let bytes_written =
            self.lines.iter().filter(|line| line.action.writes()).map(|line| line.bytes).sum();
        Box::pin(async move { Ok(TargetReport { compared, bytes_written, ..report }) })
    }
}
