//! Tests of tasks, drills and recovery point objectives.

mod drill;
mod drill_restore;
mod rpo;
mod tasks;
mod verdict;
