//! Runs the manual's marked examples against the demo, and compares their output with the pages.
//!
//! An example is a `console` block that follows the line in [`MARKER`]. A command starts with `$ `,
//! and the lines below it are its standard output and standard error. `...` matches any number
//! of lines, or of words within a line. Spacing, times, IDs and sizes are not compared.
//!
//! All examples share one demo, so they must not create backups or depend on another page.

use serde_json::Value;
use tests::host::binary::workspace;
use tests::servers::peers;
use tests::skip::skip;
use tests::wait::until_true;

use super::dev::{
    DEFAULT_PORTS, read_until, run_in_shell, start_dev, stop_dev, suggested_commands,
};

const MARKER: &str = "<!-- Checked against the demo. -->";
const ELISION: &str = "...";
/// Replaces the words that differ between runs.
const VARIABLE: &str = "<variable>";
/// The number of backups that the demo makes when it starts.
const DEMO_BACKUPS: u64 = 16;

/// A command from the manual, with the output that the page shows.
struct Example {
    page: String,
    command: String,
    output: String,
}

#[tests::second_tier]
async fn manual_shows_the_output_of_the_demo() {
    if let Err(reason) = peers::program("kubectl") {
        return skip("manual_shows_the_output_of_the_demo", &reason);
    }
    let examples = examples();
    assert!(examples.len() >= 15, "only {} examples are marked", examples.len());
    let _ports = DEFAULT_PORTS.lock().await;
    // Each of the four clusters has at most one scheduled backup per hour.
    for _ in 0..5 {
        if let Some(differences) = compare_with_new_demo(&examples).await {
            assert!(differences.is_empty(), "{}", differences.join("\n"));
            return;
        }
    }
    panic!("the demo never had {DEMO_BACKUPS} backups. Does an example create one?");
}

/// Describes each example whose output differs. Returns `None` if a scheduled backup has changed
/// the demo's history.
async fn compare_with_new_demo(examples: &[Example]) -> Option<Vec<String>> {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let (dev, mut lines) = start_dev(directory.path(), &[]);
    let printed = read_until(&mut lines, "Ctrl-C ").await;
    let state = format!("export TZ=UTC XDG_STATE_HOME='{}'", directory.path().display());
    let setup = [&suggested_commands(&printed)[..2], &[&state]].concat().join("\n");
    let clusters = async || {
        let status = run_in_shell(&[&setup, "strongroom status -o json"]).await;
        let status: Value = serde_json::from_str(&status).expect("JSON");
        (
            status["clusters"].as_array().expect("a list").clone(),
            status["clusters_with_loss"].clone(),
        )
    };
    until_true(
        "the demo has applied its policies, run its drills and reported its loss",
        async || {
            let (clusters, with_loss) = clusters().await;
            let mut protections = clusters.iter().map(|it| &it["cluster"]["protection"]);
            with_loss[0] == "prod-eu"
                && protections.all(|it| {
                    it["status"] == "applied"
                        && it["drill_interval_ms"].is_null() == it["last_drill"].is_null()
                })
        },
    )
    .await;

    let mut differences = Vec::new();
    for Example { page, command, output } in examples {
        // An example fails if and only if it shows an error.
        let expect = if output.contains("error") { "!" } else { "" };
        let script = format!("{expect} ({command}) 2>&1 || echo '(unexpected exit code)'");
        let actual = run_in_shell(&[&setup, &script]).await;
        if !is_shown_as(&actual, output) || actual.contains("(unexpected exit code)") {
            differences
                .push(format!("{page} shows:\n$ {command}\n{output}\nbut it prints:\n{actual}"));
        }
    }
    let backups: u64 = clusters().await.0.iter().filter_map(|it| it["points"].as_u64()).sum();
    stop_dev(dev, lines).await;
    (backups == DEMO_BACKUPS).then_some(differences)
}

