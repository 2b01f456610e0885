//! Checks the workspace architecture and code hygiene: package dependencies follow the layering
//! (invariant L1), and certain libraries are restricted to certain packages.

mod cycles;
mod error_flags;
mod operations;
mod pages;
mod platforms;
mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the workspace").to_owned()
}

fn packages() -> Vec<cargo_metadata::Package> {
    let mut command = cargo_metadata::MetadataCommand::new();
    command.manifest_path(root().join("Cargo.toml")).no_deps();
    command.exec().expect("cargo metadata runs").packages
}

/// Returns the direct dependencies of each workspace package, excluding dev and build dependencies.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    packages()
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

/// Packages that only test or measure the product. The dependency rules do not apply to them.
const TEST_PACKAGES: [&str; 7] = [
    "tests",
    "test-client-core",
    "test-macros",
    "test-features",
    "benches",
    "storage-testing",
    "strongroom-fuzz",
];

#[test]
fn invariant_l1_edges_between_packages_point_down_only() {
    let formats = ["vault-format", "neuvector-format"];
    let kinds = ["source-directory", "source-kubernetes", "source-vault", "source-neuvector"];
    let backup = ["backup", "bundle", "proto", "proto-types"];
    let server_source = [&backup[..], &["source-http", "source-kubernetes"]].concat();
    let sources = [&backup[..], &kinds, &["source-http"]].concat();
    let agent = [&sources[..], &["sources"]].concat();
    // Reading a bucket without coordinators needs only these, which use neither Raft nor sled.
    let bucket_reader = ["coordinator-core", "coordinator-messages", "storage-bucket"];
    let coordinator_files = ["coordinator-config", "coordinator-policy", "coordinator-snapshot"];
    let servers = ["agent", "coordinator"];
    let client = [&agent[..], &formats, &bucket_reader, &coordinator_files, &servers].concat();
    let state = ["coordinator-core", "proto", "proto-types"];
    let coordinator =
        [&state[..], &coordinator_files, &["coordinator-messages", "storage"]].concat();
    let cli = [&agent[..], &formats, &["agent", "coordinator", "strongroom-client", "ui"]].concat();
    let allowed: BTreeMap<&str, Vec<&str>> = BTreeMap::from([
        ("strongroom", cli),
        ("ui", vec!["strongroom-client", "backup", "proto", "proto-types"]),
        ("strongroom-client", client),
        ("coordinator", coordinator),
        ("coordinator-config", [&state[..], &["storage-bucket"]].concat()),
        ("coordinator-messages", state.to_vec()),
        ("coordinator-policy", state.to_vec()),
        ("coordinator-snapshot", state.to_vec()),
        ("agent", agent),
        ("sources", sources),
        ("source-neuvector", [&server_source[..], &["neuvector-format"]].concat()),
        ("source-vault", [&server_source[..], &["vault-format"]].concat()),
        // The Kubernetes source recognizes NeuVector's store Secret.
        ("source-kubernetes", [&backup[..], &["neuvector-format"]].concat()),
        ("source-directory", backup.to_vec()),
        ("source-http", [&backup[..], &["vault-format"]].concat()),
        ("backup", vec!["bundle", "proto", "proto-types"]),
        ("vault-format", vec!["proto-types"]),
        ("neuvector-format", vec!["proto-types"]),
        // The fake NeuVector shares no code with the packages that are tested against it.
        ("neuvector-mock", vec![]),
        ("coordinator-core", vec!["proto-types"]),
        ("bundle", vec!["proto-types"]),
        ("storage", vec!["storage-bucket", "proto-types"]),
        ("storage-bucket", vec!["proto-types"]),
        ("proto", vec!["proto-macros", "proto-types"]),
        ("proto-macros", vec![]),
        ("proto-types", vec![]),
    ]);
    let dependencies = dependencies();
    for (package, names) in &dependencies {
        if TEST_PACKAGES.contains(&package.as_str()) {
            continue;
        }
        let allowed = allowed.get(package.as_str());
        let allowed =
            allowed.unwrap_or_else(|| panic!("list the allowed dependencies of {package}"));
        let ours = names.iter().filter(|name| dependencies.contains_key(*name));
        let extra: Vec<_> = ours.filter(|name| !allowed.contains(&name.as_str())).collect();
        assert!(extra.is_empty(), "{package} must not depend on {extra:?}");
    }
}

