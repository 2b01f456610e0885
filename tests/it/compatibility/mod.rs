//! Tests of upgrades, and of programs and data from other releases.

mod cli;
mod newer_formats;
mod releases;
mod stored_fleets;
mod upgrade;
