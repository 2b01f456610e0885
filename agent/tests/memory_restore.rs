//! Measures the peak resident memory of a restore. The restore runs in a child process, because the
//! fake coordinators in this process keep all bundles in memory.
#![allow(dead_code)] // not every part of the shared modules is used here

#[path = "it/fleet.rs"]
mod fleet;
#[path = "it/large.rs"]
mod large;
#[path = "it/story.rs"]
mod story;
#[path = "it/tree.rs"]
mod tree;

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use point::export::{ExportPointStore, write_export};
use point::pin_store::KnownHeads;
use point::point_store::PointSelector;
use point::progress::NoProgress;
use point::{DecryptionKey, OpenedPoint};
use proto::env::Env;

use story::{AgentFixture, options, restore};

/// Environment variable that passes the working directory to the child process.
const WORK_DIR_ENV: &str = "STRONGROOM_TEST_MEMORY";

#[tokio::test(flavor = "multi_thread")]
async fn memory_of_a_restore_stays_under_128_mebibytes() {
    let mut story = AgentFixture::begin().await;
    large::big(&story.source().join("big"), 240);
    large::many(&story.source(), 20_000);
    for number in 0..4 {
        large::big(&story.source().join(format!("middle{number}")), 5);
    }
    let point = story.backup().await;
    assert!(point.items > 20_000 && point.logical_bytes > 300 << 20, "{}", point.logical_bytes);
    let store = story.store(PointSelector::Newest).await;
    let file = story.path("point.strongroom");
    write_export(&store, &file, &story.env, Arc::new(NoProgress)).await.unwrap();
    let done = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", "restores_in_its_own_process"])
        .env(WORK_DIR_ENV, story.temp.path())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success() && stdout.contains("1 passed"), "{stdout}");
    print!("{stdout}");
    tree::assert_equal(&story.source(), &story.path("to"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_in_its_own_process() {
    // This is the child process of the test above.
    let Some(place) = std::env::var_os(WORK_DIR_ENV).map(PathBuf::from) else { return };
    let env = Env::system();
    let opener = DecryptionKey::from_kek_file(&place.join("state/kek.key")).unwrap();
    let store = ExportPointStore::open(&place.join("point.strongroom"), &env).await.unwrap();
    let mut heads = KnownHeads::in_memory();
    let point = OpenedPoint::open(Arc::new(store), &opener, &mut heads, &env).await.unwrap();
    let to = place.join("to");
    restore(&point, &options(&to)).await.unwrap();
    println!("{} MiB resident after a restore", large::peak_mebibytes());
    // Overwrite existing files, which writes the large one and many small ones to a safety file.
    std::fs::write(to.join("big"), vec![0; 1 << 20]).unwrap();
    for number in 0..100 {
        std::fs::write(to.join(format!("d{number:03}/f{}", number * 100)), b"changed").unwrap();
    }
    let overwrite = options(&to).on_conflict(point::restore::ConflictPolicy::Overwrite);
    let report = restore(&point, &overwrite).await.unwrap();
    assert!(report.totals.overwrite > 100, "{:?}", report.totals);
    let peak = large::peak_mebibytes();
    println!("{peak} MiB resident");
    assert!(peak < 128, "{peak} MiB resident");
}
