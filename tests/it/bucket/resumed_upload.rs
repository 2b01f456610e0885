//! Tests of uploads that resume at the end of an object that is already in the bucket.

use proto_types::Code;
use tests::protocol::test_bundles::TestFileContent;
use tests::{RawCluster, S3};

use crate::bucket::store::{in_bucket, objects};
use crate::raft::membership::assert_served;

#[tests::simulated(second_tier)]
async fn invariant_b1_each_coordinator_reads_a_resumed_object_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let s3 = S3::start(directory.path());
    let (fleet, mut harbour) = in_bucket(&s3).await;
    let files = harbour.encrypt(&[TestFileContent::file("a", b"content")]);
    let lease = harbour.open_upload(&fleet.address(1)).await.expect("an upload opens");
    for encrypted in files.all() {
        harbour.upload(&fleet.address(1), &lease, encrypted).await.expect("uploaded");
    }
    let config = &files.config;
    let resume = async |node: u64| {
        let begin = RawCluster::begin_message(&lease, config, config.file.len() as u64);
        harbour.begin(&fleet.address(node), begin).finish().await
    };
    resume(2).await.expect("the object is intact");

    let name = objects(&s3).into_iter().find(|name| name.contains(&config.id().to_string()));
    let mut damaged = config.file.clone();
    damaged[config.file.len() / 2] ^= 1;
    s3.put(&name.expect("an object"), &damaged);
    for node in [1, 2] {
        resume(node).await.expect("a coordinator that has read the object does not read it again");
    }
    // Coordinator 3 cannot know whether the writer read the object back.
    let refused = resume(3).await.expect_err("the object is damaged");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");

    // The agent's retry starts from the beginning and replaces the object.
    let address = fleet.address(3);
    assert_eq!(harbour.offset(&address, &lease, config.id()).await.expect("an offset"), (0, false));
    harbour.upload(&address, &lease, config).await.expect("uploaded again");
    let request = harbour.commit_request(&lease, harbour.changed(&files));
    let backup = harbour.commit(&address, request).await.expect("committed");
    assert_served(&fleet, 3, &[backup]).await;
}
