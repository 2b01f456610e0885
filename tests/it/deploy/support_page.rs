//! Tests that docs/install.md names the versions that the tests install.

use std::collections::BTreeSet;

use tests::host::binary::workspace;

fn read(path: &str) -> String {
    std::fs::read_to_string(workspace().join(path)).expect("the file is readable")
}

/// Returns the version numbers that directly follow `prefix`.
fn versions_after<'a>(text: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    let number = |rest: &'a str| rest.split(|c: char| !c.is_ascii_digit() && c != '.').next();
    text.split(prefix).skip(1).filter_map(number).filter(|it| !it.is_empty()).collect()
}

#[test]
fn support_page_lists_the_installed_versions() {
    let (page, installer) = (read("docs/install.md"), read("tests/peers/install"));
    let listed = |software: &str, evidence: &str| -> BTreeSet<&str> {
        let rows = page.lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
        let rows = rows.filter(|row| row.len() > 3 && row[1] == software && row[3] == evidence);
        rows.flat_map(|row| row[2].split(", ")).collect()
    };
    let vault = installer.split_once("vault) for name in ").expect("the group `vault`").1;
    let minio = versions_after(&installer, "minio-server=");
    for (software, installed) in [
        ("Kubernetes", versions_after(&installer, "kubernetes-server=")),
        ("Helm", versions_after(&installer, "kubernetes-helm=")),
        ("Vault", vault.split(';').next().expect("a list").split(' ').collect()),
        ("Consul", versions_after(&installer, " consul=")),
        ("MinIO", minio.iter().map(|time| &time[.."YYYY.MM.DD".len()]).collect()),
    ] {
        assert!(!installed.is_empty(), "{software}");
        assert_eq!(listed(software, "Real, in CI"), installed, "{software}");
    }
    let proofs = read("docs/proof.md");
    assert_eq!(listed("OpenBao", "Real, long proof"), versions_after(&proofs, "OpenBao v"));
    let azurite = read("tests/peers/azurite/package.json");
    assert_eq!(versions_after(&page, "Azurite "), versions_after(&azurite, r#""azurite": ""#));
}
