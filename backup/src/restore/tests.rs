//! Tests for the restore phases that all targets share (invariant P1).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bundle::{Item, ItemKind};
use proto_types::Code;

use super::*;
use crate::progress::NoProgress;
use crate::testing::backup;

/// A fake target that records its steps. The restore driver knows nothing about its kind.
struct FakeTargetRestore {
    to: &'static str,
    action: RestoreAction,
    /// The step that fails.
    fails: &'static str,
    steps: Arc<Mutex<Vec<String>>>,
}

impl FakeTargetRestore {
    fn step(&self, step: &str) -> Result<(), RestoreError> {
        self.steps.lock().unwrap().push(format!("{step} {}", self.to));
        match step == self.fails {
            true => Err(RestoreError::Fenced(format!("cannot {step}"))),
            false => Ok(()),
        }
    }
}

impl TargetRestore for FakeTargetRestore {
    fn target(&self) -> &'static str {
        "made-up"
    }

    fn destination(&self) -> String {
        self.to.to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(std::iter::once(PlannedItemView {
            path: b"item",
            kind: "thing",
            action: self.action,
            reason: "it is different",
            cause: None,
            changes: &[],
            bytes: 1,
            is_written: self.action.writes(),
            is_companion: false,
            is_fixed: false,
            left_out: None,
            wave: 0,
        }))
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(async move { Ok(Vec::new()) })
    }

    fn save_existing<'a>(
        &'a mut self,
        _run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            self.step("keep")?;
            Ok((self.action == RestoreAction::Overwrite).then(|| SafetyCopy::File(self.to.into())))
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move { self.step("apply") })
    }

    fn compare<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move {
            self.step("compare")?;
            Ok(TargetReport { compared: 1, ..TargetReport::default() })
        })
    }
}

/// Restores to two targets and returns the result with the steps in the order in which they ran.
async fn restore(
    parts: [(RestoreAction, &'static str); 2],
) -> (Result<Vec<TargetReport>, RestoreError>, String) {
    let steps = Arc::new(Mutex::new(Vec::new()));
    let part = |(to, (action, fails)): (&'static str, (RestoreAction, &'static str))| {
        Box::new(FakeTargetRestore { to, action, fails, steps: steps.clone() })
            as Box<dyn TargetRestore>
    };
    let mut plan = RestorePlan::of(["a", "b"].into_iter().zip(parts).map(part).collect());
    let done = plan.execute(&RestoreRun::with_progress(Arc::new(NoProgress))).await;
    let steps = steps.lock().unwrap().join(", ");
    (done, steps)
}

#[tokio::test]
async fn invariant_p1_all_targets_are_saved_before_any_write() {
    let (done, steps) =
        restore([(RestoreAction::Overwrite, ""), (RestoreAction::Create, "")]).await;
    assert_eq!(steps, "keep a, keep b, apply a, apply b, compare a, compare b");
    let kept: Vec<_> = done.unwrap().into_iter().map(|report| report.kept).collect();
    assert_eq!(kept, [Some(SafetyCopy::File("a".into())), None]);

    let (done, steps) = restore([(RestoreAction::Create, ""), (RestoreAction::Conflict, "")]).await;
    let error = done.unwrap_err();
    assert_eq!((error.code(), steps.as_str()), (Code::Conflict, ""));
    assert!(error.to_string().contains("item (it is different)"), "{error}");

    let (done, steps) =
        restore([(RestoreAction::Overwrite, ""), (RestoreAction::Overwrite, "keep")]).await;
    assert_eq!((done.is_err(), steps.as_str()), (true, "keep a, keep b"));
}

#[tokio::test]
async fn what_completed_before_failure_is_compared_and_reported() {
    let (done, steps) =
        restore([(RestoreAction::Overwrite, ""), (RestoreAction::Create, "apply")]).await;
    assert_eq!(steps, "keep a, keep b, apply a, apply b, compare a");
    let error = done.unwrap_err();
    assert_eq!(error.code(), Code::StaleEpoch);
    assert_eq!(error.safety_files(), [std::path::PathBuf::from("a")]);
    assert!(error.to_string().ends_with("is saved in a; a was restored"), "{error}");
    // If nothing was changed, the error is returned unwrapped.
    let (done, steps) =
        restore([(RestoreAction::Create, "apply"), (RestoreAction::Create, "")]).await;
    assert_eq!(steps, "keep a, keep b, apply a");
    assert!(matches!(done, Err(RestoreError::Fenced(_))), "{done:?}");
}

#[tokio::test]
async fn unlogged_writes_of_a_failed_target_are_unknown() {
    let part = |to, fails| {
        let (action, steps) = (RestoreAction::Create, Arc::default());
        Box::new(FakeTargetRestore { to, action, fails, steps }) as Box<dyn TargetRestore>
    };
    let mut plan = RestorePlan::of(vec![part("a", ""), part("b", "apply"), part("c", "")]);
    let run = RestoreRun::with_progress(Arc::new(NoProgress));
    plan.execute(&run).await.unwrap_err();
    let writes = run.writes.snapshot();
    let targets: Vec<_> = writes.items().map(|(state, item)| (state, item.to.as_str())).collect();
    assert_eq!(targets, [("unknown", "b"), ("written", "a")]);
}

#[tokio::test]
async fn a_review_covers_only_its_own_writes() {
    use RestoreAction::{Create, Overwrite, Unchanged};
    let review = async |to: &'static str, action: RestoreAction| {
        let part = FakeTargetRestore { to, action, fails: "", steps: Arc::default() };
        PlanReview::of(&RestorePlan::of(vec![Box::new(part)])).await.unwrap()
    };
    for (then, to, now, is_covered) in [
        (Create, "a", Create, true),
        (Overwrite, "a", Unchanged, true),
        (Create, "a", Overwrite, false),
        (Unchanged, "a", Create, false),
        (Create, "b", Create, false),
    ] {
        let checked = review("a", then).await.check(&review(to, now).await);
        assert_eq!(checked.is_ok(), is_covered, "{then:?}, then {now:?} in {to}");
    }
}

