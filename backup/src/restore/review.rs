//! Detects changes at the targets between the review of a plan and its execution.

use std::collections::{BTreeMap, BTreeSet};

use super::{PlanValidation, RestoreAction, RestoreError, RestorePlan, TargetRestore};

/// Digests of the current content of the items that a plan overwrites or deletes. They are not
/// keyed, so they must not be stored or displayed.
#[derive(Clone, Default)]
pub struct ReviewedState(BTreeMap<Vec<u8>, blake3::Hash>);

impl ReviewedState {
    /// Adds an item. `content` must omit status and volatile metadata.
    pub fn insert(&mut self, path: &[u8], content: &[u8]) {
        self.0.insert(path.to_vec(), blake3::hash(content));
    }

    /// Adds the items of another state.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

/// The writes that a user approves by confirming a plan, and the data that they replace.
#[derive(Clone, Default)]
pub struct PlanReview {
    pub targets: Vec<TargetReview>,
}

/// One target's part of a [`PlanReview`].
#[derive(Clone, Default)]
pub struct TargetReview {
    /// The target's kind, destination and context.
    identity: (&'static str, String, Option<String>),
    writes: BTreeMap<Vec<u8>, RestoreAction>,
    /// The items that are deleted, and whether each is then created again.
    deletions: BTreeSet<(String, bool)>,
    state: ReviewedState,
}

impl PlanReview {
    /// Records a validated plan and the state of its targets.
    #[proto::boxed]
    pub async fn of(plan: &RestorePlan<'_>) -> Result<Self, RestoreError> {
        let mut targets = Vec::new();
        for (part, validation) in plan.validated_parts() {
            targets.push(TargetReview::of(part, validation).await?);
        }
        Ok(Self { targets })
    }

    /// Fails if `later` makes a write that this review lacks, or replaces an item that has changed.
    pub fn check(&self, later: &Self) -> Result<(), RestoreError> {
        let mut paths: BTreeSet<&[u8]> = BTreeSet::new();
        for now in &later.targets {
            let then = self.targets.iter().find(|then| then.identity == now.identity);
            let destination = || vec![now.identity.1.as_bytes()];
            paths.extend(then.map_or_else(destination, |then| then.unreviewed(now)));
        }
        let name = |path: &[u8]| match path {
            b"" => ".".to_owned(),
            path => String::from_utf8_lossy(path).into_owned(),
        };
        match paths.is_empty() {
            true => Ok(()),
            false => Err(RestoreError::ChangedSinceReview(paths.into_iter().map(name).collect())),
        }
    }
}

impl TargetReview {
    async fn of(
        part: &dyn TargetRestore,
        validation: &PlanValidation,
    ) -> Result<Self, RestoreError> {
        let writes = part.planned().filter(|item| item.action.writes());
        let deleted = part.extras().into_iter().filter(|extra| extra.is_deleted);
        let recreated = validation.recreated.iter().map(|path| (path.clone(), true));
        Ok(Self {
            identity: (part.target(), part.destination(), part.context().map(str::to_owned)),
            writes: writes.map(|item| (item.path.to_vec(), item.action)).collect(),
            deletions: deleted.map(|extra| (extra.path, false)).chain(recreated).collect(),
            state: part.reviewed_state().await?,
        })
    }

    /// Returns the paths that `later` changes in a way that this review did not show.
    fn unreviewed<'a>(&self, later: &'a Self) -> Vec<&'a [u8]> {
        let writes = later.writes.iter().filter(|(path, now)| self.writes.get(*path) != Some(*now));
        let changed =
            later.state.0.iter().filter(|(path, now)| self.state.0.get(*path) != Some(*now));
        let deletions = later.deletions.iter().filter(|it| !self.deletions.contains(*it));
        (writes.map(|(path, _)| path.as_slice()))
            .chain(changed.map(|(path, _)| path.as_slice()))
            .chain(deletions.map(|(path, _)| path.as_bytes()))
            .collect()
    }
}