#[test]
fn invariant_l1_libraries_are_restricted_to_allowed_packages() {
    let allowed: [(&str, &[&str]); 23] = [
        // Only the user's own process serves web pages.
        ("axum", &["ui"]),
        // Only `storage-bucket` accesses object stores, and it selects reqwest's TLS backend.
        // `source-http` uses reqwest for Vault and Consul, and `proto` for notifications and SSO.
        ("object_store", &["storage-bucket"]),
        ("reqwest", &["storage-bucket", "source-http", "proto"]),
        ("croner", &["proto"]),
        // Only `source-kubernetes` calls the Kubernetes API. The others read Secrets through it.
        ("kube", &["source-kubernetes"]),
        ("k8s-openapi", &["source-kubernetes", "source-vault", "source-neuvector", "agent"]),
        ("openraft", &["coordinator", "storage"]),
        ("sled", &["storage", "agent"]),
        ("aes-gcm", &["bundle", "vault-format", "neuvector-format"]),
        ("hkdf", &["bundle"]),
        // `ring` provides SHA-256 for stored data. `sha2`, which zeroizes its state, is used for
        // secrets. The coordinator checks ID tokens and signs notifications with `ring`.
        ("ring", &["proto-types", "coordinator"]),
        (
            "sha2",
            &[
                "bundle",
                "backup",
                "source-directory",
                "source-kubernetes",
                "agent",
                "vault-format",
                "neuvector-format",
            ],
        ),
        ("hpke", &["bundle"]),
        // These split the recovery key, encode shares as text, and prompt for a share without echo.
        ("vsss-rs", &["bundle", "vault-format"]),
        ("bech32", &["bundle"]),
        ("rpassword", &["strongroom"]),
        // Only the CLI parses arguments and draws on a terminal.
        ("clap", &["strongroom"]),
        ("comfy-table", &["strongroom"]),
        ("indicatif", &["strongroom"]),
        ("tonic", &["proto", "coordinator", "backup", "agent", "strongroom-client", "strongroom"]),
        ("ed25519-dalek", &["proto-types", "bundle"]),
        ("imbl", &["coordinator-core"]),
        ("rcgen", &["proto", "strongroom-client"]),
    ];
    let dependencies = dependencies();
    for (library, allowed) in allowed {
        for (package, names) in &dependencies {
            if TEST_PACKAGES.contains(&package.as_str()) || package == "neuvector-mock" {
                continue;
            }
            assert!(
                !names.contains(library) || allowed.contains(&package.as_str()),
                "{package} must not depend on {library}: only {allowed:?} may"
            );
        }
    }
    // The pure logic packages must not perform I/O.
    for library in ["tokio", "tonic", "rustix", "tempfile", "getrandom", "tracing", "metrics"] {
        for package in ["coordinator-core", "bundle", "vault-format", "neuvector-format"] {
            assert!(
                !dependencies[package].contains(library),
                "{package} must not depend on {library}"
            );
        }
    }
}

