use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bundle::{FileTime, Form, Item, ItemKey, ItemKind, Manifest, Proof, ProofState};
use proto_types::{BundleId, Code, Sequence};

use super::*;
use crate::progress::NoProgress;

/// Builds a manifest from `(source, path, kind)` tuples. An empty path declares a source without
/// items.
pub(crate) fn point(items: &[(&str, &str, ItemKind)]) -> Manifest {
    let sources: BTreeSet<&str> = items.iter().map(|(source, ..)| *source).collect();
    let item = |(source, path, kind): &(&str, &str, ItemKind)| Item {
        key: ItemKey { source: (*source).to_owned(), path: path.as_bytes().to_vec() },
        kind: *kind,
        mode: 0,
        uid: 0,
        gid: 0,
        modified: FileTime::default(),
        link_target: Vec::new(),
        hard_link: None,
        xattrs: Vec::new(),
        size: 0,
        content: Vec::new(),
    };
    let items: Vec<Item> = items.iter().filter(|(_, path, _)| !path.is_empty()).map(item).collect();
    let proof = |source: &str| Proof { source: source.to_owned(), state: ProofState::Proved };
    Manifest {
        sequence: Sequence::new(1),
        key_bundle: BundleId::ZERO,
        form: Form::Full,
        totals: bundle::Totals::of(&items),
        items,
        proofs: sources.into_iter().map(proof).collect(),
        metadata: Default::default(),
    }
}

/// A fake target that records its steps. The restore driver knows nothing about its kind.
struct MadeUp {
    to: &'static str,
    action: Action,
    /// The step that fails.
    fails: &'static str,
    steps: Arc<Mutex<Vec<String>>>,
}

impl MadeUp {
    fn step(&self, step: &str) -> Result<(), RestoreError> {
        self.steps.lock().unwrap().push(format!("{step} {}", self.to));
        match step == self.fails {
            true => Err(RestoreError::Fenced(format!("cannot {step}"))),
            false => Ok(()),
        }
    }
}

impl Part for MadeUp {
    fn target(&self) -> &'static str {
        "made-up"
    }

    fn to(&self) -> String {
        self.to.to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(std::iter::once(Planned {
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

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        Box::pin(async move { Ok(Vec::new()) })
    }

    fn keep<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            self.step("keep")?;
            Ok((self.action == Action::Overwrite).then(|| Kept::File(self.to.into())))
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(async move { self.step("apply") })
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move {
            self.step("compare")?;
            Ok(Report { compared: 1, ..Report::default() })
        })
    }
}

/// Restores to two targets and returns the result with the steps in the order in which they ran.
async fn restore(
    parts: [(Action, &'static str); 2],
) -> (Result<Vec<Report>, RestoreError>, String) {
    let steps = Arc::new(Mutex::new(Vec::new()));
    let part = |(to, (action, fails)): (&'static str, (Action, &'static str))| {
        Box::new(MadeUp { to, action, fails, steps: steps.clone() }) as Box<dyn Part>
    };
    let mut plan = Plan::of(["a", "b"].into_iter().zip(parts).map(part).collect());
    let done = plan.execute(&Run::shown_to(Arc::new(NoProgress))).await;
    let steps = steps.lock().unwrap().join(", ");
    (done, steps)
}

#[tokio::test]
async fn invariant_p1_nothing_is_written_anywhere_before_all_is_planned_and_kept() {
    let (done, steps) = restore([(Action::Overwrite, ""), (Action::Create, "")]).await;
    assert_eq!(steps, "keep a, keep b, apply a, apply b, compare a, compare b");
    let kept: Vec<_> = done.unwrap().into_iter().map(|report| report.kept).collect();
    assert_eq!(kept, [Some(Kept::File("a".into())), None]);

    let (done, steps) = restore([(Action::Create, ""), (Action::Conflict, "")]).await;
    let error = done.unwrap_err();
    assert_eq!((error.code(), steps.as_str()), (Code::Conflict, ""));
    assert!(error.to_string().contains("item (it is different)"), "{error}");

    let (done, steps) = restore([(Action::Overwrite, ""), (Action::Overwrite, "keep")]).await;
    assert_eq!((done.is_err(), steps.as_str()), (true, "keep a, keep b"));
}

#[tokio::test]
async fn what_was_done_before_a_target_failed_is_compared_and_told() {
    let (done, steps) = restore([(Action::Overwrite, ""), (Action::Create, "apply")]).await;
    assert_eq!(steps, "keep a, keep b, apply a, apply b, compare a");
    let error = done.unwrap_err();
    assert_eq!(error.code(), Code::StaleEpoch);
    assert_eq!(error.safety_files(), [std::path::PathBuf::from("a")]);
    assert!(error.to_string().ends_with("is saved in a; a was restored"), "{error}");
    // If nothing was changed, the error is returned unwrapped.
    let (done, steps) = restore([(Action::Create, "apply"), (Action::Create, "")]).await;
    assert_eq!(steps, "keep a, keep b, apply a");
    assert!(matches!(done, Err(RestoreError::Fenced(_))), "{done:?}");
}

/// A fake target that is native to one item kind or, with `None`, accepts copies of all items.
struct Taker(Option<ItemKind>);

impl Target for Taker {
    fn kind(&self) -> &'static str {
        "made-up"
    }

    fn knows(&self, policy: Policy) -> bool {
        policy == Policy::Fail
    }

    fn fit(&self, item: &Item) -> Fit {
        match self.0 {
            None => Fit::Copy,
            Some(kind) if kind == item.kind => Fit::Home,
            Some(_) => Fit::Never,
        }
    }

    fn plan<'a>(&'a self, _: &'a OpenedPoint, _: Request) -> Step<'a, Box<dyn Part + 'a>> {
        Box::pin(async move { Err(RestoreError::NothingMatches) })
    }
}

fn takers(kinds: &[Option<ItemKind>]) -> Vec<Box<dyn Target>> {
    kinds.iter().map(|kind| Box::new(Taker(*kind)) as Box<dyn Target>).collect()
}

#[test]
fn each_source_goes_to_the_target_of_its_kind_and_the_rest_to_who_takes_all() {
    let point = point(&[
        ("cluster", "about", ItemKind::File),
        ("cluster", "thing", ItemKind::Object),
        ("machine", "file", ItemKind::File),
        ("silent", "", ItemKind::File),
    ]);
    let shares = |kinds: &[Option<ItemKind>], chosen: Option<&str>| {
        let chosen = chosen.map(|source| BTreeSet::from([source.to_owned()]));
        let shares = share::shares(&point, chosen.as_ref(), &takers(kinds));
        let share = |share: BTreeSet<String>| share.into_iter().collect::<Vec<_>>().join(" ");
        shares.into_iter().map(share).collect::<Vec<_>>()
    };
    let objects = Some(ItemKind::Object);
    assert_eq!(shares(&[None], None), ["cluster machine silent"]);
    assert_eq!(shares(&[objects], None), ["cluster"]);
    assert_eq!(shares(&[None, objects], None), ["machine silent", "cluster"]);
    assert_eq!(shares(&[None, objects], Some("machine")), ["machine", ""]);
}

#[test]
fn a_policy_that_a_target_does_not_know_is_refused() {
    let targets = takers(&[None]);
    assert!(check_policy(Policy::Fail, &targets).is_ok());
    let refused = check_policy(Policy::Recreate, &targets).unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.to_string().contains("recreate"), "{refused}");
}
