//! Checks the documentation: every config key is documented, every page is in the summary, and all
//! links resolve.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tests::Cli;
use tests::cli::runbook::anchor;
use tests::host::binary::workspace;

/// The minimal agent config that is required before its sources are parsed.
const AGENT: &str = "cluster = \"harbour\"\ncoordinators = [\"127.0.0.1:1\"]\nstate_dir = \"state\"\n\
                     recovery_key = \"recovery\"\ntls = { ca = \"ca\", certificate = \"cert\", key = \"key\" }\n";

/// Returns the valid keys that the program lists in its error for the unknown key in `text`.
async fn valid_config_keys(file: &str, directory: &Path, text: &str) -> BTreeSet<String> {
    let path = directory.join(file);
    std::fs::write(&path, text).expect("written");
    let path = path.to_str().expect("test paths are UTF-8");
    let program = file.strip_suffix(".toml").expect("a config");
    let user_dir = directory.to_str().expect("test paths are UTF-8");
    let arguments = match program {
        "operator" => ["status", "--user-dir", user_dir].to_vec(),
        _ => [program, "run", "--config", path].to_vec(),
    };
    let (code, message) = Cli::without_user().run(&arguments).await.error();
    assert_eq!(code, "INVALID_CONFIG", "{text}: {message}");
    let (_, list) = message.split_once("nobody_knows").expect("it names the key");
    let (_, list) = ["valid keys are ", "expected "]
        .iter()
        .find_map(|before| list.split_once(before))
        .unwrap_or_else(|| panic!("{text}: {message}"));
    // Either all keys are quoted or none are.
    let list: String = match list.contains('`') {
        true => list.split('`').skip(1).step_by(2).collect::<Vec<_>>().join(","),
        false => list.lines().next().unwrap_or_default().to_owned(),
    };
    list.split(',').map(|word| word.trim().to_owned()).collect()
}

#[tokio::test]
async fn operations_every_key_of_the_config_files_is_explained() {
    let page = std::fs::read_to_string(workspace().join("docs/configuration.md")).expect("a page");
    let directory = tempfile::tempdir().expect("a directory can be made");
    for file in ["agent.toml", "coordinator.toml", "operator.toml"] {
        let (_, rest) =
            page.split_once(&format!("\n## {file}\n")).expect("a chapter for each file");
        let chapter = rest.split("\n## ").next().expect("its text");
        let sections: Vec<(&str, &str)> = chapter
            .split("\n### ")
            .skip(1)
            .filter_map(|section| section.split_once('\n'))
            .collect();
        let tables: BTreeSet<String> = sections
            .iter()
            .filter(|(heading, _)| heading.starts_with('['))
            .map(|(heading, _)| heading.trim_matches(['[', ']']).to_owned())
            .collect();
        assert!(!sections.is_empty(), "{file}");
        for (heading, text) in sections {
            // A heading ends with `kind = ...` if its keys apply to only one kind.
            let (heading, kind) = heading.split_once(" kind = ").unwrap_or((heading, ""));
            let table = heading.trim_matches(['[', ']']);
            let above = match heading.starts_with('[') {
                false => String::new(),
                _ if heading == "[[sources]]" => {
                    let kind = if kind.is_empty() { "\"directory\"" } else { kind };
                    format!("{AGENT}{heading}\nkind = {kind}\n")
                }
                // A nested table belongs to the preceding source.
                true if table.starts_with("sources.") => {
                    format!("{AGENT}[[sources]]\nkind = \"kubernetes\"\n{heading}\n")
                }
                true => format!("{heading}\n"),
            };
            let mut expected =
                valid_config_keys(file, directory.path(), &format!("{above}nobody_knows = 1\n"))
                    .await;
            // Nested tables have their own sections.
            let inner = |key: &String| match above.is_empty() {
                true => tables.contains(key),
                false => tables.contains(&format!("{table}.{key}")),
            };
            expected.retain(|key| !inner(key));
            if heading == "[[sources]]" {
                let is_common = |key: &String| ["kind", "name", "interval"].contains(&key.as_str());
                expected.retain(|key| is_common(key) == kind.is_empty());
            }
            let rows = text.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
            let explained: BTreeSet<String> = rows.map(|(key, _)| key.to_owned()).collect();
            assert_eq!(explained, expected, "{file}, {heading}");
        }
    }
}