/// Returns the packages that `cargo tree` lists, each with its features.
fn features(arguments: &[&str]) -> BTreeSet<String> {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--prefix=none", "--format={p} [{f}]"]).args(arguments);
    let output = cargo.current_dir(root()).output().expect("cargo tree runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|l| l.replace(" (*)", "")).collect()
}

/// `tests/client-core` checks that this configuration compiles.
#[test]
fn invariant_l1_client_core_links_no_server() {
    for package in ["strongroom-client", "test-client-core"] {
        let tree = features(&["--edges=normal", "--no-default-features", "--package", package]);
        let names: Vec<&str> = tree.iter().filter_map(|line| line.split(' ').next()).collect();
        assert!(names.contains(&"storage-bucket"), "{names:?}");
        for server in ["agent", "coordinator", "storage", "openraft", "sled"] {
            assert!(!names.contains(&server), "{package} links {server} without `server`");
        }
    }
}

#[test]
fn tidy_run_and_test_share_one_build() {
    let run = features(&["--edges=normal,no-proc-macro"]);
    let test = features(&["--edges=normal,dev,no-proc-macro", "--workspace", "--exclude=*-macros"]);
    // A build-time dependency gets other compiler flags if tests also link it.
    let build_time = &features(&["--edges=normal,build"]) - &run;
    let rebuilt: Vec<&String> =
        run.difference(&test).chain(build_time.intersection(&test)).collect();
    assert!(
        rebuilt.is_empty(),
        "tests compile {rebuilt:#?} differently: add them to tests/features/Cargo.toml"
    );
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("readable");
    assert!(!manifest.contains("[profile.test"), "a test profile needs a build of its own");
}

/// Cargo selects the same features for every profile, so test code must not depend on one.
#[test]
fn tidy_release_builds_enable_no_testing_features() {
    let ours = |arguments: &[&str]| {
        let mut packages = features(&[&["--edges=normal"], arguments].concat());
        packages.retain(|package| package.contains(tests::text(&root())));
        packages
    };
    let (installed, whole_workspace) = (ours(&["--package=strongroom"]), ours(&["--workspace"]));
    assert!(installed.len() > 20, "{installed:#?}");
    assert!(installed.iter().all(|package| !package.contains("testing]")), "{installed:#?}");
    let changed = &installed - &whole_workspace;
    assert!(changed.is_empty(), "`cargo build --release` adds features to {changed:#?}");
}

#[test]
fn tidy_first_tier_has_every_subject_and_few_real_processes() {
    let all = workspace_sources();
    let modules = |file: &str| Vec::from_iter(all[file].lines().filter(|l| l.starts_with("mod ")));
    assert_eq!(modules("tests/it/quick.rs"), modules("tests/it/main.rs"));
    let allowed = ["tests/it/cli/dev.rs", "tests/it/tidy/pages.rs"];
    for (shown, text) in all.iter().filter(|(shown, _)| shown.starts_with("tests/it/")) {
        let count = text.matches(concat!("#[tokio", "::test")).count();
        let expected = usize::from(allowed.contains(&shown.as_str()));
        assert_eq!(count, expected, "{shown}: use `tests::simulated` or `tests::second_tier`");
    }
}

/// Without the attribute, the function is compiled again in every package that awaits it.
#[test]
fn tidy_public_async_functions_are_boxed() {
    let libraries = ["agent/", "client/", "coordinator/", "backup/", "proto/", "sources/", "ui/"];
    for (shown, text) in workspace_sources() {
        if !libraries.iter().any(|prefix| shown.starts_with(prefix)) {
            continue;
        }
        for (at, _) in text.match_indices("pub async fn ") {
            let signature = text[at..].split('{').next().unwrap_or_default();
            let name = signature.split('(').next().unwrap_or_default();
            let is_generic = name.contains(char::is_uppercase) || signature.contains("impl ");
            let is_boxed = text[..at].trim_end().ends_with("#[proto::boxed]");
            assert!(is_generic || is_boxed, "{shown}: add `#[proto::boxed]` to `{name}`");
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

/// Returns the path, relative to the root, and text of every Rust file in the workspace's packages.
fn workspace_sources() -> BTreeMap<String, String> {
    let directories =
        packages().into_iter().map(|package| package.manifest_path.with_file_name(""));
    let files = directories.flat_map(|directory| sources(directory.as_std_path()));
    let relative =
        |path: PathBuf| path.strip_prefix(root()).expect("below the root").display().to_string();
    files.map(|(path, text)| (relative(path), text)).collect()
}

#[test]
fn tidy_no_source_directory_exceeds_30_files() {
    let mut counts: BTreeMap<PathBuf, usize> = BTreeMap::new();
    for file in workspace_sources().keys() {
        *counts.entry(Path::new(file).with_file_name("")).or_default() += 1;
    }
    counts.retain(|_, files| *files > 30);
    assert!(counts.is_empty(), "group these files into directories by subject: {counts:#?}");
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

/// The failover overrides the leader lease, so every read must be confirmed by a quorum.
#[test]
fn invariant_r6_no_read_uses_the_leader_lease() {
    let mut reads = 0;
    for (path, text) in sources(&root().join("coordinator/src")) {
        let shown = path.display();
        for name in ["LeaseRead", "LinearizerOption", "local_read_linearizer", "read: Some(true)"] {
            assert!(!text.contains(name), "{shown} contains {name:?}: use `ReadPolicy::ReadIndex`");
        }
        for call in [".get_read_linearizer(", ".ensure_linearizable("] {
            for arguments in text.split(call).skip(1) {
                let is_confirmed = arguments.trim_start().starts_with("ReadPolicy::ReadIndex");
                assert!(is_confirmed, "{shown} calls `{call}..)` without `ReadPolicy::ReadIndex`");
                reads += 1;
            }
        }
    }
    assert!(reads > 0, "openraft's read methods have been renamed: update this test");
}

/// Only the packages under `sources/` may branch on the kind of a source.
#[test]
fn tidy_source_kinds_stay_in_their_modules() {
    let allowed = [
        // The registry of restore targets.
        "cli/src/commands/restore/targets.rs",
        "cli/src/commands/restore/undo_access.rs",
        "client/src/backup/items/targets.rs",
        // Kubernetes-only flags and commands.
        "cli/src/commands/restore/kubernetes.rs",
        "client/src/server/agent_rbac.rs",
        "cli/src/commands/restore/operands.rs",
        // Groups the commands by name.
        "cli/src/args/help.rs",
        // Commands for Consul snapshot files.
        "cli/src/commands/backup_sources/consul.rs",
        // Recognizes the files that servers write.
        "client/src/backup/formats/server_file.rs",
        // The names of the embedded pages.
        "ui/src/runbooks.rs",
        // Item display, and the example config.
        "backup/src/inspect.rs",
        "cli/src/dev/",
    ];
    let all = workspace_sources();
    let registrations =
        all.values().flat_map(|text| text.split("KIND: SourceKind = SourceKind {\n").skip(1));
    let kinds: Vec<&str> = registrations.filter_map(|fields| fields.split('"').nth(1)).collect();
    assert!(kinds.len() >= 3, "{kinds:?}");
    let mut signs = vec!["= ItemKind::Object".to_owned()];
    for name in kinds {
        let (first, rest) = name.split_at(1);
        signs.extend([format!("\"{name}\""), format!("{}{rest}Config", first.to_uppercase())]);
        signs.extend([format!("{name}::KIND"), format!("{name}::finding_kinds")]);
    }
    // The coordinators and the protocol cannot depend on a source package.
    let exempt = ["sources/", "coordinator/", "storage/", "proto/", "tests/", "benches/"];
    let mut found = Vec::new();
    for (shown, text) in &all {
        let is_test = shown.contains("/tests/") || shown.ends_with("tests.rs");
        if is_test || exempt.iter().chain(&allowed).any(|prefix| shown.starts_with(prefix)) {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            if signs.iter().any(|sign| line.contains(sign)) {
                found.push(format!("{shown}: {}", line.trim()));
            }
        }
    }
    assert!(
        found.is_empty(),
        "move this logic into the `SourceKind` or its `SourceSettings`: {found:#?}"
    );
}

/// Dropping a store releases its read lease on every path. A release by hand misses some.
#[test]
fn tidy_read_leases_are_not_released_by_hand() {
    let allowed = [
        "backup/src/store/lease.rs",
        // These must wait for the release: before a rewrap, before an exit, and for the SDK.
        "backup/src/keys/rewrap.rs",
        "backup/src/store/mod.rs",
        "client/src/connection/read_leases.rs",
        "client/src/backup/items/browse.rs",
    ];
    for (shown, text) in workspace_sources() {
        let is_manual = text.contains(concat!("release_and", "_wait"));
        assert!(!is_manual || allowed.contains(&shown.as_str()), "{shown}: drop the store instead");
    }
}

#[test]
fn tidy_kubernetes_objects_are_parsed_without_a_reserved_key() {
    // These parse into types without untyped fields.
    let typed = [
        "from_slice::<Object>",
        "let Object {",
        "<RestoreJournalFile>",
        "<ApiResource>",
        "let mut ledger",
        "from_slice(answer)",
    ];
    for (path, text) in sources(&root().join("sources/kubernetes/src")) {
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in product.lines().filter(|line| line.contains("serde_json::from_slice")) {
            assert!(
                path.to_string_lossy().ends_with("tests.rs")
                    || typed.iter().any(|it| line.contains(it)),
                "{}: use backup::json::parse in {line:?}",
                path.display()
            );
        }
    }
}

#[test]
fn tidy_no_banned_macros_in_product_code() {
    let banned = [
        (concat!("todo", "!("), "finish it"),
        (concat!("unimplemented", "!("), "finish it"),
        (concat!("FIX", "ME"), "fix it or file an issue"),
        (concat!("#[", "ignore"), "fix or delete the test"),
        (concat!("println", "!("), "write through the output module or tracing"),
    ];
    for (shown, text) in workspace_sources() {
        // Build scripts and benchmarks print their results.
        if shown.ends_with("build.rs")
            || shown.starts_with("benches/")
            || shown.contains("/target/")
        {
            continue;
        }
        let is_test =
            shown.contains("/tests/") || shown.contains("tests.rs") || shown.starts_with("tests/");
        for (word, remedy) in banned {
            // Tests may print skip reasons and measurements, and examples their results.
            if (is_test || shown.contains("/examples/")) && word.starts_with("print") {
                continue;
            }
            // The long tests are a separate, documented command, but CI still compiles them.
            let is_long = shown.starts_with("tests/pods/") || shown.ends_with("/openbao_proof.rs");
            if is_long && word.starts_with('#') {
                continue;
            }
            assert!(!text.contains(word), "{shown} contains {word:?}: {remedy}");
        }
    }
}

#[test]
fn tidy_tests_named_in_threat_model_exist() {
    let page = std::fs::read_to_string(root().join("docs/threat-model.md")).expect("readable");
    let mut tests = BTreeSet::new();
    for text in workspace_sources().values() {
        let names = text.split("fn ").skip(1).filter_map(|rest| rest.split('(').next());
        tests.extend(names.map(str::to_owned));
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
    assert!(missing.is_empty(), "docs/threat-model.md names tests that do not exist: {missing:?}");
}
