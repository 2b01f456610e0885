//! Lets `cargo run` and `cargo test --workspace` share one build.
//!
//! Cargo recompiles a library, and everything that depends on it, when its features change. This
//! empty package is a default member of the workspace, and its manifest enables the features that
//! only tests need.
//!
//! `cargo build --release` selects it too, so it may enable only features that add functions to a
//! third-party library, and none of our own packages' features.
