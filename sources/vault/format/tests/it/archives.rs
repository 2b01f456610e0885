//! Tests that truncated, damaged and repacked archives are detected.

use vault_format::vault::{UnsealKeySet, VaultDecryptError};
use vault_format::{ArchiveError, Product};

use crate::{CONSUL, VAULT, check, fixture, gunzip, gzip, members, pack, with_state};

fn refusal(bytes: &[u8]) -> String {
    check(bytes).err().expect("it is refused").to_string()
}

#[test]
fn archives_truncated_at_any_byte_are_rejected() {
    for name in ["vault/transit-seal.snap", CONSUL] {
        let archive = fixture(name);
        assert!(check(&archive).is_ok());
        for length in 1..archive.len() {
            assert!(
                matches!(check(&archive[..length]), Err(ArchiveError::Cut(_))),
                "{name} {length}: {}",
                refusal(&archive[..length])
            );
        }
        // A truncated tar in a properly terminated gzip stream, as a server may send it.
        let tar = gunzip(&archive);
        for length in (0..tar.len()).step_by(97).chain((0..tar.len()).step_by(512)) {
            assert!(check(&gzip(&tar[..length])).is_err(), "{name} {length}");
        }
    }
}

#[test]
fn archives_with_missing_extra_or_modified_members_are_rejected() {
    for name in [VAULT, CONSUL] {
        let whole = members(&fixture(name));
        assert!(check(&pack(&whole)).is_ok());
        for (place, (member, _)) in whole.iter().enumerate() {
            let mut others = whole.clone();
            others.remove(place);
            assert_eq!(refusal(&pack(&others)), format!("the snapshot is missing {member}"));
            assert!(
                refusal(&pack(&[&whole[..], &whole[place..=place]].concat()))
                    .contains("duplicated")
            );
        }
        let more = [&whole[..], &[("notes".to_owned(), Vec::new())]].concat();
        assert!(refusal(&pack(&more)).contains("an unexpected member"));
        for place in [0, 1] {
            let mut changed = whole.clone();
            changed[place].1[40] ^= 1;
            assert!(
                refusal(&pack(&changed))
                    .contains(&format!("{} does not match SHA256SUMS", whole[place].0))
            );
        }
    }
    let mut unsealed = members(&fixture(VAULT));
    unsealed[3].1.clear();
    assert_eq!(refusal(&pack(&unsealed)), "the snapshot is missing SHA256SUMS.sealed");
}

#[test]
fn archives_with_trailing_data_or_partial_record_are_rejected() {
    for name in [VAULT, CONSUL] {
        let archive = fixture(name);
        let tar = gunzip(&archive);
        // Consul appends its error message to the data that it has already sent.
        assert!(
            refusal(&[&archive[..], b"failed to stream"].concat())
                .contains("follows the gzip stream")
        );
        assert!(refusal(&gzip(&[&tar[..], b"x"].concat())).contains("follows the tar archive"));
        let mut wrong_sum = archive.clone();
        wrong_sum[archive.len() - 6] ^= 1;
        assert!(refusal(&wrong_sum).contains("the gzip stream is corrupt"));
        let short = with_state(&archive, |state| _ = state.pop());
        assert!(refusal(&short).contains("an invalid record"), "{}", refusal(&short));
    }
}

#[test]
fn archives_repacked_are_readable_but_not_restorable() {
    for (name, product) in [(VAULT, Product::Vault), (CONSUL, Product::Consul)] {
        let archive = fixture(name);
        assert!(check(&archive).unwrap().require_exact(product).is_ok());
        let (tar, mut turned) = (gunzip(&archive), members(&archive));
        turned.reverse();
        for other in [gzip(&[&tar[..], &[0; 8192]].concat()), tar, pack(&turned)] {
            assert!(matches!(
                check(&other).unwrap().require_exact(product),
                Err(ArchiveError::Repacked(_))
            ));
        }
    }
    let of_consul = check(&fixture(CONSUL)).unwrap();
    assert!(matches!(
        of_consul.require_exact(Product::Vault),
        Err(ArchiveError::OtherProduct(Product::Consul))
    ));
}

#[test]
fn files_of_other_formats_are_identified_in_error() {
    for (bytes, words) in [
        (Vec::new(), "empty"),
        (br#"{"errors":["permission denied"]}"#.to_vec(), "an error response"),
        (b"\n<a href=\"https://leader\">Temporary Redirect</a>".to_vec(), "an HTML page"),
        (b"Permission denied\n".to_vec(), "plain text"),
        (gzip(&[b'x'; 4000]), "gzip data that does not contain a tar archive"),
        (pack(&[("etc/passwd".to_owned(), Vec::new())]), "an archive of unrelated files"),
    ] {
        assert!(
            refusal(&bytes)
                .contains(&format!("not a Vault or Consul snapshot: the content is {words}")),
            "{}",
            refusal(&bytes)
        );
    }
}

/// An attacker who modifies the state can recompute the plaintext checksums, but not the sealed
/// ones. No modification may cause a panic.
#[test]
fn states_with_modified_bytes_never_decrypt() {
    let mut keys = UnsealKeySet::default();
    keys.add_file("keys", &fixture("vault/shares-1.json")).unwrap();
    let mut random = fastrand::Rng::with_seed(28);
    for (name, _) in
        [VAULT, CONSUL].into_iter().flat_map(|name| (0..400).map(move |round| (name, round)))
    {
        let changed = with_state(&fixture(name), |state| {
            for _ in 0..random.usize(1..4) {
                let place = random.usize(..state.len());
                state[place] ^= random.u8(1..);
            }
        });
        let Ok(snapshot) = check(&changed) else { continue };
        let _ = snapshot.consul(&mut drop);
        let opened = snapshot
            .vault(None)
            .map_err(VaultDecryptError::from)
            .and_then(|outline| outline.open(&keys));
        assert!(opened.is_err());
    }
}
