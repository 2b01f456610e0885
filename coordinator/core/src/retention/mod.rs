//! Retention: decides which backups are kept and which are pruned.
//!
//! Policies select clusters by their labels, and the rules give each kept backup a reason. The
//! leader proposes pruning the rest, and the state machine evaluates the rules again when it
//! applies that entry.

mod due;
mod explanations;
mod loss;
pub(crate) mod rules;
pub(crate) mod verdicts;
mod verification;
