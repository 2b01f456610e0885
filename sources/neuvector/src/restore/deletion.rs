//! Deletes the keys that a partial restore created, for its undo. An export verifies the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use backup::restore::{FailureReason, ItemOutcome, ItemReport, RestoreError, UndoAction, UndoItem};
use http::Method;
use neuvector_format::{DeletionPlan, Export, ExportPair, KeyComparison, endpoint, references};
use source_http::ServerResponse;

use super::connection::{ControllerSession, RequiredAccess};
use super::partial::{PartialNeuVectorRestore, authenticate, reliable_export};
use super::rest_api::LAG_MAX;

/// The next step for the items that an undo keeps.
const KEPT_STEP: &str = "keep each item while another refers to it, because deleting a group or a \
    server in the NeuVector console also deletes its rules or users. When it is unused, run the undo \
    again, and use the console only for the items that the API cannot delete";

fn key_of(path: &str) -> String {
    endpoint::key_of(path).unwrap_or_default()
}

impl PartialNeuVectorRestore<'_> {
    pub(super) fn deletion_plan(
        &self,
        live: &Export,
        keys: BTreeSet<String>,
        reverted: &BTreeSet<String>,
    ) -> DeletionPlan {
        let side = ExportPair { wanted: &self.part.wanted, found: live };
        DeletionPlan::of(side, keys, reverted, &mut self.input.opener.borrow_mut())
    }

    /// Keeps the created items to which other items refer, or that the API cannot delete.
    pub(super) fn review_created(&self, mut created: Vec<&mut UndoItem>, reverted: &[String]) {
        let moved = self.part.pieces.iter().filter(|piece| piece.target != piece.key);
        let reused: BTreeSet<&String> = moved.map(|piece| &piece.key).collect();
        let mut keys = BTreeSet::new();
        for item in &mut created {
            let key = key_of(&item.path);
            if !self.live.pairs.contains_key(&key) || reused.contains(&key) {
                let reason = match reused.contains(&key) {
                    true => "a different rule now has its ID",
                    false => "it no longer exists",
                };
                **item = UndoItem::new(&item.path, UndoAction::Unchanged, reason);
            } else if item.action != UndoAction::Keep {
                keys.insert(key);
            }
        }
        let reverted = reverted.iter().map(|path| key_of(path)).collect();
        let kept = self.deletion_plan(&self.live, keys, &reverted).kept;
        for item in created {
            if let Some(reason) = kept.get(&key_of(&item.path)) {
                item.remain(
                    FailureReason::NotDeleted.with_step(KEPT_STEP),
                    format!("the restore created it, but {reason}"),
                );
            }
        }
    }

    /// Deletes the items, and returns those that remain.
    pub(super) async fn delete_created(
        &mut self,
        paths: &[&str],
    ) -> Result<Vec<ItemReport>, RestoreError> {
        let keys: BTreeSet<String> = paths.iter().map(|path| key_of(path)).collect();
        // An API key could not verify its own deletion.
        self.connection.keys.retain(|key| !keys.contains(&key.key()));
        let mut session = authenticate(&self.connection, RequiredAccess::Write).await?;
        let failures = self.delete_keys(&mut session, keys).await;
        session.close().await;
        let report = |(key, note): (String, String)| {
            ItemReport::new(endpoint::path_of(&key), ItemOutcome::Failed, note)
        };
        Ok(failures?.into_iter().map(report).collect())
    }

    async fn delete_keys(
        &self,
        session: &mut ControllerSession,
        mut keys: BTreeSet<String>,
    ) -> Result<BTreeMap<String, String>, RestoreError> {
        let live = reliable_export(&self.connection, session, &self.live).await?;
        keys.retain(|key| live.pairs.contains_key(key));
        let (changed, mut unchanged): (BTreeSet<String>, _) =
            keys.iter().cloned().partition(|key| {
                let side = ExportPair { wanted: &self.live, found: &live };
                let comparison = side.compare_key(key, &mut self.input.opener.borrow_mut());
                matches!(comparison, KeyComparison::Differs(_) | KeyComparison::Unopened(_))
            });
        let note = "modified after the undo was planned; not deleted";
        let mut failures =
            BTreeMap::from_iter(changed.into_iter().map(|key| (key, note.to_owned())));
        let mut sent = BTreeSet::new();
        'plan: loop {
            let plan = self.deletion_plan(&live, unchanged.clone(), &BTreeSet::new());
            failures.extend(plan.kept);
            for (key, path) in plan.requests.into_iter().filter(|it| sent.insert(it.0.clone())) {
                self.connection.replace_if_lost(&mut session.controller).await?;
                let answer =
                    session.controller.call(Method::DELETE, &path, &session.by).send().await;
                let Err(error) = answer.and_then(ServerResponse::ok) else { continue };
                failures.insert(key.clone(), error.to_string());
                if key.starts_with("group/") {
                    // The group keeps its rules and profiles, and they keep their dependencies.
                    let is_kept =
                        |other: &String| *other == key || references(&live, other).contains(&key);
                    let note = format!("NeuVector did not delete {key}: {error}");
                    failures.extend(unchanged.extract_if(.., is_kept).map(|it| (it, note.clone())));
                    continue 'plan;
                }
            }
            break;
        }
        let began = Instant::now();
        loop {
            let found = reliable_export(&self.connection, session, &live).await?;
            keys.retain(|key| found.pairs.contains_key(key));
            // A controller deletes a group's profiles shortly after it responds.
            if keys.iter().all(|key| failures.contains_key(key)) || began.elapsed() > LAG_MAX {
                let note = |key: String| {
                    let note = failures.remove(&key);
                    (key, note.unwrap_or_else(|| "still in the verification export".to_owned()))
                };
                return Ok(keys.into_iter().map(note).collect());
            }
            tokio::time::sleep(LAG_MAX / 10).await;
        }
    }
}
