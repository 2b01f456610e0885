//! Checks the rules that hold for the advice of every combination of reasons.

use std::collections::BTreeSet;

use super::*;
use crate::patterns::Patterns;
use crate::restore::plan_advice::patterns;

/// Shows each change by its name.
struct Echo;

impl AdviceReader for Echo {
    fn repeat(&self, change: &RequestChange) -> Option<String> {
        Some(format!("<{change:?}>"))
    }
}

fn advice(reasons: &[FailureReason]) -> String {
    let failures = Vec::from_iter(reasons.iter().copied().map(Failure::from));
    let items = failures.iter().map(|failure| (failure.reason.as_str(), failure));
    Advice::of_items(Operation::Restore, items, Some(Omission::default())).render(&Echo)
}

#[test]
fn permanent_failure_offers_only_everything_else() {
    for reason in [FailureReason::Invalid, FailureReason::Unrestorable] {
        let text = advice(&[reason, FailureReason::ControlWithheld, FailureReason::LeftPaused]);
        assert!(text.contains("cannot be restored") && text.contains("<Omit("), "{text}");
        assert!(!text.contains("<None>") && !text.contains("wait"), "{text}");
    }
}

#[test]
fn random_reasons_announce_losses_and_never_just_repeat() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..2000 {
        let reasons = random.choose_multiple(FailureReason::ALL.iter().copied(), 3);
        let text = advice(&reasons);
        for line in text.lines() {
            assert!(!line.contains("<None>") || line.contains(". Then <None>"), "{text}");
            let destroys = [
                "<AllowDataLoss",
                "(Overwrite)",
                "(Recreate)",
                "<Partial",
                "deletion has finished",
            ];
            let deletes_more = reasons.contains(&FailureReason::DeletionPostponed)
                && line.contains('<')
                && !line.contains("<Compare");
            if deletes_more || destroys.iter().any(|it| line.contains(it)) {
                let (first, _) = line.split_once("; ").unwrap_or_else(|| panic!("{line}"));
                assert!(
                    ["delet", "erase", "resumed", "stay off"].iter().any(|it| first.contains(it)),
                    "{line}"
                );
            }
        }
    }
}

#[test]
fn patterns_match_exactly_the_omitted_paths() {
    let mut random = fastrand::Rng::with_seed(1);
    let names = ["a", "a-b", "a.b", "[a]", "*", "-x", "b"];
    for _ in 0..300 {
        let mut path = || {
            let parts = [(); 3].map(|()| names[random.usize(..names.len())]);
            parts.join("/").into_bytes()
        };
        let omitted = Vec::from_iter((0..12).map(|_| path()));
        let kept: BTreeSet<_> =
            (0..12).map(|_| path()).filter(|it| !omitted.contains(it)).collect();
        let globs = patterns(&omitted, &kept);
        let compiled = Patterns::new(&globs).unwrap();
        assert!(omitted.iter().all(|path| compiled.matches(path)), "{globs:?}");
        assert!(!kept.iter().any(|path| compiled.matches(path)), "{globs:?}");
        assert!(!globs.iter().any(|glob| glob.starts_with('-')), "{globs:?}");
    }
}
