//! The long versions of the reliability tests. `tests/prove` runs them, and `docs/proof.md`
//! describes them.
//!
//! All except `sim` start the `strongroom` binary, so build it first with the same profile.

mod canary;
mod faults;
mod histories;
mod sim;
mod soak;
mod stories;

use std::process::ExitCode;

use clap::Parser;

/// Runs the long versions of the reliability tests.
#[derive(Parser)]
#[command(name = "proofs")]
enum Proof {
    Sim(sim::Arguments),
    Histories(histories::Arguments),
    Faults(faults::Arguments),
    Canary(canary::Arguments),
    Stories(stories::Arguments),
    Soak(soak::Arguments),
}

fn main() -> ExitCode {
    match Proof::parse() {
        Proof::Sim(arguments) => sim::run(&arguments),
        Proof::Histories(arguments) => histories::run(&arguments),
        Proof::Faults(arguments) => faults::run(&arguments),
        Proof::Canary(arguments) => canary::run(&arguments),
        Proof::Stories(arguments) => stories::run(&arguments),
        Proof::Soak(arguments) => soak::run(&arguments),
    }
}
