//! Tests for the text and JSON output of `strongroom restore`.

use backup::restore::{RestoreRun, RestoreStep};
use client::restore::TargetsView;
use serde_json::json;

use super::*;

const EVIL: &str = "a\u{1b}]0;title\u{7}\nrestored b@1 to /";
const SHOWN: &str = "a\\u{1b}]0;title\\u{7}\\nrestored b@1 to /";

#[test]
fn names_in_reports_have_control_characters_escaped() {
    let kept = Some(SafetyCopy::File(EVIL.into()));
    let report = TargetReport { kept, notes: vec!["a note".to_owned()], ..TargetReport::default() };
    let text = report_lines((EVIL, ""), EVIL, &report, 0, 0);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(
        lines,
        [
            &format!("restored {SHOWN} to {SHOWN}: 0 B written, 0 items compared, all equal"),
            "a note",
            &format!(
                "the overwritten data is saved, encrypted, in {SHOWN}; restore it with `strongroom \
                 restore --from FILE --to DIR`"
            ),
        ]
    );
}

#[test]
fn equal_is_reported_only_for_compared_items() {
    let item = |outcome| ItemReport::new("x", outcome, "");
    for (outcome, skipped, terminating, end) in [
        (ItemOutcome::Created, 0, 0, "1 item compared, all equal\n"),
        (ItemOutcome::Created, 2, 0, "1 item compared and equal\n"),
        (ItemOutcome::Created, 0, 2, "1 item compared, 2 terminating objects skipped\n"),
        (ItemOutcome::NotEqual, 0, 0, "1 item compared, 1 with problems\n"),
    ] {
        let report =
            TargetReport { items: vec![item(outcome)], compared: 1, ..TargetReport::default() };
        let text = report_lines(("a@1", ""), "b", &report, skipped, terminating);
        assert!(text.ends_with(end), "{text}");
    }
}

#[test]
fn a_run_whose_items_all_failed_is_not_called_restored() {
    for (other, compared, start) in [
        (ItemOutcome::Skipped, 0, "could not restore a@1"),
        (ItemOutcome::Created, 1, "restored a@1"),
    ] {
        let items = [ItemOutcome::Failed, other].map(|it| ItemReport::new("x", it, "")).into();
        let report = TargetReport { items, compared, ..TargetReport::default() };
        let text = report_lines(("a@1", ""), "b", &report, 0, 0);
        assert!(text.starts_with(start), "{text}");
    }
}

#[test]
fn a_plan_lists_attribute_changes() {
    let changes = ["mode 0755 -> 0700".to_owned(), "extended attribute user.\n is set".to_owned()];
    for (action, reason, changes, expected) in [
        (
            RestoreAction::Adjust,
            "attributes differ",
            &changes[..],
            "mode 0755 -> 0700, extended attribute user.\\n is set",
        ),
        (
            RestoreAction::Conflict,
            "attributes differ",
            &changes[..1],
            "attributes differ: mode 0755 -> 0700",
        ),
        (RestoreAction::Adjust, "attributes differ", &[], "attributes differ"),
        (
            RestoreAction::Skip,
            "its directory is something else",
            &[],
            "its directory is something else",
        ),
    ] {
        let planned = PlannedItemView {
            path: b"x",
            kind: "file",
            action,
            reason,
            cause: None,
            changes,
            bytes: 0,
            is_written: false,
            is_companion: false,
            is_fixed: false,
            left_out: None,
            wave: 0,
        };
        assert_eq!(reason_text(&planned), expected);
    }
}

/// A fake target of the given kind with a single item.
struct SingleItemTarget(&'static str);

impl TargetRestore for SingleItemTarget {
    fn target(&self) -> &'static str {
        self.0
    }

    fn destination(&self) -> String {
        "there".to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(std::iter::once(PlannedItemView {
            path: b"x",
            kind: "file",
            action: RestoreAction::Create,
            reason: "nothing is there",
            cause: Some("absent"),
            changes: &[],
            bytes: 3,
            is_written: true,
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
        _: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move { Ok(None) })
    }

    fn apply<'a>(&'a mut self, _: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move { Ok(()) })
    }

    fn compare<'a>(&'a mut self, _: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move { Ok(TargetReport::default()) })
    }
}

