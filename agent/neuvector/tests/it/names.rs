//! Tests for key paths, export round trips, version parsing and API key checks.

use std::collections::BTreeMap;

use agent_neuvector::endpoint::{key_of, path_of};
use agent_neuvector::{ApiKey, Export, Standing, Version};
use sha2::{Digest, Sha512};

use crate::{change, example};

#[test]
fn every_key_has_a_path_of_its_own_that_a_file_can_have() {
    let mut random = fastrand::Rng::with_seed(20_261_226);
    let mut paths = BTreeMap::new();
    for _ in 0..20_000 {
        let endpoint =
            random.choice(["user", "policy", "sigstore_roots_of_trust", "newer"]).unwrap();
        let name: String = (0..random.usize(..5))
            .map(|_| random.choice(["/", ".", "%", "_", "2F", "25", "ä"]).unwrap())
            .collect();
        let key = format!("{endpoint}/{name}");
        let path = path_of(&key);
        assert_eq!(key_of(&path).as_ref(), Some(&key), "{path}");
        assert!(path.split('/').all(|part| !["", ".", ".."].contains(&part)), "{path}");
        assert_eq!(paths.entry(path).or_insert(key.clone()), &key);
    }
    assert_eq!(path_of("server/ldap1"), "object/config/server/ldap1");
    // A root of trust is a key and also has keys beneath it.
    assert_eq!(
        path_of("sigstore_roots_of_trust/a/b"),
        "object/config/sigstore_roots_of_trust/a%2Fb"
    );
}

#[test]
fn whatever_is_left_of_an_export_reads_as_it_was_written_in_both_forms() {
    let mut random = fastrand::Rng::with_seed(20_261_226);
    for _ in 0..200 {
        let mut export = example();
        export.pairs.retain(|_, value| value.is_empty() || random.bool());
        let read = Export::read(&export.gzip()).unwrap();
        assert_eq!(
            (&read.header, &read.pairs, read.remarks.len()),
            (&export.header, &export.pairs, 0)
        );
        let files =
            export.volume().into_iter().map(|(name, text)| (name, text.into_bytes())).collect();
        assert_eq!(Export::of_volume(&files).unwrap().pairs, export.pairs);
    }
}

#[test]
fn an_export_lacks_what_a_missed_lock_leaves_out_and_not_what_a_new_installation_lacks() {
    for (gone, sections, expected) in [
        ("policy/", "all", &[][..]),
        ("registry/", "all", &[]),
        ("policy/default/ziprules", "all", &["policy"]),
        ("policy/default/rule/", "all", &["policy"]),
        ("user/", "all", &["user"]),
        ("user/", "policy", &[]),
        ("scan", "all", &["scan"]),
    ] {
        let mut export = example();
        export.pairs.retain(|key, _| !key.starts_with(gone));
        export.header.sections = vec![sections.to_owned()];
        assert_eq!(export.lacking(), expected, "{gone}");
        assert_eq!(export.empty().contains(&"registry"), gone == "registry/", "{gone}");
    }
}

#[test]
fn versions_are_read_from_headers_and_images() {
    let of = |image| Version::of_image(image).map(|version| version.to_string());
    assert_eq!(
        of("registry.example:5000/neuvector/controller:5.4.10@sha256:ab").as_deref(),
        Some("5.4.10")
    );
    assert_eq!([of("registry.example:5000/controller"), of("controller:latest")], [None, None]);
    assert!(
        Version::parse("v5.4.10-s1") > Some(Version::OWN_KEY)
            && Version::parse("interim/master.1").is_none()
    );
}

#[test]
fn an_api_key_may_import_by_its_secret_its_role_and_its_time() {
    let key = ApiKey::parse("reader:word").unwrap();
    assert_eq!(key.standing(&example(), 0), Standing::Unknown);
    for (role, cluster, now, expected) in [
        ("admin", "", 99, Standing::Admin(100)),
        ("admin", "", 100, Standing::Ended),
        ("reader", "", 99, Standing::Lesser),
        ("admin", "master", 99, Standing::Lesser),
        ("fedAdmin", "master", 99, Standing::Admin(100)),
    ] {
        let mut export = example();
        export.header.exported_from_role = cluster.to_owned();
        change(&mut export, "apikey/reader", |stored| {
            stored["secret_key_hash"] = hex::encode(Sha512::digest("word")).into();
            (stored["role"], stored["expiration_timestamp"]) = (role.into(), 100.into());
        });
        assert_eq!(key.standing(&export, now), expected, "{role} {cluster} {now}");
    }
}
