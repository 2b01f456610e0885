//! Tests `strongroom explain`, the finding and error code tables, and the generated
//! `docs/findings.md`.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use cli::finding_kinds::{self, FindingReporter, severities};
use proto_types::{Code, FindingEnd, FindingKind, Severity};

use crate::run;

/// Environment variable that makes the tests regenerate the documentation pages.
const WRITE_PAGES_ENV: &str = "STRONGROOM_WRITE_PAGES";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("cli/ is in the workspace").to_owned()
}

#[test]
fn explain_works_offline_and_suggests_fixes() {
    let ran = run(["explain", "source-unreadable"]);
    assert_eq!((ran.code, &*ran.stderr), (0, ""));
    for expected in
        ["source-unreadable (finding): critical\n", "skipped.txt", "journalctl -u strongroom-agent"]
    {
        assert!(ran.stdout.contains(expected), "{expected}: {}", ran.stdout);
    }
    let ran = run(["explain", "error[TIME_FROZEN]:"]);
    assert!(ran.stdout.contains("`strongroom fleet confirm-time`"), "{}", ran.stdout);

    let all = run(["explain"]).stdout;
    let first = |line: &str| line.split("  ").next().unwrap_or_default().to_owned();
    let listed: BTreeSet<String> = all.lines().map(first).collect();
    assert!(finding_kinds::all().all(|(_, kind)| listed.contains(kind.name)), "{all}");
    assert!(Code::ALL.iter().all(|code| listed.contains(code.as_str())), "{all}");

    let ran = run(["explain", "agent-silent", "--output", "json"]);
    let value: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    let finding = &value["findings"][0];
    assert_eq!(
        (&finding["severity"], &finding["told_by"]),
        (&"warning".into(), &"coordinator".into())
    );
    assert_eq!(finding["otherwise"][0]["severity"], "critical");
    assert_eq!(value["codes"], serde_json::json!([]));

    let ran = run(["explain", "NOT_EQUL"]);
    assert_eq!(ran.code, 5);
    assert!(ran.stderr.contains("`strongroom explain not-equal`"), "{}", ran.stderr);
}

#[test]
fn findings_have_unique_entries_with_a_remedy() {
    let mut names = BTreeSet::new();
    for (_, kind) in finding_kinds::all() {
        let FindingKind { name, meaning, remedy, .. } = *kind;
        assert!(names.insert(name), "{name} is there twice");
        let is_letter = |c: char| c.is_ascii_lowercase() || c == '-';
        assert!(name.len() <= 64 && name.chars().all(is_letter), "{name}");
        assert!(meaning.ends_with('.') && !meaning.contains("  "), "{name}: {meaning}");
        assert!(!remedy.ends_with('.') && remedy.len() <= 512, "{name}: {remedy}");
        let first = finding_kinds::first_sentence(meaning);
        assert!(first.len() <= 120, "{name}: the first sentence stands alone in a list: {first}");
        let by_person = kind.end != FindingEnd::ByItself;
        assert!(!by_person || remedy.contains("clear"), "{name}: {remedy}");
    }
    for code in Code::ALL {
        assert!(!names.contains(&*code.as_str().to_lowercase().replace('_', "-")), "{code}");
        assert!(code.meaning().ends_with('.') && !code.remedy().ends_with('.'), "{code}");
        assert!(finding_kinds::first_sentence(code.meaning()).len() <= 140, "{code}");
    }
}

/// Returns the path and non-test code of each agent and coordinator source file.
fn sources() -> Vec<(String, String)> {
    let rooms = ["agent/src", "backup/src", "sources", "coordinator/src", "coordinator/core/src"];
    let rooms =
        [&rooms[..], &["coordinator/messages/src", "proto/types/src/shared_finding_kinds.rs"]]
            .concat();
    let files = rooms.iter().flat_map(|room| walkdir::WalkDir::new(root().join(room)));
    let files = files.map(|entry| entry.expect("the tree is readable").into_path());
    let files = files.filter(|path| path.extension().is_some_and(|end| end == "rs"));
    let files = files.filter(|path| !path.to_string_lossy().ends_with("tests.rs"));
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).expect("a source file is readable");
        let text = text.split("\n#[cfg(test)]\nmod tests").next().unwrap_or_default().to_owned();
        let path = path.strip_prefix(root()).expect("below the root").display().to_string();
        (path, text)
    };
    files.map(read).collect()
}