/// Returns the paths of all documentation pages.
pub(super) fn pages() -> Vec<PathBuf> {
    let root = workspace();
    let docs = walkdir::WalkDir::new(root.join("docs")).into_iter();
    let docs = docs.map(|entry| entry.expect("the pages are readable").into_path());
    let more = ["README.md", "CHANGELOG.md", "benches/README.md", "deploy/examples/README.md"];
    docs.filter(|path| path.extension().is_some_and(|end| end == "md"))
        .chain(more.map(|name| root.join(name)))
        .collect()
}

#[test]
fn tidy_summary_lists_every_page() {
    let docs = workspace().join("docs");
    let summary = std::fs::read_to_string(docs.join("SUMMARY.md")).expect("SUMMARY.md exists");
    let missing: Vec<String> = pages()
        .iter()
        .filter_map(|page| page.strip_prefix(&docs).ok())
        .map(|page| page.display().to_string())
        .filter(|page| page != "SUMMARY.md" && !summary.contains(&format!("]({page})")))
        .collect();
    assert!(missing.is_empty(), "add these pages to docs/SUMMARY.md: {missing:?}");
}

/// Returns the anchors of a page's headings. Duplicate headings get a numeric suffix.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut is_code = false;
    for line in text.lines() {
        is_code ^= line.trim_start().starts_with("```");
        let heading = line.trim_start_matches('#');
        if is_code || heading.len() == line.len() {
            continue;
        }
        let name = anchor(heading);
        let others = (1..).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.clone()).chain(others).find(|name| !found.contains(name));
        found.extend(free);
    }
    found
}

#[test]
fn tidy_links_between_pages_resolve() {
    let mut seen = 0;
    for page in pages() {
        let text = std::fs::read_to_string(&page).expect("a page can be read");
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.parent().expect("a directory").join(file),
            };
            let shown = page.display();
            assert!(target.exists(), "{shown}: there is no {file}");
            if !heading.is_empty() {
                let there = anchors(&std::fs::read_to_string(&target).expect("a page"));
                assert!(there.contains(heading), "{shown}: {file} has no #{heading}: {there:?}");
            }
            seen += 1;
        }
    }
    assert!(seen > 100, "{seen}");
}

/// Covers the links that the binary, the charts and the alerts print.
#[test]
fn tidy_links_to_the_manual_resolve() {
    let mut seen = 0;
    let is_product = |entry: &walkdir::DirEntry| {
        let name = entry.file_name().to_string_lossy();
        entry.depth() == 0
            || !name.starts_with('.') && !["docs", "target", "tests"].contains(&&*name)
    };
    for entry in walkdir::WalkDir::new(workspace()).into_iter().filter_entry(is_product) {
        let file = entry.expect("the tree is readable").into_path();
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let is_part = |it: char| it.is_ascii_alphanumeric() || "/-_.#".contains(it);
        let starts = text.match_indices("docs/").map(|it| it.0 + "docs/".len());
        for start in starts.chain(text.match_indices("/operations/").map(|it| it.0 + 1)) {
            let link = text[start..].split(|it| !is_part(it)).next().unwrap_or_default();
            let link = link.trim_end_matches('.');
            let (page, heading) = link.split_once('#').unwrap_or((link, ""));
            if Path::new(page).extension().is_some_and(|it| it == "md") {
                let page = std::fs::read_to_string(workspace().join("docs").join(page));
                let exists =
                    page.is_ok_and(|it| heading.is_empty() || anchors(&it).contains(heading));
                assert!(exists, "{}: docs/{link} does not exist", file.display());
                seen += 1;
            }
        }
    }
    assert!(seen > 100, "{seen}");
}

/// The tests in `tests/pods` run the guide, and so every command and flag of the quick start.
#[test]
fn tidy_quick_start_is_six_commands_of_the_guide() {
    let commands = |page: &str, blocks_max: usize| -> Vec<BTreeSet<String>> {
        let text = std::fs::read_to_string(workspace().join(page)).expect("a page");
        let text = text.replace("registry.example.com", "REGISTRY");
        let blocks = tests::cli::runbook::blocks(&text).into_iter().take(blocks_max);
        let script: String = blocks.map(|block| block.text.replace("\\\n", "")).collect();
        script.lines().map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
    };
    let (quick_start, guide) = (commands("README.md", 1), commands("docs/start.md", usize::MAX));
    assert!((1..=6).contains(&quick_start.len()), "{quick_start:?}");
    for command in &quick_start {
        assert!(guide.iter().any(|it| command.is_subset(it)), "the guide lacks {command:?}");
    }
}
