//! Ransomware on the agent's host.

use tests::host::tree::{Tree, assert_same};

use super::installation::{Installation, recommended};

#[tests::second_tier]
async fn incident_ransomware_on_a_directory() {
    let Some(mut site) = Installation::prepare("incident_ransomware_on_a_directory") else {
        return;
    };
    let data = site.home().join("data");
    site.use_directory(&data);
    site.run("for n in $(seq 20); do seq -f \"record %g of file $n\" 200 > data/$n.txt; done")
        .await;
    site.install().await;
    for day in ["monday", "tuesday", "wednesday"] {
        site.run(&format!("echo 'entry of {day}' >> data/1.txt")).await;
        site.back_up().await;
    }
    let before = Tree::read(&data);

    // The number of files stays the same, and none of them shrinks.
    site.run("for file in data/*; do head -c 8000 /dev/urandom > $file; done").await;
    site.back_up().await;
    site.remedy("source-mass-overwrite").await;
    site.expect_risk().await;
    site.let_days_pass().await;

    let restore = recommended(&site.remedy("source-mass-overwrite").await, "restore");
    site.run(&restore).await;
    let (restore, copy) = restore.split_once(" --to ").expect("a directory");
    assert_same(&before, &Tree::read(&site.home().join(copy)));
    let refused = site.try_run(&format!("{restore} --to data")).await;
    let (_, overwrite) = refused.stderr.split_once(" anyway, ").expect(&refused.stderr);
    site.end_risk();
    site.run(&recommended(overwrite, "restore")).await;
    site.run(&format!("diff -r data {copy}")).await;

    site.back_up().await;
    site.clear_findings().await;
    site.expect_green().await;
}
