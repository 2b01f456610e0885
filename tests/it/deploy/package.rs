//! Tests the release artifacts: the tarball, the Debian package and the container image.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tests::host::binary::{strongroom, workspace};
use tests::skip::{programs, shells, skip};

/// Runs a command, asserts that it succeeds, and returns its stdout and stderr.
fn run(command: &mut Command) -> (String, String) {
    let done = command.output().expect("it runs");
    let stderr = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(done.status.success(), "{command:?}: {stderr}");
    (String::from_utf8(done.stdout).expect("UTF-8"), stderr)
}

/// Asserts that `program` is installed and runs, and that `files` are world-readable.
fn assert_installed(root: &Path, program: &str, files: &[&str]) {
    for (file, mode) in [(&program, 0o755)].into_iter().chain(files.iter().map(|f| (f, 0o644))) {
        let found = std::fs::metadata(root.join(file)).unwrap_or_else(|e| panic!("{file}: {e}"));
        assert_eq!(found.permissions().mode() & 0o7777, mode, "{file}");
    }
    let (version, _) = run(Command::new(root.join(program)).arg("--version"));
    assert!(version.starts_with("strongroom "), "{version}");
}

/// Asserts that kubectl runs the binary in `directory` as a plugin.
fn assert_kubectl_plugin_runs(directory: &Path) {
    let link = std::fs::read_link(directory.join("kubectl-strongroom")).expect("a link");
    assert_eq!(link, Path::new("strongroom"));
    let kubectl = match tests::servers::peers::program("kubectl") {
        Ok(kubectl) => kubectl,
        Err(reason) => return skip("package_*: kubectl plugin", &reason),
    };
    let (help, _) = run(Command::new(kubectl)
        .args(["strongroom", "key", "--help"])
        .env_clear()
        .env("PATH", directory));
    assert!(help.contains("Usage: strongroom key "), "{help}");
}

/// Asserts that only the symbol file has symbols, and that it belongs to the program.
fn assert_symbols_are_separate(program: &Path, symbols: &Path) {
    let [program, symbols] = [program, symbols].map(|file| {
        run(Command::new("readelf").args(["--section-headers", "--notes"]).arg(file)).0
    });
    assert!(!program.contains(".symtab"), "{program}");
    let build_id = program.lines().find(|line| line.contains("Build ID: ")).expect("a build ID");
    assert!(symbols.contains(".symtab") && symbols.contains(build_id), "{symbols}");
}

fn assert_man_pages_render(directory: &Path) {
    for (page, expected) in [
        ("strongroom", ["strongroom-restore(1)", "  7  wrong or missing key"]),
        ("strongroom-backup-hold", ["--until <DURATION|TIME> <CLUSTER@NUMBER>", "COMMON OPTIONS"]),
    ] {
        let read = format!("zcat {page}.1.gz | groff -man -ww -Tascii -P-cbou -rLL=200n");
        let (text, warnings) = run(Command::new("sh").args(["-c", &read]).current_dir(directory));
        assert_eq!(warnings, "", "{page}");
        assert!(expected.iter().all(|expected| text.contains(expected)), "{text}");
    }
}

