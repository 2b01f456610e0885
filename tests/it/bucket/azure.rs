//! Tests Azure Blob Storage with Azurite, Microsoft's emulator.

use std::process::Stdio;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use proto_types::LogIndex;
use storage::bucket::{Bucket, BucketSettings, PART_BYTES, PutOutcome};
use storage::bundles::BucketBundleStore;
use storage_testing::bundle_conformance;
use tests::faults::crash_points::noise;
use tests::host::ports::Port;
use tests::servers::peers;
use tests::wait::until_with_timeout;
use tests::{Agent, Fleet, TestFleetSettings};

use crate::bucket::store::{is_settled, wait_for_bundle_status};

/// Azurite needs five seconds of CPU time to load, which takes much longer on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const ACCOUNT: &str = "backups";
const KEY: &[u8] = b"the account key of this test";

/// Creates the container `fleet` with a request that is signed with the account key. Returns `None`
/// if Azurite is not listening yet.
async fn create_container(endpoint: &str) -> Option<()> {
    let date = jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
    let signed = format!(
        "PUT{}x-ms-date:{date}\n/{ACCOUNT}/{ACCOUNT}/fleet\nrestype:container",
        "\n".repeat(12)
    );
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, KEY);
    let signature = BASE64_STANDARD.encode(ring::hmac::sign(&key, signed.as_bytes()));
    let request = tests::servers::http_helpers::client(None)
        .put(format!("{endpoint}/fleet?restype=container"))
        .header("x-ms-date", date)
        .header("authorization", format!("SharedKey {ACCOUNT}:{signature}"));
    let response = request.send().await.ok()?;
    assert_eq!(response.status().as_u16(), 201, "{response:?}");
    Some(())
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn azure_container_stores_and_restores_backups() {
    let program = match peers::azurite() {
        Ok(program) => program,
        Err(reason) => {
            return tests::skip::skip("azure_container_stores_and_restores_backups", &reason);
        }
    };
    let mut fleet = Fleet::prepare(TestFleetSettings::single());
    let (port, key) = (Port::reserve(), BASE64_STANDARD.encode(KEY));
    let mut command = tokio::process::Command::from(peers::tied_to_stdin(&program));
    command
        .args(["--disableTelemetry", "--inMemoryPersistence", "--silent", "--blobPort"])
        .arg(port.number().to_string())
        .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{key}"))
        .current_dir(fleet.directory())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .kill_on_drop(true);
    let mut azurite = command.spawn().expect("Azurite starts");
    let endpoint = format!("http://127.0.0.1:{}/{ACCOUNT}", port.number());
    until_with_timeout(START_TIMEOUT, "Azurite answers", async || {
        assert_eq!(azurite.try_wait().unwrap(), None, "Azurite has exited");
        create_container(&endpoint).await
    })
    .await;

    let credentials =
        format!("AZURE_STORAGE_ACCOUNT_NAME={ACCOUNT}\nAZURE_STORAGE_ACCOUNT_KEY={key}\n");
    let file = fleet.directory().join("azure.env");
    std::fs::write(&file, &credentials).unwrap();
    let section = format!(
        "[bucket]\nurl = \"az://fleet/bundles\"\nendpoint = \"{endpoint}\"\nallow_http = true\n\
         credentials = {file:?}\n[limits]"
    );
    fleet.node(1).edit_config("[limits]", &section);
    fleet.start_and_wait().await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;

    // This size needs a multipart upload.
    let (source, content) = (fleet.scratch("source"), noise(PART_BYTES + 99, 1));
    std::fs::write(source.join("file"), &content).unwrap();
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    let restored = fleet.directory().join("restored");
    agent.restore(&[], &restored).await.success();
    assert!(std::fs::read(restored.join("file")).unwrap() == content);

    let runtime = tokio::runtime::Handle::current();
    let checks = tokio::task::spawn_blocking(move || {
        let open = |prefix: &str| {
            let settings = BucketSettings {
                url: format!("az://fleet/{prefix}"),
                endpoint: Some(endpoint.clone()),
                allow_http: true,
                options: BucketSettings::read_options(&credentials).unwrap(),
                ..BucketSettings::default()
            };
            Bucket::open(&settings, runtime.clone()).unwrap()
        };
        let mut largest = 0;
        open("bundles").for_each_object(|_, bytes, _| largest = largest.max(bytes)).unwrap();
        assert!(largest > PART_BYTES as u64, "the backup is not in the container");
        for expected in [PutOutcome::Created, PutOutcome::Existed] {
            assert_eq!(open("other").put_new("once", vec![1]).unwrap(), expected);
        }
        let next = std::cell::Cell::new(0);
        bundle_conformance::run(|| {
            let prefix = format!("case-{}", next.replace(next.get() + 1));
            BucketBundleStore::new(open(&prefix), LogIndex::new(3))
        });
    });
    checks.await.unwrap();
}
