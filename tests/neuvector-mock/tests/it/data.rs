//! Tests the fake NeuVector controller with configuration exports recorded from a real one. The
//! recordings are stored outside the repository.

use std::io::Write;
use std::path::{Path, PathBuf};

use base64::Engine;
use neuvector_mock::{ControllerOptions, InitialState, Keys};
use serde_json::Value;

use crate::client::{Client, gunzip, send, start};

/// The directory of the recordings.
pub(crate) struct Recordings(PathBuf);

impl Recordings {
    pub(crate) fn find() -> Option<Self> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/data/neuvector");
        if dir.is_dir() {
            return Some(Self(dir));
        }
        let required = std::env::var("STRONGROOM_E2E").is_ok_and(|value| value == "required");
        assert!(!required, "{} is missing", dir.display());
        // Add a line to `tests::skip::skip_log`. This package cannot depend on `tests`.
        let name = format!("strongroom-skips-{}", std::os::unix::process::parent_id());
        let path = std::env::temp_dir().join(name);
        let mut log = std::fs::File::options().create(true).append(true).open(path).unwrap();
        log.write_all(
            b"../shared/data/neuvector is missing\tneuvector-mock: tests on recordings\n",
        )
        .unwrap();
        None
    }

    pub(crate) fn bytes(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.0.join(name)).unwrap()
    }

    pub(crate) fn json(&self, name: &str) -> Value {
        serde_json::from_slice(&self.bytes(name)).unwrap()
    }

    pub(crate) fn keys(&self, set: &str) -> Keys {
        let secret = self.json(&format!("{set}/store-secret.json"));
        let key = |(name, text): (&String, &Value)| {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text.as_str()?);
            Some((name.parse().ok()?, bytes.ok()?))
        };
        secret["data"].as_object().unwrap().iter().filter_map(key).collect()
    }
}

/// Removes the creation time, which differs between exports.
pub(crate) fn without_timestamp(export: &str) -> String {
    let (before, after) = export.split_once("\"created_at\":\"").unwrap();
    format!("{before}{}", &after["2000-01-01T00:00:00Z".len()..])
}

#[tokio::test]
async fn each_recorded_set_exports_unchanged() {
    let Some(data) = Recordings::find() else { return };
    for set in ["fresh", "small", "rotated", "wrapped", "short", "legacy", "large", "primary"] {
        let file = data.bytes(&format!("{set}/full.conf.gz"));
        let version = if set == "legacy" { "v5.4.6" } else { "v5.6.0" }.to_owned();
        let client =
            Client::new(ControllerOptions { version, ..start(InitialState::Export(file.clone())) })
                .await;
        assert!(
            without_timestamp(&client.export().await) == without_timestamp(&gunzip(&file)),
            "{set}"
        );
    }
}

#[tokio::test]
async fn objects_match_recorded_responses() {
    let Some(data) = Recordings::find() else { return };
    let client = Client::new(start(InitialState::Export(data.bytes("small/full.conf.gz")))).await;
    for (path, recorded) in data.json("small/rest-objects.json").as_object().unwrap() {
        // The controller's own description consists of IDs and times. The transcript test covers
        // it.
        if path != "/v1/controller" {
            assert_eq!(&send(client.admin("GET", path)).await.1, recorded, "{path}");
        }
    }
}

#[tokio::test]
async fn a_legacy_volume_is_reencrypted() {
    let Some(data) = Recordings::find() else { return };
    let client = Client::new(start(InitialState::Volume(data.0.join("legacy/pv")))).await;
    let server = &client.controller.pairs()["object/config/server/ldap1"];
    assert!(server.contains("\"bind_password\":\"a-1-"), "{server}");
}