/// A fake target that is native to one item kind or, with `None`, accepts copies of all items.
struct FakeTarget(Option<ItemKind>);

impl RestoreTarget for FakeTarget {
    fn kind(&self) -> &'static str {
        "made-up"
    }

    fn supports_policy(&self, policy: ConflictPolicy) -> bool {
        policy == ConflictPolicy::Fail
    }

    fn fit(&self, item: &Item) -> TargetFit {
        match self.0 {
            None => TargetFit::Copy,
            Some(kind) if kind == item.kind => TargetFit::Home,
            Some(_) => TargetFit::Never,
        }
    }

    fn plan<'a>(
        &'a self,
        _: &'a OpenedBackup,
        _: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move { Err(RestoreError::NothingMatches) })
    }
}

fn fake_targets(kinds: &[Option<ItemKind>]) -> Vec<Box<dyn RestoreTarget>> {
    kinds.iter().map(|kind| Box::new(FakeTarget(*kind)) as Box<dyn RestoreTarget>).collect()
}

#[test]
fn each_source_goes_to_its_best_fitting_target() {
    let backup = backup(&[
        ("cluster", "about", ItemKind::File),
        ("cluster", "thing", ItemKind::Object),
        ("machine", "file", ItemKind::File),
        ("silent", "", ItemKind::File),
    ]);
    let assignments = |kinds: &[Option<ItemKind>], chosen: Option<&str>| {
        let chosen = chosen.map(|source| BTreeSet::from([source.to_owned()]));
        let assignments =
            source_assignment::assign_sources(&backup, chosen.as_ref(), &fake_targets(kinds));
        let sources = |sources: BTreeSet<String>| sources.into_iter().collect::<Vec<_>>().join(" ");
        assignments.into_iter().map(sources).collect::<Vec<_>>()
    };
    let objects = Some(ItemKind::Object);
    assert_eq!(assignments(&[None], None), ["cluster machine silent"]);
    assert_eq!(assignments(&[objects], None), ["cluster"]);
    assert_eq!(assignments(&[None, objects], None), ["machine silent", "cluster"]);
    assert_eq!(assignments(&[None, objects], Some("machine")), ["machine", ""]);
}

#[test]
fn a_target_rejects_unsupported_conflict_policy() {
    let targets = fake_targets(&[None]);
    assert!(check_policy(ConflictPolicy::Fail, &targets).is_ok());
    let refused = check_policy(ConflictPolicy::Recreate, &targets).unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.to_string().contains("recreate"), "{refused}");
}