/// Returns the marked examples of all pages, in the order in which each page shows them.
fn examples() -> Vec<Example> {
    let mut examples = Vec::new();
    for entry in walkdir::WalkDir::new(workspace().join("docs")).sort_by_file_name() {
        let path = entry.expect("the pages are readable").into_path();
        if path.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        let page = path.display().to_string();
        let text = std::fs::read_to_string(&path).expect("a page can be read");
        for rest in text.replace("\\\n", "").split(&format!("\n{MARKER}\n")).skip(1) {
            let block = rest.strip_prefix("```console").and_then(|it| it.split_once("\n```"));
            let (block, _) = block.unwrap_or_else(|| panic!("{page}: a marker has no block"));
            for example in block.split("\n$ ").skip(1) {
                let (command, output) = example.split_once('\n').unwrap_or((example, ""));
                let (command, output) = (command.to_owned(), output.to_owned());
                examples.push(Example { page: page.clone(), command, output });
            }
        }
    }
    examples
}

/// Returns whether `shown` is `actual`, apart from elisions and the words that vary.
fn is_shown_as(actual: &str, shown: &str) -> bool {
    let lines = |text: &str| -> Vec<Vec<String>> {
        text.lines().map(stable_words).filter(|words| !words.is_empty()).collect()
    };
    matches(&lines(actual), &lines(shown), &|line| line == &[ELISION], &|actual, shown| {
        matches(actual, shown, &|word| word == ELISION, &String::eq)
    })
}

/// Compares two sequences. An elision in `shown` matches any number of elements.
fn matches<T>(
    actual: &[T],
    shown: &[T],
    is_elision: &dyn Fn(&T) -> bool,
    is_equal: &dyn Fn(&T, &T) -> bool,
) -> bool {
    let Some((first, rest)) = shown.split_first() else { return actual.is_empty() };
    let rest_matches = |skipped: usize| matches(&actual[skipped..], rest, is_elision, is_equal);
    if is_elision(first) {
        return (0..=actual.len()).any(rest_matches);
    }
    actual.first().is_some_and(|it| is_equal(it, first)) && rest_matches(1)
}

/// Splits a line into words, and replaces each run of times, IDs and sizes with [`VARIABLE`].
fn stable_words(line: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in line.split_whitespace() {
        let bare = word.trim_matches(|c: char| c.is_ascii_punctuation());
        let is_size_unit = ["B", "KiB", "MiB", "GiB"].contains(&bare);
        // A range of times is printed as one time if both are in the same second.
        let is_range = word == "to" && words.last().is_some_and(|last| last == VARIABLE);
        if is_size_unit {
            words.pop();
        }
        let is_variable = is_size_unit || is_range || is_time_or_id(bare);
        words.push(if is_variable { VARIABLE } else { word }.to_owned());
        words.dedup_by(|next, last| next == VARIABLE && last == VARIABLE);
    }
    words
}

/// Recognizes `2027-01-04`, `21:01:46`, `1min43s` and `157fd43d`, and also addresses and versions.
fn is_time_or_id(word: &str) -> bool {
    let rest = word.replace(|c: char| c.is_ascii_digit(), "");
    let is_time = ["--", ":", "::", "..", "...:", "ms", "s", "min", "mins"].contains(&&*rest);
    let is_id = word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit());
    (is_time && rest != word) || is_id
}

#[test]
fn manual_output_ignores_only_variable_and_elided_text() {
    let actual =
        "plan\n  6 to create; 1.6 KiB\nprod-eu@5 at 2027-01-04 21:01:46 (3s ago)\n`undo 157fd43d`";
    for (shown, expected) in [
        (
            "plan\n6 to create; 980 B\nprod-eu@5 at 2028-02-02 09:00:00 (2min ago)\n`undo 00aa11bb`",
            true,
        ),
        ("...\n6 to ...\n...", true),
        ("...\n7 to ...\n...", false),
        ("...\nprod-eu@6 ...\n...", false),
        ("plan\n6 to create; 1.6 KiB", false),
        ("...\nplan\nplan\n...", false),
    ] {
        assert_eq!(is_shown_as(actual, shown), expected, "{shown}");
    }
}