#[tests::second_tier]
fn package_and_tarball_contain_binary_units_and_user() {
    if let Err(reason) = programs(&["jq"]) {
        return skip("package_*", &reason);
    }
    let directory = tempfile::tempdir().expect("a directory");
    let [made, from_tarball, from_package] =
        ["made", "tarball", "package"].map(|name| directory.path().join(name));
    let (names, _) = run(Command::new(workspace().join("deploy/package"))
        .args(["--fast", "--to"])
        .args([&made, &strongroom()]));
    let mut names = names.lines().map(PathBuf::from);

    let tarball = names.next().expect("a tarball");
    std::fs::create_dir(&from_tarball).expect("a directory");
    run(Command::new("tar")
        .args(["--extract", "--preserve-permissions", "--strip-components=1", "--directory"])
        .arg(&from_tarball)
        .arg("--file")
        .arg(&tarball));
    let files = [
        "INSTALL",
        "LICENSE",
        "THIRD-PARTY-LICENSES",
        "deploy/helm/strongroom/Chart.yaml",
        "proto/strongroom/v1/updates.proto",
        "README.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "docs/operations/upgrade.md",
        "deploy/kubernetes/agent.yaml",
        "deploy/prometheus/strongroom.rules.yml",
        "deploy/grafana/fleet.json",
        "deploy/systemd/strongroom.sysusers.conf",
        "deploy/systemd/strongroom-coordinator.service",
        "deploy/systemd/strongroom-agent.service",
        "share/man/man1/strongroom.1.gz",
        "share/zsh/site-functions/_strongroom",
    ];
    assert_installed(&from_tarball, "strongroom", &files);
    assert_kubectl_plugin_runs(&from_tarball);
    match shells() {
        Ok(()) => assert_man_pages_render(&from_tarball.join("share/man/man1")),
        Err(reason) => skip("package_*: man pages", &reason),
    }

    let symbols = tarball.with_extension("").with_extension("debug.gz");
    assert_symbols_are_separate(&from_tarball.join("strongroom"), &symbols);

    let Some(package) = names.next() else {
        skip("package_*: Debian package", "tools: dpkg-dev is missing");
        return;
    };
    run(Command::new("dpkg-deb").arg("--raw-extract").args([&package, &from_package]));
    let files = [
        "usr/lib/systemd/system/strongroom-coordinator.service",
        "usr/lib/systemd/system/strongroom-agent.service",
        "usr/lib/sysusers.d/strongroom.conf",
        "etc/needrestart/conf.d/strongroom.conf",
        "usr/share/doc/strongroom/copyright",
        "usr/share/doc/strongroom/THIRD-PARTY-LICENSES",
        "usr/share/doc/strongroom/CONTRIBUTING.md",
        "usr/share/doc/strongroom/SECURITY.md",
        "usr/share/man/man1/strongroom-backup-show.1.gz",
        "usr/share/bash-completion/completions/strongroom",
        "usr/share/zsh/vendor-completions/_strongroom",
        "usr/share/fish/vendor_completions.d/strongroom.fish",
        "usr/share/doc/strongroom/deploy/grafana/fleet.json",
        // The package refers users to this page during an upgrade.
        "usr/share/doc/strongroom/docs/operations/upgrade.md",
    ];
    assert_installed(&from_package, "usr/bin/strongroom", &files);
    assert_symbols_are_separate(&from_package.join("usr/bin/strongroom"), &symbols);
    assert_kubectl_plugin_runs(&from_package.join("usr/bin"));
    for script in ["postinst", "prerm", "postrm"] {
        run(Command::new("sh").arg("-n").arg(from_package.join("DEBIAN").join(script)));
    }
    let control = std::fs::read_to_string(from_package.join("DEBIAN/control")).expect("readable");
    assert!(control.contains("\nDepends: libc6 (>= 2."), "{control}");
}

/// Extracts a tar archive into a new directory.
fn extract(archive: &Path, directory: &Path) {
    std::fs::create_dir(directory).expect("a directory");
    run(Command::new("tar").arg("-xpf").arg(archive).current_dir(directory));
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).expect("readable")).expect("JSON")
}

#[tests::second_tier]
fn image_is_reproducible_licensed_and_has_no_shell() {
    if let Err(reason) = programs(&["dpkg-query", "jq"]) {
        return skip("image_*", &reason);
    }
    let directory = tempfile::tempdir().expect("a directory");
    let [first, second, layout, root] =
        ["first.tar", "second.tar", "layout", "root"].map(|name| directory.path().join(name));
    for archive in [&first, &second] {
        run(Command::new(workspace().join("deploy/image"))
            .env("SOURCE_DATE_EPOCH", "1700000000")
            .args(["--tag", "strongroom:test", "--binary"])
            .arg(strongroom())
            .arg("--out")
            .arg(archive));
    }
    run(Command::new("cmp").args([&first, &second]));

    extract(&first, &layout);
    let blob = |descriptor: &Value| {
        layout
            .join("blobs")
            .join(descriptor["digest"].as_str().expect("a digest").replace(':', "/"))
    };
    let index = read_json(&layout.join("index.json"));
    let name = &index["manifests"][0]["annotations"]["io.containerd.image.name"];
    assert_eq!(name, "docker.io/library/strongroom:test");
    let manifest = read_json(&blob(&index["manifests"][0]));
    let config = read_json(&blob(&manifest["config"]));
    assert_eq!(config["config"]["User"], "65532:65532");
    assert_eq!(config["config"]["Entrypoint"], json!(["/usr/bin/strongroom"]));

    extract(&blob(&manifest["layers"][0]), &root);
    let files = [
        "etc/passwd",
        "etc/nsswitch.conf",
        "etc/ssl/certs/ca-certificates.crt",
        "usr/share/zoneinfo/Europe/Berlin",
        "usr/share/doc/strongroom/LICENSE",
        "usr/share/doc/libc6/copyright",
        "usr/share/common-licenses/LGPL-2.1",
    ];
    assert_installed(&root, "usr/bin/strongroom", &files);
    let (programs, _) = run(Command::new("find")
        .args([".", "!", "-type", "d", "-executable", "!", "-name", "*.so.*"])
        .current_dir(&root));
    assert_eq!(programs, "./usr/bin/strongroom\n");

    let licenses = root.join("usr/share/doc/strongroom/THIRD-PARTY-LICENSES");
    let licenses = std::fs::read(licenses).expect("readable");
    let licenses = String::from_utf8_lossy(&licenses);
    for text in ["======== tokio 1.", "Tokio Contributors", "==> ./zstd/LICENSE <=="] {
        assert!(licenses.contains(text), "{text}");
    }
    assert!(!licenses.contains("======== proptest "), "test dependencies are not shipped");
}