/// A finding built from a struct literal could have a kind that is not in the tables.
#[test]
fn findings_are_raised_only_through_table_entries() {
    // These files define the rows and messages, or convert findings received from other components.
    let by_hand = [
        "backup/src/source/findings.rs",
        // An acceptance is stored as a finding, but is never shown as one.
        "coordinator/core/src/checklist.rs",
        "coordinator/core/src/codec/commands.rs",
        "coordinator/core/src/command/findings.rs",
        "coordinator/core/src/handlers/findings.rs",
        "coordinator/core/src/handlers/losses.rs",
        "coordinator/core/src/handlers/notifications.rs",
        "coordinator/core/src/state/query.rs",
        "coordinator/core/src/model/findings.rs",
        "coordinator/core/src/command/finding_handle.rs",
        "coordinator/messages/src/lib.rs",
        "coordinator/src/service/backup/findings.rs",
        "coordinator/src/service/fleet/mod.rs",
        "coordinator/src/service/fleet/lists.rs",
    ];
    let sources = sources();
    for (path, text) in &sources {
        let makes = [" FindingKey {", " RaiseFinding {", "(RaiseFinding {", "v1::Finding {"];
        // A return type or a pattern is not a struct literal.
        let mut lines = text.lines().filter(|it| !it.contains("-> ") && !it.contains(".. } = "));
        let made = lines.find(|line| makes.iter().any(|make| line.contains(make)));
        let is_known = by_hand.contains(&path.as_str());
        assert!(
            made.is_none() || is_known,
            "{path}: raise it by an entry of finding_kinds: {made:?}"
        );
    }
    // An unused entry would document a finding that is never raised.
    let uses: String = sources
        .iter()
        .filter(|(path, _)| !path.contains("finding_kinds"))
        .map(|(_, text)| text.as_str())
        .collect();
    let words: BTreeSet<&str> =
        uses.split(|c: char| !(c.is_ascii_uppercase() || c == '_')).collect();
    let tables = sources.iter().filter(|(path, _)| path.contains("finding_kinds"));
    let entries = tables.flat_map(|(_, text)| text.lines()).filter_map(|line| {
        let (constant, rest) = line.trim().split_once(" = \"")?;
        // Descriptions and remedies may quote config keys.
        let is_constant = constant.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        is_constant.then_some((constant, rest.split('"').next()?))
    });
    let entries: Vec<_> = entries.collect();
    assert_eq!(entries.len(), finding_kinds::all().count(), "a table is joined nowhere");
    for (constant, name) in entries {
        assert!(words.contains(constant), "nobody raises {name}");
    }
}

#[test]
fn findings_page_matches_the_tables() {
    check_generated_page("docs/findings.md", &page());
}

/// Checks that a page has the generated text, or writes it if `STRONGROOM_WRITE_PAGES` is set.
pub(crate) fn check_generated_page(name: &str, generated: &str) {
    let path = root().join(name);
    if std::env::var_os(WRITE_PAGES_ENV).is_some() {
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("it can be created");
        std::fs::write(&path, generated).expect("the page can be written");
        return;
    }
    let page = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(page == generated, "{name} is out of date: run this test with {WRITE_PAGES_ENV}=1");
}