/// Scripts have parsed this JSON since the first release. Fields may be added but never removed.
#[test]
fn json_of_a_restore_keeps_its_form() {
    let outputs = || {
        let item = ItemReport {
            failure: None,
            path: "x".to_owned(),
            outcome: ItemOutcome::NotEqual,
            note: "content differs".to_owned(),
            wave: 0,
        };
        let details = json!({"owners": true}).as_object().cloned().unwrap_or_default();
        let difference = ItemDifference {
            path: "x".to_owned(),
            action: RestoreAction::Create,
            reason: "nothing is there".to_owned(),
            cause: Some("absent"),
            changes: vec!["file is made".to_owned()],
            text: None,
            rendered: backup::diff::RenderedChange::default(),
        };
        let report =
            TargetReport { items: vec![item], compared: 1, details, ..TargetReport::default() };
        RestoreTargetOutput { differences: Some(vec![difference]), report: Some(report) }
    };
    let asked = RestoreOutputOptions { is_dry_run: true, on_conflict: ConflictPolicy::Fail };
    let view = |kinds: &[&'static str], has_directory| {
        let part = |kind: &&'static str| Box::new(SingleItemTarget(kind)) as Box<dyn TargetRestore>;
        let plan = RestorePlan::of(kinds.iter().map(part).collect());
        let outputs: Vec<RestoreTargetOutput> = kinds.iter().map(|_| outputs()).collect();
        serde_json::to_value(TargetsView::of(&plan, &outputs, asked, has_directory)).unwrap()
    };
    let totals = json!({"create": 1, "overwrite": 0, "adjust": 0, "unchanged": 0, "skip": 0,
        "conflict": 0, "refused": 0, "bytes": 3});
    let item = |reason: &str| {
        json!([{"path": "x", "kind": "file", "action": "create", "reason": reason, "bytes": 3,
            "parent_only": false}])
    };
    let difference = |reason: &str| json!([{"path": "x", "action": "create", "reason": reason, "changes": ["file is made"]}]);
    assert_eq!(
        view(&["directory"], true),
        json!({"to": "there", "plan": {"totals": totals, "items": item("absent")},
            "diff": difference("absent"),
            "report": {"totals": totals, "bytes_written": 0, "safety_file": null, "compared": 1,
                "unequal": [{"path": "x", "what": "content differs"}], "owners": true}})
    );
    let other = |kind: &str| {
        json!({"target": kind, "to": "there", "totals": totals, "plan": item("nothing is there"),
            "diff": difference("nothing is there"),
            "report": {"objects": [{"path": "x", "outcome": "not-equal", "note": "content differs"}],
                "safety_file": null, "compared": 1, "bytes_written": 0, "owners": true}})
    };
    assert_eq!(view(&["kubernetes"], false), other("kubernetes"));
    assert_eq!(
        view(&["directory", "kubernetes"], true),
        json!({"targets": [other("directory"), other("kubernetes")]})
    );
}

#[test]
fn remarks_are_counted_and_deletions_are_never_left_out() {
    let report = TargetReport { remarks: vec!["a".into(), "b".into()], ..TargetReport::default() };
    assert!(
        report_lines(("a@1", ""), "to", &report, 0, 0)
            .ends_with("equal\n2 other notes, which -o wide shows\n")
    );
    let line = |label| PlanLine::new(label, "path", String::new(), &PlanValidation::default());
    let text =
        list_lines(["delete", "overwrite"].repeat(30).into_iter().map(line).collect(), false);
    assert_eq!(["delete", "overwrite", "10 more"].map(|it| text.matches(it).count()), [30, 20, 1]);
}
