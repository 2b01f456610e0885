//! Runs the end-to-end backup and restore scenario on much more data than the tests use.

use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use tempfile::TempDir;
use tests::suites::dev_scenario;

/// Runs the end-to-end scenario on many small files, then on a large one, and checks the restores.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of small files in the first scenario
    #[arg(long, default_value_t = 20_000)]
    files: usize,
    /// File size in the second scenario, in MiB
    #[arg(long, value_name = "MIB", default_value_t = 200)]
    big: usize,
}

#[tokio::main]
pub(crate) async fn run(arguments: &Arguments) -> ExitCode {
    let directory = TempDir::new().expect("a directory can be made");
    let (many, big) = (directory.path().join("many"), directory.path().join("big"));
    dev_scenario::many_files(&many, arguments.files);
    std::fs::create_dir(&big).expect("made");
    dev_scenario::big_file(&big.join("big"), arguments.big << 20);
    for (what, source) in [
        (format!("{} small files", arguments.files), many),
        (format!("a file of {} MiB", arguments.big), big),
    ] {
        let begun = Instant::now();
        dev_scenario::run_and_verify(&source).await;
        println!("{what}: restored intact, {:.0} s", begun.elapsed().as_secs_f64());
    }
    ExitCode::SUCCESS
}