fn page() -> String {
    let mut page = String::from(
        "# Findings and error codes

<!-- Generated from the source. To update it, run: STRONGROOM_WRITE_PAGES=1 cargo test -p strongroom --test it findings_page -->

A *finding* is a problem or condition in the fleet that needs your attention. `strongroom finding list`
shows the active findings with advice for each. `strongroom explain KIND` prints an entry of this page,
and works offline.

- **Findings by severity**: [critical](#critical), [warning](#warning), [info](#info)
- **[Error codes](#error-codes)** used by the CLI, the logs and the gRPC API

Most findings clear automatically when their cause is fixed. To clear one manually, pass the cluster
or node and the subject that `finding list` shows:

```
strongroom finding clear --kind source-emptied --cluster harbour --subject vault
```

The entries refer to logs and directories. A standard installation uses these:

",
    );
    page.push_str("| Component | Log | Directory |\n| --- | --- | --- |\n");
    for (who, teller) in
        [("Coordinator", FindingReporter::Coordinator), ("Agent", FindingReporter::Agent)]
    {
        let logs = teller.logs().iter().map(|log| format!("`{log}`")).collect::<Vec<_>>();
        let (key, directory) = teller.directory();
        let _ = writeln!(
            page,
            "| {who} | {} | `{key}`: `{directory}` |",
            logs.join(", or in Kubernetes ")
        );
    }
    for (severity, what) in [
        (Severity::Critical, "A restore would fail, or data is at risk."),
        (Severity::Warning, "Action is needed soon."),
        (Severity::Info, "No immediate action is needed."),
    ] {
        let name = severity.as_str();
        let _ = write!(page, "\n## {}{}\n\n{what}\n", name[..1].to_uppercase(), &name[1..]);
        for (_, kind) in finding_kinds::all().filter(|(_, kind)| kind.severity == severity) {
            page.push_str(&section(kind));
        }
    }
    page.push_str(
        "
## Error codes

Errors are printed as `error[CODE]: message`. The message has the details of the specific failure, and
the error code determines the exit code.

| Error code | Exit code | Meaning | Fix |
| --- | --- | --- | --- |
",
    );
    let mut codes = Code::ALL.to_vec();
    codes.sort_by_key(|code| code.exit_code());
    for code in codes {
        let (exit, remedy) = (code.exit_code(), linked(code.remedy()));
        let _ = writeln!(page, "| `{code}` | {exit} | {} | {remedy} |", code.meaning());
    }
    page
}

fn section(kind: &FindingKind) -> String {
    let mut text = format!("\n### `{}`\n\n{}\n", kind.name, wrapped(kind.meaning));
    if !kind.otherwise.is_empty() {
        let all = severities(kind);
        let _ = write!(text, "\n- **Severity**: {all}\n");
    } else {
        text.push('\n');
    }
    let _ = writeln!(text, "{}", wrapped(&format!("- **Fix**: {}", linked(kind.remedy))));
    match kind.end {
        FindingEnd::ByItself => {}
        FindingEnd::ByPerson => text.push_str("- **Clears**: only manually\n"),
        FindingEnd::Either => {
            text.push_str(
                "- **Clears**: automatically, or manually if the condition is intended\n",
            );
        }
    }
    text
}

/// Converts documentation paths to Markdown links.
fn linked(text: &str) -> String {
    let link = |word: &str| {
        let path = word.trim_end_matches([',', ';', '.']);
        let rest = &word[path.len()..];
        match path
            .strip_prefix("docs/")
            .filter(|path| path.ends_with(".md") || path.contains(".md#"))
        {
            Some(path) => format!("[{path}]({path}){rest}"),
            None => word.to_owned(),
        }
    };
    text.split(' ').map(link).collect::<Vec<_>>().join(" ")
}

/// Wraps text at 100 characters and indents the continuation lines of a list item.
fn wrapped(text: &str) -> String {
    let indent = if text.starts_with("- ") { "  " } else { "" };
    let (mut lines, mut line) = (String::new(), String::new());
    for word in text.split(' ') {
        if !line.trim().is_empty() && line.chars().count() + 1 + word.chars().count() > 100 {
            let _ = writeln!(lines, "{line}");
            line = indent.to_owned() + word;
        } else {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines + &line
}
