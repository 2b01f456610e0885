//! Checks the workspace architecture and code hygiene: package dependencies follow the layering
//! (invariant L1), and certain libraries are restricted to certain packages.

mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the workspace").to_owned()
}

/// Returns the direct dependencies of each workspace package, excluding dev and build dependencies.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let metadata = cargo_metadata::MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo metadata runs");
    metadata
        .packages
        .iter()
        .map(|package| {
            let names = package
                .dependencies
                .iter()
                .filter(|d| d.kind == cargo_metadata::DependencyKind::Normal)
                .map(|d| d.name.clone())
                .collect();
            (package.name.to_string(), names)
        })
        .collect()
}

const WORKSPACE_PACKAGES: [&str; 13] = [
    "proto",
    "proto-types",
    "bundle",
    "storage",
    "coordinator",
    "coordinator-core",
    "agent",
    "agent-archive",
    "agent-neuvector",
    "counterpart",
    "strongroom",
    "tests",
    "benches",
];

#[test]
fn invariant_l1_edges_between_packages_point_down_only() {
    let allowed: BTreeMap<&str, &[&str]> = BTreeMap::from([
        (
            "strongroom",
            &[
                "coordinator",
                "agent",
                "agent-archive",
                "agent-neuvector",
                "bundle",
                "proto",
                "proto-types",
            ][..],
        ),
        ("coordinator", &["coordinator-core", "storage", "proto", "proto-types"][..]),
        ("agent", &["agent-archive", "agent-neuvector", "bundle", "proto", "proto-types"][..]),
        ("agent-archive", &["proto-types"][..]),
        ("agent-neuvector", &["proto-types"][..]),
        // The fake NeuVector shares no code with the packages that are tested against it.
        ("counterpart", &[][..]),
        ("coordinator-core", &["proto-types"][..]),
        ("bundle", &["proto-types"][..]),
        ("storage", &["proto-types"][..]),
        ("proto", &["proto-types"][..]),
        ("proto-types", &[][..]),
    ]);
    let dependencies = dependencies();
    for (package, allowed) in allowed {
        let ours: BTreeSet<&str> = dependencies[package]
            .iter()
            .map(String::as_str)
            .filter(|name| WORKSPACE_PACKAGES.contains(name))
            .collect();
        let allowed: BTreeSet<&str> = allowed.iter().copied().collect();
        let extra: Vec<_> = ours.difference(&allowed).collect();
        assert!(extra.is_empty(), "{package} must not depend on {extra:?}");
    }
}

#[test]
fn invariant_l1_libraries_are_restricted_to_allowed_packages() {
    let doors: [(&str, &[&str]); 19] = [
        // Only `storage` accesses object stores, and it selects reqwest's TLS backend. The agent
        // uses reqwest for Vault and Consul.
        ("object_store", &["storage"]),
        ("reqwest", &["storage", "agent"]),
        ("croner", &["proto"]),
        // Only the agent uses the Kubernetes API.
        ("kube", &["agent"]),
        ("k8s-openapi", &["agent"]),
        ("openraft", &["coordinator", "storage"]),
        ("sled", &["storage", "agent"]),
        ("aes-gcm", &["bundle", "agent-archive", "agent-neuvector"]),
        ("hkdf", &["bundle"]),
        // `ring` provides SHA-256 for stored data. `sha2`, which zeroizes its state, is used for
        // secrets.
        ("ring", &["proto-types"]),
        ("sha2", &["bundle", "agent", "agent-archive", "agent-neuvector"]),
        ("hpke", &["bundle"]),
        // These split the recovery key, encode shares as text, and prompt for a share without echo.
        ("vsss-rs", &["bundle", "agent-archive"]),
        ("bech32", &["bundle"]),
        ("rpassword", &["strongroom"]),
        ("tonic", &["proto", "coordinator", "agent", "strongroom"]),
        ("ed25519-dalek", &["proto-types", "bundle"]),
        ("imbl", &["coordinator-core"]),
        ("rcgen", &["proto", "strongroom"]),
    ];
    let dependencies = dependencies();
    for (library, doors) in doors {
        for (package, names) in &dependencies {
            if ["tests", "counterpart", "benches"].contains(&package.as_str()) {
                continue;
            }
            assert!(
                !names.contains(library) || doors.contains(&package.as_str()),
                "{package} must not depend on {library}: only {doors:?} may"
            );
        }
    }
    // The pure logic packages must not perform I/O.
    for library in ["tokio", "tonic", "rustix", "tempfile", "getrandom", "tracing", "metrics"] {
        for package in ["coordinator-core", "bundle", "agent-archive", "agent-neuvector"] {
            assert!(!dependencies[package].contains(library), "{package} must not know {library}");
        }
    }
}

/// Returns the path and text of every Rust file under `directory`.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    walkdir::WalkDir::new(directory)
        .into_iter()
        .map(|entry| entry.expect("the tree is readable").into_path())
        .filter(|path| path.extension().is_some_and(|e| e == "rs"))
        .map(|path| {
            let text = std::fs::read_to_string(&path).expect("a source file is readable");
            (path, text)
        })
        .collect()
}

