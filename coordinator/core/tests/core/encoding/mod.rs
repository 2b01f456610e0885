//! Tests for the encoding of requests, outcomes and the state.

mod codec;
pub(crate) mod fixtures;
mod fuzz;
