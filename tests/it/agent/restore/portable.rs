//! Tests the code that restores a directory on macOS. It is selected for a whole process, so these
//! tests run others in a child process.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use proto_types::Code;

use super::{backed_up, options, restore, tree};

const PLATFORM_VARIABLE: &str = "STRONGROOM_TEST_PLATFORM";

fn assert_tests_pass(platform: &str, tests: &[&str]) {
    let mut child = Command::new(std::env::current_exe().unwrap());
    let done = child.arg("--exact").args(tests).env(PLATFORM_VARIABLE, platform).output().unwrap();
    let stdout = String::from_utf8_lossy(&done.stdout);
    let passed = format!("ok. {} passed", tests.len());
    assert!(done.status.success() && stdout.contains(&passed), "{stdout}");
}

#[tests::second_tier]
fn portable_code_passes_the_restore_tests() {
    let tests = [
        "agent::restore::invariant_a1_the_recovery_key_alone_opens_everything",
        "agent::restore::invariant_p1_safety_file_restores_overwritten_data",
        "agent::restore::restore_never_writes_through_a_link_in_the_target",
        "agent::restore::restore_gives_the_target_itself_its_mode_and_times",
    ];
    assert_tests_pass("portable", &tests);
    assert_tests_pass("macos", &["agent::restore::portable::names_are_refused_only_on_macos"]);
}

#[tests::simulated]
async fn names_are_refused_only_on_macos() {
    let story = backed_up(|root| {
        tree::write(root, "caf\u{e9}", b"composed");
        tree::write(root, "cafe\u{301}", b"decomposed");
        std::fs::write(root.join(OsStr::from_bytes(b"latin\xe9")), b"not UTF-8").unwrap();
    })
    .await;
    let (backup, to) = (story.open(1).await, story.path("to"));
    if std::env::var(PLATFORM_VARIABLE).as_deref() != Ok("macos") {
        restore(&backup, &options(&to)).await.unwrap();
        return tree::assert_equal(&story.source(), &to);
    }
    for (include, expected) in [("caf*", "as the same name"), ("latin*", "not valid UTF-8")] {
        let selected = options(&to).with_patterns(&[include], &[]);
        let error = restore(&backup, &selected).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument, "{error}");
        assert!(error.to_string().contains(expected) && !to.exists(), "{error}");
    }
    // The remedy works.
    let selected = options(&to).with_patterns(&[], &["cafe*", "latin*"]);
    restore(&backup, &selected).await.unwrap();
    assert_eq!(std::fs::read(to.join("caf\u{e9}")).unwrap(), b"composed");
}