#[test]
fn invariant_l1_openraft_stays_in_the_raft_modules() {
    for (path, text) in sources(&root().join("coordinator/src")) {
        let shown = path.strip_prefix(root()).expect("below the root").display().to_string();
        let inside = shown.starts_with("coordinator/src/raft");
        assert!(
            inside || !text.contains("openraft::"),
            "{shown} names openraft: only coordinator/src/raft may"
        );
    }
}

/// Each directory in `agent/src/sources` is one source kind.
#[test]
fn tidy_source_kinds_stay_in_their_modules() {
    let knowing = [
        // The registries of source kinds and restore targets.
        "agent/src/sources.rs",
        "cli/src/commands/restore/targets.rs",
        // Kubernetes-only flags and commands.
        "cli/src/commands/restore/kubernetes.rs",
        "cli/src/commands/agent/rbac.rs",
        "cli/src/commands/restore/operands.rs",
        "agent/src/history/labels.rs",
        // Groups the commands by name.
        "cli/src/help.rs",
        // Commands for Consul snapshot files.
        "cli/src/commands/consul.rs",
        // Item display, and the example config.
        "agent/src/inspect.rs",
        "cli/src/dev/",
    ];
    let folders = std::fs::read_dir(root().join("agent/src/sources")).expect("listed");
    let folders = folders.map(|found| found.expect("listed").path()).filter(|path| path.is_dir());
    let kinds: Vec<PathBuf> = folders.collect();
    assert!(kinds.len() >= 3, "{kinds:?}");
    let mut signs = vec!["= ItemKind::Object".to_owned()];
    for kind in &kinds {
        let name = kind.file_name().expect("a name").to_string_lossy();
        let (first, rest) = name.split_at(1);
        signs.extend([format!("\"{name}\""), format!("{}{rest}Config", first.to_uppercase())]);
        signs.extend([format!("{name}::KIND"), format!("{name}::finding_kinds")]);
    }
    let mut found = Vec::new();
    for (path, text) in
        ["agent/src", "bundle/src", "cli/src"].iter().flat_map(|d| sources(&root().join(d)))
    {
        let shown = path.strip_prefix(root()).expect("below the root").display().to_string();
        let is_own = kinds.iter().any(|kind| path.with_extension("").starts_with(kind));
        if is_own || shown.ends_with("tests.rs") || knowing.iter().any(|k| shown.starts_with(k)) {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            if signs.iter().any(|sign| line.contains(sign)) {
                found.push(format!("{shown}: {}", line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "let the kind say it, in `Kind` or `Settings`: {found:#?}");
}

#[test]
fn tidy_no_banned_macros_in_product_code() {
    let banned = [
        (concat!("todo", "!("), "finish it"),
        (concat!("unimplemented", "!("), "finish it"),
        (concat!("FIX", "ME"), "fix it or file an issue"),
        (concat!("#[", "ignore"), "a test that does not run shows nothing"),
        (concat!("println", "!("), "write through the output module or tracing"),
    ];
    for package in ["proto", "bundle", "storage", "coordinator", "agent", "cli", "tests"] {
        for (path, text) in sources(&root().join(package)) {
            let shown = path.strip_prefix(root()).expect("below the root").display().to_string();
            if shown.ends_with("build.rs") || shown.contains("/target/") {
                continue;
            }
            let is_test = shown.contains("/tests/")
                || shown.contains("tests.rs")
                || shown.starts_with("tests/");
            for (word, remedy) in banned {
                // Tests may print skip reasons and measurements.
                if is_test && word.starts_with("print") {
                    continue;
                }
                assert!(!text.contains(word), "{shown} contains {word:?}: {remedy}");
            }
        }
    }
}

#[test]
fn tidy_tests_named_in_threat_model_exist() {
    let page = std::fs::read_to_string(root().join("docs/threat-model.md")).expect("readable");
    let mut tests = BTreeSet::new();
    for package in ["proto", "bundle", "storage", "coordinator", "agent", "cli", "tests"] {
        for (_, text) in sources(&root().join(package)) {
            let names = text.split("fn ").skip(1).filter_map(|rest| rest.split('(').next());
            tests.extend(names.map(str::to_owned));
        }
    }
    // Test names have at least four words. Among our other identifiers, only metrics and limits are
    // that long.
    let is_name = |word: &&str| {
        let mut letters = word.chars();
        letters.all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
            && word.matches('_').count() >= 3
            && !word.starts_with("strongroom_")
            && !word.ends_with("_max")
    };
    let named: Vec<&str> = page.split('`').skip(1).step_by(2).filter(is_name).collect();
    assert!(named.len() > 50, "the page names {} tests", named.len());
    let missing: Vec<&str> = named.into_iter().filter(|name| !tests.contains(*name)).collect();
    assert!(missing.is_empty(), "docs/threat-model.md names tests that are not there: {missing:?}");
}
