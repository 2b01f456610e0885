//! Tests for coordinator membership, feature levels and time.

mod join_tokens;
mod levels;
mod members;
mod time;
mod time_correction;
