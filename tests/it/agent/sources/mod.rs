//! Integration tests for a cluster with several sources. A failure of one source does not affect
//! the others.

mod command;
mod custom_source;
mod filters;
mod interval;
mod large_keys;
mod source_config;
mod source_errors;

use std::fs;

use proto::v1::{self, ProofState};
use proto_types::Code;

use super::fixture::AgentFixture;
use super::tree;

const OTHER: &str =
    "[[sources]]\nname = \"vault\"\nkind = \"directory\"\npath = \"vault\"\nkeys = [\"*.key\"]\n";

fn source_statuses(backup: &v1::Point) -> Vec<(&str, ProofState)> {
    backup.proofs.iter().map(|status| (status.source.as_str(), status.state())).collect()
}

#[tests::simulated]
async fn invariant_b4_unreachable_source_keeps_data_and_others_continue() {
    use ProofState::{Failed, Proved};
    let mut story = AgentFixture::with_keys(&[]).await;
    story.tables = OTHER;
    story.start_agent();
    let (source, vault, away) = (story.source(), story.path("vault"), story.path("away"));
    fs::create_dir(&vault).unwrap();
    tree::write(&vault, "config", b"listen: 8200\n");
    tree::write(&vault, "old", b"of before\n");
    tree::write(&vault, "unseal.key", b"s3cr3t-unseal-share");
    tree::write(&source, "a", b"1");
    tree::write(&source, "gone", b"1");
    let first = story.backup().await;
    assert_eq!(source_statuses(&first), [("directory", Proved), ("vault", Proved)]);

    // One source is unreachable and keeps its items. Deletions in the other source are recorded.
    fs::rename(&vault, &away).unwrap();
    tree::write(&source, "a", b"2");
    fs::remove_file(source.join("gone")).unwrap();
    let second = story.backup().await;
    assert_eq!(source_statuses(&second), [("directory", Proved), ("vault", Failed)]);
    let status = story.engine.as_ref().unwrap().status();
    assert!(status.incomplete.starts_with("vault: could not be read"), "{}", status.incomplete);
    let found = ("source-out-of-reach".to_owned(), "vault".to_owned());
    assert!(story.findings().await.contains_key(&found));
    // A full backup with a new key bundle still keeps the items that cannot be read.
    let third = story.try_backup(true).await.unwrap();
    assert_eq!(source_statuses(&third), [("directory", Proved), ("vault", Failed)]);
    // An agent that has lost everything but its keys continues from that backup.
    story.engine = None;
    fs::remove_dir_all(story.path("state/cache")).unwrap();
    story.start_agent();
    let fourth = story.backup().await;
    assert!(fourth.unchanged);
    for sequence in [second.sequence, third.sequence, fourth.sequence] {
        let copy = story.path(&format!("copy-{sequence}"));
        story.restore(sequence, &copy).await;
        tree::assert_equal(&away, &copy.join("vault"));
        tree::assert_equal(&source, &copy.join("directory"));
    }

    // If no source is reachable, the backup fails.
    fs::rename(&source, story.path("lost")).unwrap();
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::LocalIo);
    let message = error.to_string();
    assert!(message.contains("source directory") && message.contains("source vault"), "{message}");
    assert_eq!(story.findings().await.len(), 2);
    fs::rename(story.path("lost"), &source).unwrap();

    // The source returns with fewer items, which counts as a deletion.
    fs::rename(&away, &vault).unwrap();
    fs::remove_file(vault.join("old")).unwrap();
    let last = story.backup().await;
    assert_eq!(source_statuses(&last), [("directory", Proved), ("vault", Proved)]);
    let copy = story.path("copy");
    story.restore(last.sequence, &copy).await;
    tree::assert_equal(&vault, &copy.join("vault"));
    assert!(story.findings().await.is_empty());
}

/// Kubernetes sources use an item with this name to identify their cluster.
#[tests::simulated]
async fn a_file_named_cluster_json_is_not_special() {
    let mut story = AgentFixture::with_keys(&[]).await;
    for content in ["one", "two", "three"] {
        tree::write(&story.source(), "cluster.json", content.as_bytes());
        story.backup().await;
        let findings: Vec<_> = story.findings().await.keys().cloned().collect();
        assert_eq!(findings, [], "{content}");
    }
}
