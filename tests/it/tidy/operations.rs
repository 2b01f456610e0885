//! Checks that the runbooks have tests, and that the findings, metrics and paths in the manual exist.

use super::pages::pages;

#[test]
fn operations_every_runbook_has_a_test() {
    let directory = tests::host::binary::workspace().join("docs/operations");
    let source = |name: &str| {
        let path = tests::host::binary::workspace().join("tests/it").join(name);
        std::fs::read_to_string(path).expect("a test's file can be read")
    };
    let tests = [
        "recovery/forced.rs",
        "recovery/moves.rs",
        "recovery/offline_export.rs",
        "recovery/all_lost.rs",
        "access/ca_rotation.rs",
        "keys/validation.rs",
        "access/renewal.rs",
        "kubernetes/lost_cluster.rs",
        "recovery/loss.rs",
        "recovery/fleet_recover/finish.rs",
        "incidents/bucket_ransomware.rs",
        "consul/lost.rs",
        "neuvector/lost.rs",
        "raft/rolled_back.rs",
        "vault/kubevault.rs",
        "vault/openbao_proof.rs",
        "vault/transit_key.rs",
        "kubernetes/restore_requests/kinds.rs",
    ]
    .map(source)
    .concat();
    // The pages of the sources also have examples. Only their runbooks use the variable `DECRYPT`.
    for (name, marker) in [
        ("coordinators.md", "\n```sh\n"),
        ("lost-coordinators.md", "\n```sh\n"),
        ("troubleshooting.md", "\n```sh\n"),
        ("consul.md", " $DECRYPT "),
        ("neuvector.md", " $DECRYPT "),
        ("vault.md", " $DECRYPT "),
    ] {
        let path = tests::host::binary::workspace().join("docs").join(name);
        let page = std::fs::read_to_string(path).expect("a page can be read");
        for section in page.split("\n## ").skip(1).filter(|it| it.contains(marker)) {
            let heading = section.lines().next().expect("a heading");
            let runbook = format!("{name}#{}", heading.to_lowercase().replace(' ', "-"));
            assert!(tests.contains(&format!("\"{runbook}\"")), "{runbook} is followed by no test");
        }
    }
    let has_commands = |name: &str| {
        let page = std::fs::read_to_string(directory.join(name));
        page.expect("a page can be read").lines().any(|line| line == "```sh")
    };
    for page in std::fs::read_dir(&directory).expect("a directory") {
        let name = page.expect("an entry").file_name();
        let name = name.to_str().expect("UTF-8").to_owned();
        if !has_commands(&name) {
            continue;
        }
        assert!(tests.contains(&format!("\"{name}\"")), "{name} is followed by no test");
    }
}

/// Returns the concatenated source code of the agent, backup, source, coordinator, protocol and storage crates.
fn sources() -> String {
    let root = tests::host::binary::workspace();
    let rooms = [
        "agent/src",
        "backup/src",
        "sources",
        "coordinator/src",
        "coordinator/config/src",
        "coordinator/core/src",
        "coordinator/messages/src",
        "proto/src",
        "proto/types/src",
        "storage/src",
        "storage/bucket/src",
    ];
    let files = rooms.iter().flat_map(|room| walkdir::WalkDir::new(root.join(room)));
    let files = files.map(|entry| entry.expect("sources can be read").into_path());
    let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    files.map(|path| std::fs::read_to_string(path).expect("a source can be read")).collect()
}

#[test]
fn operations_pages_name_findings_and_metrics_that_exist() {
    let sources = sources();
    let mut seen = 0;
    for path in pages() {
        let name = path.display();
        let page = std::fs::read_to_string(&path).expect("a page can be read");
        // The phrase may span a line break.
        let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
        let found = ["finding `", "`strongroom_"].into_iter().flat_map(|before| {
            page.match_indices(before).map(move |(at, _)| (before, at + before.len()))
        });
        for (before, at) in found {
            let word = page[at..].split(['`', '{', ' ']).next().expect("a word");
            let word = match before {
                "`strongroom_" => format!("strongroom_{word}"),
                _ => word.to_owned(),
            };
            assert!(sources.contains(&format!("\"{word}\"")), "{name}: there is no {word}");
            seen += 1;
        }
    }
    assert!(seen > 10, "{seen}");
}

#[test]
fn operations_systemd_units_use_documented_config_paths() {
    let root = tests::host::binary::workspace();
    let page = std::fs::read_to_string(root.join("docs/start-machines.md")).expect("a page");
    let page = page.replace("\\\n", " ");
    for (unit, command, file) in [
        ("strongroom-coordinator", "strongroom fleet init ", "coordinator.toml"),
        ("strongroom-coordinator", "strongroom coordinator join ", "coordinator.toml"),
        ("strongroom-agent", "strongroom agent enroll ", "agent.toml"),
    ] {
        let line = page.lines().find(|line| line.contains(command)).expect("an example");
        let directory = line.split("--dir ").nth(1).and_then(|rest| rest.split(' ').next());
        let config = format!("{}/{file}", directory.expect("it says where"));
        let unit = root.join(format!("deploy/systemd/{unit}.service"));
        let text = std::fs::read_to_string(&unit).expect("a unit can be read");
        for needed in [format!("ConditionPathExists={config}\n"), format!("--config {config}\n")] {
            assert!(text.contains(&needed), "{}: {needed}", unit.display());
        }
    }
}
