//! Tests that the checked-in config bundles of format versions 2 to 5 are unchanged and still
//! decrypt with the keys in `fixtures/v1`. They are never regenerated.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use bundle::{BlobRef, ConfigEncryptor, Encoding, verify_bytes};
use proto_types::{BundleFormat, SignedHeader};
use sha2::{Digest, Sha256};

use crate::cluster_fixture::{CONFIG_MAP, ClusterFixture, CounterRandom, identity};
use crate::dictionary;

pub(crate) struct FormatFixture {
    pub(crate) format: BundleFormat,
    /// Path relative to `fixtures`.
    name: &'static str,
    sha256: &'static str,
}

pub(crate) const FILES: [FormatFixture; 4] = [
    FormatFixture {
        format: BundleFormat::V2,
        name: "v2/config.bundle",
        sha256: "652d035a8d7974c0591c4e3e19d0d228d0cdc25fd8ee204d292f1e0584024858",
    },
    FormatFixture {
        format: BundleFormat::V3,
        name: "v3/config.bundle",
        sha256: "489a3319e1b375dd0f5362b75601d69adb1355ddbe997781a367de871b816870",
    },
    FormatFixture {
        format: BundleFormat::V4,
        name: "v4/config.bundle",
        sha256: "e4fa1165a7044c6a3865efe974319d51ac8edff28251e636863cf70daff8836d",
    },
    FormatFixture {
        format: BundleFormat::V5,
        name: "v5/config.bundle",
        sha256: "43104b7dc1425a4e77379bab36dd1ce54d67391b9371a266fd08de93d0ce7040",
    },
];

impl FormatFixture {
    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(self.name)
    }

    /// Returns the fixture's plaintexts in order. Except in version 4, the ConfigMap is compressed,
    /// and the others are encoded as secrets.
    pub(crate) fn plaintexts(&self) -> Vec<Vec<u8>> {
        if self.format == BundleFormat::V4 {
            return dictionary::similar_objects("Boat");
        }
        let mut plaintexts = vec![vec![b's'; 300], vec![b't'; 5000]];
        if self.format >= BundleFormat::V3 {
            let (certificate, key) = ("QUJD".repeat(500), "/+8=");
            let secret = format!(
                r#"{{"data":{{"tls.crt":"{certificate}","tls.key":"{certificate}{key}"}},"kind":"Secret"}}"#
            );
            plaintexts.push(secret.into_bytes());
        }
        plaintexts.push(CONFIG_MAP.to_vec());
        if self.format == BundleFormat::V5 {
            let once = "QUJD".repeat(20);
            let twice = BASE64_STANDARD.encode(BASE64_STANDARD.encode([0xff_u8; 3001]));
            let secret =
                format!(r#"{{"data":{{"a":"{once}","release":"{twice}"}},"kind":"Secret"}}"#);
            plaintexts.push(secret.into_bytes());
        }
        plaintexts
    }

    fn encrypt(&self, world: &ClusterFixture) -> (Vec<BlobRef>, Vec<u8>) {
        if self.format == BundleFormat::V4 {
            return dictionary::encrypt(world, self.format, &self.plaintexts());
        }
        let (keyring, random) = (&world.keyring, CounterRandom::new(2));
        let mut config =
            ConfigEncryptor::new(self.format, Vec::new(), keyring, identity(1)).unwrap();
        let plaintexts = self.plaintexts();
        let mut blobs = Vec::new();
        for plaintext in &plaintexts {
            let encoding =
                if *plaintext == CONFIG_MAP { Encoding::Compress } else { Encoding::Secret };
            blobs.push(config.encrypt(&keyring.identify(plaintext), encoding, &random).unwrap());
        }
        (blobs, config.finish().unwrap().1)
    }
}

#[test]
fn frozen_newer_files_are_untouched_and_open() {
    let document = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/formats.md");
    let document = fs::read_to_string(document).unwrap();
    for frozen in &FILES {
        let file = fs::read(frozen.path()).unwrap();
        assert_eq!(hex::encode(Sha256::digest(&file)), frozen.sha256);
        assert!(document.contains(&format!("| `{}` | `{}` |", frozen.name, frozen.sha256)));

        let world = ClusterFixture::new(1);
        let verified = verify_bytes(&file, &world.expect()).unwrap();
        assert_eq!(verified.header.header().format, frozen.format);
        let (blobs, _) = frozen.encrypt(&world);
        for (blob, plaintext) in blobs.iter().zip(frozen.plaintexts()) {
            assert_eq!(dictionary::open(&world, &file, blob, 0).unwrap(), plaintext);
        }
    }
}

/// Documents how the fixtures were generated. Writes a missing file, but never overwrites one.
#[test]
fn frozen_newer_files_are_never_written_again() {
    for frozen in &FILES {
        match fs::File::create_new(frozen.path()) {
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists),
            Ok(mut file) => {
                file.write_all(&frozen.encrypt(&ClusterFixture::new(1)).1).unwrap();
                panic!("{} was missing and is written anew: was it deleted?", frozen.name);
            }
        }
    }
}

/// Both the lead and the header have the version. A mismatch is detected before the signature is
/// checked.
#[test]
fn a_version_mismatch_between_lead_and_header_fails() {
    for frozen in &FILES {
        let mut file = fs::read(frozen.path()).unwrap();
        let header = SignedHeader::from_tail(&file, file.len() as u64).unwrap();
        assert_eq!(header.header().format, frozen.format);
        file[8] = 1;
        let error = verify_bytes(&file, &ClusterFixture::new(1).expect()).unwrap_err();
        assert!(error.to_string().contains("format_version"), "{error}");
    }
}
